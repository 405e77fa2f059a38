//! Control requests about recovery points, test recoveries and guests' services.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::operations::Launch;
use crate::problem::Problem;
pub use crate::test_results::{LastTest, Screen, TestOutcome};

/// Answered by the daemon's standby component. Times are Unix milliseconds, and VMs names or UUIDs.
#[derive(Debug, Serialize, Deserialize)]
#[serde(tag = "op", rename_all = "snake_case")]
pub enum PointRequest {
    /// Answer: [`Points`]. No VMs stand for all.
    Points { vms: Vec<String> },
    /// Answer: [`Exported`]. With `local`, the point must be on this host.
    Export { vm: String, at_ms: Option<u64>, local: bool },
    /// Answer: [`Tests`], when all copies have been checked. With a [`Launch`], once the operation is stored.
    Test(Test),
    /// Answer: the names of the VMs whose copies were removed.
    EndTests { vms: Vec<String> },
    /// Answer: a list of [`ServiceInfo`].
    Services {},
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Points {
    /// By VM, and in the order in which they were taken.
    pub points: Vec<Point>,
    /// Hosts that may have more.
    pub unreachable: Vec<String>,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct Point {
    pub id: String,
    pub name: String,
    pub host: String,
    pub time_ms: u64,
    pub quiesced: bool,
    /// Whether its group was paused for it.
    pub together: bool,
    pub bytes: u64,
    /// The disks that were left out of replication, and read as zeros.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub blank_disks: BTreeSet<String>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Exported {
    /// Both are null for a kept disk.
    pub host: Option<String>,
    pub time_ms: Option<u64>,
    pub files: Vec<std::path::PathBuf>,
    /// As in [`Point`].
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub blank_disks: BTreeSet<String>,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Test {
    /// Default: all that are protected. Those that they need are added.
    pub vms: Vec<String>,
    /// Only the VMs of these sites or hosts.
    pub from: Vec<String>,
    /// Only the replicas at these.
    pub to: Vec<String>,
    pub at_ms: Option<u64>,
    pub keep: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub launch: Option<Launch>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Tests {
    pub vms: Vec<TestInfo>,
    /// Hosts whose replicas may have been left out.
    pub unreachable: Vec<String>,
    /// The ID of the operation that tests them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub operation: Option<String>,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct TestInfo {
    pub id: String,
    pub name: String,
    pub host: Option<String>,
    pub outcome: TestOutcome,
    pub data_age_s: Option<u64>,
    /// From the start of the test until the copy began to boot.
    pub started_after_ms: Option<u64>,
    /// From then until its check passed.
    pub boot_ms: Option<u64>,
    pub check: Option<String>,
    /// The name of its copy, if that is kept.
    pub kept: Option<String>,
    pub reasons: Vec<Problem>,
    pub warnings: Vec<String>,
}

/// The readiness check after a guest's recovery or restart.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct ServiceInfo {
    pub id: String,
    pub name: String,
    pub host: String,
    pub check: String,
    pub booted_at_ms: u64,
    /// Both are null while it is awaited.
    pub answered_after_ms: Option<u64>,
    pub failure: Option<String>,
}
