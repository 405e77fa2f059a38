//! Whether each VM would survive if its site's power failed now, and if its site vanished now.

use serde::{Deserialize, Serialize};

use super::points::LastTest;

#[derive(Debug, Serialize, Deserialize)]
#[serde(tag = "op", rename_all = "snake_case")]
pub(crate) enum SurvivalRequest {
    /// Answer: [`Survival`]. What has not been checked in time is unknown.
    Survival {
        /// How long to wait for checks.
        #[serde(default)]
        wait_ms: u64,
        /// Whether earlier checks do not count.
        #[serde(default)]
        fresh: bool,
    },
}

impl SurvivalRequest {
    pub(crate) const OP: &str = "survival";
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct Survival {
    /// There is no verdict while an evacuation is active.
    pub(crate) evacuating: bool,
    /// Those that have VMs.
    pub(crate) sites: Vec<SiteSurvival>,
    /// The worst first.
    pub(crate) vms: Vec<VmSurvival>,
}

/// The best first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Level {
    /// A promise: every check has passed.
    Good,
    /// It would not survive, and the operator has chosen that.
    Accepted,
    Warning,
    Unknown,
    Bad,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct SiteSurvival {
    pub(crate) site: String,
    pub(crate) vms: usize,
    pub(crate) power_failure: SiteFate,
    pub(crate) site_loss: SiteFate,
}

/// The worst of a site's VMs.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct SiteFate {
    pub(crate) level: Level,
    /// The VMs that would get to another site. The figures concern those, and are null unless all have one.
    pub(crate) surviving_vms: usize,
    pub(crate) data_loss_s: Option<u64>,
    pub(crate) time_to_service_ms: Option<u64>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct VmSurvival {
    pub(crate) id: String,
    pub(crate) name: String,
    pub(crate) host: String,
    pub(crate) site: String,
    pub(crate) power_failure: Fate,
    pub(crate) site_loss: Fate,
    pub(crate) last_test: Option<LastTest>,
    /// Whether it lacks the replica that other VMs of its site have, and nobody has chosen that.
    pub(crate) unprotected: bool,
    /// Whether it has a replica that is older than its interval allows.
    pub(crate) rpo_missed: bool,
    /// Whether it has a replica without a recent test that has passed.
    pub(crate) test_due: bool,
}

/// What one disaster would do to one VM.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Fate {
    pub(crate) level: Level,
    pub(crate) outcome: Outcome,
    /// The host that would get it.
    pub(crate) to: Option<String>,
    /// The age of the data that it would continue with.
    pub(crate) data_loss_s: Option<u64>,
    /// How long it would be down. After a site's loss, that counts from `lifeboat recover`.
    pub(crate) time_to_service_ms: Option<u64>,
    /// Why it is not good, and the next step.
    pub(crate) problem: Option<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Outcome {
    Migrates,
    Restarts,
    /// It goes down, and `lifeboat recover` brings it back.
    Recovers,
    Lost,
    Unknown,
}

/// The checked plan of a site's evacuation on its shortest battery.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Escapes {
    pub(crate) vms: Vec<Escape>,
    /// The ids of the VMs that stay because their policy says so.
    pub(crate) pinned: Vec<String>,
    pub(crate) is_link_assumed: bool,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct Escape {
    pub(crate) id: String,
    pub(crate) to: Option<String>,
    pub(crate) is_restart: bool,
    pub(crate) finish_ms: u64,
    pub(crate) downtime_ms: u64,
    /// That of its host.
    pub(crate) battery_ms: Option<u64>,
    /// What keeps it or its host from being evacuated.
    pub(crate) blocker: Option<String>,
    /// Why its checks are incomplete.
    pub(crate) unchecked: Option<String>,
    /// A disk that is not copied, and may fail with its site.
    pub(crate) at_risk: Option<String>,
}

impl Level {
    pub(crate) const ALL: [Self; 5] =
        [Self::Good, Self::Accepted, Self::Warning, Self::Unknown, Self::Bad];

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Good => "good",
            Self::Accepted => "accepted",
            Self::Warning => "warning",
            Self::Unknown => "unknown",
            Self::Bad => "bad",
        }
    }
}

impl VmSurvival {
    /// Of equal ones, that of the site's loss.
    pub(crate) fn worse(&self) -> &Fate {
        std::cmp::max_by_key(&self.power_failure, &self.site_loss, |it| it.level)
    }
}
