//! Links of a large cluster that nobody wants, while VMs wait for others.
//!
//! There nobody hears what the other hosts have chosen. If each took the link on which it alone would be over first, all would
//! wait for the same one. So some take another one, drawn by their names. If none has for some seconds, ever more do, larger ones and those with
//! room elsewhere, too; and a link that nobody knows is tried.
//!
//! Invariant: a VM that has a share of one link draws no other. Else it could turn from each link in the moment in which that answers.

use alloc::vec::Vec;
use core::time::Duration;

use super::{Node, queue::Target};
use crate::{
    departures::{Departure, Phase},
    effects::Effects,
    ids::{LinkId, VmId, mixed},
    time::Instant,
    units::BytesPerSec,
    vm::Vm,
};

/// How many VMs on average take an idle link at once. With fewer often none does; with more they wait for each other there, or
/// choose again.
const TAKE_IT: u64 = 3;

/// How long a link is left to those that gain most by it: all who wait have drawn by then. With less, large VMs take slow links that
/// small ones were about to; with more it is idle for longer.
const NEGLECTED_AFTER: Duration = Duration::from_secs(3);

/// A link that is idle, or was until this host asked for it.
struct Offered {
    link: LinkId,
    rate: BytesPerSec,
    /// How long a VM may take there, so that the end does not wait for it.
    longest: Duration,
    /// How many VMs on average take it.
    takers: u64,
}

/// The idle links among which VMs draw.
pub(super) struct IdleLinks {
    offered: Vec<Offered>,
    /// Bytes that are left to send by all links.
    left: u64,
    /// VMs of this host that have a share of a link.
    shares: Vec<(VmId, LinkId)>,
}

impl IdleLinks {
    /// The idle link that a VM takes, if it draws one, and is not what the end would wait for then.
    pub(super) fn draw(&self, vm: &Vm) -> Option<LinkId> {
        let takes = |one: &&Offered| {
            let word = u128::from(mixed(vm.id.spread(), one.link.0));
            let drawn = (word * u128::from(self.left)) >> u64::BITS;
            drawn < u128::from(vm.bytes().saturating_mul(one.takers))
                && one.rate.time_for(vm.bytes()) <= one.longest
        };
        let has_share = self.shares.iter().any(|(id, _)| *id == vm.id);
        let may_take = |one: &&Offered| !has_share || self.shares.contains(&(vm.id, one.link));
        self.offered.iter().filter(may_take).find(takes).map(|one| one.link)
    }
}

impl Node {
    /// The links to these targets that no other host wants, if the cluster is large and there is more than one.
    pub(super) fn idle_links(&self, now: Instant, targets: &[Target]) -> Option<IdleLinks> {
        if !self.is_large() {
            return None;
        }
        let mut links: Vec<LinkId> = targets.iter().map(|target| target.link).collect();
        links.sort_unstable();
        links.dedup();
        if links.len() < 2 {
            return None;
        }
        let told = |link: &LinkId| self.advised_left(now, *link).unwrap_or(0);
        let own = self.bytes_left(now, Some(targets));
        let left = links.iter().map(told).fold(0, u64::saturating_add);
        let rates = links.iter().map(|link| self.usable(*link));
        let fastest = rates.clone().max().unwrap_or_default();
        let together = rates.map(|rate| rate.0).fold(0, u64::saturating_add);
        let offer = |link: LinkId| {
            let usable = self.usable(link);
            let Some(neglected) = self.neglected_for(now, link) else {
                let longest = BytesPerSec(together).time_for(left);
                let offered = Offered { link, rate: usable, longest, takers: TAKE_IT };
                return (told(&link) <= own).then_some(offered);
            };
            let rate = if self.is_hoped(now, link, 0) { fastest } else { usable };
            let longest = BytesPerSec(together - usable.0).time_for(left);
            let takers = TAKE_IT * 4_u64.pow(1 + neglected.as_secs().min(16) as u32);
            Some(Offered { link, rate, longest, takers })
        };
        let of_link = |link| self.advised_shares(now, link).map(move |vm| (vm, link));
        let shares = links.iter().copied().flat_map(of_link).collect();
        let flowing = links.into_iter().filter(|link| !self.stands_still(now, *link));
        Some(IdleLinks { offered: flowing.filter_map(offer).collect(), left, shares })
    }

    fn neglected_for(&self, now: Instant, link: LinkId) -> Option<Duration> {
        now.since(self.unwanted_since(now, link)?).checked_sub(NEGLECTED_AFTER)
    }

    /// A VM that has waited with room behind one link gives that back if it draws a neglected one.
    pub(super) fn leave_for_idle_link(&mut self, now: Instant, fx: &mut Effects) {
        let has_waited = |one: &&Departure| {
            one.phase == Phase::Reserved
                && one.vm.policy.group().is_none()
                && now.since(one.began_at) >= NEGLECTED_AFTER
        };
        let is_neglected = |link: &LinkId| self.neglected_for(now, *link).is_some();
        if self.departures.is_empty() || !self.holders.keys().any(is_neglected) {
            return;
        }
        let targets = self.own_targets(now).unwrap_or_default();
        let Some(idle) = self.idle_links(now, &targets) else { return };
        let leaves = |one: &&Departure| {
            let drawn = idle.draw(&one.vm).filter(|link| *link != one.link && is_neglected(link));
            targets.iter().any(|to| Some(to.link) == drawn && self.takes(now, to, &one.vm))
        };
        let leaving = self.departures.all().filter(has_waited).find(leaves).map(|one| one.id.vm);
        if let Some(vm) = leaving {
            self.give_room_back(now, vm, fx);
        }
    }
}
