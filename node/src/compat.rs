//! The released paths of public items.

pub use lifeboat_api::control;
pub use lifeboat_config::{identity, lifeline, logging};
pub use lifeboat_daemon::drivers::{host::figures as host_figures, journal, transport};
pub use lifeboat_daemon::fuzz;
pub use lifeboat_units as units;

/// Requests and answers of the control socket.
pub mod api {
    pub use lifeboat_api::{
        Arrived, Cancelled, Declared, DoubleInfo, EvacuationInfo, EventInfo, FallenInfo, GoneInfo,
        GuessInfo, HostInfo, IssuerInfo, LONGEST_DEADLINE, LateInfo, LinkInfo, Measures, MovedBy,
        MovedInfo, PlanInfo, PlannedVmInfo, Report, Request, SenderInfo, Started, Status, Terms,
        VmInfo,
    };
}

/// The command line.
pub mod cli {
    pub use lifeboat_cli::{args, main, run};
}

/// The configuration of a host.
pub mod config {
    pub use lifeboat_config::{
        Config, ConfigError, DEFAULT_PATH, DEFAULT_PORT, FILE_NAME, HostConfig, HypervisorConfig,
        HypervisorKind, IdentityMismatch, InitError, InitOptions, Initialised, KEY_FILE_NAME,
        LinkConfig, LogConfig, NodeConfig, Problem, Timing, init, template,
    };
}

/// The daemon.
pub mod daemon {
    pub use lifeboat_daemon::daemon::run;

    /// Measures an evacuation against its lower bounds.
    pub mod measure {
        pub use lifeboat_api::measure::{Way, measures};
    }
}

/// Two sites as processes on one machine.
pub mod demo {
    pub use lifeboat_demo::{Demo, DemoOptions, Kill, NobodyReads, cluster};
}
