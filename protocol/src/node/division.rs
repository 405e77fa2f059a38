//! One issuer of a link divides it, its *lead*, and the others grant as that one says.
//!
//! So only the lead has to hear often who waits, and only the lead puts thousands of VMs in order. What an issuer
//! grants is its own slices' tokens, whoever divides: the right to that rests on nothing here.
//!
//! Invariant: what was told is followed only for as long as its speaker counts as the lead and was heard lately. Else each
//! issuer divides by what it knows itself.

use alloc::vec::Vec;
use core::mem;

use super::Node;
use crate::{
    allocation::Share,
    ids::{LinkId, NodeId},
    membership::Liveness,
    message::{Division, HeadVm, Stage},
    sorted::Set,
    time::Instant,
    tokens::issuer::Target,
    units::LINK_TOKENS,
};

/// How long a division is gone by that is not told again, in intervals at which issuers speak to each other: with fewer one
/// lost message ends it, with more a lead that has died is followed for longer.
const GONE_BY_FOR: u32 = 4;
/// Part of what a sender had from which on it is told at once that it is to have more or less, thousandths: moves that go
/// on change each other's shares a little all the time.
const WORTH_TELLING_PERMILLE: u32 = 100;

/// How a link is divided, as its lead said last.
#[derive(Debug, Clone, Hash)]
pub(crate) struct Told {
    by: NodeId,
    heard_at: Instant,
    targets: Vec<Target>,
    /// Whether it is another than the last one, and nothing was granted by it yet.
    is_new: bool,
}

/// What each sender is to have, in the common order.
pub(super) fn targets_of(shares: &[Share]) -> Vec<Target> {
    let mut targets: Vec<Target> = Vec::new();
    for share in shares {
        match targets.iter_mut().find(|target| target.sender == share.source) {
            Some(target) => target.tokens += share.tokens,
            None => targets.push(Target { sender: share.source, tokens: share.tokens }),
        }
    }
    targets
}

/// Whether another division differs by more than moves that go on make it.
fn is_another(before: &[Target], now: &[Target]) -> bool {
    let same = |one: &Target| {
        before.iter().any(|old| {
            let change = u32::from(old.tokens.abs_diff(one.tokens));
            old.sender == one.sender
                && change * 1000 <= u32::from(old.tokens) * WORTH_TELLING_PERMILLE
        })
    };
    before.len() != now.len() || !now.iter().all(same)
}

impl Node {
    /// How another issuer says that a link is to be divided, if that is its lead, was heard lately, and knows of all who move:
    /// one that has just started, or is cut off from them, does not.
    pub(super) fn told_division(&self, now: Instant, link: LinkId) -> Option<&[Target]> {
        let told = self.told_divisions.get(&link)?;
        let gone_by_for = self.config.busy_heartbeat * GONE_BY_FOR;
        let holds = now.since(told.heard_at) <= gone_by_for
            && self.lead(now, link) == Some(told.by)
            && !self.has_strays(now, link);
        let is_told = |sender| told.targets.iter().any(|target| target.sender == sender);
        let mut granted = self.issuers.get(&link)?.table().entries.iter().map(|one| one.sender);
        let leaves_out = |sender| !is_told(sender) && self.is_moving_there(now, sender, link);
        (holds && !granted.any(leaves_out)).then_some(&told.targets)
    }

    /// Whether a host is heard to have a VM under way by a link.
    fn is_moving_there(&self, now: Instant, host: NodeId, link: LinkId) -> bool {
        let peer = self.membership.peer(host);
        let peer = peer.filter(|peer| peer.liveness(now) == Liveness::Alive);
        let moves = |vm: &HeadVm| {
            vm.link == link && !vm.yields && matches!(vm.stage, Stage::Moving | Stage::Switching)
        };
        peer.is_some_and(|peer| peer.heartbeat.queue.head.iter().any(moves))
    }

    /// Takes in how another node says that a link is to be divided.
    pub(super) fn take_division(&mut self, now: Instant, from: NodeId, said: Division) {
        let link = said.link;
        let leaves_by_it = |sender: &NodeId| {
            let site = self.directory.site_of(*sender);
            site.is_some() && site == self.directory.link(link).map(|entry| entry.from)
        };
        let senders: Set<NodeId> = said.targets.iter().map(|(sender, _)| *sender).collect();
        let tokens: u32 = said.targets.iter().map(|(_, tokens)| u32::from(*tokens)).sum();
        let is_sound = senders.len() == said.targets.len()
            && tokens <= u32::from(LINK_TOKENS)
            && senders.iter().all(leaves_by_it);
        if !is_sound || !self.issuers.contains_key(&link) || self.lead(now, link) != Some(from) {
            return;
        }
        self.leads_no_more(now, link);
        let targets = said.targets.into_iter().map(|(sender, tokens)| Target { sender, tokens });
        let targets: Vec<Target> = targets.collect();
        let before = self.told_divisions.get(&link);
        let is_new = before.is_none_or(|told| told.is_new || is_another(&told.targets, &targets));
        self.told_divisions.insert(link, Told { by: from, heard_at: now, targets, is_new });
        self.news |= is_new;
    }

    /// Grants at once by divisions that are others than before: that is little work, and senders wait for it.
    pub(super) fn issue_as_told(&mut self, now: Instant) {
        if self.has_left() {
            return;
        }
        let all = self.told_divisions.iter_mut();
        let new = all.filter_map(|(link, told)| mem::take(&mut told.is_new).then_some(*link));
        for link in new.collect::<Vec<_>>() {
            if let Some(targets) = self.told_division(now, link).map(<[Target]>::to_vec) {
                self.grant_by(now, link, &targets);
            }
        }
    }

    /// As the lead of a link: has the other issuers told how it is divided, at once if that is another division.
    pub(super) fn tell_division(&mut self, now: Instant, link: LinkId, targets: &[Target]) {
        if self.issuers.get(&link).is_none_or(|issuer| issuer.tokens() == 0) {
            // It has just started, and may not have heard all who wait.
            self.own_divisions.remove(&link);
            return;
        }
        let before = self.own_divisions.insert(link, targets.to_vec());
        if before.is_none_or(|before| is_another(&before, targets)) {
            for issuer in self.stewards.issuers(link) {
                self.audience.hurry(now, *issuer);
            }
        }
    }

    /// Another issuer is the lead of a link. Strays may still be advised here.
    pub(super) fn leads_no_more(&mut self, now: Instant, link: LinkId) {
        self.own_divisions.remove(&link);
        if !self.has_strays(now, link) {
            self.turns.remove(&link);
        }
    }

    /// This node no longer issues a link's tokens.
    pub(super) fn forget_link(&mut self, link: LinkId) {
        self.own_divisions.remove(&link);
        self.told_divisions.remove(&link);
        self.strays.remove(&link);
        self.turns.remove(&link);
    }

    /// What this node as the lead of links tells another issuer of them.
    pub(super) fn divisions_for(&self, to: NodeId) -> Vec<Division> {
        let told = self.own_divisions.iter().filter(|(link, _)| self.issues(to, **link));
        let each = |target: &Target| (target.sender, target.tokens);
        told.map(|(link, all)| Division { link: *link, targets: all.iter().map(each).collect() })
            .collect()
    }
}
