//! Migrations between two hosts of one site.
//!
//! They share no link, so they need no issuer: the source holds all tokens of its own interface, and makes its own
//! assignment by the coordinator's rule.

use alloc::vec::Vec;
use core::ops::Deref;

use super::{
    Bandwidth, State,
    order::{fill_in_setups, to_reserve},
};
use crate::{
    capacity::Capacity, effects::Effects, ids::LinkId, local::Local, message::Advice,
    order::Contender, output::Output, time::Instant, tuning::Tuning, units::BytesPerSec,
};

/// Assumed where the speed of the interface is unknown.
const UNKNOWN_INTERFACE: BytesPerSec = BytesPerSec::from_bits(1_000_000_000);
/// What stays free for the guests' own traffic.
const RESERVE_PERMILLE: u16 = 100;

/// The capacity of an interface of this speed, which is zero if unknown.
fn capacity(interface: BytesPerSec, tuning: Tuning) -> Capacity {
    let rate = Some(if interface.0 > 0 { interface } else { UNKNOWN_INTERFACE });
    Capacity::new(rate, rate, RESERVE_PERMILLE, tuning)
}

/// The networks of all sites, as assumed before a migration uses them.
pub(super) fn capacities(local: &Local) -> impl Iterator<Item = (LinkId, Capacity)> {
    let links = local.directory.sites().map(|(site, _)| local.directory.site_link(site));
    links.map(|link| (link, capacity(BytesPerSec(0), local.config.tuning())))
}

impl<S: Deref<Target = State>> Bandwidth<'_, S> {
    /// The link that stands for this site's own network.
    pub(crate) fn site_link(&self) -> LinkId {
        self.local.directory.site_link(self.local.site)
    }

    /// What this host may send to the others of its site.
    pub(crate) fn rate_within_site(&self) -> BytesPerSec {
        capacity(self.host.sample().nic_speed, self.local.config.tuning()).usable()
    }

    /// Whether the carrier may send within the site now.
    pub(super) fn sends_within_site(&self, now: Instant, link: LinkId) -> bool {
        link == self.site_link() && self.state.granted.get(&link).is_some_and(|(_, end)| *end > now)
    }

    /// This host's assignment for its own VMs, which are in `order`.
    pub(crate) fn own_assignment(&self, now: Instant, order: &[Contender]) -> Advice {
        let (link, tuning, mut order) =
            (self.site_link(), self.local.config.tuning(), order.to_vec());
        fill_in_setups(tuning, self.round_trip(now, link), &mut order);
        let shares = self.shares(now, link, &order);
        let has_share = |vm: &_| shares.iter().any(|share| share.vm == *vm);
        let next = to_reserve(tuning, &order, &shares).map(|one| one.vm.vm);
        Advice {
            link,
            shares: shares.iter().map(|share| (share.vm, share.tokens, share.soon)).collect(),
            ahead: next.filter(|vm| !has_share(vm)).collect(),
            first_waiting: order.iter().find(|one| one.waits()).map(|one| one.vm.vm),
            rooms: Vec::new(),
            left: 0,
        }
    }
}

impl Bandwidth<'_, &mut State> {
    /// Renews the carrier's lease on the site's network. Call it while a migration needs that.
    pub(crate) fn grant_within_site(&mut self, now: Instant, fx: &mut Effects) {
        let (link, lease) = (self.site_link(), self.local.config.lease);
        if self.state.granted.get(&link).is_some_and(|(_, end)| end.since(now) > lease * 3 / 4) {
            return;
        }
        let capacity = capacity(self.host.sample().nic_speed, self.local.config.tuning());
        let (rate, until) = (capacity.usable(), now + lease);
        self.state.capacities.insert(link, capacity);
        self.state.granted.insert(link, (rate, until));
        fx.out(Output::Grant { link, rate, until });
    }
}
