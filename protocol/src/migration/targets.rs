//! The hosts that could take this host's VMs.

use alloc::vec::Vec;
use core::{ops::Deref, time::Duration};

use super::{Migrations, State};
use crate::{
    arrivals::memory_needed,
    departures::Departure,
    ids::{LinkId, NodeId, SiteId, VmId},
    time::Instant,
    vm::Vm,
};

/// Longer than a destination's refusal in a check counts.
const HOME_IS_READY_WITHIN: Duration = Duration::from_secs(60);

/// A host that accepts this host's VMs.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Target {
    pub(crate) node: NodeId,
    pub(crate) link: LinkId,
    /// Its free memory less this host's pending requests, bytes.
    pub(crate) free: u64,
}

impl<S: Deref<Target = State>> Migrations<'_, S> {
    /// The hosts that accept VMs now; `None` unless this host is a source.
    pub(crate) fn own_targets(&self, now: Instant) -> Option<Vec<Target>> {
        Some(self.targets(now, &self.requests.destinations()?))
    }

    /// The hosts of these sites that accept VMs. The coordinator names some before their statuses have arrived.
    pub(crate) fn targets(&self, now: Instant, sites: &[SiteId]) -> Vec<Target> {
        let mut targets = Vec::new();
        for site in sites {
            let Some(link) = self.local.directory.route(self.local.site, *site) else {
                continue;
            };
            let known = self.cluster.observed().peers().map(|(node, _)| (node, None));
            let advised = self.bandwidth.suggested_hosts(now, link).iter();
            let advised = advised.filter(|room| self.cluster.observed().peer(room.node).is_none());
            for (node, advised) in
                known.chain(advised.map(|room| (room.node, Some(room.memory_free))))
            {
                if self.local.directory.site_of(node) != Some(*site)
                    || node == self.local.me
                    || self.cluster.denies_site(node)
                {
                    continue;
                }
                let free = match self
                    .cluster
                    .newest_report(node)
                    .filter(|_| self.cluster.is_reachable(now, node))
                {
                    Some(report) => report.host.takes_arrivals.then_some(report.host.memory_free),
                    None if self.cluster.partners().contains_key(&node)
                        && self.cluster.is_overdue(now, node) =>
                    {
                        None
                    }
                    None => advised,
                };
                let free = free.map(|free| free.saturating_sub(self.planned_at(node)));
                targets.extend(free.map(|free| Target { node, link, free }));
            }
        }
        targets
    }

    /// Memory that this host has requested at `node`, and that its newest report does not deduct yet.
    pub(crate) fn planned_at(&self, node: NodeId) -> u64 {
        let is_deducted =
            |vm: VmId| self.cluster.newest_report(node).is_some_and(|it| it.arriving.contains(&vm));
        let planned = self.state.departures.all().filter(|one| one.to == node && !one.begun());
        planned.filter(|one| !is_deducted(one.id.vm)).map(Departure::memory_needed).sum()
    }

    /// Whether a host has the memory for a VM and has not refused it.
    pub(crate) fn takes(&self, now: Instant, target: &Target, vm: &Vm) -> bool {
        self.accepts(now, target, vm) && self.allows(now, vm, target.node)
    }

    /// The same, or it will once a restore has stopped waiting for the VM's home.
    pub(crate) fn takes_soon(&self, now: Instant, target: &Target, vm: &Vm) -> bool {
        self.accepts(now, target, vm) && self.requests.allows(now, vm, target.node, |_| false)
    }

    fn accepts(&self, now: Instant, target: &Target, vm: &Vm) -> bool {
        memory_needed(vm) <= target.free && !self.has_refused(now, vm, target.node)
    }

    /// Whether a VM of this host may go to a host now.
    pub(crate) fn allows(&self, now: Instant, vm: &Vm, to: NodeId) -> bool {
        // After a power failure, hosts come back one by one, and have old copies to undefine first.
        let is_new = |host| {
            let peer = self.cluster.membership().up_peer(now, host);
            peer.is_some_and(|it| now.since(it.alive_since) < HOME_IS_READY_WITHIN)
        };
        self.requests.allows(now, vm, to, |home| is_new(home) || is_new(to))
    }

    fn has_refused(&self, now: Instant, vm: &Vm, node: NodeId) -> bool {
        self.refusal(now, vm, node).is_some() || self.state.eligibility.blocks(vm.id, node)
    }

    /// Why a VM's recent attempt to a host failed, if one did.
    pub(crate) fn refusal(&self, now: Instant, vm: &Vm, node: NodeId) -> Option<&str> {
        let refused = self.state.retries.get(&vm.id).and_then(|one| one.refused.get(&node));
        refused.filter(|(until, _)| *until > now).map(|(_, why)| why.as_str())
    }

    /// Whether a host other than its destination takes a VM; if `by_another_link`, one behind another working link.
    pub(super) fn another_takes(
        &self,
        now: Instant,
        departure: &Departure,
        by_another_link: bool,
    ) -> bool {
        let targets = self.own_targets(now).unwrap_or_default();
        targets.iter().any(|target| {
            let other = target.node != departure.to;
            let way = !by_another_link
                || target.link != departure.link && !self.is_stalled(now, target.link);
            other && way && self.takes(now, target, &departure.vm)
        })
    }

    /// Whether another destination has been reachable for long while `node` was not.
    pub(super) fn others_answer(&self, now: Instant, node: NodeId) -> bool {
        let silent_since = self.cluster.silent_since(node);
        let sites = self.requests.destinations().unwrap_or_default();
        self.cluster.membership().up(now).any(|(other, peer)| {
            let silent = now.since(silent_since.max(peer.alive_since));
            self.local.directory.site_of(other).is_some_and(|site| sites.contains(&site))
                && silent > self.local.config.dead_after * 2
        })
    }
}
