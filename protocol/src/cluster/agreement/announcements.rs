//! The hosts that issue tokens by their own member lists.
//!
//! Stewards derive from the list, so with different lists two issuers may not know each other, or refuse each other's
//! keys. Every issuer therefore announces itself. While lists differ, every host passes on the announcements that it
//! knows, and an issuer leaves the announced ones their slices.
//!
//! Invariant: an announcement lasts only while its stamp advances, so copies that circulate cannot keep it alive.

use core::time::Duration;

use crate::{ids::NodeId, message::frame::Announcement, sorted::Map, time::Instant};

/// How long an announcement counts. It exceeds the longest interval of heartbeats.
pub(super) const LIFETIME: Duration = Duration::from_secs(12);
/// How long the stamp of an expired one is kept.
const REMEMBERED_FOR: Duration = Duration::from_secs(120);
/// Most issuers known at once, which bounds a heartbeat.
const MOST: usize = 256;

/// The newest announcement of each issuer, and when it expires.
#[derive(Debug, Clone, Default, Hash)]
pub(super) struct Announcements(Map<NodeId, (Announcement, Instant)>);

impl Announcements {
    /// Returns whether it adds an issuer; `None` if it is not newer than the known one.
    pub(super) fn note(&mut self, now: Instant, one: Announcement) -> Option<bool> {
        self.0.retain(|_, (_, until)| now.since(*until) < REMEMBERED_FOR);
        let is_new = match self.0.get(&one.issuer) {
            Some((known, _)) if known.stamp >= one.stamp => return None,
            Some((_, until)) => *until <= now,
            None if self.0.len() >= MOST => return None,
            None => true,
        };
        self.0.insert(one.issuer, (one, now + LIFETIME));
        Some(is_new)
    }

    /// A host has said itself that it issues nothing.
    pub(super) fn withdraw(&mut self, now: Instant, issuer: NodeId) {
        if let Some((_, until)) = self.0.get_mut(&issuer) {
            *until = now.min(*until);
        }
    }

    pub(super) fn current(&self, now: Instant) -> impl Iterator<Item = Announcement> {
        self.0.values().filter(move |(_, until)| now < *until).map(|(one, _)| *one)
    }
}
