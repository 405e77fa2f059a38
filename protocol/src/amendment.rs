//! What an evacuation has besides its [`Record`](crate::evacuation::Record): its selection, and later changes.
//!
//! Each subject of an evacuation is a last-writer-wins register, so amendments merge in any order. A host that has
//! amendments sends a summary to its replication partners, who ask for those that differ from theirs.
//! New ones also go ahead of the next heartbeats, so that an evacuation does not outlive its initiator without them.

use alloc::{string::String, string::ToString, vec::Vec};
use core::time::Duration;

use serde::{Deserialize, Serialize};

use crate::{
    ids::{EvacuationId, LinkId, NodeId, SiteId, mixed},
    restart::Consent,
    selection::Selection,
    sorted::Map,
    time::Instant,
    units::BytesPerSec,
    wire::{self, DecodeError},
};

/// First byte of the messages and journal records. It differs from every wire and journal version.
const FORMAT: u8 = 0xf3;
/// Time between two summaries for one partner.
const SUMMARY_EVERY: Duration = Duration::from_secs(10);
/// The same for that long after a change, in case a message is lost.
const NEWS_EVERY: Duration = Duration::from_secs(1);

/// A change to an evacuation that is under way.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Adjustment {
    /// The deadline, in milliseconds after the start; `None` removes it.
    Deadline(Option<u64>),
    /// A link's ceiling while the evacuation is active; `None` returns to the configured one.
    Ceiling(LinkId, Option<BytesPerSec>),
}

/// The sources and VMs of a partial evacuation.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub(crate) struct Scope {
    pub(crate) from_sites: Vec<SiteId>,
    pub(crate) from_hosts: Vec<NodeId>,
    pub(crate) selection: Selection,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub(crate) enum Content {
    Scope(Scope),
    /// A partial evacuation has moved all its VMs, and selects no more.
    Finished,
    Adjustment(Adjustment),
    /// For the VMs whose policy has none.
    Restart(Consent),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub(crate) enum Subject {
    Scope,
    Finished,
    Deadline,
    Ceiling(LinkId),
    Restart,
}

/// Of two with the same evacuation and subject, the greater one holds. Versions are stored, so the field order is too.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub(crate) struct Amendment {
    pub(crate) evacuation: EvacuationId,
    version: u64,
    pub(crate) content: Content,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Frame {
    /// A digest of each evacuation's amendments.
    Summary(Vec<(EvacuationId, u64)>),
    Request(Vec<EvacuationId>),
    /// All amendments of one evacuation.
    Amendments(Vec<Amendment>),
}

#[derive(Debug, Clone, Default, Hash)]
pub(crate) struct Amendments {
    all: Map<EvacuationId, Map<Subject, Amendment>>,
    changed_at: Map<EvacuationId, Instant>,
    /// When each partner was last sent a summary since the last change.
    summarised_at: Map<NodeId, Instant>,
}

/// Whether a message or a journal key belongs here.
pub(crate) fn is_amendment(bytes: &[u8]) -> bool {
    bytes.first() == Some(&FORMAT)
}

impl Content {
    fn subject(&self) -> Subject {
        match self {
            Self::Scope(_) => Subject::Scope,
            Self::Restart(_) => Subject::Restart,
            Self::Finished => Subject::Finished,
            Self::Adjustment(Adjustment::Deadline(_)) => Subject::Deadline,
            Self::Adjustment(Adjustment::Ceiling(link, _)) => Subject::Ceiling(*link),
        }
    }
}

impl Amendment {
    pub(crate) fn read(value: &[u8]) -> Result<Self, DecodeError> {
        wire::decode_as(FORMAT, value)
    }

    /// Its key in the journal.
    pub(crate) fn key(&self) -> Vec<u8> {
        wire::encode_as(FORMAT, &(self.evacuation, self.content.subject()))
    }

    /// Its value in the journal.
    pub(crate) fn value(&self) -> Vec<u8> {
        wire::encode_as(FORMAT, self)
    }
}

impl Frame {
    pub(crate) fn read(bytes: &[u8]) -> Result<Self, String> {
        wire::decode_as(FORMAT, bytes).map_err(|error| error.to_string())
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        wire::encode_as(FORMAT, self)
    }
}

impl Amendments {
    pub(crate) fn get(&self, id: EvacuationId, subject: Subject) -> Option<&Content> {
        Some(&self.all.get(&id)?.get(&subject)?.content)
    }

    pub(crate) fn scope(&self, id: EvacuationId) -> Option<&Scope> {
        match self.get(id, Subject::Scope)? {
            Content::Scope(scope) => Some(scope),
            _ => None,
        }
    }

    pub(crate) fn of(&self, id: EvacuationId) -> impl Iterator<Item = &Amendment> {
        self.all.get(&id).into_iter().flat_map(Map::values)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    /// An amendment that replaces what is known here about its subject.
    pub(crate) fn next(&self, evacuation: EvacuationId, content: Content) -> Amendment {
        let known = self.all.get(&evacuation).and_then(|all| all.get(&content.subject()));
        let version = known.map_or(0, |known| known.version.saturating_add(1));
        Amendment { evacuation, version, content }
    }

    /// Returns whether it was new.
    pub(crate) fn merge(&mut self, now: Instant, amendment: &Amendment) -> bool {
        let all = self.all.entry(amendment.evacuation).or_default();
        let subject = amendment.content.subject();
        let is_new = all.get(&subject).is_none_or(|known| known < amendment);
        if is_new {
            all.insert(subject, amendment.clone());
            self.changed_at.insert(amendment.evacuation, now);
            self.summarised_at.clear();
        }
        is_new
    }

    /// Removes an evacuation's amendments, and returns their journal keys.
    pub(crate) fn forget(&mut self, id: EvacuationId) -> Vec<Vec<u8>> {
        self.changed_at.remove(&id);
        self.all.remove(&id).unwrap_or_default().values().map(Amendment::key).collect()
    }

    /// The evacuations that were amended lately, and when.
    pub(crate) fn news(&self, now: Instant) -> impl Iterator<Item = (&EvacuationId, &Instant)> {
        self.changed_at.iter().filter(move |(_, at)| now.since(**at) < SUMMARY_EVERY)
    }

    /// The summary for a partner, if one is due.
    pub(crate) fn summary_for(&mut self, now: Instant, to: NodeId) -> Option<Frame> {
        let is_news = self.news(now).next().is_some();
        let every = if is_news { NEWS_EVERY } else { SUMMARY_EVERY };
        if self.all.is_empty()
            || self.summarised_at.get(&to).is_some_and(|at| now.since(*at) < every)
        {
            return None;
        }
        self.summarised_at.insert(to, now);
        Some(Frame::Summary(self.all.keys().map(|id| (*id, self.digest(*id))).collect()))
    }

    pub(crate) fn digest(&self, id: EvacuationId) -> u64 {
        let bytes = self.of(id).flat_map(Amendment::value);
        bytes.fold(0, |digest, byte| mixed(digest, byte.into()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn concurrent_changes_merge_in_either_order_and_a_later_one_wins() {
        let (id, now) = (EvacuationId(7), Instant(1));
        let deadline = |ms| Content::Adjustment(Adjustment::Deadline(Some(ms)));
        let (mut one, mut other) = (Amendments::default(), Amendments::default());
        let (first, second) = (one.next(id, deadline(900)), other.next(id, deadline(500)));
        for amendment in [&first, &second] {
            one.merge(now, amendment);
        }
        for amendment in [&second, &first] {
            other.merge(now, amendment);
        }
        assert_eq!(one.digest(id), other.digest(id));
        assert!(other.merge(now, &one.next(id, deadline(100))));
        assert_eq!(other.get(id, Subject::Deadline), Some(&deadline(100)));
        assert_ne!(one.digest(id), other.digest(id));
    }

    #[test]
    fn the_stored_format_does_not_change() {
        let selection = Selection::matching(alloc::vec!["w*".into()], Vec::new(), Vec::new());
        let scope = Scope { from_sites: alloc::vec![SiteId(2)], from_hosts: Vec::new(), selection };
        let ceiling = Adjustment::Ceiling(LinkId(3), Some(BytesPerSec(9)));
        for (content, subject, value) in [
            (Content::Scope(scope), &[0][..], &[0, 1, 2, 0, 1, 1, 2, b'w', b'*', 0, 0][..]),
            (Content::Finished, &[1], &[1]),
            (Content::Restart(Consent::IfLate), &[4], &[3, 1]),
            (Content::Adjustment(Adjustment::Deadline(Some(5))), &[2], &[2, 0, 1, 5]),
            (Content::Adjustment(ceiling), &[3, 3], &[2, 1, 3, 1, 9]),
        ] {
            let amendment = Amendment { evacuation: EvacuationId(7), version: 1, content };
            let value = [&[0xf3, 7, 1], value].concat();
            assert_eq!(Amendment::read(&value).as_ref(), Ok(&amendment));
            let key = [&[0xf3, 7], subject].concat();
            assert_eq!((amendment.key(), amendment.value()), (key, value));
        }
    }
}
