//! Earlier recovery points of [replicas](crate::replicas), and throw-away copies that boot from them.
//!
//! A point is known by its Unix time in milliseconds. An `at_ms` selects the one with the highest time that is no
//! later, and `u64::MAX` the latest. A clock can be wrong, so times do not give the order of points.

use std::{collections::BTreeSet, os::unix::net::UnixStream, path::PathBuf};

pub use lifeboat_replica::retention::Retention;
use serde::{Deserialize, Serialize};

use crate::{
    HypervisorError, VmId,
    guests::Service,
    replicas::{Definition, Prospect, Round},
};

/// A VM's recovery points on this host, in brief.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Holding {
    /// The VM.
    pub vm: VmId,
    /// Its name.
    pub name: String,
    /// How many there are.
    pub points: usize,
    /// The time since a test recovery last passed.
    pub test_age_ms: Option<u64>,
    /// The memory of its test copy, if that exists.
    pub copy_bytes: Option<u64>,
    /// The site that has sent them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub site: Option<String>,
}

/// One recovery point.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[non_exhaustive]
pub struct PointInfo {
    /// Its time.
    pub time_ms: u64,
    /// Whether a guest agent had frozen the file systems.
    pub quiesced: bool,
    /// Whether its group was paused for it. Their points then have the same time.
    pub together: bool,
    /// The space that it takes.
    pub bytes: u64,
    /// Higher for each later point of the VM, also on another host. `None` if release 0.2.0 stored or lists it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sequence: Option<u64>,
    /// The disks that were left out of replication, and read as zeros.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub blank_disks: BTreeSet<String>,
}

/// What a test recovery would boot.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[non_exhaustive]
pub struct TestPlan {
    /// The name of the copy.
    pub copy: String,
    /// The age of its data.
    pub data_age_ms: u64,
    /// Its memory.
    pub memory_bytes: u64,
    /// Its check, and the VMs that it needs.
    pub service: Service,
    /// How the copy differs from the VM.
    pub warnings: Vec<String>,
    /// What would prevent a real recovery.
    pub blockers: Vec<String>,
}

/// The result of one check of a test copy.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum TestState {
    /// With the check that passed.
    Passed(String),
    /// With the reason.
    NotYet(String),
    /// It has no check. It has written to a disk, as a boot loader alone may.
    Unverified,
}

/// What the consoles of a test copy show.
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct Console {
    /// Its screen, if it has a video device and QEMU can write this format.
    pub png: Option<Vec<u8>>,
    /// The end of the output on its first serial port.
    pub serial: String,
}

/// Lets the rounds of a group wait for each other. Both calls block, for a bounded time.
pub trait Barrier: Send + Sync {
    /// Whether all members are ready to be paused.
    fn all_ready(&self) -> bool;

    /// The Unix time at which all were paused, if they were.
    fn all_paused(&self) -> Option<u64>;
}

/// A driver that keeps earlier recovery points, and tests them.
#[async_trait::async_trait]
pub trait Points: Send + Sync {
    /// Every VM that has a point here.
    fn holdings(&self) -> Vec<Holding>;

    /// A VM's usable points, in the order in which they were taken.
    async fn list(&self, vm: VmId) -> Result<Vec<PointInfo>, HypervisorError>;

    /// Deletes all but the replica's own, and forgets a deleted replica whose files could not be found.
    async fn delete(&self, vm: VmId) -> Result<(), HypervisorError>;

    /// Writes each disk of a point as a qcow2 image without a backing file, beside its replica.
    async fn export(&self, vm: VmId, at_ms: u64) -> Result<Vec<PathBuf>, HypervisorError>;

    /// As [`Standby::check_recovery`](crate::replicas::Standby::check_recovery). With `replaces` it disregards an
    /// instance of the VM on this host.
    async fn check_recovery_at(
        &self,
        vm: VmId,
        kept: Option<Definition>,
        at_ms: u64,
        replaces: bool,
    ) -> Result<Prospect, HypervisorError>;

    /// As [`Standby::recover`](crate::replicas::Standby::recover). `at_ms` must be exact. The other points stay, the later ones too.
    async fn recover_at(
        &self,
        vm: VmId,
        kept: Option<Definition>,
        at_ms: u64,
    ) -> Result<Prospect, HypervisorError>;

    /// As [`Standby::replicate`](crate::replicas::Standby::replicate), with the guest paused together with its group.
    async fn replicate_together(
        &self,
        vm: VmId,
        stream: UnixStream,
        verify: bool,
        barrier: Box<dyn Barrier>,
    ) -> Result<Round, HypervisorError>;

    /// Changes nothing. `kept` gives the latest policy. `None` if the VM has no disk in its replica.
    async fn plan_test(
        &self,
        vm: VmId,
        kept: Option<Definition>,
        at_ms: u64,
    ) -> Result<Option<TestPlan>, HypervisorError>;

    /// Boots a copy for the test `run`. Can be repeated. Without `keep`, it ends unless it is [renewed](Self::renew_test).
    async fn start_test(
        &self,
        run: u64,
        vm: VmId,
        kept: Option<Definition>,
        at_ms: u64,
        keep: bool,
    ) -> Result<(), HypervisorError>;

    /// Keeps the copies of a run for another half minute.
    fn renew_test(&self, run: u64);

    /// Tries the copy's check once, and records a pass. Refused if the copy has ended.
    async fn check_test(&self, vm: VmId) -> Result<TestState, HypervisorError>;

    /// What the copy's consoles show now. Empty without a copy.
    async fn test_console(&self, _vm: VmId) -> Result<Console, HypervisorError> {
        Ok(Console::default())
    }

    /// Removes a VM's copy, if there is one. With `run`, only if it is of that run.
    async fn end_test(&self, vm: VmId, run: Option<u64>) -> Result<(), HypervisorError>;

    /// The VMs that have a copy.
    fn tested(&self) -> Vec<VmId>;
}
