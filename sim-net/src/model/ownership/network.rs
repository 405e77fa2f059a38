//! What becomes of a message.

use std::collections::BTreeSet;

use super::host::Name;
use crate::{model::handover::mark, random::mix};

/// Whether a message or a journal key is about ownership.
pub(super) fn is_ownership(bytes: &[u8]) -> bool {
    matches!(bytes.first(), Some(0xf5 | 0xf7))
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Delivery {
    Now,
    /// After the next tick.
    Late,
    Twice,
    Never,
}

#[derive(Debug, Clone, Default, Hash)]
pub(super) struct Network {
    isolated: BTreeSet<Name>,
    /// Whether nothing gets from one host to another.
    pub(super) cuts: [[bool; Name::ALL.len()]; Name::ALL.len()],
    /// Hosts that cannot decode the ownership messages that they get.
    corrupted: BTreeSet<Name>,
    /// The random state, while messages are lost, delayed and repeated.
    loss: Option<u64>,
    /// Hashes of the messages since the last tick.
    sent: BTreeSet<u64>,
}

impl Network {
    pub(super) fn isolate(&mut self, host: Name) -> bool {
        self.isolated.insert(host)
    }

    pub(super) fn corrupt(&mut self, host: Name) -> bool {
        self.corrupted.insert(host)
    }

    pub(super) fn stop_corrupting(&mut self) {
        self.corrupted.clear();
    }

    pub(super) fn lose(&mut self, seed: u64) {
        self.loss = Some(seed);
    }

    pub(super) fn connects(&self, one: Name, other: Name) -> bool {
        self.leads(one, other) && self.leads(other, one)
    }

    /// Isolated hosts of one site still reach each other.
    pub(super) fn leads(&self, from: Name, to: Name) -> bool {
        let side = |host: Name| self.isolated.contains(&host).then(|| host.site());
        side(from) == side(to) && !self.cuts[from as usize][to as usize]
    }

    pub(super) fn tick(&mut self) {
        self.sent.clear();
    }

    pub(super) fn carry(&mut self, from: Name, to: Name, bytes: &mut Vec<u8>) -> Delivery {
        // An undecided handover repeats its question once per round trip, which takes no time here.
        if !is_ownership(bytes) && !self.sent.insert(mark(&(from, to, &bytes))) {
            return Delivery::Never;
        }
        if self.corrupted.contains(&to) && is_ownership(bytes) {
            bytes.pop();
        }
        self.loss = self.loss.map(|state| mix(state.wrapping_add(1)));
        match self.loss.map(|state| state % 8) {
            Some(0) => Delivery::Never,
            Some(1) => Delivery::Late,
            Some(2) => Delivery::Twice,
            _ => Delivery::Now,
        }
    }
}
