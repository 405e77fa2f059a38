//! Standby replicas: copies of a VM's files at another site, which shorten its migration and outlive its host.
//!
//! A *round* brings a replica to a new *recovery point*: the VM's disks, device state and definition at one instant.
//! The caller decides when rounds run, and connects the two drivers.
//!
//! Invariants:
//! - a replica that has had a recovery point has a complete one at every moment;
//! - a round never changes a VM's data or its disk chain.

use std::{
    collections::{BTreeMap, BTreeSet},
    os::unix::net::UnixStream,
    path::PathBuf,
};

use lifeboat_replica::{
    round::{Outcome, Task},
    verification::Verification,
};
use serde::{Deserialize, Serialize};

pub use crate::device_state::DeviceState;
use crate::{
    HypervisorError, VmId,
    guests::Service,
    inheritance::{Key, Source},
    kept::KeptDisks,
    points::{Barrier, Retention},
    preflight::{Assessment, Finding, Requirements},
};

/// A file or device that a guest writes to.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct LocalDisk {
    /// Where it is.
    pub path: PathBuf,
    /// How QEMU reads it. An encrypted image counts as `raw`.
    pub format: String,
}

/// What a guest sees of a disk.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Contents {
    pub(crate) bytes: u64,
    /// Of the data and its offsets. Zeros do not count.
    pub(crate) checksum: String,
}

impl Contents {
    /// Whether it has the same data, and is no smaller.
    pub fn is_copy_of(&self, original: &Self) -> bool {
        self.checksum == original.checksum && self.bytes >= original.bytes
    }
}

/// Where a VM is replicated to, and how often.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Terms {
    /// The site of `host`. If the VM migrates there, its protection reverses.
    pub site: String,
    /// The host that keeps the replica.
    pub host: String,
    /// The interval between recovery points, in seconds.
    pub every_s: u64,
    /// The earlier points that are kept.
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub retention: Retention,
    /// The VMs whose points are taken at one instant, this one included.
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub together: BTreeSet<VmId>,
    /// Whether the operator has stopped its rounds for now.
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub is_paused: bool,
    /// Whether the first round takes over the files that are at the paths of its disks on `host`.
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub has_seed: bool,
    /// The targets of the disks that are blank in its recovery points.
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub excluded: BTreeSet<String>,
    /// Whether the operator has named only `site`, so that the replica may move to another host there.
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub may_move: bool,
    /// Where the interval and each count come from. Read it with [`Self::source`].
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub(crate) sources: BTreeMap<Key, Source>,
}

impl Terms {
    /// Terms with these values.
    pub fn new(site: String, host: String, every_s: u64) -> Self {
        Self {
            site,
            host,
            every_s,
            retention: Retention::default(),
            together: BTreeSet::new(),
            is_paused: false,
            has_seed: false,
            excluded: BTreeSet::new(),
            may_move: false,
            sources: BTreeMap::new(),
        }
    }

    /// The same terms with another replica host.
    #[must_use]
    pub fn towards(&self, site: &str, host: &str) -> Self {
        Self { site: site.into(), host: host.into(), has_seed: false, ..self.clone() }
    }
}

/// A VM of this host that has a replica, is to get one, or has one that is still to be deleted.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Protected {
    /// Its id.
    pub vm: VmId,
    /// Its name.
    pub name: String,
    /// `None` once it is unprotected.
    pub terms: Option<Terms>,
    /// Other hosts that may still have a replica of it.
    pub obsolete: BTreeSet<String>,
    /// The last complete round to the host of `terms`.
    pub last: Option<Round>,
    /// An estimate of the bytes that the replica lacks.
    pub pending_bytes: Option<u64>,
    /// Whether the VM, or one of its disks, is gone from its host.
    #[serde(default)]
    pub is_missing: bool,
    /// The comparison of its replica with its disks.
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub verification: Verification,
    /// Whether the VM is shut off. Other hosts are not told.
    #[serde(skip)]
    pub is_off: bool,
    /// Whether its disk has become the backing image of another VM, whose replica has to wait for this VM's next round.
    #[serde(skip)]
    pub is_new_template: bool,
}

/// A recovery point since which its VM has not changed.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Current {
    /// The VM.
    pub vm: VmId,
    /// The point's random number.
    pub lineage: u64,
}

/// The rounds that have led to a recovery point.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Round {
    /// The instant of its recovery point, in Unix milliseconds on the VM's host.
    pub captured_at_ms: u64,
    /// The time that they took.
    pub duration_ms: u64,
    /// Whether a guest agent had frozen the file systems.
    pub quiesced: bool,
    /// Disk data that differed.
    pub sent_bytes: u64,
    /// Whether some disk was compared in full.
    pub compared: bool,
    /// If it verified: the bytes that differed although no write to them was known.
    pub repaired_bytes: Option<u64>,
}

/// A replica on this host.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Replica {
    /// Its VM's id.
    pub vm: VmId,
    /// Its VM's name.
    pub name: String,
    /// Its VM's memory.
    pub memory_bytes: u64,
    /// The host that sent the last round.
    pub source: String,
    /// The interval that the source aims for, in seconds.
    pub every_s: u64,
    /// The age of its recovery point; `None` until it has one.
    pub age_ms: Option<u64>,
    /// Whether a guest agent had frozen the file systems.
    pub quiesced: bool,
    /// What has happened to its files since, if anything.
    pub damage: Option<String>,
    /// What would go wrong or be different in a recovery.
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub findings: Vec<Finding>,
}

/// What another host needs to start a VM. Holds its passwords.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Definition {
    /// The VM in brief.
    pub summary: Summary,
    /// The hypervisor's own definition, for an operator.
    pub text: String,
    /// Only a driver reads this.
    pub details: serde_json::Value,
    /// In a recovery: whether the VM's latest recovery point is newer than this.
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub predates_point: bool,
    /// In a recovery on shared storage: the host whose replica has the VM's device state.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub state_from: Option<String>,
    /// What the recovering host has fetched from there. It is neither stored nor passed on.
    #[serde(skip)]
    pub device_state: Vec<DeviceState>,
}

/// The part of a [`Definition`] that holds no secret.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Summary {
    /// The VM's id.
    pub vm: VmId,
    /// Its name.
    pub name: String,
    /// Its memory.
    pub memory_bytes: u64,
    /// Its priority.
    pub priority: u8,
    /// Whether it runs or is paused.
    pub is_active: bool,
    /// Whether its policy keeps it on its host.
    pub is_pinned: bool,
    /// Whether all disks that it writes to may be on shared storage.
    pub may_be_shared: bool,
    /// Changes when the definition does, but not when the guest writes.
    pub digest: String,
    /// Its manager's name for it, if that is another.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub manager_name: Option<String>,
    /// The site with which some of its disks fail, although other hosts reach them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub site_of_volumes: Option<String>,
    /// The site that has the replica of those disks.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub site_of_replica: Option<String>,
    /// Whether it has volumes, and its host can migrate it without an overlay on them.
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub mirrors_volumes: bool,
}

/// The policy that a host has last seen a VM with.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Remembered {
    /// Only a driver reads this.
    pub text: String,
    /// When it was first seen, in Unix milliseconds.
    pub since_ms: u64,
}

impl Remembered {
    /// Wraps a driver's form of a policy.
    pub fn new(text: String, since_ms: u64) -> Self {
        Self { text, since_ms }
    }
}

/// Whether this host can recover a VM, and from what.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Prospect {
    /// The VM as it would be defined.
    pub summary: Summary,
    /// The age of the disks that come from a replica; `None` if none does.
    pub data_age_ms: Option<u64>,
    /// Whether a guest agent had frozen their file systems.
    pub quiesced: bool,
    /// Problems and warnings.
    pub findings: Vec<Finding>,
    /// An incoming migration of the VM that must be settled before it is recovered.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub migration: Option<Unfinished>,
    /// Its check, and the VMs that it needs.
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub service: Service,
    /// The time of its recovery point.
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub point_ms: Option<u64>,
    /// The VMs whose points should have that time too.
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub together: BTreeSet<VmId>,
    /// Those of the findings that only say that some process has locked a file.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub locks: Vec<Finding>,
}

/// What an unfinished incoming migration has brought to this host.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Unfinished {
    /// A copy that cannot run without its source, or only files.
    Partial,
    /// A whole copy, paused or shut off.
    Complete,
}

fn no_relay() -> HypervisorError {
    let (what, reason) = ("copy a replica".into(), "this driver does not support it".into());
    HypervisorError::Refused { what, reason }
}

/// A driver that keeps replicas. Dropping the future of a round interrupts that round.
#[async_trait::async_trait]
pub trait Standby: Send + Sync {
    /// Source: the VMs that are protected, or that have obsolete replicas. Survives restarts, and migrates with them.
    fn protected(&self) -> Vec<Protected>;

    /// Source: stores a VM's terms, or removes them and all that tracks its writes. A replica on any other host
    /// becomes obsolete.
    async fn set_terms(&self, vm: VmId, terms: Option<Terms>) -> Result<(), HypervisorError>;

    /// Source: stores terms that differ only in the sources of their values, unless the VM's are no longer `before`.
    async fn note_sources(
        &self,
        vm: VmId,
        before: Terms,
        after: Terms,
    ) -> Result<(), HypervisorError> {
        match self.protected().iter().any(|it| it.vm == vm && it.terms.as_ref() == Some(&before)) {
            true => self.set_terms(vm, Some(after)).await,
            false => Ok(()),
        }
    }

    /// The earlier disks that this host has kept.
    async fn kept_disks(&self) -> Result<KeptDisks, HypervisorError> {
        Ok(KeptDisks::default())
    }

    /// Deletes a kept disk of this VM, unless anything on this host needs it.
    async fn remove_kept_disk(&self, _vm: VmId, _file: PathBuf) -> Result<(), HypervisorError> {
        let (what, reason) = ("remove a kept disk".into(), "this driver keeps none".into());
        Err(HypervisorError::Refused { what, reason })
    }

    /// Source: notes that a host has deleted its obsolete replica.
    async fn forget_obsolete(&self, vm: VmId, host: String) -> Result<(), HypervisorError>;

    /// Source: undoes what interrupted rounds and finished migrations have left, and measures the VMs' writes. Call
    /// it every few seconds.
    async fn maintain(&self);

    /// Source: brings [`Protected::is_missing`] up to date.
    async fn find_missing(&self) {}

    /// Each VM of this host with its name, and with its manager's name for it if that is another.
    fn manager_names(&self) -> Vec<(VmId, String, Option<String>)> {
        Vec::new()
    }

    /// For a replica of volumes: their site, and the terms on which it is kept, with its source in place of this host.
    fn terms_of_volumes(&self, _vm: VmId) -> Option<(String, Terms)> {
        None
    }

    /// The VMs that were defined here without a policy, and of which another host may know a later one than this.
    fn without_policy(&self) -> Vec<VmId> {
        Vec::new()
    }

    /// The policy that a VM has, or had when it was last on this host.
    fn remembered_policy(&self, _vm: VmId) -> Option<Remembered> {
        None
    }

    /// The policy in a definition that was stored at this Unix time.
    fn policy_in(&self, _definition: &Definition, _stored_at_ms: u64) -> Option<Remembered> {
        None
    }

    /// Takes the latest policy that the other hosts know of one of [`Self::without_policy`].
    async fn adopt_policy(
        &self,
        _vm: VmId,
        _latest: Option<Remembered>,
    ) -> Result<(), HypervisorError> {
        Ok(())
    }

    /// Forgets the policies and the ties of VMs that have long been gone. Those that are `away` may still return.
    async fn forget_absent(&self, _away: BTreeSet<VmId>) -> Result<(), HypervisorError> {
        Ok(())
    }

    /// The VMs that do not run, and whose last writes are in temporary overlays on this host.
    fn unmerged(&self) -> Vec<VmId> {
        Vec::new()
    }

    /// Writes those to their disks. Call it only while this host owns the VM, since other hosts may reach the disks.
    async fn merge_overlays(&self, _vm: VmId) -> Result<(), HypervisorError> {
        Ok(())
    }

    /// What an operator should know about protecting a VM of this host.
    async fn warnings(&self, _vm: VmId) -> Result<Vec<Finding>, HypervisorError> {
        Ok(Vec::new())
    }

    /// Source: runs one round, whose other end calls [`Self::receive`]. With `verify` it compares all contents.
    async fn replicate(
        &self,
        vm: VmId,
        stream: UnixStream,
        verify: bool,
    ) -> Result<Round, HypervisorError>;

    /// Source: runs one round, which may pause before it has made a recovery point. With a `barrier`, the guest is
    /// paused together with its group.
    async fn advance(
        &self,
        _vm: VmId,
        _stream: UnixStream,
        _task: Task,
        _barrier: Option<Box<dyn Barrier>>,
    ) -> Result<Outcome, HypervisorError> {
        Err(HypervisorError::Refused {
            what: "replicate a VM in several rounds".into(),
            reason: "this driver does not support it".into(),
        })
    }

    /// Source: those of these VMs that are known not to have changed since their last recovery points. It is cheap.
    async fn unchanged(&self, _vms: Vec<VmId>) -> Vec<Current> {
        Vec::new()
    }

    /// Destination: notes that these points of the host `source` were current at a Unix time of this host. Returns the
    /// VMs whose replicas are intact, and have those points.
    async fn confirm(&self, _source: String, _at_ms: u64, _points: Vec<Current>) -> Vec<VmId> {
        Vec::new()
    }

    /// Source: returns once interrupted rounds have cleaned up, or after a few seconds.
    async fn wind_down(&self);

    /// Sets whether a VM counts as running in its definitions and recovery points, because only its host's shutdown has
    /// stopped it.
    fn set_interrupted(&self, _vm: VmId, _is_interrupted: bool) {}

    /// Whether a manager, such as OpenStack Nova, has defined the VM.
    async fn is_managed(&self, _vm: VmId) -> Result<bool, HypervisorError> {
        Ok(false)
    }

    /// Destination: takes part in one round.
    async fn receive(&self, vm: VmId, stream: UnixStream) -> Result<(), HypervisorError>;

    /// As [`Self::receive`], and refuses a round that names another source than this host and site.
    async fn receive_from(
        &self,
        vm: VmId,
        stream: UnixStream,
        _sender: (String, String),
    ) -> Result<(), HypervisorError> {
        self.receive(vm, stream).await
    }

    /// Destination: describes a replica's recovery point for another host's [`Self::assess_replica`].
    async fn offer_replica(&self, _vm: VmId) -> Result<Requirements, HypervisorError> {
        Err(no_relay())
    }

    /// Whether this host would take a copy of that point, and could boot it. Changes nothing.
    async fn assess_replica(&self, _offer: Requirements) -> Result<Assessment, HypervisorError> {
        Err(no_relay())
    }

    /// Destination: copies a replica's recovery point to another host, which calls [`Self::receive`]. Can be repeated,
    /// and continues after an interruption.
    async fn relay(&self, _vm: VmId, _stream: UnixStream) -> Result<(), HypervisorError> {
        Err(no_relay())
    }

    /// Source: one of [`Self::definitions`], with any change that was made before this call, if it can be read now.
    async fn definition(&self, vm: VmId) -> Result<Option<Definition>, HypervisorError> {
        Ok(self.definitions().await?.into_iter().find(|it| it.0 == vm).and_then(|it| it.1))
    }

    /// Destination: the replicas on this host.
    async fn replicas(&self) -> Result<Vec<Replica>, HypervisorError>;

    /// Destination: deletes a replica, if there is one.
    async fn delete_replica(&self, vm: VmId) -> Result<(), HypervisorError>;

    /// The same because a replica on another host has taken its place. A disk that may have the last good copy of a block
    /// is kept.
    async fn delete_replaced_replica(&self, vm: VmId) -> Result<(), HypervisorError> {
        self.delete_replica(vm).await
    }

    /// Every domain of this host, with its definition unless that cannot be read now.
    async fn definitions(&self) -> Result<Vec<(VmId, Option<Definition>)>, HypervisorError>;

    /// Checks whether a VM could be recovered here, from its replica or from `kept`. Changes nothing.
    async fn check_recovery(
        &self,
        vm: VmId,
        kept: Option<Definition>,
    ) -> Result<Prospect, HypervisorError>;

    /// Repeats that check, puts the VM's files in place and defines it. A replica is used up by this. If it fails,
    /// the replica is unchanged.
    async fn recover(
        &self,
        vm: VmId,
        kept: Option<Definition>,
    ) -> Result<Prospect, HypervisorError>;

    /// Boots a VM, unless it is active.
    async fn start(&self, vm: VmId) -> Result<(), HypervisorError>;

    /// Undefines a shut-off VM that another host has recovered. Keeps its files and a copy of its definition. False
    /// if this host does not have it; refused if it is active.
    async fn retire(&self, vm: VmId) -> Result<bool, HypervisorError>;

    /// Whether this host has all writable disks of a VM that lives elsewhere, by the evidence that a recovery accepts.
    /// False for a pinned VM.
    async fn shares_storage(&self, _kept: Definition) -> Result<bool, HypervisorError> {
        Ok(false)
    }

    /// The device state of a replica's recovery point, with its contents or only its names.
    async fn device_state(
        &self,
        _vm: VmId,
        _has_contents: bool,
    ) -> Result<Vec<DeviceState>, HypervisorError> {
        Ok(Vec::new())
    }

    /// The files and devices that a VM writes to, without its network disks. With a `definition`, it does not ask the
    /// hypervisor about the VM. Without one, it gives none for a VM that this host lacks.
    async fn local_disks(
        &self,
        _vm: VmId,
        _definition: Option<String>,
    ) -> Result<Vec<LocalDisk>, HypervisorError> {
        Err(HypervisorError::Refused {
            what: "list a VM's disks".into(),
            reason: "this driver does not support it".into(),
        })
    }

    /// Names a writable disk in a VM's definition whose file or storage pool this host lacks.
    async fn missing_disk(&self, _vm: VmId) -> Result<Option<String>, HypervisorError> {
        Ok(None)
    }

    /// Reads a whole disk that no guest writes to. Dropping the future stops that.
    async fn contents(&self, _disk: LocalDisk) -> Result<Contents, HypervisorError> {
        Err(HypervisorError::Refused {
            what: "read a disk".into(),
            reason: "this driver does not support it".into(),
        })
    }

    /// Powers a VM off, if it is active here. Keeps its files and its definition, or a copy of a transient one.
    async fn stop(&self, _vm: VmId) -> Result<(), HypervisorError> {
        Err(HypervisorError::Refused {
            what: "power off a VM".into(),
            reason: "this driver does not support it".into(),
        })
    }

    /// Forgets the protection of a VM that now lives elsewhere. Its definition, its disks and its replica stay.
    /// Refused if it is active here.
    async fn release(&self, _vm: VmId) -> Result<(), HypervisorError> {
        Ok(())
    }

    /// Gives a shut-off VM a new generation ID, if it has one. That tells its guest that its disks went back in time.
    async fn renew_generation_id(&self, _vm: VmId) -> Result<(), HypervisorError> {
        Ok(())
    }

    /// Whether a migration of the VM, in or out, has begun and has not been concluded.
    fn is_migrating(&self, _vm: VmId) -> bool {
        false
    }

    /// Whether a guest that libvirt is taking in comes by a migration of Lifeboat. It does not ask the hypervisor.
    fn is_own_arrival(&self, _vm: VmId) -> bool {
        false
    }
}
