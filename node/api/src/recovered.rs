//! Recoveries and ownership conflicts, as reports, the status and events give them.

use lifeboat_protocol::shell;
use serde::{Deserialize, Serialize};

use crate::{EventInfo, problem, problem::Problem, units::format_duration};

/// A VM that another host took over after the loss of its own.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Recovered {
    pub id: String,
    pub name: String,
    /// The lost host.
    pub from: String,
    pub to: String,
    pub epoch: u64,
    /// The age of its disks at the recovery; `None` if they were on shared storage.
    pub data_age_ms: Option<u64>,
}

/// A VM that several hosts own.
#[derive(Debug, Serialize, Deserialize)]
pub struct Conflict {
    pub id: String,
    pub name: String,
    pub hosts: Vec<String>,
}

/// An event with the keys that [`EventInfo`] cannot gain.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct FullEvent {
    #[serde(flatten)]
    pub event: EventInfo,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub recovery: Option<RecoveryEvent>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub command: Option<CommandEvent>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct CommandEvent {
    pub user: String,
    pub host: String,
    pub request: String,
    /// The public key.
    pub operator_key: Option<String>,
    pub denied: bool,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct RecoveryEvent {
    #[serde(flatten)]
    pub vm: Recovered,
    /// Whether the host that logged the event has recovered the VM.
    pub local: bool,
}

impl Recovered {
    /// Rounded up, so that it never understates a loss.
    pub fn data_age(&self) -> Option<String> {
        self.data_age_ms
            .map(|ms| format_duration(std::time::Duration::from_secs(ms.div_ceil(1000))))
    }

    pub fn problem(&self) -> Problem {
        let Self { name, from, to, .. } = self;
        let disks = match self.data_age() {
            Some(age) => format!("from data that was {age} old, without any later writes"),
            None => "from shared storage".to_owned(),
        };
        problem!(VmRecovered, "{name} of {from} was recovered on {to}, {disks}; check the guest")
    }
}

impl Conflict {
    pub fn problem(&self) -> Problem {
        problem!(
            VmConflict,
            "{} is owned by {}; choose one with `lifeboat resolve --keep HOST {}`",
            self.name,
            self.hosts.join(" and "),
            shell::last_argument(&self.name)
        )
    }
}
