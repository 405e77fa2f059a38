//! Follows the coordinators' assignments: reserves for the next VMs, and starts those that have a share.

use alloc::vec::Vec;
use core::{ops::Deref, time::Duration};

use super::{Scheduler, State};
use crate::{
    departures::Departure,
    effects::Effects,
    ids::{LinkId, SiteId, VmId},
    message::Advice,
    migration,
    order::{Contender, common_order},
    time::Instant,
    tuning::{Constant, Name},
};

/// Shortest time for which a reservation is kept. A reservation changes its VM's prospects, and one released for that
/// reason would be requested again at once. With more, the first VM in the order waits that long for one that should
/// yield.
pub(crate) const KEPT_FOR: Constant<Duration> = Name::KeptFor.of(Duration::from_secs(2));

impl<S: Deref<Target = State>, M: Deref<Target = migration::State>> Scheduler<'_, S, M> {
    /// Attempts that count against [`crate::Config::departures_at_once`]. All running migrations count as one.
    fn open_attempts(&self) -> usize {
        let moves = |one: &&Departure| one.begun() && !one.yields && one.limit.is_none();
        let open = || self.migration.departures().all().filter(|one| one.stage().is_some());
        open().filter(|one| !moves(one)).count() + usize::from(open().any(|one| moves(&one)))
    }

    fn open_attempts_on(&self, link: LinkId) -> usize {
        self.migration
            .departures()
            .all()
            .filter(|one| one.link == link && one.stage().is_some())
            .count()
    }

    /// Whether this daemon has just started and knows no host of some destination site. The first to answer need not
    /// be the best.
    fn awaits_statuses(&self, now: Instant) -> bool {
        let heard = |site: &SiteId| {
            let up = |node| self.local.directory.site_of(node) == Some(*site);
            self.cluster.observed().up(now).any(|(node, _)| up(node))
        };
        now.since(self.local.started_at) < self.local.config.dead_after
            && !self.requests.destinations().unwrap_or_default().iter().all(heard)
    }
}

impl Scheduler<'_, &mut State, &mut migration::State> {
    pub(crate) fn follow_assignments(&mut self, now: Instant, fx: &mut Effects) {
        self.report_blocked(now, fx);
        let mut links: Vec<LinkId> = self.bandwidth.holders().keys().copied().collect();
        let site_link = self.bandwidth.site_link();
        if self.requests.destinations().is_some_and(|sites| sites.contains(&self.local.site))
            || self.open_attempts_on(site_link) > 0
        {
            links.push(site_link);
        }
        for link in links {
            let has_work = |advice: &&Advice| {
                !(self.migration.departures().is_empty()
                    && advice.shares.is_empty()
                    && advice.ahead.is_empty())
            };
            let advice = self.bandwidth.assignment(now, link).filter(has_work).cloned();
            if advice.is_none() && link != site_link {
                continue;
            }
            let capacity = self.bandwidth.usable(link);
            let targets = self.migration.own_targets(now);
            let bytes = self.bytes_left(self.totals(now, targets.as_deref()));
            let heads = self.heads(now, targets.as_deref().unwrap_or_default());
            let heads = heads.into_iter().filter(|vm| vm.link == link);
            let source = self.bandwidth.source(now, self.local.me, bytes, None);
            let own = heads.map(|vm| self.bandwidth.contender(&source, vm));
            let order = common_order(
                self.local.config.tuning(),
                capacity,
                bytes,
                own.collect(),
                usize::MAX,
            );
            let advice = advice.unwrap_or_else(|| self.bandwidth.own_assignment(now, &order));
            let known = |vm: &VmId| order.iter().any(|one| one.vm.vm == *vm);
            let next = advice.shares.iter().map(|(vm, ..)| *vm).chain(advice.ahead);
            let needed: Vec<VmId> = next.filter(known).collect();
            self.reserve_all(now, link, &order, &needed, advice.first_waiting, fx);
            for contender in &order {
                let share = advice.shares.iter().find(|(vm, ..)| *vm == contender.vm.vm);
                let (tokens, soon) = share.map_or((0, 0), |(_, tokens, soon)| (*tokens, *soon));
                if self.migration.start(now, contender, tokens, soon, fx)
                    && let Some(started) = self.migration.departures().get(contender.vm.vm)
                    && let Some(group) = started.vm.policy.group()
                {
                    self.group_started(group, started.vm.policy.priority, Some(started.to));
                }
                self.migration.weigh(contender, tokens, fx);
            }
        }
    }

    /// Reserves for all `needed` VMs. Any of them yields to the `first` in the link's order, which nothing may
    /// overtake.
    fn reserve_all(
        &mut self,
        now: Instant,
        link: LinkId,
        order: &[Contender],
        needed: &[VmId],
        first: Option<VmId>,
        fx: &mut Effects,
    ) {
        for vm in needed {
            if self.migration.departures().get(*vm).is_none() {
                let kept = if first == Some(*vm) { &[][..] } else { needed };
                self.make_room(now, link, order, kept, fx);
                self.reserve(now, *vm, link, fx);
            }
        }
    }

    /// Releases the last reservation outside `kept` if no more may be open. A link without any gets one from a link
    /// with several.
    fn make_room(
        &mut self,
        now: Instant,
        link: LinkId,
        order: &[Contender],
        kept: &[VmId],
        fx: &mut Effects,
    ) {
        if self.open_attempts() < self.local.config.departures_at_once {
            return;
        }
        let kept_for = self.local.config.tuning().of(KEPT_FOR);
        let given_up = |departure: &Departure| {
            !departure.begun()
                && !departure.is_restart()
                && now.since(departure.began_at) >= kept_for
        };
        let mut others = order.iter().rev().map(|contender| contender.vm.vm);
        let last = others.find(|vm| {
            !kept.contains(vm) && self.migration.departures().get(*vm).is_some_and(given_up)
        });
        let spare = || {
            let spare = |one: &&Departure| {
                one.link != link && given_up(one) && self.open_attempts_on(one.link) > 1
            };
            let youngest =
                self.migration.departures().all().filter(spare).max_by_key(|one| one.began_at);
            youngest.filter(|_| self.open_attempts_on(link) == 0).map(|one| one.id.vm)
        };
        if let Some(vm) = last.or_else(spare) {
            self.migration.release(now, vm, fx);
        }
    }

    fn reserve(&mut self, now: Instant, vm: VmId, link: LinkId, fx: &mut Effects) {
        // A migration that has started on another link is not aborted, and keeps no link idle.
        if self.open_attempts() >= self.local.config.departures_at_once
            && self.open_attempts_on(link) > 0
        {
            return;
        }
        if self.awaits_statuses(now) {
            return;
        }
        let targets = self.migration.own_targets(now).unwrap_or_default();
        let mut choices = self.choices(now, &targets).into_iter();
        let chosen = choices.find(|(one, _, by)| one.id == vm && *by == link);
        let Some((vm, to)) = chosen.map(|(vm, to, _)| (vm.clone(), to)) else { return };
        let Some(evacuation) = self.requests.evacuation_for(now, &vm, to) else { return };
        self.migration.open_attempt(now, vm, (to, link), evacuation, fx);
    }
}
