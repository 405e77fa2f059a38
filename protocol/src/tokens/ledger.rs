//! An issuer's book of what is out.
//!
//! A grant stays in the book until it has surely run out by the sender's clock, or the sender has
//! confirmed that it goes by a later version. What a sender may be using is the most of all its
//! grants that are still in the book: it uses one of them, and nobody knows which. What a former
//! life of the sender was granted counts besides, as long as it runs: that life may have handed it
//! on and died before it could say so.

use alloc::vec::Vec;

use super::room::{Handed, Room};
use crate::{
    ids::{Incarnation, NodeId},
    sorted::Map,
    time::Instant,
};

#[derive(Debug, Clone, Copy, Hash)]
struct Out {
    version: u64,
    tokens: u16,
    expires: Instant,
}

/// What one sender has handed to another.
#[derive(Debug, Clone, Copy, Hash)]
struct HandedOn {
    out: Out,
    /// The giver's present life knows nothing of it, and does without nothing for it.
    by_former_life: bool,
}

/// The book.
#[derive(Debug, Clone, Default, Hash)]
pub struct Ledger {
    lives: Map<NodeId, Incarnation>,
    grants: Map<NodeId, Vec<Out>>,
    former: Vec<Out>,
    handed: Map<(NodeId, NodeId), HandedOn>,
}

impl Ledger {
    /// The sender is in this life now: what its former lives were granted is theirs.
    pub fn lives(&mut self, sender: NodeId, life: Incarnation) {
        let before = self.lives.insert(sender, life);
        if before.is_none_or(|before| before == life) {
            return;
        }
        for ((giver, _), handed) in self.handed.iter_mut() {
            handed.by_former_life |= *giver == sender;
        }
        if let Some(grants) = self.grants.remove(&sender) {
            let expires = grants.iter().map(|out| out.expires).max();
            let most = grants.into_iter().max_by_key(|out| out.tokens);
            self.former.extend(most.zip(expires).map(|(out, expires)| Out { expires, ..out }));
        }
    }

    /// For [`crate::planted::Bug::FormerLifeForgotten`].
    pub(crate) fn forget_former(&mut self) {
        self.former.clear();
    }

    /// Writes down that `version` of the table grants `tokens` to `sender` until `expires`.
    pub fn grant(&mut self, sender: NodeId, version: u64, tokens: u16, expires: Instant) {
        let grants = self.grants.entry(sender).or_default();
        // An older grant that ends no later and is no larger says nothing any more.
        grants.retain(|out| out.tokens > tokens || out.expires > expires);
        grants.push(Out { version, tokens, expires });
    }

    /// The sender goes by `version` and by none before it, and `handed` is all that others still have of it. That
    /// stays in the book under their names for as long as it was out, or until the sender leaves it out: it may then
    /// have handed the same tokens to the next.
    pub fn confirm(&mut self, sender: NodeId, version: u64, handed: &[(NodeId, u16)]) {
        let granted = self.grants.get_mut(&sender);
        let until = granted.as_ref().and_then(|all| all.iter().map(|out| out.expires).max());
        let handed: Vec<_> = handed
            .iter()
            .filter_map(|(receiver, tokens)| {
                let parties = (sender, *receiver);
                let expires = until.max(self.handed.get(&parties).map(|one| one.out.expires))?;
                let out = Out { version, tokens: *tokens, expires };
                Some((parties, HandedOn { out, by_former_life: false }))
            })
            .collect();
        self.handed.retain(|(giver, _), _| *giver != sender);
        self.handed.extend(handed);
        if let Some(grants) = granted {
            grants.retain(|out| out.version >= version);
        }
    }

    /// Forgets what has run out.
    pub fn expire(&mut self, now: Instant) {
        self.grants.retain(|_, grants| {
            grants.retain(|out| out.expires > now);
            !grants.is_empty()
        });
        self.handed.retain(|_, handed| handed.out.expires > now);
        self.former.retain(|out| out.expires > now);
    }

    /// What an issuer that owns so many tokens may still grant.
    pub fn room(&self, own: u16) -> Room {
        let former = self.former.iter().map(|out| out.tokens).fold(0, u16::saturating_add);
        let granted = self.grants.keys().map(|sender| (*sender, self.granted(*sender)));
        let handed = self.handed.iter().map(|((giver, receiver), handed)| {
            let giver = Some(*giver).filter(|_| !handed.by_former_life);
            Handed { giver, receiver: *receiver, tokens: handed.out.tokens }
        });
        Room::new(own, former, granted, &handed.collect::<Vec<_>>())
    }

    /// The most that this life of `sender` was granted by this issuer and may still go by.
    pub fn granted(&self, sender: NodeId) -> u16 {
        let grants = self.grants.get(&sender);
        grants.and_then(|grants| grants.iter().map(|out| out.tokens).max()).unwrap_or(0)
    }

    /// The most that this life of `sender` may be using, what was handed to it included.
    pub fn out(&self, sender: NodeId) -> u16 {
        let granted = self.granted(sender);
        let handed = self
            .handed
            .iter()
            .filter(|((_, receiver), _)| *receiver == sender)
            .map(|(_, handed)| handed.out.tokens)
            .fold(0, u16::saturating_add);
        granted.max(handed)
    }

    /// When the next grant runs out.
    pub fn next_expiry(&self) -> Option<Instant> {
        let grants = self.grants.values().flatten().map(|out| out.expires);
        let handed = self.handed.values().map(|handed| handed.out.expires);
        grants.chain(handed).chain(self.former.iter().map(|out| out.expires)).min()
    }
}
