//! Passes a link's allocation from its coordinator to the other issuers.
//!
//! Only the coordinator then needs frequent queue reports. Each issuer still grants only its own slices.
//!
//! Invariant: a received allocation is used only while it is recent and its author is the coordinator. Otherwise each
//! issuer allocates by itself.

use alloc::vec::Vec;
use core::{mem, ops::Deref};

use super::{Bandwidth, State};
use crate::{
    allocation::Share,
    effects::{Effects, Event},
    ids::{LinkId, NodeId},
    membership::Liveness,
    message::{Division, HeadVm, Stage},
    sorted::Set,
    time::Instant,
    tokens::issuer::Target,
    units::LINK_TOKENS,
};

/// How long an allocation stays in use without being repeated, in heartbeat intervals between issuers. With fewer, one
/// lost message ends it; with more, a dead coordinator is followed for longer.
const GONE_BY_FOR: u32 = 4;

/// Change in a sender's tokens above which the allocation is sent at once, in thousandths of what it had. Running
/// migrations change each other's shares a little all the time.
const WORTH_TELLING_PERMILLE: u32 = 100;

/// A link's allocation, as last received from its coordinator.
#[derive(Debug, Clone, Hash)]
pub(crate) struct ReceivedAllocation {
    by: NodeId,
    heard_at: Instant,
    targets: Vec<Target>,
    /// Whether it differs from the previous one and no grant has used it yet.
    is_new: bool,
}

/// Each sender's tokens, in the link's order.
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

/// Whether two allocations differ by more than the usual variation of running migrations.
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

impl<S: Deref<Target = State>> Bandwidth<'_, S> {
    /// The coordinator's allocation, if it is recent and covers all running migrations.
    pub(super) fn received_allocation(&self, now: Instant, link: LinkId) -> Option<&[Target]> {
        let told = self.state.received_allocations.get(&link)?;
        let gone_by_for = self.local.config.busy_heartbeat * GONE_BY_FOR;
        let holds = now.since(told.heard_at) <= gone_by_for
            && self.cluster.coordinator(now, link) == Some(told.by)
            && !self.has_cut_off_senders(now, link);
        let is_told = |sender| told.targets.iter().any(|target| target.sender == sender);
        let mut granted =
            self.state.issuers.get(&link)?.table().entries.iter().map(|one| one.sender);
        let leaves_out = |sender| !is_told(sender) && self.is_sending(now, sender, link);
        (holds && !granted.any(leaves_out)).then_some(&told.targets)
    }

    /// Whether a host reports a running migration on a link.
    fn is_sending(&self, now: Instant, host: NodeId, link: LinkId) -> bool {
        let peer = self.cluster.membership().peer(host);
        let peer = peer.filter(|peer| peer.liveness(now) == Liveness::Alive);
        let moves = |vm: &HeadVm| {
            vm.link == link && !vm.yields && matches!(vm.stage, Stage::Moving | Stage::Switching)
        };
        peer.is_some_and(|peer| peer.heartbeat.queue.head.iter().any(moves))
    }

    pub(crate) fn allocations_for(&self, to: NodeId) -> Vec<Division> {
        let told =
            self.state.own_allocations.iter().filter(|(link, _)| self.cluster.issues(to, **link));
        let each = |target: &Target| (target.sender, target.tokens);
        told.map(|(link, all)| Division { link: *link, targets: all.iter().map(each).collect() })
            .collect()
    }
}

impl Bandwidth<'_, &mut State> {
    pub(crate) fn take_allocation(
        &mut self,
        now: Instant,
        from: NodeId,
        said: Division,
        fx: &mut Effects,
    ) {
        let link = said.link;
        let leaves_by_it = |sender: &NodeId| {
            let site = self.local.directory.site_of(*sender);
            site.is_some() && site == self.local.directory.link(link).map(|entry| entry.from)
        };
        let senders: Set<NodeId> = said.targets.iter().map(|(sender, _)| *sender).collect();
        let tokens: u32 = said.targets.iter().map(|(_, tokens)| u32::from(*tokens)).sum();
        let is_sound = senders.len() == said.targets.len()
            && tokens <= u32::from(LINK_TOKENS)
            && senders.iter().all(leaves_by_it);
        if !is_sound
            || !self.state.issuers.contains_key(&link)
            || self.cluster.coordinator(now, link) != Some(from)
        {
            return;
        }
        self.stop_coordinating(now, link);
        let targets = said.targets.into_iter().map(|(sender, tokens)| Target { sender, tokens });
        let targets: Vec<Target> = targets.collect();
        let before = self.state.received_allocations.get(&link);
        let is_new = before.is_none_or(|told| told.is_new || is_another(&told.targets, &targets));
        self.state
            .received_allocations
            .insert(link, ReceivedAllocation { by: from, heard_at: now, targets, is_new });
        fx.reschedule_if(is_new);
    }

    /// Grants at once by allocations that have changed. That is cheap, and senders wait for it.
    pub(crate) fn issue_as_received(&mut self, now: Instant, fx: &mut Effects) {
        if self.has_left {
            return;
        }
        let all = self.state.received_allocations.iter_mut();
        let new = all.filter_map(|(link, told)| mem::take(&mut told.is_new).then_some(*link));
        for link in new.collect::<Vec<_>>() {
            if let Some(targets) = self.received_allocation(now, link).map(<[Target]>::to_vec) {
                self.grant_by(now, link, &targets, fx);
            }
        }
    }

    /// As the coordinator: sends the allocation to the other issuers, at once if it has changed.
    pub(super) fn share_allocation(&mut self, link: LinkId, targets: &[Target], fx: &mut Effects) {
        if self.state.issuers.get(&link).is_none_or(|issuer| issuer.tokens() == 0) {
            // A coordinator that has just started may not know all waiting VMs.
            self.state.own_allocations.remove(&link);
            return;
        }
        let before = self.state.own_allocations.insert(link, targets.to_vec());
        if before.is_none_or(|before| is_another(&before, targets)) {
            for issuer in self.cluster.stewards().issuers(link) {
                fx.emit(Event::Hurry(*issuer));
            }
        }
    }

    /// Another issuer is the coordinator. Senders that are cut off from it may still be served here.
    pub(super) fn stop_coordinating(&mut self, now: Instant, link: LinkId) {
        self.state.own_allocations.remove(&link);
        if !self.has_cut_off_senders(now, link) {
            self.state.turns.remove(&link);
        }
    }

    /// This node no longer issues a link's tokens.
    pub(super) fn forget_link(&mut self, link: LinkId) {
        self.state.own_allocations.remove(&link);
        self.state.received_allocations.remove(&link);
        self.state.cut_off.remove(&link);
        self.state.turns.remove(&link);
    }
}
