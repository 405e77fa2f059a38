//! Finds out in what another digest differs from this host's.
//!
//! A host asks once per digest, and only hosts that have sent a digest, so older ones get no such message. If the hosts
//! that differ refuse its key, one that agrees with it passes on its own answer.

use alloc::{string::String, string::ToString, vec::Vec};
use core::time::Duration;

use serde::{Deserialize, Serialize};

use super::settings::{Excerpt, Settings};
use crate::{
    ids::NodeId, message::frame::Digest, output::Output, sorted::Map, time::Instant, wire,
};

/// First byte of these messages.
const FORMAT: u8 = 0xf4;
/// Pause between questions about one digest. It doubles after every four, up to 32 s.
const FIRST_PAUSE: Duration = Duration::from_secs(1);

#[derive(Debug, Serialize, Deserialize)]
enum Message {
    Question { asker: Digest, about: Digest, hashes: Vec<u64> },
    Answer { asker: Digest, about: Digest, excerpt: Excerpt },
}

#[derive(Debug, Clone, Default, Hash)]
struct Enquiry {
    asked: u32,
    next_at: Instant,
    answer: Option<Excerpt>,
}

/// Valid for one digest of this host.
#[derive(Debug, Clone, Default, Hash)]
pub(super) struct Details(Map<Digest, Enquiry>);

/// Whether a message is for [`Details::receive`].
pub(crate) fn is_enquiry(bytes: &[u8]) -> bool {
    bytes.first() == Some(&FORMAT)
}

/// Decodes such a message, and discards it.
pub(crate) fn validate_enquiry(bytes: &[u8]) -> Result<(), String> {
    decode(bytes).map(drop)
}

fn decode(bytes: &[u8]) -> Result<Message, String> {
    wire::decode_as(FORMAT, bytes).map_err(|error| error.to_string())
}

impl Details {
    pub(super) fn of(&self, digest: Digest) -> Option<&Excerpt> {
        self.0.get(&digest)?.answer.as_ref()
    }

    /// Asks about the digests of `hosts` that are unexplained, and forgets all others.
    pub(super) fn ask(
        &mut self,
        now: Instant,
        (me, own): (NodeId, &Settings),
        hosts: &Map<Digest, Vec<NodeId>>,
        outputs: &mut Vec<Output>,
    ) {
        self.0.retain(|digest, _| hosts.contains_key(digest));
        for (about, differing) in hosts.iter().filter(|(digest, _)| **digest != own.digest()) {
            let enquiry = self.0.entry(*about).or_default();
            if enquiry.answer.is_some() || now < enquiry.next_at {
                continue;
            }
            let agreeing = hosts.get(&own.digest()).filter(|_| enquiry.asked % 2 == 1);
            let choice = agreeing.unwrap_or(differing);
            // Each host starts with another, so that none is asked by all.
            let turn = me.0.wrapping_add((enquiry.asked / 2).into());
            let to = choice[(turn % choice.len() as u64) as usize];
            enquiry.next_at = now + FIRST_PAUSE * (1 << (enquiry.asked / 4).min(5));
            enquiry.asked = enquiry.asked.wrapping_add(1);
            let hashes = own.hashes().to_vec();
            let question = Message::Question { asker: own.digest(), about: *about, hashes };
            outputs.push(Output::Send { to, bytes: wire::encode_as(FORMAT, &question) });
        }
    }

    /// # Errors
    /// Why the message is malformed.
    pub(super) fn receive(
        &mut self,
        own: &Settings,
        from: NodeId,
        bytes: &[u8],
        outputs: &mut Vec<Output>,
    ) -> Result<(), String> {
        match decode(bytes)? {
            Message::Question { asker, about, hashes } => {
                let excerpt = match about == own.digest() {
                    true => Some(own.excerpt(&hashes)),
                    false => self.of(about).filter(|_| asker == own.digest()).cloned(),
                };
                outputs.extend(excerpt.map(|excerpt| Output::Send {
                    to: from,
                    bytes: wire::encode_as(FORMAT, &Message::Answer { asker, about, excerpt }),
                }));
            }
            Message::Answer { asker, about, excerpt } => {
                if let Some(enquiry) = self.0.get_mut(&about).filter(|_| asker == own.digest()) {
                    enquiry.answer = Some(excerpt);
                }
            }
        }
        Ok(())
    }
}
