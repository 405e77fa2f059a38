//! Control requests about operations: the recoveries, replacements and test recoveries that a daemon has stored.

use serde::{Deserialize, Serialize};

use super::{
    points::{Screen, Tests},
    replicas::{Recoveries, RecoveryInfo},
};
use crate::problem::Problem;

/// Begins the ID of every operation, and that of no evacuation.
pub const ID_PREFIX: &str = "op-";

/// Answered by the daemon's standby component. An `id` may be shortened to four digits.
#[derive(Debug, Serialize, Deserialize)]
#[serde(tag = "op", rename_all = "snake_case")]
pub enum OperationRequest {
    /// Answer: an [`OperationInfo`] for each operation of the hosts that answer at once, oldest first.
    Operations {},
    /// Answer: [`OperationReport`].
    Operation { id: String },
    /// Answer: [`OperationReport`], once the cancellation is stored. A step in progress still ends.
    CancelOperation { id: String },
    /// Gives the operation the request's operator's key. Answer: [`OperationReport`].
    ResumeOperation { id: String },
    /// Answer: the [`Screen`] of a test's copy of a VM, or null.
    TestScreen { id: String, vm: String },
    /// Answer: the [`LastScreen`] of the VM with this UUID among the tests of all reachable hosts, or null.
    LastScreen { vm: String },
}

/// The consoles of a VM's copy in the newest test that has stored them.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct LastScreen {
    pub operation: String,
    /// Since the start of that test.
    pub age_ms: u64,
    #[serde(flatten)]
    pub screen: Screen,
}

/// The part of a request that asks for the operation's ID instead of its result. An earlier daemon ignores it, and
/// answers with the result.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Launch {
    /// The command as the operator gave it. While its operation is active, the same command starts no other.
    pub command: String,
    /// The VMs of the confirmed plan that are not to be recovered. They count in the result.
    pub left_out: Vec<RecoveryInfo>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Kind {
    Recover,
    Replace,
    Test,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum State {
    Active,
    /// It ends after the step in progress.
    Cancelling,
    Done,
    Failed,
    Cancelled,
}

impl State {
    pub fn has_ended(self) -> bool {
        !matches!(self, Self::Active | Self::Cancelling)
    }

    pub fn name(self) -> &'static str {
        match self {
            Self::Active => "active",
            Self::Cancelling => "cancelling",
            Self::Done => "done",
            Self::Failed => "failed",
            Self::Cancelled => "cancelled",
        }
    }
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct OperationInfo {
    pub id: String,
    /// The host whose daemon carries it out.
    pub host: String,
    pub kind: Kind,
    pub command: String,
    pub state: State,
    pub age_ms: u64,
    pub vms_total: usize,
    pub vms_finished: usize,
    /// Those of them that are blocked, or have failed. An older daemon counts none.
    #[serde(default)]
    pub vms_failed: usize,
    /// Why it is active, but has not been able to take a step for a while.
    pub stalled: Option<Problem>,
    /// Whether it waits for [`OperationRequest::ResumeOperation`].
    pub needs_key: bool,
    /// Why it has ended without all of its job.
    pub failure: Option<Problem>,
    /// A list of operations has only the unfinished VMs.
    pub progress: Vec<Progress>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Progress {
    pub id: String,
    pub name: String,
    pub finished: bool,
    /// Its present step. Once the operation has ended, the state in which that has left it.
    pub text: String,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct OperationReport {
    #[serde(flatten)]
    pub info: OperationInfo,
    pub result: Results,
}

/// The results so far.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Results {
    Recovery(Recoveries),
    Test(Tests),
}
