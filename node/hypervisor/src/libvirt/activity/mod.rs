//! Orders each VM's rounds, migration, merge and clean-up. [`phase`] has the rules.

pub(super) mod incoming;
pub(super) mod interrupt;
mod leases;
pub(super) mod moves;
pub(super) mod outgoing;
pub(super) mod phase;
mod recovered;
mod unresumed;

use std::{
    collections::BTreeMap,
    path::Path,
    sync::{Arc, Condvar, Mutex},
    time::{Duration, Instant},
};

use self::{
    incoming::Incoming,
    interrupt::Interrupt,
    moves::Moves,
    outgoing::Outgoing,
    phase::{Facts, Phase, Step, Verdict, Work},
    recovered::Recovered,
    unresumed::Unresumed,
};
use crate::{
    VmId,
    libvirt::{records::Records, support::lock},
};

/// How often a wait for a turn looks whether it is still wanted.
const POLL: Duration = Duration::from_millis(20);

#[derive(Default)]
struct Turns {
    taken: Mutex<BTreeMap<VmId, (Work, Arc<Interrupt>)>>,
    ended: Condvar,
}

pub(crate) struct Activity {
    pub(crate) tests: leases::Leases,
    pub(crate) moves: Moves,
    pub(crate) outgoing: Outgoing,
    pub(crate) incoming: Incoming,
    pub(crate) recovered: Recovered,
    pub(crate) unresumed: Unresumed,
    records: Arc<Records>,
    turns: Arc<Turns>,
}

/// The right to work on a VM, until it is dropped.
pub(crate) struct Turn {
    turns: Arc<Turns>,
    vm: VmId,
}

impl Activity {
    pub(crate) fn new(records: Arc<Records>, run_directory: &Path) -> Self {
        Self {
            tests: leases::Leases::default(),
            moves: Moves::default(),
            outgoing: Outgoing::default(),
            incoming: Incoming::new(run_directory),
            recovered: Recovered::default(),
            unresumed: Unresumed::new(run_directory.join("lifeboat-unresumed")),
            records,
            turns: Arc::default(),
        }
    }

    pub(crate) fn phase(&self, vm: VmId) -> Phase {
        let work = lock(&self.turns.taken).get(&vm).map(|(work, _)| *work);
        let source = self.records.protections.get(vm).unwrap_or_default();
        let is_promoting = self.records.replicas.get(vm).is_some_and(|it| it.promotion.is_some());
        let steps = [
            (source.pause.is_some(), Step::Switch),
            (!source.scratch.is_empty(), Step::Capture),
            (is_promoting, Step::Promotion),
        ];
        let step = steps.into_iter().find_map(|(is_recorded, step)| is_recorded.then_some(step));
        Facts { work, step, ..self.migration(vm) }.phase()
    }

    pub(crate) fn is_migrating(&self, vm: VmId) -> bool {
        self.migration(vm).phase().is_migration()
    }

    /// The VMs that have an incoming transfer, or its record.
    pub(crate) fn arriving(&self) -> Vec<VmId> {
        [self.incoming.vms(), self.records.arrivals.vms()].concat()
    }

    fn migration(&self, vm: VmId) -> Facts {
        Facts {
            is_sending: self.outgoing.get(vm).is_some() || self.moves.is_under_way(vm),
            is_receiving: self.incoming.has_begun(vm),
            has_migration_record: self.records.departures.contains(vm)
                || self.records.arrivals.contains(vm),
            ..Facts::default()
        }
    }

    /// Waits for the turn of work that cannot be interrupted. Fails with the phase that is in its way.
    pub(crate) fn begin(&self, vm: VmId, work: Work) -> Result<Turn, Phase> {
        self.begin_while(vm, work, &Arc::default(), |_| true)
    }

    /// `interrupt` is triggered when other work wants the turn. `waits` gets the time waited, and can end that early.
    pub(crate) fn begin_while(
        &self,
        vm: VmId,
        work: Work,
        interrupt: &Arc<Interrupt>,
        waits: impl Fn(Duration) -> bool,
    ) -> Result<Turn, Phase> {
        let asked = Instant::now();
        loop {
            let mut turns = lock(&self.turns.taken);
            let facts = Facts { work: turns.get(&vm).map(|(work, _)| *work), ..self.migration(vm) };
            match facts.admit(work, asked.elapsed()) {
                Verdict::Begin => {
                    turns.insert(vm, (work, Arc::clone(interrupt)));
                    return Ok(Turn { turns: Arc::clone(&self.turns), vm });
                }
                Verdict::Wait => turns[&vm].1.trigger(work.interruption()),
                Verdict::Refuse => return Err(facts.phase()),
            }
            drop(turns);
            if interrupt.check().is_err() || !waits(asked.elapsed()) {
                return Err(facts.phase());
            }
            let is_taken = |turns: &mut BTreeMap<_, _>| turns.contains_key(&vm);
            drop(self.turns.ended.wait_timeout_while(lock(&self.turns.taken), POLL, is_taken));
        }
    }

    /// Whether some work has been interrupted and has not ended yet.
    pub(crate) fn any_winds_down(&self) -> bool {
        lock(&self.turns.taken).values().any(|(_, interrupt)| interrupt.check().is_err())
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        lock(&self.turns.taken).remove(&self.vm);
        self.turns.ended.notify_all();
    }
}
