//! One host: the shipped node, and all that it stores about each VM.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::{Deref, DerefMut},
    sync::Arc,
};

use lifeboat_protocol::{
    MoveId, Node, NodeId,
    ownership::{Fence, OwnerView, Probe},
    vm::Copy,
};

use super::vms::PerVm;

/// The content of a disk: the numbers of the writes that it has.
pub(super) type Writes = BTreeSet<u32>;

/// A host of site a, b or c. The fourth is optional.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) enum Name {
    A1,
    B1,
    C1,
    A2,
}

impl Name {
    pub(super) const ALL: [Self; 4] = [Self::A1, Self::B1, Self::C1, Self::A2];

    pub(super) fn text(self) -> &'static str {
        ["a1", "b1", "c1", "a2"][self as usize]
    }

    pub(super) fn site(self) -> &'static str {
        &self.text()[..1]
    }

    pub(super) fn id(self) -> NodeId {
        NodeId::of(self.text())
    }

    pub(super) fn of(id: NodeId) -> Self {
        Self::ALL.into_iter().find(|name| name.id() == id).expect("a host of this world")
    }

    pub(super) fn parse(text: &str) -> Self {
        Self::of(NodeId::of(text))
    }
}

/// The files that libvirt's hook reads. `is_guarded` and `probe` survive a power cut.
#[derive(Debug, Clone, Default, Hash)]
pub(super) struct Gate {
    pub(super) is_guarded: bool,
    pub(super) probe: Option<Probe>,
    /// `None` until a daemon of this boot has published the fences.
    pub(super) published: Option<Option<Fence>>,
    /// A start was refused, and is to be replayed.
    pub(super) is_wanted: bool,
}

impl Gate {
    pub(super) fn allows_start(&self) -> bool {
        self.published.as_ref().map_or(!self.is_guarded, Option::is_none)
    }
}

/// The step of a recovery that fails.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum Failing {
    BeforeDefining,
    AfterDefining,
    Boot,
}

/// How far the driver is with a recovery.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum Recovering {
    Announced,
    Defined,
    Ended,
}

/// It dereferences to what it has of the VM in view.
#[derive(Debug, Clone, Default, Hash)]
pub(super) struct Host {
    pub(super) has_power: bool,
    pub(super) boot: u64,
    pub(super) daemon: Option<Arc<Node>>,
    pub(super) journal: Arc<BTreeMap<Vec<u8>, Vec<u8>>>,
    /// Whether the journal's ownership record cannot be read.
    pub(super) is_damaged: bool,
    pub(super) is_removed: bool,
    /// Whether libvirt refuses the boots of restarted VMs.
    pub(super) refuses_boots: bool,
    pub(super) member: super::strict::Member,
    pub(super) vms: PerVm<HostVm>,
}

/// What a host has of one VM.
#[derive(Debug, Clone, Default, Hash)]
pub(super) struct HostVm {
    pub(super) gate: Gate,
    /// The hook's question, between the boot and the start of the daemon.
    pub(super) probing: Option<Probe>,
    pub(super) domain: Option<Copy>,
    pub(super) autostarts: bool,
    /// The driver's mark that a migration has turned autostart off. It turns on no other.
    pub(super) has_autostart_mark: bool,
    pub(super) prepared: Option<MoveId>,
    /// Whether this daemon has sent all files of the shut-off VM, which has not run since.
    pub(super) has_delivered: bool,
    pub(super) disk: Writes,
    /// Whether `disk` is what a migration has left, and awaits its clean-up.
    pub(super) has_departed: bool,
    /// The disks of retired copies.
    pub(super) kept: Writes,
    /// The last round's source and content. Empty on shared storage.
    pub(super) replica: Option<(Name, Writes)>,
    pub(super) is_round_due: bool,
    pub(super) recovering: Option<Recovering>,
    pub(super) failing: Option<Failing>,
    /// Whether this daemon has raised `vm-conflict`.
    pub(super) has_alarmed: bool,
    pub(super) strict: super::strict::HostVm,
    /// Set by an injected bug: the node is told this instead of `domain`.
    pub(super) misreported: Option<Option<Copy>>,
}

impl Deref for Host {
    type Target = HostVm;

    fn deref(&self) -> &HostVm {
        &self.vms
    }
}

impl DerefMut for Host {
    fn deref_mut(&mut self) -> &mut HostVm {
        &mut self.vms
    }
}

impl HostVm {
    pub(super) fn runs(&self) -> bool {
        matches!(self.domain, Some(Copy::Running | Copy::Switching))
    }

    pub(super) fn is_active(&self) -> bool {
        self.domain.is_some_and(Copy::is_live)
    }

    pub(super) fn has_write(&self, write: &u32) -> bool {
        let replica = self.replica.iter().map(|(_, writes)| writes);
        replica.chain([&self.disk, &self.kept]).any(|writes| writes.contains(write))
    }

    /// Neither a migration nor a recovery overwrites an existing file.
    pub(super) fn set_disk_aside(&mut self) {
        self.kept.append(&mut self.disk);
        self.has_departed = false;
    }
}

impl Host {
    /// Loses all its files, and returns what it had.
    pub(super) fn wipe(&mut self) -> Self {
        let mut empty = Self::default();
        self.vms.all().for_each(|(vm, _)| empty.vms.turn_to(vm));
        empty.vms.turn_to(self.vms.in_view());
        std::mem::replace(self, empty)
    }

    pub(super) fn is_shut_off(&self) -> bool {
        self.has_power && self.domain == Some(Copy::ShutOff)
    }

    /// Whether a migration has left its definition here.
    pub(super) fn has_leftover(&self) -> bool {
        self.has_power && self.domain == Some(Copy::MovedAway)
    }

    /// Whether the hook waits for answers about some VM.
    pub(super) fn is_probing(&self) -> bool {
        self.vms.all().any(|(_, it)| it.probing.is_some())
    }

    pub(super) fn asks(&self, question: impl FnOnce(&Node) -> bool) -> bool {
        self.daemon.as_deref().is_some_and(question)
    }

    pub(super) fn is_migrating(&self) -> bool {
        let vm = self.vms.in_view();
        self.asks(|node| node.departures().get(vm).is_some() || node.arrivals().get(vm).is_some())
    }

    pub(super) fn view(&self) -> Option<OwnerView> {
        self.daemon.as_ref()?.owner_view(self.vms.in_view())
    }

    /// The owners that this host knows.
    pub(super) fn owners(&self) -> Vec<Name> {
        self.view().iter().flat_map(|it| &it.owners).map(|(host, _)| Name::parse(host)).collect()
    }
}
