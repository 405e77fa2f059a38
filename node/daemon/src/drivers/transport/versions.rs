//! Agrees with each peer on a wire version, and converts messages to and from it.
//!
//! Every direct message starts with a header: a tag, the oldest and the newest version that its author supports,
//! and the version of the rest. libp2p's protocol negotiation would cover only one connection; the header is part
//! of what the author signs, so it also reaches a peer through relays.
//!
//! - *highest common version*: used as soon as the peer's range is known; until then, this host's oldest;
//! - *one correction*: a message in any other version is answered with a bare header, and that answer is final;
//! - *opaque to relays*: only the recipient reads the header, so a relay needs no version in common with either end.
//!
//! To change any message, including replication batches, raise [`wire::NEWEST`]. Without a [`Step`] in
//! [`Supported::CURRENT`], hosts of the two releases then name each other as incompatible.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::time::{Duration, Instant};

use lifeboat_protocol::wire;

pub(super) const HEADER_BYTES: usize = 4;
/// The header's layout never changes. Its tag differs from the first byte of every message without a header.
const TAG: u8 = 0xfe;
/// A message without a header starts with its version, or with a frame tag from this value on.
const FIRST_FRAME_TAG: u8 = 0xf0;
/// In place of the version: a bare header that answers a message.
const ANSWER: u8 = 0;
/// In place of the version: a bare header that asks for an answer.
const QUESTION: u8 = 1;
/// How long a silent peer is still reported as incompatible: longer than any interval between heartbeats.
pub(crate) const REPORTED_FOR: Duration = Duration::from_secs(30);

/// Converts whole messages between two adjacent versions. `None` drops a message that has no equivalent.
#[derive(Debug)]
pub(super) struct Step {
    pub(super) up: fn(Vec<u8>) -> Option<Vec<u8>>,
    pub(super) down: fn(Vec<u8>) -> Option<Vec<u8>>,
}

/// The version that a daemon works with, and the steps that lead to it from older ones, oldest first.
#[derive(Debug, Clone, Copy)]
pub(super) struct Supported {
    pub(super) newest: u8,
    pub(super) steps: &'static [Step],
}

impl Supported {
    pub(super) const CURRENT: Self = Self { newest: wire::NEWEST, steps: &[] };

    pub(super) const fn oldest(self) -> u8 {
        self.newest - self.steps.len() as u8
    }

    fn highest_common(self, theirs: &RangeInclusive<u8>) -> Option<u8> {
        (self.oldest()..=self.newest).rev().find(|version| theirs.contains(version))
    }

    /// The steps from `version` to the newest, if it is supported.
    fn steps_from(self, version: u8) -> Option<&'static [Step]> {
        self.steps.get(usize::from(version.checked_sub(self.oldest())?)..)
    }

    fn header(self, version: u8) -> [u8; HEADER_BYTES] {
        [TAG, self.oldest(), self.newest, version]
    }
}

/// What became of a received direct message.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Decoded {
    /// The message in this host's newest version, `None` if there is none to deliver, or why it is rejected.
    pub(super) message: Result<Option<Vec<u8>>, String>,
    /// To be sent back as it is.
    pub(super) reply: Option<Vec<u8>>,
}

/// The versions of this host and its peers.
#[derive(Debug)]
pub(super) struct Negotiation {
    own: Supported,
    /// By name: the range that each peer advertised last, and when.
    peers: BTreeMap<String, (RangeInclusive<u8>, Instant)>,
}

impl Negotiation {
    pub(super) fn new(own: Supported) -> Self {
        Self { own, peers: BTreeMap::new() }
    }

    /// Converts a message for a peer and adds the header. If the version in use cannot express the message, the
    /// header goes alone, so that the negotiation still advances.
    pub(super) fn encode(&self, to: &str, message: Vec<u8>) -> Vec<u8> {
        let version = self.agreed(to).unwrap_or(self.own.oldest());
        let mut steps = self.own.steps_from(version).into_iter().flatten().rev();
        let message = steps.try_fold(message, |message, step| (step.down)(message));
        match message {
            Some(message) => [&self.own.header(version)[..], &message].concat(),
            None => self.own.header(QUESTION).to_vec(),
        }
    }

    /// Notes the author's range and converts its message.
    pub(super) fn decode(&mut self, from: &str, bytes: &[u8], now: Instant) -> Decoded {
        let &[TAG, oldest, newest, version, ref message @ ..] = bytes else {
            self.note_headerless(from, bytes, now);
            return Decoded { message: Ok(Some(bytes.to_vec())), reply: None };
        };
        self.peers.insert(from.to_owned(), (oldest..=newest, now));
        if version == ANSWER {
            return Decoded { message: Ok(None), reply: None };
        }
        let agreed = self.agreed(from);
        let reply = (agreed != Some(version)).then(|| self.own.header(ANSWER).to_vec());
        let message = match agreed {
            Some(_) => Ok(self.own.steps_from(version).and_then(|steps| {
                steps.iter().try_fold(message.to_vec(), |message, step| (step.up)(message))
            })),
            None => Err(format!(
                "it supports wire versions {oldest} to {newest}, and this host {} to {}; {}",
                self.own.oldest(),
                self.own.newest,
                match newest < self.own.oldest() {
                    true => "upgrade it",
                    false => "upgrade this host",
                }
            )),
        };
        Decoded { message, reply }
    }

    /// Notes the version of a broadcast, or of a message from a release that does not negotiate.
    pub(super) fn note_headerless(&mut self, from: &str, message: &[u8], now: Instant) {
        if let Some(&version @ ..FIRST_FRAME_TAG) = message.first() {
            self.peers.insert(from.to_owned(), (version..=version, now));
        }
    }

    /// The recently seen peers that have no version in common with this host, and the newest version of each.
    pub(super) fn incompatible(&self, now: Instant) -> BTreeMap<String, u8> {
        let found = self.peers.iter().filter(|(_, (range, at))| {
            now - *at <= REPORTED_FOR && self.own.highest_common(range).is_none()
        });
        found.map(|(name, (range, _))| (name.clone(), *range.end())).collect()
    }

    fn agreed(&self, peer: &str) -> Option<u8> {
        self.own.highest_common(&self.peers.get(peer)?.0)
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    /// Converts between `NEWER` and its predecessor. A test message is its version and one more byte; the
    /// byte 0 exists in no older version.
    const fn step<const NEWER: u8>() -> Step {
        Step {
            up: |message| (message[0] == NEWER - 1).then(|| vec![NEWER, message[1]]),
            down: |message| {
                (message[0] == NEWER && message[1] != 0).then(|| vec![NEWER - 1, message[1]])
            },
        }
    }

    /// Any part of versions 20 to 24.
    pub(in super::super) fn supporting(range: RangeInclusive<u8>) -> Supported {
        static STEPS: [Step; 4] = [step::<21>(), step::<22>(), step::<23>(), step::<24>()];
        let index = |version: u8| usize::from(version - 20);
        Supported {
            newest: *range.end(),
            steps: &STEPS[index(*range.start())..index(*range.end())],
        }
    }

    /// Sends one message from `a` to `b`, and any reply back. Returns the version used and what `b` made of it.
    fn send(a: &mut Negotiation, b: &mut Negotiation) -> (u8, Result<Option<Vec<u8>>, String>) {
        let bytes = a.encode("b", vec![a.own.newest, 7]);
        assert_eq!(bytes[HEADER_BYTES..], [bytes[3], 7], "the message is in the stated version");
        let Decoded { message, reply } = b.decode("a", &bytes, Instant::now());
        if let Some(reply) = reply {
            let nothing = Decoded { message: Ok(None), reply: None };
            assert_eq!(a.decode("b", &reply, Instant::now()), nothing);
        }
        (bytes[3], message)
    }

    fn host(range: RangeInclusive<u8>) -> Negotiation {
        Negotiation::new(supporting(range))
    }

    #[test]
    fn every_pair_of_ranges_agrees_on_the_highest_common_version_after_one_message() {
        let ranges = || (20..=24).flat_map(|oldest| (oldest..=24).map(move |new| oldest..=new));
        for (ours, theirs) in ranges().flat_map(|one| ranges().map(move |two| (one.clone(), two))) {
            let (mut a, mut b) = (host(ours.clone()), host(theirs.clone()));
            let delivered = Ok(Some(vec![*theirs.end(), 7]));
            let (first, second) = (send(&mut a, &mut b), send(&mut a, &mut b));
            let reported = [&a, &b].map(|host| Vec::from_iter(host.incompatible(Instant::now())));
            let highest = *ours.end().min(theirs.end());
            if highest >= *ours.start().max(theirs.start()) {
                assert_eq!(first.1 == delivered, theirs.contains(ours.start()));
                assert_eq!(second, (highest, delivered), "{ours:?} to {theirs:?}");
                assert_eq!(reported, [[], []]);
            } else {
                assert!(first.1.is_err() && second.1.is_err(), "{ours:?} to {theirs:?}");
                assert_eq!(reported, [[("b".into(), *theirs.end())], [("a".into(), *ours.end())]]);
            }
        }
    }

    #[test]
    fn a_peer_is_followed_through_an_upgrade_and_a_rollback() {
        let mut a = host(20..=21);
        for (range, expect) in [(20..=20, 20), (20..=21, 21), (20..=20, 20)] {
            let mut b = host(range);
            let _ = send(&mut a, &mut b);
            assert_eq!(send(&mut a, &mut b), (expect, Ok(Some(vec![expect, 7]))));
            let agreed = a.encode("b", vec![21, 7]);
            assert_eq!(b.decode("a", &agreed, Instant::now()).reply, None);
            assert_eq!(a.encode("b", vec![21, 0]).len() > HEADER_BYTES, expect == 21);
        }
    }

    #[test]
    fn a_peer_without_headers_is_named_until_it_is_upgraded_or_silent() {
        let (mut own, now) = (host(20..=20), Instant::now());
        let messages: [(&str, &[u8]); 7] = [
            ("old", &[11, 0]),
            ("old", &[0xf1]),
            ("upgraded", &[11, 0]),
            ("upgraded", &[TAG, 20, 20, ANSWER]),
            ("checks", &[0xf1]),
            ("truncated", &[TAG, 11]),
            ("empty", &[]),
        ];
        for (from, bytes) in messages {
            assert_eq!(own.decode(from, bytes, now).reply, None);
        }
        assert_eq!(own.incompatible(now), BTreeMap::from([("old".to_owned(), 11)]));
        assert!(own.incompatible(now + REPORTED_FOR * 2).is_empty());
    }
}
