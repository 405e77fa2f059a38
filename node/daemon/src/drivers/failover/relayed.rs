//! Signs the messages that the arbiter passes on, so that it cannot answer a poll in another host's name.
//!
//! Each message begins with its signature, and a line break.

use lifeboat_protocol::{NodeId, leases::Messages};

use crate::{config::members::Key, identity::NodeIdentity};

fn signed(to: NodeId, message: &[u8]) -> Vec<u8> {
    [&b"lifeboat relayed 1\n"[..], &to.0.to_be_bytes(), message].concat()
}

pub(super) fn sign(identity: &NodeIdentity, messages: &mut Messages) {
    for (to, all) in messages {
        for message in all {
            *message = [identity.sign(&signed(*to, message)).as_bytes(), b"\n", message].concat();
        }
    }
}

/// Keeps the messages for `me` that their senders have signed.
pub(super) fn verify(me: NodeId, key_of: impl Fn(NodeId) -> Option<Key>, messages: &mut Messages) {
    for (from, all) in messages {
        let open = |bytes: &Vec<u8>| {
            let (signature, rest) = bytes.split_at(bytes.iter().position(|it| *it == b'\n')?);
            let is_signed =
                key_of(*from)?.has_signed(&signed(me, &rest[1..]), str::from_utf8(signature).ok()?);
            is_signed.then(|| rest[1..].to_vec())
        };
        *all = all.iter().filter_map(open).collect();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_message_counts_only_unchanged_from_its_sender_and_for_its_recipient() {
        let [a1, b1, c1] = ["a1", "b1", "c1"].map(NodeId::of);
        let (sender, other) = (NodeIdentity::generate(), NodeIdentity::generate());
        let mut sent = Messages::from([(b1, vec![b"one\ntwo".to_vec()])]);
        sign(&sender, &mut sent);
        let received = |me, key: &NodeIdentity, bytes: &[u8]| {
            let mut messages = Messages::from([(a1, vec![bytes.to_vec()])]);
            verify(me, |_| Some(Key(key.peer_id())), &mut messages);
            messages.remove(&a1).unwrap()
        };
        let bytes = &sent[&b1][0];
        assert_eq!(received(b1, &sender, bytes), [b"one\ntwo"]);
        assert!(received(c1, &sender, bytes).is_empty() && received(b1, &other, bytes).is_empty());
        assert!(received(b1, &sender, &bytes[..bytes.len() - 1]).is_empty());
        assert!(received(b1, &sender, b"one").is_empty());
    }
}
