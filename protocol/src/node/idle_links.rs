//! Links of a large cluster that nobody wants, while VMs wait for others.
//!
//! There nobody hears what the other hosts have chosen. If each took the link on which it alone would be over first, all would
//! wait for the same one. So some take another one, drawn by their names: twice as many with each second for which none has.
//!
//! Invariant: who has drawn a link draws it again as long as it is idle, or he has been given a share of it.

use alloc::vec::Vec;

use super::{Node, queue::Target};
use crate::{
    ids::{LinkId, VmId, mixed},
    time::Instant,
    units::BytesPerSec,
    vm::Vm,
};

/// How many VMs on average take an idle link at once. With fewer often none does; with more they wait for each other there, or
/// choose again.
const TAKE_IT: u64 = 3;

/// A link that is idle, or was until this host asked for it.
struct Offered {
    link: LinkId,
    /// The largest VM that would be over by it no later than everything would by the other links, bytes.
    largest: u64,
    /// How many VMs on average take it.
    takers: u64,
    /// VMs of this host that have a share of it.
    shared: Vec<VmId>,
}

/// The idle links among which VMs draw.
pub(super) struct IdleLinks {
    offered: Vec<Offered>,
    /// Bytes that are left to send by all links.
    left: u64,
}

impl IdleLinks {
    /// The idle link that a VM takes, if it draws one, and is not what the end would wait for then.
    pub(super) fn draw(&self, vm: &Vm) -> Option<LinkId> {
        let draws = |one: &&Offered| {
            let word = u128::from(mixed(vm.id.spread(), one.link.0));
            let drawn = (word * u128::from(self.left)) >> u64::BITS;
            drawn < u128::from(vm.bytes().saturating_mul(one.takers))
        };
        let fast_enough = || self.offered.iter().filter(|one| vm.bytes() <= one.largest);
        let shared = fast_enough().find(|one| one.shared.contains(&vm.id));
        shared.or_else(|| fast_enough().find(draws)).map(|one| one.link)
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
        let offer = |link: &LinkId| {
            let usable = self.usable(*link);
            let rate = if self.is_hoped(now, *link, 0) { fastest } else { usable };
            let doublings = self.unwanted_for(now, *link).as_secs().min(32);
            Offered {
                link: *link,
                largest: rate.bytes_in(BytesPerSec(together - usable.0).time_for(left)),
                takers: if told(link) <= own { TAKE_IT << doublings } else { 0 },
                shared: self.advised_shares(now, *link).collect(),
            }
        };
        let flowing = links.iter().filter(|link| !self.stands_still(now, **link));
        Some(IdleLinks { offered: flowing.map(offer).collect(), left })
    }
}
