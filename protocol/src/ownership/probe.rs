//! The question after a boot, asked without a daemon.
//!
//! libvirt starts VMs before the daemon runs. If every awaited host still has the very record under which this host
//! owned a VM, the daemon would let it start too. Anything else is left to the daemon.

use alloc::{collections::BTreeSet, string::String, vec::Vec};
use core::ops::Deref;

use serde::{Deserialize, Serialize};

use super::{
    Ownership, State,
    frame::{self, Frame, Presence, Question},
    record::{Record, Stamp},
};
use crate::ids::{Incarnation, VmId, fnv1a};

/// Whom to ask about one VM, and what they must answer. A driver stores it for the next boot.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Probe {
    digest: u64,
    awaited: BTreeSet<String>,
}

fn digest(record: &Record) -> u64 {
    fnv1a(&frame::encode(record))
}

/// No daemon has incarnation 0.
fn id(nonce: u64) -> Stamp {
    Stamp(Incarnation(0), nonce)
}

impl Probe {
    /// The names of the hosts that have yet to agree. The VM may start once there is none.
    pub fn awaited(&self) -> &BTreeSet<String> {
        &self.awaited
    }

    /// The message for each of them. `nonce` is random.
    pub fn question(vm: VmId, nonce: u64) -> Vec<u8> {
        frame::encode(&Frame::Questions(
            [Question { id: id(nonce), vm, record: Record::default() }].into(),
        ))
    }

    /// Takes any message of a host. Returns false if the host disagrees, so that waiting is useless.
    pub fn receive(&mut self, from: &str, nonce: u64, bytes: &[u8]) -> bool {
        let Ok(Frame::Answers(all)) = frame::decode(bytes) else { return true };
        let Some(answer) = all.iter().find(|answer| answer.id == id(nonce)) else { return true };
        let is_idle = matches!(answer.presence, Presence::Inactive | Presence::Reaches(_));
        let agrees = is_idle && digest(&answer.record) == self.digest;
        if agrees {
            self.awaited.remove(from);
        }
        agrees
    }
}

impl<S: Deref<Target = State>> Ownership<'_, S> {
    /// `None` unless this host is the VM's undisputed owner.
    pub(crate) fn probe(&self, vm: VmId) -> Option<Probe> {
        let record = self.record(vm);
        let is_plain = record.is_owner(self.local.me)
            && self.is_current(vm)
            && self.handover(vm).is_none()
            && !self.is_exposed(vm);
        let awaited = || self.host_names(vm, self.awaited(vm)).into_iter().collect();
        is_plain.then(|| Probe { digest: digest(record), awaited: awaited() })
    }
}
