//! A UPS that several hosts share.

use std::time::Duration;

use lifeboat_units::Span;
use serde::{Deserialize, Serialize};

use super::Scenario;
use crate::r#virtual::{clock, nanoseconds};

/// A battery whose runtime depends on how many of its hosts are on.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct Battery {
    /// The names of its hosts.
    pub hosts: Vec<String>,
    /// Those of them that may switch off. Default: none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub switch_off: Vec<String>,
    /// When mains fails. Default 0s.
    #[serde(default)]
    pub at: Span,
    /// How long it lasts with all hosts on.
    pub runtime: Span,
    /// The thousandths of that load that are not hosts, and stay on. Default 250.
    #[serde(default = "quarter")]
    pub fixed_permille: u16,
    /// The runtime that the UPS reports, in thousandths of the true one. Default 1000.
    #[serde(default = "exact")]
    pub estimate_permille: u16,
    /// The load that the UPS reports with all hosts on, in thousandths of its rating. Default: it reports none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub load_permille: Option<u16>,
    /// How long a host draws power after it has decided to switch off. Default 30s.
    #[serde(default = "half_a_minute")]
    pub shutdown: Span,
}

impl Battery {
    /// One with the defaults, whose hosts may all switch off.
    pub(crate) fn shared_by(hosts: Vec<String>, runtime: Span) -> Self {
        Self {
            switch_off: hosts.clone(),
            hosts,
            at: Span::default(),
            runtime,
            fixed_permille: quarter(),
            estimate_permille: exact(),
            load_permille: None,
            shutdown: half_a_minute(),
        }
    }

    /// Why it is invalid beside the `earlier` ones, if it is.
    pub(super) fn problem(&self, scenario: &Scenario, earlier: &[Self]) -> Option<String> {
        for name in &self.hosts {
            let why = match scenario.hosts.iter().find(|host| host.name == *name) {
                None => "there is no such host",
                Some(host) if host.power.is_some() => "that host has a power of its own",
                _ if earlier.iter().any(|it| it.hosts.contains(name)) => "it has another battery",
                _ => continue,
            };
            return Some(format!("a battery names \"{name}\", but {why}"));
        }
        if let Some(name) = self.switch_off.iter().find(|name| !self.hosts.contains(name)) {
            return Some(format!("switch_off names \"{name}\", but the battery's hosts do not"));
        }
        let spans = [self.at, self.runtime, self.shutdown];
        let why = if self.hosts.is_empty() {
            "a battery needs hosts"
        } else if !(1..=1000).contains(&self.fixed_permille) {
            "fixed_permille is from 1 to 1000"
        } else if spans.into_iter().any(|span| nanoseconds(span) > clock::LONGEST) {
            "the times of a battery are a day at most"
        } else {
            return None;
        };
        Some(why.to_owned())
    }
}

fn quarter() -> u16 {
    250
}

fn exact() -> u16 {
    1000
}

fn half_a_minute() -> Span {
    Span(Duration::from_secs(30))
}
