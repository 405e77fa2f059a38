//! The [`Probe`] of these rules.

use alloc::vec::Vec;
use core::ops::Deref;

use super::{
    Ownership, State,
    frame::{self, Frame, Presence, Question},
    record::{Record, Stamp},
};
use crate::{
    ids::{Incarnation, VmId, fnv1a},
    owner_terms::Probe,
};

fn digest(record: &Record) -> u64 {
    fnv1a(&frame::encode(record))
}

/// No daemon has incarnation 0.
fn id(nonce: u64) -> Stamp {
    Stamp(Incarnation(0), nonce)
}

pub(crate) fn question(vm: VmId, nonce: u64) -> Vec<u8> {
    frame::encode(&Frame::Questions(
        [Question { id: id(nonce), vm, record: Record::default() }].into(),
    ))
}

/// Whether a message agrees. `None` if it is no answer to the question.
pub(crate) fn agrees(expected: u64, nonce: u64, bytes: &[u8]) -> Option<bool> {
    let Ok(Frame::Answers(all)) = frame::decode(bytes) else { return None };
    let answer = all.iter().find(|answer| answer.id == id(nonce))?;
    let is_idle = matches!(answer.presence, Presence::Inactive | Presence::Reaches(_));
    Some(is_idle && digest(&answer.record) == expected)
}

impl<S: Deref<Target = State>> Ownership<'_, S> {
    /// `None` unless this host is the VM's undisputed owner.
    pub(crate) fn probe(&self, vm: VmId) -> Option<Probe> {
        let record = self.record(vm);
        let is_plain = record.is_owner(self.local.me)
            && self.is_current(vm)
            && self.handover(vm).is_none()
            && !self.is_exposed(vm);
        is_plain.then(|| Probe::released(digest(record), self.host_names(vm, self.awaited(vm))))
    }
}
