//! Control requests about recovery points, test recoveries and guests' services.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::operations::Launch;
pub(crate) use crate::test_results::{LastTest, Screen, TestOutcome};

/// Answered by the daemon's standby component. Times are Unix milliseconds, and VMs names or UUIDs.
#[derive(Debug, Serialize, Deserialize)]
#[serde(tag = "op", rename_all = "snake_case")]
pub(crate) enum PointRequest {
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

impl PointRequest {
    pub(crate) const OPS: [&str; 5] = ["points", "export", "test", "end_tests", "services"];
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Points {
    /// By VM, and in the order in which they were taken.
    pub(crate) points: Vec<Point>,
    /// Hosts that may have more.
    pub(crate) unreachable: Vec<String>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Point {
    pub(crate) id: String,
    pub(crate) name: String,
    pub(crate) host: String,
    pub(crate) time_ms: u64,
    pub(crate) quiesced: bool,
    /// Whether its group was paused for it.
    pub(crate) together: bool,
    pub(crate) bytes: u64,
    /// The disks that were left out of replication, and read as zeros.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub(crate) blank_disks: BTreeSet<String>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Exported {
    /// Both are null for a kept disk.
    pub(crate) host: Option<String>,
    pub(crate) time_ms: Option<u64>,
    pub(crate) files: Vec<std::path::PathBuf>,
    /// As in [`Point`].
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub(crate) blank_disks: BTreeSet<String>,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Test {
    /// Default: all that are protected. Those that they need are added.
    pub(crate) vms: Vec<String>,
    /// Only the VMs of these sites or hosts.
    pub(crate) from: Vec<String>,
    /// Only the replicas at these.
    pub(crate) to: Vec<String>,
    pub(crate) at_ms: Option<u64>,
    pub(crate) keep: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) launch: Option<Launch>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Tests {
    pub(crate) vms: Vec<TestInfo>,
    /// Hosts whose replicas may have been left out.
    pub(crate) unreachable: Vec<String>,
    /// The ID of the operation that tests them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) operation: Option<String>,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct TestInfo {
    pub(crate) id: String,
    pub(crate) name: String,
    pub(crate) host: Option<String>,
    pub(crate) outcome: TestOutcome,
    pub(crate) data_age_s: Option<u64>,
    /// From the start of the test until the copy began to boot.
    pub(crate) started_after_ms: Option<u64>,
    /// From then until its check passed.
    pub(crate) boot_ms: Option<u64>,
    pub(crate) check: Option<String>,
    /// The name of its copy, if that is kept.
    pub(crate) kept: Option<String>,
    pub(crate) reasons: Vec<String>,
    pub(crate) warnings: Vec<String>,
}

/// The readiness check after a guest's recovery or restart.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct ServiceInfo {
    pub(crate) id: String,
    pub(crate) name: String,
    pub(crate) host: String,
    pub(crate) check: String,
    pub(crate) booted_at_ms: u64,
    /// Both are null while it is awaited.
    pub(crate) answered_after_ms: Option<u64>,
    pub(crate) failure: Option<String>,
}
