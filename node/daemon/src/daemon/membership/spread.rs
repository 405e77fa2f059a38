//! Decides with which hosts to exchange membership changes, and when. Touches no socket.
//!
//! The author of a change sends it to every host, and retries until each has confirmed it. A host that learns of
//! a change passes it on to a few others, in case the author dies.

use std::{
    collections::{BTreeMap, BTreeSet},
    hash::{BuildHasher, RandomState},
    time::{Duration, Instant},
};

use crate::config::members::Key;

/// Hosts to which a change of another host is passed on.
pub(super) const FANOUT: usize = 16;
const AT_A_TIME: usize = 16;
const FIRST_PAUSE: Duration = Duration::from_secs(1);
const LONGEST_PAUSE: Duration = Duration::from_secs(30);

#[derive(Default)]
pub(super) struct Spread {
    /// The hosts that have yet to confirm.
    pending: BTreeSet<Key>,
    running: BTreeSet<Key>,
    /// When a host may be tried again, and the pause before that.
    pauses: BTreeMap<Key, (Instant, Duration)>,
}

impl Spread {
    /// Makes a host due at once.
    pub(super) fn hurry(&mut self, key: Key) {
        self.pauses.remove(&key);
        self.want(key);
    }

    /// Makes a host due after its pause.
    pub(super) fn want(&mut self, key: Key) {
        self.pending.insert(key);
    }

    /// Makes `count` of `keys` due, chosen at random.
    pub(super) fn hurry_some(&mut self, mut keys: Vec<Key>, count: usize) {
        let random = RandomState::new();
        keys.sort_by_cached_key(|key| random.hash_one(key));
        keys.into_iter().take(count).for_each(|key| self.hurry(key));
    }

    /// The host needs no further exchange.
    pub(super) fn settle(&mut self, key: Key) {
        self.pending.remove(&key);
    }

    pub(super) fn settle_all(&mut self) {
        self.pending.clear();
    }

    /// The hosts to contact now, those first that have failed least. Pass each to [`Self::finish`] later.
    pub(super) fn take_due(&mut self, now: Instant) -> Vec<Key> {
        let waiting = self.pending.difference(&self.running);
        let mut due: Vec<_> = waiting.map(|key| (self.pauses.get(key).copied(), *key)).collect();
        due.retain(|(pause, _)| pause.is_none_or(|(until, _)| until <= now));
        due.sort_unstable();
        due.truncate(AT_A_TIME - self.running.len());
        self.running.extend(due.iter().map(|(_, key)| *key));
        due.into_iter().map(|(_, key)| key).collect()
    }

    pub(super) fn finish(&mut self, key: Key, back_off: bool, now: Instant) {
        self.running.remove(&key);
        let before = self.pauses.remove(&key);
        if back_off {
            let pause = before.map_or(FIRST_PAUSE, |(_, pause)| LONGEST_PAUSE.min(pause * 2));
            self.pauses.insert(key, (now + pause, pause));
        }
    }

    pub(super) fn pending(&self) -> impl Iterator<Item = Key> {
        self.pending.iter().copied()
    }
}
