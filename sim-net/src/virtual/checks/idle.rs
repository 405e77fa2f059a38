//! The link is not idle while VMs wait for it: not for longer than ten seconds after everything
//! that went wrong is over. Where a destination keeps room for VMs of a host that has died, these begin when
//! it has given that up.

use std::cmp::Reverse;

use lifeboat_protocol::{
    Config,
    departures::{Departure, Phase},
};

use super::{Check, World};
use crate::r#virtual::{SECOND, hypervisor::Guest};

/// Longest time that a link may be idle while VMs wait for it.
const LONGEST: u64 = 10 * SECOND;

impl World {
    fn departures(&self) -> impl Iterator<Item = &Departure> {
        let daemons = self.hosts.iter().filter_map(|host| host.daemon.as_ref());
        daemons.flat_map(|node| node.departures().all())
    }

    /// Whether what a host moves over all links fills its interface, so that no link is idle for its sake.
    pub(super) fn is_interface_full(&self, host: usize) -> bool {
        let flows = self.moves.iter().filter(|one| one.from == host).map(|one| one.rate);
        flows.sum::<f64>() >= self.hosts[host].nic * 0.9
    }

    /// Whether the hypervisor has not said yet that it began what it was told to: until that can be told
    /// from one that is slow, nothing of it flows, and it takes no tokens.
    pub(super) fn is_unanswered(&self, link: usize) -> bool {
        let id = self.links[link].id;
        self.departures().any(|one| one.link == id && matches!(one.phase, Phase::Beginning { .. }))
    }

    /// Whether a VM on an undisturbed, living host waits for this link, and has not chosen another.
    pub(super) fn is_waited_for(&self, link: usize) -> bool {
        !self.keeps_room_for_the_dead()
            && (0..self.hosts.len()).any(|host| self.waits_at(host, link))
    }

    fn waits_at(&self, host: usize, link: usize) -> bool {
        let one = &self.hosts[host];
        one.awake(self.now).is_some()
            && !one.hypervisor.down
            && self.is_emptied(host)
            && !self.is_interface_full(host)
            && one.hypervisor.guests.iter().any(|(vm, guest)| {
                guest.place.rests()
                    && !self.awaits_restart(host, *vm)
                    && !self.moves.iter().any(|one| one.id.vm == *vm)
                    && one.daemon.as_ref().is_none_or(|node| {
                        let chosen = node.departures().get(*vm);
                        chosen.is_none_or(|chosen| {
                            chosen.link == self.links[link].id && !self.awaits_declaration(chosen)
                        })
                    })
                    && !self.follows_its_group(guest, host, link)
                    && !self.follows_its_replica(*vm, host, link)
                    && self
                        .room_for(*vm, host)
                        .is_some_and(|to| self.link_of(host, to) == Some(link))
                    && !self.waits_for_a_better_one(guest, host, link)
                    && !self.is_out_sooner_by_another(guest, host, link)
                    && !self.awaits_operator(host, *vm)
            })
    }

    /// Whether a failed post-copy waits for `--declare-dead`: the source cannot know that the other instance has stopped.
    fn awaits_declaration(&self, departure: &Departure) -> bool {
        departure.is_post_copy()
            && matches!(departure.phase, Phase::Kept { .. })
            && !self.hosts[self.index(departure.to)].powered
            && !self.operator.declares_dead()
    }

    /// Whether a guest rewrites more than its host takes `link` to carry, and less than another one by which it can
    /// leave: it waits for that.
    fn waits_for_a_better_one(&self, guest: &Guest, host: usize, link: usize) -> bool {
        let one = &self.hosts[host];
        let views = one.awake(self.now).map(|node| node.links_view(one.local(self.now)));
        let views = views.unwrap_or_default();
        let converges = |by: usize| {
            let mut views = views.iter().filter(|view| view.id == self.links[by].id);
            views.any(|view| view.usable.0 > guest.vm.dirty_rate)
        };
        let mut ways = (0..self.hosts.len()).filter_map(|to| self.link_of(host, to));
        !converges(link) && ways.any(converges)
    }

    /// Whether a guest would leave by `link` no sooner than by another one that is in use, although all that come before it
    /// went by that, too.
    fn is_out_sooner_by_another(&self, guest: &Guest, host: usize, link: usize) -> bool {
        let rank = |one: &Guest| (Reverse(one.vm.policy.priority), one.vm.bytes(), one.vm.id);
        let same_site = |other: &usize| self.hosts[*other].site == self.hosts[host].site;
        let emptied =
            (0..self.hosts.len()).filter(|other| same_site(other) && self.is_emptied(*other));
        let left = emptied.flat_map(|host| self.hosts[host].hypervisor.guests.values());
        let left = left.filter(|one| rank(one) <= rank(guest));
        let left: u64 = left.map(|guest| guest.vm.bytes()).sum();
        let time = |bytes: u64, by: usize| bytes as f64 / self.links[by].capacity;
        let alone = time(guest.vm.bytes(), link);
        (0..self.hosts.len()).filter_map(|to| self.link_of(host, to)).any(|by| {
            let in_use = self.moves.iter().any(|one| one.link == by);
            by != link && in_use && time(left, by) <= alone
        })
    }

    /// Whether others of a guest's group went from `host`, or are about to go, by another link than `link`, so
    /// that it goes there, too.
    pub(super) fn follows_its_group(&self, guest: &Guest, host: usize, link: usize) -> bool {
        let group = guest.vm.policy.group();
        let others = |to: usize| self.link_of(host, to).is_some_and(|by| by != link);
        let is_of_it = |one: &Guest| one.vm.policy.group() == group;
        let went = (0..self.hosts.len())
            .filter(|to| others(*to))
            .any(|to| self.hosts[to].hypervisor.guests.values().any(is_of_it));
        let goes =
            |one: &Departure| one.link != self.links[link].id && one.vm.policy.group() == group;
        group.is_some() && (went || self.departures().any(goes))
    }

    /// Extra time for a successor to take over, if a link has no steward with power.
    pub(super) fn takeover_time(&self, link: usize) -> u64 {
        let sites = self.directory.link(self.links[link].id).into_iter().flat_map(|link| &link.to);
        let mut stewards =
            sites.flat_map(|site| self.directory.stewards(*site, self.config.stewards));
        if stewards.any(|node| self.hosts[self.index(*node)].powered) { 0 } else { LONGEST }
    }

    pub(super) fn check_idle(&mut self) {
        for link in 0..self.links.len() {
            let moving = self.moves.iter().any(|one| one.link == link);
            if moving || self.is_unanswered(link) || !self.is_waited_for(link) {
                self.links[link].idle_since = None;
                continue;
            }
            let since = *self.links[link].idle_since.get_or_insert(self.now);
            let since = since.max(self.disturbed_at).max(self.disturbed_until);
            let idle = self.now.saturating_sub(since);
            self.checks.longest_idle = self.checks.longest_idle.max(idle);
            if idle > LONGEST + self.takeover_time(link) && self.calm_or_faultless() {
                let what = format!("nothing has moved for {} s", idle / SECOND);
                self.checks.object(Check::Idle, self.now, what);
            }
        }
    }

    /// Whether a reservation for a VM of a host that has died may still stand, and its room be what others wait for.
    fn keeps_room_for_the_dead(&self) -> bool {
        let kept_for = Config::default().reservation.as_nanos() as u64;
        let daemons = self.hosts.iter().filter_map(|host| host.daemon.as_ref());
        let has_died =
            |source| self.hosts_by_id.get(&source).is_some_and(|index| !self.hosts[*index].powered);
        self.now <= self.disturbed_at + kept_for + LONGEST
            && daemons
                .flat_map(|node| node.arrivals().all())
                .any(|arrival| !arrival.counted && has_died(arrival.id.source))
    }

    pub(crate) fn calm_or_faultless(&self) -> bool {
        self.calm_since.is_some() || self.scenario.faults.is_empty()
    }
}
