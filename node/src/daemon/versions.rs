//! Notices peers that use another wire version, which would otherwise just look unreachable.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use lifeboat_protocol::wire;

/// First bytes from here on mark other kinds of frame, not versions.
const FIRST_FRAME_TAG: u8 = 0xf0;
/// Longer than any interval between heartbeats.
const REMEMBERED_FOR: Duration = Duration::from_secs(30);

/// The peers whose last message had another version, and when it came.
#[derive(Debug, Default)]
pub(super) struct Versions(BTreeMap<String, (u8, Instant)>);

impl Versions {
    pub(super) fn note(&mut self, now: Instant, from: &str, message: &[u8]) {
        match message.first().copied() {
            Some(wire::VERSION) => drop(self.0.remove(from)),
            Some(other @ ..FIRST_FRAME_TAG) => drop(self.0.insert(from.to_owned(), (other, now))),
            _ => {}
        }
    }

    pub(super) fn incompatible(&self, now: Instant) -> BTreeMap<String, u8> {
        let recent = self.0.iter().filter(|(_, (_, at))| now - *at <= REMEMBERED_FOR);
        recent.map(|(name, (version, _))| (name.clone(), *version)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_peer_is_named_until_it_is_upgraded_or_silent() {
        let (mut versions, now) = (Versions::default(), Instant::now());
        for (from, first) in [("old", 11), ("upgraded", 11), ("upgraded", wire::VERSION)] {
            versions.note(now, from, &[first, 0]);
        }
        versions.note(now, "old", &[0xf1]);
        versions.note(now, "checks", &[0xf1]);
        versions.note(now, "empty", &[]);
        assert_eq!(versions.incompatible(now), BTreeMap::from([("old".to_owned(), 11)]));
        assert!(versions.incompatible(now + REMEMBERED_FOR * 2).is_empty());
    }
}
