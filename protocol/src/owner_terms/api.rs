//! What a driver tells the ownership component, and what it is told.

use alloc::{
    collections::{BTreeMap, BTreeSet},
    string::String,
    vec::Vec,
};

use serde::{Deserialize, Serialize};

use crate::ids::{EvacuationId, NodeId, VmId};

/// How a host came to own a VM.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Cause {
    /// It had the VM, and knew of no other owner.
    Found,
    /// Lifeboat migrated the VM there.
    Migrated,
    /// Something else migrated or started it there.
    Observed,
    /// `lifeboat recover`.
    Recovered,
    /// `lifeboat unfence`.
    Unfenced,
    /// Another host took the VM while this one had power.
    Contested,
    /// `lifeboat resolve`.
    Chosen,
}

impl Cause {
    /// Whether it rests on an operator's confirmation, or disputes one.
    pub(crate) fn is_forced(self) -> bool {
        !matches!(self, Self::Found | Self::Migrated | Self::Observed)
    }
}

/// What only the driver knows about its host.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub struct Facts {
    /// Differs after each boot of the host, and not after a restart of the daemon.
    pub boot: u64,
    /// The VMs that the host durably holds after a boot; see [`crate::Node::guarded_vms`].
    pub gated: BTreeSet<VmId>,
    /// The VMs of this host that any other site may have recovered without a record here.
    pub exposed: Exposed,
    /// Whether this host was removed from its cluster.
    pub is_removed: bool,
    /// The operator's standing confirmation that a held VM may start if nobody answers.
    pub starts_without_peers: bool,
    /// Whether the driver reports the facts below, and follows a takeover with [`crate::Node::recovery_progress`].
    /// The node then converts to the rules with permits, for good, as soon as it knows its VMs. Until then it
    /// decides nothing.
    pub converts: bool,
    /// The VMs whose start the gate refuses. Remove a VM before the gate may allow it, and add it afterwards.
    pub closed: BTreeSet<VmId>,
    /// The VMs that the gate durably holds after a boot, without a [`Probe`](super::Probe). Change it in the same order.
    pub held: BTreeSet<VmId>,
    /// The VMs whose start has passed the gate, and may not be in the hypervisor's list yet. Read it after `closed`.
    pub starting: BTreeSet<VmId>,
    /// Whether a manager fences this site's unreachable hosts before it starts their VMs on this one.
    pub trusts_site_fencing: bool,
    /// The hosts that run, but that this one cannot understand. Nobody can excuse them from a takeover.
    pub incompatible: BTreeSet<NodeId>,
    /// The VMs that were recovered without a record, each with a lost host that has not learnt of it.
    pub unannounced: BTreeSet<(VmId, NodeId)>,
    /// The VMs that did not start when their hold had ended, each with the hypervisor's reason.
    pub unstarted: BTreeMap<VmId, String>,
    /// For models: whether to record the steps for [`crate::Node::take_ownership_steps`].
    #[doc(hidden)]
    pub is_traced: bool,
}

/// A start that something other than Lifeboat has begun on this host.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum StartKind {
    /// The VM boots from its disks.
    Cold,
    /// libvirt migrates the running guest here. The hook must tell that from a migration of Lifeboat, which needs no request.
    Incoming,
}

/// VMs whose records may be incomplete, because of an older release or a lost journal.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Exposed {
    /// Those with these names.
    Named(BTreeSet<String>),
    /// The list is unreadable.
    All,
}

impl Default for Exposed {
    fn default() -> Self {
        Self::Named(BTreeSet::new())
    }
}

/// Why a VM must not start on this host. Hosts are given by name.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Fence {
    /// These hosts could have taken it, and have not answered since the boot.
    Held(Vec<String>),
    /// This host was removed from its cluster, and can ask nobody.
    Removed,
    /// This host has begun to recover it.
    Recovering(String),
    /// Another host has taken it, so the copy here is out of date.
    Displaced,
    /// This host owns it, and runs it or is unreachable.
    Elsewhere(String),
    /// All these hosts own it.
    Conflict(Vec<String>),
    /// A migration has handed it over to this host, whose disks may be newer.
    HandedOver(String),
    /// It is being handed over to this host, or from it.
    Migrating(String),
    /// This host has its newest disks.
    Away(String),
}

/// Something that the driver must do. It is listed until it has been done.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub enum Duty {
    /// Power the guest off.
    Stop,
    /// Undefine the VM unless it is active, keep its disks for good, and call [`crate::Node::retired`].
    Retire,
}

/// A VM that was booted on another host after the loss of its own.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Recovery {
    /// The VM.
    pub vm: VmId,
    /// Its name.
    pub name: String,
    /// The lost host.
    pub from: String,
    /// The host that recovered it.
    pub to: String,
    /// The epoch that began with it.
    pub epoch: u64,
    /// The age of its disks then; `None` if they were on shared storage.
    pub data_age_ms: Option<u64>,
    /// The evacuations that had yet to move it, each with its age then, in milliseconds.
    pub evacuations: Vec<(EvacuationId, u64)>,
}

/// An operator's order to recover one VM.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[non_exhaustive]
pub struct RecoveryOrder {
    /// The VM.
    pub vm: VmId,
    /// Its name.
    pub name: String,
    /// The host that had it.
    pub from: String,
    /// Confirmed: these hosts are off, and stay off until the recovery has ended.
    pub lost: BTreeSet<NodeId>,
    /// Confirmed: these unreachable hosts do not have the VM, and nobody recovers or unfences it there.
    pub without: BTreeSet<NodeId>,
    /// Confirmed: the VM will not be started on its lost host, even if that does not hold it.
    pub is_not_held: bool,
    /// Whether it was running.
    pub boots: bool,
    /// The age of its replica.
    pub data_age_ms: Option<u64>,
    /// Whether a copy that a migration has left here writes to disks that its source could write to.
    pub shares_disks: bool,
}

impl RecoveryOrder {
    /// For a running VM whose host `from` is the only lost one.
    pub fn new(vm: VmId, name: &str, from: &str) -> Self {
        Self {
            vm,
            name: name.into(),
            from: from.into(),
            lost: [NodeId::of(from)].into(),
            without: BTreeSet::new(),
            is_not_held: false,
            boots: true,
            data_age_ms: None,
            shares_disks: false,
        }
    }
}

/// How far a recovery onto this host is.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Progress {
    /// Ask again.
    Waiting,
    /// Define the VM without starting it. Then call [`crate::Node::end_recovery`], whatever the result.
    Define,
    /// This host owns the VM. Boot it once [`crate::Node::may_start`].
    Owned,
    /// The recovery has ended without the VM.
    Refused(Refusal),
    /// Check that the VM's disks here have all that this host has written, and call [`crate::Node::disks_compared`].
    CompareDisks(String),
}

/// Why ownership was not changed. Hosts are given by name.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Refusal {
    /// This host's hypervisor or journal does not work, or it has not listed its VMs yet.
    NotReady,
    /// This host was removed from its cluster.
    Removed,
    /// These hosts do not answer, and the operator has not named them.
    Silent(Vec<String>),
    /// This host has the VM, and is not confirmed to be off.
    Elsewhere(String),
    /// This host is confirmed to be off, but reachable.
    Alive(String),
    /// This host is recovering the VM.
    Recovering(String),
    /// This host has an unfinished migration of the VM.
    Migrating(String),
    /// This lost host would ask no reachable host before it starts the VM.
    NotHeld(String),
    /// The VM is not defined on this host.
    NotHere,
    /// Nothing keeps the VM from starting here.
    NotFenced,
    /// The VM does not have several owners, or this host is none of them.
    NoConflict,
    /// This unreachable host could recover the VM, and has never heard of the host that is to get it.
    Unacknowledged(String),
    /// The disks here are not known to equal those of this host.
    Outdated(String),
    /// The VM's [`Fence`] says why.
    Fenced,
    /// The VM fails over unattended, and this host has no lease for it.
    NoLease,
    /// This host runs a release that the deciding host cannot ask.
    Incompatible(String),
    /// The host that is to get the VM does not list this member.
    UnlistedMember(String),
}

/// A VM's ownership, as this host knows it. Hosts are given by name.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct OwnerView {
    /// The VM.
    pub vm: VmId,
    /// Its name.
    pub name: String,
    /// Rises with each change of owner.
    pub epoch: u64,
    /// Its owner; several in a conflict.
    pub owners: Vec<(String, Cause)>,
    /// Whether an operator has to choose among the owners.
    pub is_in_conflict: bool,
    /// Its last owner, if the VM disappeared there unobserved.
    pub missing_from: Option<String>,
    /// The hosts with a copy that has yet to be undefined.
    pub displaced: Vec<String>,
    /// The hosts that could recover it.
    pub standbys: Vec<String>,
    /// The hosts that must answer before its owner starts it after a boot.
    pub awaited: Vec<String>,
    /// The lost host, if it was recovered and has yet to boot.
    pub awaits_boot_from: Option<String>,
    /// The hosts that have owned it before. Empty until this host has permits.
    pub former_owners: Vec<String>,
}

/// A recovery that a release without ownership records has announced.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub struct OlderClaim {
    /// Random.
    pub id: u64,
    /// The VM.
    pub vm: VmId,
    /// The lost host.
    pub source: NodeId,
    /// The name of the host that recovers it.
    pub target: String,
    /// Whether the VM was defined there.
    pub is_complete: bool,
}

impl OlderClaim {
    /// A claim with these values.
    pub fn new(id: u64, vm: VmId, source: NodeId, target: String, is_complete: bool) -> Self {
        Self { id, vm, source, target, is_complete }
    }
}
