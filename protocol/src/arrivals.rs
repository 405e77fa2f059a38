//! The destination's end of each VM's way: from its reservation to its running here.
//!
//! Invariants:
//! - *no commit, no run*: but for a guest that goes ahead of its memory, a copy is resumed only after the source said
//!   [`Direct::SourceGone`] of that very attempt (or the operator gave his word that the source is
//!   dead), and only if it is complete;
//! - *kept back, no run*: once the source said [`Direct::Withheld`], only a person can resume it; a
//!   restarted daemon asks the source before it goes by a commit of its former life;
//! - *no commit, no loss*: a complete copy is destroyed only after the source said
//!   [`Direct::SourceKept`] of that very attempt;
//! - *refused is nothing there*: what was ordered to make ready, and may still take effect, is unknown: the
//!   source hears yes or no only once the hypervisor here shows what came of it;
//! - a reservation never exceeds the host's free memory, ends if nobody renews it, and is refused
//!   while the host is itself being evacuated.

pub mod settled;
mod step;

use alloc::string::String;

use crate::{
    arrivals::settled::{AllSettled, Settled},
    effects::{Effects, Event},
    ids::{EvacuationId, MoveId, VmId},
    journal::ArrivalRecord,
    message::Direct,
    output::Output,
    restart::Stopped,
    sorted::Map,
    texts::{Blocker, Refusal},
    time::Instant,
    units::scaled,
    vm::{RunState, Vm},
};

/// Memory that a VM needs beyond its own: the hypervisor's process.
const OVERHEAD_PERMILLE: u64 = 20;

/// How far an arrival is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Phase {
    /// Carrier and hypervisor are being made ready.
    Preparing,
    /// Room is set aside; bytes may be arriving.
    Expected,
    /// The copy is complete and waits for the commit.
    Complete {
        /// Since when.
        since: Instant,
    },
    /// It is being resumed.
    Resuming {
        /// When the hypervisor was last asked to.
        asked_at: Instant,
    },
    /// It runs here, or rests here as it should: from the next step on it is [`crate::arrivals::settled`].
    Settled,
    /// It stays at the source; what is here is being destroyed.
    Discarding {
        /// When the hypervisor was last asked to.
        asked_at: Instant,
    },
}

/// One VM on its way in.
#[derive(Debug, Clone, Hash)]
pub struct Arrival {
    /// The attempt.
    pub id: MoveId,
    /// The evacuation that moves it.
    pub evacuation: EvacuationId,
    /// The VM. Its policy says `post_copy` only if it comes so: then it runs here before all of it has come.
    pub vm: Vm,
    /// How far it is.
    pub phase: Phase,
    /// Whether the source has said that its copy is gone.
    pub committed: bool,
    /// Whether the host's figures hold its memory already.
    pub counted: bool,
    /// Whether a former life of this daemon began it; it may have died just after the commit.
    pub(crate) restored: bool,
    /// Whether an operator's declaration stood in for the commit.
    is_forced: bool,
    /// Whether its source has kept the VM, although the guest may have run here before a power cut.
    pub(crate) is_disowned: bool,
    /// Whether the source has said in this life of the daemon that its copy is gone.
    confirmed: bool,
    /// Whether the source keeps the commit back: a person has declared this host dead.
    pub(crate) withheld: bool,
    told_withheld: bool,
    /// When this life of the daemon began with it.
    pub(crate) since: Instant,
    definition: Option<String>,
    renewed_at: Instant,
    asked_at: Instant,
    /// How long the guest had stood still when the source was heard to say that its copy is gone.
    paused_ms: Option<u64>,
    /// When that was, in this life of the daemon.
    committed_at: Option<Instant>,
    downtime_ms: Option<u64>,
    /// Whether the hypervisor has nothing of it, although its source has given it away.
    pub(crate) lost: bool,
    /// Since when the hypervisor has shown no guest, although the source has committed.
    absent_since: Option<Instant>,
    told_waiting: bool,
    superseded: bool,
    /// Whether its source has nothing more to send of a guest that runs here already.
    source_has_ended: bool,
    /// Whether the hypervisor had something of it when it was last asked.
    seen: bool,
    /// Whether the last inspection found no guest. A definition may remain.
    pub(crate) guest_is_gone: bool,
    /// Why it is not known whether all is ready for it, while that is so.
    doubt: Option<String>,
    pub(crate) boots: bool,
    /// When its boot was last ordered.
    booted_at: Option<Instant>,
    /// Whether that order has had no answer yet.
    pub(crate) is_booting: bool,
    /// Why its last boot failed.
    pub(crate) boot_failure: Option<String>,
    /// How often its boot was refused. `None` once its guest may have run here.
    refusals: Option<u8>,
    /// Whether it has given the VM back, so that only an operator can commit it.
    pub(crate) is_declined: bool,
    /// When its guest resumed, if the hypervisor said so before the arrival was durable.
    pub(crate) resumed_at: Option<Instant>,
}

impl Arrival {
    /// Whether it is a [restart](crate::restart), so that [`Output::Resume`] means a boot.
    pub fn boots(&self) -> bool {
        self.boots
    }

    /// The memory that it needs here, in bytes.
    pub fn memory_needed(&self) -> u64 {
        if self.boots { with_overhead(self.vm.memory) } else { memory_needed(&self.vm) }
    }
}

/// What this host can say about itself when it is asked for room.
#[derive(Debug, Clone)]
pub(crate) struct Room {
    pub(crate) memory_free: u64,
    pub(crate) refusal: Option<String>,
    pub(crate) present: bool,
}

/// All VMs on their way into this host.
#[derive(Debug, Clone, Default, Hash)]
pub struct Arrivals {
    all: Map<VmId, Arrival>,
    /// Those that are over, as long as their sources may not know.
    pub(crate) settled: AllSettled,
    /// The memory of each guest that the hypervisor receives without a reservation: an administrator migrates it, or the
    /// journal has lost its arrival.
    unreserved: Map<VmId, u64>,
}

/// Memory that an arriving VM needs.
pub fn memory_needed(vm: &Vm) -> u64 {
    match vm.state {
        RunState::ShutOff => 0,
        RunState::Running | RunState::Paused => with_overhead(vm.memory),
    }
}

/// What a guest with so much memory needs, bytes.
pub fn with_overhead(memory: u64) -> u64 {
    memory.saturating_add(scaled(memory, OVERHEAD_PERMILLE, 1000))
}

/// What is needed and what is free, in MiB, where the first is more than the second: rounded so that it is
/// still.
pub(crate) fn too_little(needed: u64, free: u64) -> (u64, u64) {
    (needed.div_ceil(1 << 20), free >> 20)
}

impl Arrivals {
    /// All of them.
    pub fn all(&self) -> impl Iterator<Item = &Arrival> {
        self.all.values()
    }

    /// Those that are over and of which their sources may not know.
    pub fn settled(&self) -> impl Iterator<Item = &Settled> {
        self.settled.iter()
    }

    /// The arrival of a VM.
    pub fn get(&self, vm: VmId) -> Option<&Arrival> {
        self.all.get(&vm)
    }

    pub(crate) fn get_mut(&mut self, vm: VmId) -> Option<&mut Arrival> {
        self.all.get_mut(&vm)
    }

    pub(crate) fn by_id(&mut self, id: MoveId) -> Option<&mut Arrival> {
        self.all.get_mut(&id.vm).filter(|arrival| arrival.id == id)
    }

    pub(crate) fn remove(&mut self, vm: VmId) {
        self.all.remove(&vm);
    }

    pub(crate) fn vms(&self) -> alloc::vec::Vec<VmId> {
        self.all.keys().copied().collect()
    }

    /// Memory set aside for arrivals that the hypervisor does not count yet.
    pub fn reserved(&self) -> u64 {
        let unreserved = self.unreserved.iter().filter(|(vm, _)| !self.all.contains_key(*vm));
        self.all
            .values()
            .filter(|arrival| !arrival.counted)
            .map(Arrival::memory_needed)
            .chain(unreserved.map(|(_, memory)| with_overhead(*memory)))
            .fold(self.settled.reserved(), u64::saturating_add)
    }

    /// Takes the guests that the hypervisor receives and does not list yet, each with its memory.
    pub(crate) fn set_incoming(&mut self, guests: impl Iterator<Item = (VmId, u64)>) {
        let is_reserved = |vm: &VmId| self.all.contains_key(vm) || self.settled.is_new(*vm);
        self.unreserved = guests.filter(|(vm, _)| !is_reserved(vm)).collect();
    }

    /// The host's figures are new: they hold what the hypervisor lists, and what has vanished from its
    /// list not any more.
    pub(crate) fn count(&mut self, now: Instant, listed: &Map<VmId, Vm>) {
        self.settled.count(now, listed);
        for arrival in self.all.values_mut() {
            arrival.counted = listed
                .get(&arrival.id.vm)
                .is_some_and(|vm| !arrival.boots || vm.state != RunState::ShutOff);
        }
    }

    /// A source asks for room.
    pub(crate) fn asked(&mut self, now: Instant, asked: Arrival, room: &Room, fx: &mut Effects) {
        let id = asked.id;
        if self.settled.has(id) {
            // A late repeat of what is over.
            return;
        }
        if let Some(known) = self.all.get_mut(&id.vm) {
            if known.id == id {
                known.renewed_at = now;
                match known.phase {
                    Phase::Preparing => fx.send(id.source, Direct::Preparing { id }),
                    Phase::Discarding { .. } => {}
                    _ => fx.send(id.source, Direct::Reserved { id, answer: Ok(()) }),
                }
            } else {
                // A source that restarted has forgotten what never began. That nothing of it has
                // come is for the hypervisor to say.
                let forgotten = known.phase == Phase::Expected
                    && !known.committed
                    && known.id.source == id.source
                    && known.id.incarnation < id.incarnation;
                if forgotten {
                    known.superseded = true;
                    fx.out(Output::Look { vm: id.vm });
                }
                let offline = known.offline();
                fx.send(known.id.source, Direct::Ask { id: known.id, offline });
                // The same source settles it within moments, and asks again.
                if known.id.source == id.source {
                    fx.send(id.source, Direct::Preparing { id });
                } else {
                    let answer = Refusal::OtherMigrationOpen;
                    fx.send(id.source, Direct::Reserved { id, answer: Err(answer.into()) });
                }
            }
            return;
        }
        if let Some(reason) = self.refusal(asked.memory_needed(), room) {
            fx.send(id.source, Direct::Reserved { id, answer: Err(reason) });
            return;
        }
        asked.persist(fx);
        fx.out_after_durable(Output::PrepareArrival {
            id,
            vm: asked.vm.clone(),
            definition: asked.definition.clone(),
        });
        self.all.insert(id.vm, asked);
    }

    fn refusal(&self, needed: u64, room: &Room) -> Option<String> {
        if let Some(reason) = &room.refusal {
            return Some(reason.clone());
        }
        if room.present {
            return Some(Refusal::UuidTaken.into());
        }
        let free = room.memory_free.saturating_sub(self.reserved());
        (needed > free).then(|| {
            let (needed, free) = too_little(needed, free);
            Blocker::NeedsMemory { needed, free }.text()
        })
    }
}

impl Arrivals {
    /// Takes in what the journal holds of an arrival.
    pub(crate) fn restore(
        &mut self,
        now: Instant,
        id: MoveId,
        record: ArrivalRecord,
        fx: &mut Effects,
    ) {
        match record.settled {
            Some(stood) => {
                let settled = Settled::restored(now, id, record, stood);
                self.settled.insert(settled, fx);
            }
            None => {
                self.all.insert(id.vm, Arrival::restored(now, id, record, fx));
            }
        }
    }

    /// What has settled is no arrival any more. Reports each.
    pub(crate) fn put_away(&mut self, now: Instant, fx: &mut Effects) {
        let over = |arrival: &Arrival| arrival.phase == Phase::Settled;
        let vms: alloc::vec::Vec<VmId> =
            self.all.values().filter(|one| over(one)).map(|one| one.id.vm).collect();
        for vm in vms {
            let Some(one) = self.all.remove(&vm) else { continue };
            if one.boots {
                fx.emit(Event::Restarted(one.evacuation, vm, Stopped::Unknown));
            }
            let mut settled = Settled::new(now, one.id, one.evacuation, one.vm, one.downtime_ms);
            (settled.in_figures, settled.came_at) = (one.counted, one.since);
            fx.emit(Event::Arrived {
                id: one.id,
                name: settled.vm.name.clone(),
                is_forced: one.is_forced,
            });
            self.settled.insert(settled, fx);
        }
    }
}
