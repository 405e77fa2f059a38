//! Control requests about unattended failover. Changes are made as shared settings.

use serde::{Deserialize, Serialize};

use crate::problem::Problem;

#[derive(Debug, Serialize, Deserialize)]
#[serde(tag = "op", rename_all = "snake_case")]
pub enum FailoverRequest {
    /// Answer: [`Failovers`].
    Failover {
        /// Whether each host asks its fence agents for the power state.
        #[serde(default)]
        tests_agents: bool,
        /// Whether the hosts are asked even if failover is not set up.
        #[serde(default)]
        always: bool,
    },
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Failovers {
    /// Its address.
    pub arbiter: Option<String>,
    pub paused: bool,
    pub lease_s: u64,
    pub vms: Vec<FailoverVm>,
    pub hosts: Vec<FailoverHost>,
    /// The hosts that have not answered.
    pub unreachable: Vec<String>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct FailoverVm {
    pub id: String,
    pub name: String,
    pub host: Option<String>,
    /// The host that would recover it.
    pub to: Option<String>,
    pub max_data_loss_s: u64,
    pub fence_only: bool,
    pub report_only: bool,
    pub state: State,
    pub problem: Option<Problem>,
}

/// Of the states that several hosts report for a VM, the first counts. A plan may choose any of those hosts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum State {
    Paused,
    Recovering,
    Blocked,
    Unarmed,
    Armed,
    Reporting,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct FailoverHost {
    pub name: String,
    pub site: String,
    /// Null unless it works.
    pub watchdog: Option<String>,
    /// The ids of the VMs that it may run only under a lease.
    pub leased_vms: Vec<String>,
    /// The hosts that it has a working fence agent for.
    pub fences: Vec<String>,
    pub problems: Vec<Problem>,
}

impl State {
    pub const ALL: [Self; 6] = [
        Self::Paused,
        Self::Recovering,
        Self::Blocked,
        Self::Armed,
        Self::Reporting,
        Self::Unarmed,
    ];

    pub fn name(self) -> &'static str {
        match self {
            Self::Paused => "paused",
            Self::Recovering => "recovering",
            Self::Blocked => "blocked",
            Self::Armed => "armed",
            Self::Reporting => "reporting",
            Self::Unarmed => "unarmed",
        }
    }

    pub fn needs_attention(self) -> bool {
        matches!(self, Self::Blocked | Self::Unarmed)
    }
}
