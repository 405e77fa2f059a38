//! Recoveries and ownership conflicts, as reports, the status and events give them.

use lifeboat_protocol::problem;
use serde::{Deserialize, Serialize};

use crate::{api::EventInfo, units::format_duration};

/// A VM that another host took over after the loss of its own.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Recovered {
    pub(crate) id: String,
    pub(crate) name: String,
    /// The lost host.
    pub(crate) from: String,
    pub(crate) to: String,
    pub(crate) epoch: u64,
    /// The age of its disks at the recovery; `None` if they were on shared storage.
    pub(crate) data_age_ms: Option<u64>,
}

/// A VM that several hosts own.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Conflict {
    pub(crate) id: String,
    pub(crate) name: String,
    pub(crate) hosts: Vec<String>,
}

/// An event with the keys that [`EventInfo`] cannot gain.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct FullEvent {
    #[serde(flatten)]
    pub(crate) event: EventInfo,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) recovery: Option<RecoveryEvent>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) command: Option<CommandEvent>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct CommandEvent {
    pub(crate) user: String,
    pub(crate) host: String,
    pub(crate) request: String,
    /// The public key.
    pub(crate) operator_key: Option<String>,
    pub(crate) denied: bool,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct RecoveryEvent {
    #[serde(flatten)]
    pub(crate) vm: Recovered,
    /// Whether the host that logged the event has recovered the VM.
    pub(crate) local: bool,
}

impl Recovered {
    /// Rounded up, so that it never understates a loss.
    pub(crate) fn data_age(&self) -> Option<String> {
        self.data_age_ms
            .map(|ms| format_duration(std::time::Duration::from_secs(ms.div_ceil(1000))))
    }

    pub(crate) fn problem(&self) -> String {
        let Self { name, from, to, .. } = self;
        let disks = match self.data_age() {
            Some(age) => format!("from data that was {age} old, without any later writes"),
            None => "from shared storage".to_owned(),
        };
        problem!(VmRecovered, "{name} of {from} was recovered on {to}, {disks}; check the guest")
    }
}

impl Conflict {
    pub(crate) fn problem(&self) -> String {
        problem!(
            VmConflict,
            "{0} is owned by {1}; choose one with `lifeboat resolve --keep HOST {0}`",
            self.name,
            self.hosts.join(" and ")
        )
    }
}
