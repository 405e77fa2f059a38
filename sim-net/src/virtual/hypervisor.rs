//! A **model** of one host's hypervisor: what guests are there and in what state. It knows nothing
//! of memory pages; a stamp stands for all that a guest has written.

use lifeboat_protocol::{
    MoveId, VmId,
    arrivals::{Arrival, memory_needed},
    sorted::Map,
    vm::{Copy, RunState, Vm},
};

/// Where a guest stands on one host.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Place {
    /// It runs.
    Running,
    /// Paused by its operator.
    Paused,
    /// Only its definition and its disks are there.
    ShutOff,
    /// Bytes are arriving. In post-copy the guest already runs.
    Incoming,
    /// Complete, waiting to be resumed or to rest.
    Arrived,
    /// Paused at the source for the switchover, or during post-copy.
    Switching,
    /// The source's remains after a completed migration.
    MovedAway,
}

impl Place {
    /// Whether the VM is in the state that its owner left it in.
    pub fn rests(self) -> bool {
        matches!(self, Self::Running | Self::Paused | Self::ShutOff)
    }
}

/// A guest, or what is left of one.
#[derive(Debug, Clone)]
pub(crate) struct Guest {
    pub(crate) vm: Vm,
    pub(crate) place: Place,
    /// Stands for the content of its memory: changes whenever it has run.
    pub(crate) stamp: u64,
    /// Whether it is one end of a post-copy: [`Place::Switching`] at the source, [`Place::Incoming`] at the destination.
    pub(crate) partial: bool,
}

impl Guest {
    pub(crate) fn new(vm: Vm, place: Place, stamp: u64) -> Self {
        Self { vm, place, stamp, partial: false }
    }

    /// Whether its processors may execute.
    pub(crate) fn executes(&self) -> bool {
        self.place == Place::Running || self.partial && self.place == Place::Incoming
    }

    /// Whether this copy is enough for the VM not to be lost.
    pub(crate) fn is_whole(&self) -> bool {
        !self.partial && !matches!(self.place, Place::Incoming | Place::MovedAway)
    }

    pub(crate) fn memory(&self) -> u64 {
        match self.place {
            Place::ShutOff | Place::MovedAway => 0,
            _ => memory_needed(&self.vm),
        }
    }
}

/// The hypervisor of one host.
#[derive(Debug, Clone, Default)]
pub(crate) struct Hypervisor {
    pub(crate) memory: u64,
    pub(crate) guests: Map<VmId, Guest>,
    /// What it was told to expect.
    pub(crate) prepared: Map<VmId, MoveId>,
    /// Whether its daemon is dead.
    pub(crate) down: bool,
    /// Until when it is, at least.
    pub(crate) down_until: u64,
    /// Until when its daemon answers nothing.
    pub(crate) hangs_until: u64,
    /// Until when it also does no work for arrivals: definitions take effect then, queries and discards are lost.
    pub(crate) stalls_until: u64,
    /// Whether it refuses migrations that allow post-copy.
    pub(crate) lacks_post_copy: bool,
    /// Until when it refuses migrations.
    pub(crate) refuses_until: u64,
    /// Until when what it reports is lost.
    pub(crate) reports_lost_until: u64,
}

impl Hypervisor {
    /// Whether it executes a command now, even if its answer is late.
    pub(crate) fn is_working(&self, now: u64) -> bool {
        !self.down && now >= self.stalls_until
    }

    pub(crate) fn place(&self, vm: VmId) -> Option<Place> {
        self.guests.get(&vm).map(|guest| guest.place)
    }

    pub(crate) fn look(&self, vm: VmId, outgoing: bool) -> Copy {
        match self.place(vm) {
            None => Copy::Absent,
            Some(Place::Running) => Copy::Running,
            Some(Place::Paused | Place::Arrived) => Copy::Paused,
            Some(Place::ShutOff) if outgoing => Copy::Switching,
            Some(Place::ShutOff) => Copy::ShutOff,
            Some(Place::Incoming) => Copy::Incoming,
            Some(Place::Switching) if self.guests[&vm].partial => Copy::Ahead,
            Some(Place::Switching) => Copy::Switching,
            Some(Place::MovedAway) => Copy::MovedAway,
        }
    }

    /// The reserved memory that an incoming VM does not use yet.
    pub(crate) fn still_needs(&self, arrival: &Arrival) -> u64 {
        match self.place(arrival.id.vm) {
            Some(place) if !arrival.boots() || place == Place::Running => 0,
            _ => arrival.memory_needed(),
        }
    }

    pub(crate) fn memory_used(&self) -> u64 {
        self.guests.values().map(Guest::memory).sum()
    }

    /// The list as the daemon gets it: remains of completed migrations are not VMs of this host, nor are
    /// disks that still arrive.
    pub(crate) fn list(&self) -> Vec<Vm> {
        self.guests
            .values()
            .filter(|guest| guest.place != Place::MovedAway)
            .filter(|guest| guest.place != Place::Incoming || !guest.vm.is_only_disks())
            .map(|guest| {
                let state = match guest.place {
                    Place::Running | Place::Switching => RunState::Running,
                    Place::ShutOff => RunState::ShutOff,
                    _ => RunState::Paused,
                };
                Vm { state, ..guest.vm.clone() }
            })
            .collect()
    }
}
