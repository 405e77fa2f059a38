//! The poll after a boot, as the libvirt hook makes it before the daemon runs.
//!
//! The hook stores only a digest of the record. So it accepts an answer only from a host that is not busy and has the
//! very same record. Anything else is left to the daemon.

use alloc::vec::Vec;
use core::ops::Deref;

use super::{
    Permits, State,
    frame::{self, Frame, Objection, Question, Shared},
    record::{Number, Record},
};
use crate::{
    ids::{Incarnation, NodeId, VmId, fnv1a},
    owner_terms::Probe,
};

fn digest(record: &Record) -> u64 {
    fnv1a(&frame::encode(record))
}

/// No daemon has incarnation 0.
fn id(nonce: u64) -> Number {
    Number(Incarnation(0), nonce)
}

pub(crate) fn question(vm: VmId, nonce: u64) -> Vec<u8> {
    let shared = Shared::empty(vm);
    frame::encode(&Frame::Questions(
        [Question { id: id(nonce), shared, excused: None, committed: None }].into(),
    ))
}

/// Whether a message agrees. `None` if it is no answer to the question, or asking again may help.
pub(crate) fn agrees(expected: u64, from: NodeId, nonce: u64, bytes: &[u8]) -> Option<bool> {
    let Ok(Frame::Answers(author, all)) = frame::decode(bytes) else { return None };
    let answer = all.iter().find(|answer| answer.id == id(nonce))?;
    let record = &answer.shared.record;
    let has_seats = record.seated().all(|it| it.host != from || it.journal == author.journal);
    match answer.objection {
        Some(Objection::NotYet) => None,
        objection => Some(objection.is_none() && has_seats && digest(record) == expected),
    }
}

/// Whether a question is the hook's, which has no record.
pub(super) fn is_hook(id: Number) -> bool {
    id.0 == Incarnation(0)
}

impl<S: Deref<Target = State>> Permits<'_, S> {
    /// `None` unless this host has the VM's permit, and nothing is about to change.
    pub(crate) fn probe(&self, vm: VmId) -> Option<Probe> {
        let record = self.record(vm);
        let others = || record.seated().filter(|it| *it != self.me());
        let is_plain = record.has_generation()
            && self.fence(vm).is_none()
            && !self.is_changing(vm)
            && !self.leases.concerns(vm)
            && !self.state.facts.is_removed
            && others().all(|it| !self.is_gone(vm, it));
        is_plain.then(|| {
            Probe::with_permits(digest(record), self.host_names(vm, others().map(|it| it.host)))
        })
    }
}
