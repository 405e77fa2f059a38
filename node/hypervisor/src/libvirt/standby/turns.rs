//! Lets one piece of work at a time touch a VM's replica, bitmaps, backup job or overlay.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    thread,
    time::{Duration, Instant},
};

use crate::{VmId, libvirt::transfer::interrupt::Interrupt};

const POLL: Duration = Duration::from_millis(20);

type Table = BTreeMap<VmId, Arc<Interrupt>>;

#[derive(Default, Clone)]
pub(in crate::libvirt) struct Turns(Arc<Mutex<Table>>);

/// Held until it is dropped.
pub(in crate::libvirt) struct Turn {
    turns: Turns,
    vm: VmId,
}

impl Turns {
    /// `interrupt` is triggered when other work wants the turn.
    pub(super) fn try_take(&self, vm: VmId, interrupt: &Arc<Interrupt>) -> Option<Turn> {
        let mut table = self.table();
        (!table.contains_key(&vm)).then(|| {
            table.insert(vm, Arc::clone(interrupt));
            Turn { turns: self.clone(), vm }
        })
    }

    /// Interrupts the work that has the turn, and waits for it for as long as `waits` says.
    pub(in crate::libvirt) fn take_while(
        &self,
        vm: VmId,
        reason: &'static str,
        interrupt: &Arc<Interrupt>,
        waits: impl Fn() -> bool,
    ) -> Option<Turn> {
        loop {
            if let Some(turn) = self.try_take(vm, interrupt) {
                return Some(turn);
            }
            self.table().get(&vm).inspect(|holder| holder.trigger(reason));
            if !waits() {
                return None;
            }
            thread::sleep(POLL);
        }
    }

    /// The same for work that cannot be interrupted, and that waits only so long.
    pub(super) fn take(&self, vm: VmId, reason: &'static str, within: Duration) -> Option<Turn> {
        let asked = Instant::now();
        self.take_while(vm, reason, &Arc::default(), || asked.elapsed() < within)
    }

    /// Whether some work has been interrupted and has not ended yet.
    pub(super) fn any_winds_down(&self) -> bool {
        self.table().values().any(|interrupt| interrupt.check().is_err())
    }

    fn table(&self) -> MutexGuard<'_, Table> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        self.turns.table().remove(&self.vm);
    }
}
