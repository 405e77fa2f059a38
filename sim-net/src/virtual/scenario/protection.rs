//! A VM that is replicated ahead of an evacuation.

use std::time::Duration;

use lifeboat_units::{Rate, Span};
use serde::{Deserialize, Serialize};

use super::Scenario;
use crate::r#virtual::{clock, nanoseconds};

/// A protected VM. Its first round sends its whole `disk`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct Protection {
    /// The VM's name.
    pub vm: String,
    /// The host of its replica.
    pub to: String,
    /// Time between two recovery points. Default 5m.
    #[serde(default = "five_minutes")]
    pub every: Span,
    /// How fast its disk changes. Default: not at all.
    #[serde(default = "super::nothing")]
    pub changes: Rate,
    /// Whether the replica is complete at the start. Default false.
    #[serde(default, skip_serializing_if = "super::is_false")]
    pub seeded: bool,
}

fn five_minutes() -> Span {
    Span(Duration::from_secs(300))
}

impl Protection {
    /// Why it is invalid in a scenario, if it is.
    pub(super) fn problem(&self, scenario: &Scenario) -> Option<String> {
        let site_of = |name: &str| {
            scenario.hosts.iter().find(|host| host.name == name).map(|host| &host.site)
        };
        let Some(vm) = scenario.vms.iter().find(|vm| vm.name == self.vm) else {
            return Some("there is no such VM".into());
        };
        let Some((from, to)) = site_of(&vm.host).zip(site_of(&self.to)) else {
            return Some(format!("there is no host \"{}\"", self.to));
        };
        if vm.disk.0 == 0 {
            Some("it has no disk".into())
        } else if !scenario.links.iter().any(|link| link.from == *from && link.to.contains(to)) {
            Some(format!("no link leads from its site to {}", self.to))
        } else if nanoseconds(self.every) > clock::LONGEST {
            Some("every is a day at most".into())
        } else {
            None
        }
    }
}
