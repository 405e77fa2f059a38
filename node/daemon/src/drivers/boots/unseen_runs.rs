//! Notices that an administrator has started and stopped an arrived VM between two lists of the hypervisor.
//! Its disks may then be newer than its source's, so it must not go back there.

use std::{collections::BTreeMap, sync::Mutex, time::SystemTime};

use lifeboat_protocol::{MoveId, VmId};
use lifeboat_recovery::Request;

use crate::{
    drivers::{decider::Decider, lock},
    gate::Gate,
};

pub(crate) struct UnseenRuns {
    gate: Gate,
    decider: Decider,
    /// The last stop before each VM's migration, or that of this daemon's last boot of it.
    known: Mutex<BTreeMap<VmId, (MoveId, Option<SystemTime>)>>,
}

impl UnseenRuns {
    pub(super) fn new(gate: Gate, decider: Decider) -> Self {
        Self { gate, decider, known: Mutex::default() }
    }

    /// Call it as soon as the VM may boot. Only the first call for a migration counts.
    pub(crate) fn watch(&self, id: MoveId) {
        if lock(&self.known).get(&id.vm).is_none_or(|(of, _)| *of != id) {
            self.note_last_stop(id);
        }
    }

    /// Returns once the protocol knows that this daemon's boot has ended. Until then, it takes the libvirt hook's mark of
    /// that boot for an administrator's start.
    pub(crate) async fn note_failed_boot(&self, id: MoveId) {
        self.note_last_stop(id);
        // Otherwise the known starts still count, and the gate reports the failure.
        let _ = self.decider.ask_recovery(Request::FlushGate).await;
    }

    fn note_last_stop(&self, id: MoveId) {
        lock(&self.known).insert(id.vm, (id, self.gate.stopped_at(id.vm)));
    }

    pub(crate) fn has_any(&self, id: MoveId) -> bool {
        lock(&self.known).get(&id.vm) != Some(&(id, self.gate.stopped_at(id.vm)))
    }
}
