//! The one description of the present, which `status`, `doctor` and the dashboard render.
//!
//! Invariant: what is not known is null, and never zero.

use serde::{Deserialize, Serialize};

use crate::{failover, points::LastTest, problem::Problem, replicas::Keep, survival::Survival};

#[derive(Debug, Serialize, Deserialize)]
#[serde(tag = "op", rename_all = "snake_case")]
pub enum PresentRequest {
    /// Answer: [`Described`]. The fields are those of [`crate::survival::SurvivalRequest`].
    Present {
        #[serde(default)]
        wait_ms: u64,
        #[serde(default)]
        fresh: bool,
    },
}

#[derive(Debug, Serialize, Deserialize)]
pub struct Described {
    pub present: Present,
    /// The verdict that it rests on.
    pub survival: Result<Survival, Problem>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Present {
    pub situation: Situation,
    pub level: Severity,
    /// A few words.
    pub headline: String,
    /// One or two sentences. Commands stand between backticks, here and in problems.
    pub summary: String,
    /// The worst first.
    pub causes: Vec<Cause>,
    /// The worst first, and then by name.
    pub vms: Vec<Vm>,
    /// The newest first.
    pub tasks: Vec<Task>,
}

/// Of those that apply, the first counts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Situation {
    /// A VM runs twice, or has several owners.
    Conflict,
    Recovering,
    /// VMs are on hosts that do not answer.
    Outage,
    /// An evacuation or a restore is active.
    Migrating,
    /// Hosts with VMs have lost mains power, and no evacuation is active.
    OnBattery,
    /// VMs have been recovered, and have not returned.
    Recovered,
    /// VMs have migrated, and have not returned.
    Away,
    /// No host lists a VM.
    Empty,
    /// There is no verdict yet, or a test recovery is active.
    Checking,
    /// A VM would not survive, although it is meant to.
    AtRisk,
    /// A VM has no recovery point, and nobody has chosen that.
    Unprotected,
    NeedsAttention,
    Prepared,
}

/// The best first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Severity {
    Good,
    Neutral,
    Warning,
    Bad,
}

/// One problem, however many VMs it concerns.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cause {
    pub level: Severity,
    /// What is wrong, and what to do.
    pub problem: Problem,
    /// The names of the VMs that it concerns.
    pub vms: Vec<String>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Vm {
    pub id: String,
    pub name: String,
    pub host: String,
    /// Null if its host has been removed.
    pub site: Option<String>,
    pub state: VmState,
    pub level: Severity,
    /// The host that `restore --all` would return it to. Null while it is at home.
    pub home: Option<String>,
    pub protection: Protection,
    /// Null without a replica.
    pub replica_host: Option<String>,
    /// The age of its newest recovery point.
    pub data_age_s: Option<u64>,
    /// The interval between its recovery points.
    pub every_s: Option<u64>,
    /// The data age above which its replica is overdue.
    pub target_s: Option<u64>,
    pub keep: Option<Keep>,
    pub points: Option<usize>,
    pub last_test: Option<LastTest>,
    /// Null unless it has opted in.
    pub failover: Option<failover::State>,
    pub next_step: Option<Step>,
    /// What an operator may want to do with it now.
    pub commands: Vec<Suggestion>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum VmState {
    Running,
    Paused,
    ShutOff,
    Migrating,
    Recovering,
    /// Its host, or the hypervisor there, does not answer. It may still run.
    Unreachable,
    /// Its hosts have yet to settle where it is.
    InDoubt,
    Conflict,
}

/// What would bring a VM back after the loss of its site.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Protection {
    Replica,
    /// Its replica has no recovery point yet.
    FirstCopy,
    /// It needs no replica.
    SharedStorage,
    None,
    /// The operator has pinned or unprotected it.
    Declined,
    Unknown,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Step {
    /// A few words, for a table.
    pub action: String,
    /// Why, and how.
    pub detail: Problem,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Suggestion {
    pub label: String,
    /// Safe to paste into a shell.
    pub command: String,
}

/// An evacuation or an operation.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Task {
    pub id: String,
    pub kind: TaskKind,
    pub title: String,
    pub state: TaskState,
    /// Since its start.
    pub age_ms: u64,
    /// Once it has ended, without the VMs that are blocked or have failed.
    pub vms_done: usize,
    /// Null while a host's VMs are not known, and for a cancelled or restored evacuation.
    pub vms_total: Option<usize>,
    pub time_left_ms: Option<u64>,
    /// Only for an active evacuation or restore.
    pub forecast: Option<Forecast>,
    /// Why it has failed or stalled. Once it has ended, this is history.
    pub failure: Option<Problem>,
}

/// Whether the VMs will arrive in time.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Forecast {
    /// Neutral if no limit or no estimate is known.
    pub level: Severity,
    /// A few words.
    pub headline: String,
    /// A sentence or two.
    pub detail: String,
    /// The first to run out, among the hosts that still have VMs to send.
    pub battery: Option<Battery>,
    /// Each VM once, the worst first.
    pub at_risk: Vec<Risk>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Battery {
    pub host: String,
    pub left_ms: u64,
    /// When the last of these hosts runs out, if all have a known runtime.
    #[serde(skip)]
    pub last_ms: Option<u64>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Risk {
    pub id: String,
    pub name: String,
    pub why: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum TaskKind {
    Evacuation,
    Restore,
    Recovery,
    Replacement,
    Test,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum TaskState {
    Active,
    Stalled,
    Done,
    Failed,
    Cancelled,
    /// An evacuation that a restore has undone.
    Restored,
}

impl VmState {
    pub fn label(self) -> &'static str {
        match self {
            Self::Running => "running",
            Self::Paused => "paused",
            Self::ShutOff => "shut off",
            Self::Migrating => "migrating",
            Self::Recovering => "recovering",
            Self::Unreachable => "unreachable",
            Self::InDoubt => "in doubt",
            Self::Conflict => "conflict",
        }
    }
}

impl TaskState {
    pub fn has_ended(self) -> bool {
        !matches!(self, Self::Active | Self::Stalled)
    }

    pub fn label(self) -> &'static str {
        match self {
            Self::Active => "active",
            Self::Stalled => "stalled",
            Self::Done => "done",
            Self::Failed => "failed",
            Self::Cancelled => "cancelled",
            Self::Restored => "restored",
        }
    }
}
