//! What the demo found at the hypervisors after the evacuation.

use std::fmt;

use serde::Serialize;

/// What became of one VM.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(tag = "fate", rename_all = "snake_case")]
pub enum Fate {
    /// It runs at the other site, once, and is what it was.
    Intact {
        /// Where.
        host: String,
    },
    /// It is nowhere.
    Missing,
    /// It is live at several hosts.
    Twice {
        /// Where.
        hosts: Vec<String>,
    },
    /// It has not left.
    Behind {
        /// Where.
        host: String,
    },
    /// It is there and does not run.
    NotRunning {
        /// Where.
        host: String,
        /// Its state, as the hypervisor names it.
        state: String,
    },
    /// Its guest was started anew.
    Rebooted {
        /// Where.
        host: String,
    },
    /// Its guest has not executed since.
    StoodStill {
        /// Where.
        host: String,
    },
    /// Its memory does not hold what its guest wrote.
    Damaged {
        /// Where.
        host: String,
        /// How many pages.
        wrong_pages: u64,
    },
    /// Its guest could not be asked.
    Unverified {
        /// Where.
        host: String,
    },
}

impl fmt::Display for Fate {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Intact { host } => write!(out, "runs on {host}, intact"),
            Self::Missing => write!(out, "is LOST: no host has it"),
            Self::Twice { hosts } => write!(out, "is live TWICE: on {}", hosts.join(" and ")),
            Self::Behind { host } => write!(out, "is still on {host}"),
            Self::NotRunning { host, state } => {
                write!(out, "does not run: {host} has it as {state}")
            }
            Self::Rebooted { host } => write!(out, "was REBOOTED on its way to {host}"),
            Self::StoodStill { host } => write!(out, "has not executed since it is on {host}"),
            Self::Damaged { host, wrong_pages } => {
                write!(out, "is DAMAGED: {wrong_pages} wrong pages on {host}")
            }
            Self::Unverified { host } => write!(out, "could not be inspected on {host}"),
        }
    }
}

/// What became of all of them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Verdict {
    /// Each VM by name.
    pub vms: Vec<(String, Fate)>,
    /// Pages that were looked at.
    pub pages_verified: u64,
    /// Whether every VM arrived once, intact.
    pub all_intact: bool,
}

impl Verdict {
    pub fn new(vms: Vec<(String, Fate)>, pages_verified: u64) -> Self {
        let all_intact =
            !vms.is_empty() && vms.iter().all(|(_, fate)| matches!(fate, Fate::Intact { .. }));
        Self { vms, pages_verified, all_intact }
    }

    /// Those that did not arrive once and intact.
    pub fn failures(&self) -> impl Iterator<Item = &(String, Fate)> {
        self.vms.iter().filter(|(_, fate)| !matches!(fate, Fate::Intact { .. }))
    }
}
