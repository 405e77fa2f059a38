//! Notices that an administrator has started and stopped an arrived VM between two lists of the hypervisor.
//! Its disks may then be newer than its source's, so it must not go back there.

use std::{collections::BTreeMap, sync::Mutex, time::SystemTime};

use lifeboat_protocol::{MoveId, VmId};

use super::lock;
use crate::gate::Gate;

pub(crate) struct UnseenRuns {
    gate: Gate,
    /// The last stop before each VM's migration, or that of this daemon's last boot of it.
    known: Mutex<BTreeMap<VmId, (MoveId, Option<SystemTime>)>>,
}

impl UnseenRuns {
    pub(super) fn new(gate: Gate) -> Self {
        Self { gate, known: Mutex::default() }
    }

    /// Call it as soon as the VM may boot. Only the first call for a migration counts.
    pub(crate) fn watch(&self, id: MoveId) {
        if lock(&self.known).get(&id.vm).is_none_or(|(of, _)| *of != id) {
            self.note_own_boot(id);
        }
    }

    pub(crate) fn note_own_boot(&self, id: MoveId) {
        lock(&self.known).insert(id.vm, (id, self.gate.stopped_at(id.vm)));
    }

    pub(crate) fn has_any(&self, id: MoveId) -> bool {
        lock(&self.known).get(&id.vm) != Some(&(id, self.gate.stopped_at(id.vm)))
    }
}
