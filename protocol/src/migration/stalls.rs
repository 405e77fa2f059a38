//! Watches for migrations that make no progress.

use alloc::vec::Vec;
use core::{ops::Deref, time::Duration};

use super::{Migrations, State, targets::Target};
use crate::{
    departures::{Departure, Phase},
    effects::Effects,
    ids::{LinkId, NodeId, VmId},
    output::NoticeKind,
    texts::{Transfer, list},
    time::Instant,
    units::BytesPerSec,
};

impl<S: Deref<Target = State>> Migrations<'_, S> {
    /// Whether all of this host's migrations on a link have stalled.
    pub(crate) fn is_stalled(&self, now: Instant, link: LinkId) -> bool {
        let mut moving = self
            .state
            .departures
            .all()
            .filter(|one| one.link == link && one.is_copying() && !one.awaits_destination());
        let mut any = false;
        moving.all(|one| {
            any = true;
            one.is_stalled(now)
        }) && any
    }

    /// How long it would take to resend a VM's progress to another destination. After an outage hosts return one by
    /// one, so those must have been reachable for a while.
    fn time_elsewhere(&self, now: Instant, departure: &Departure) -> Option<Duration> {
        if departure.held && !self.others_answer(now, departure.to) {
            return None;
        }
        let targets = self.own_targets(now).unwrap_or_default();
        let others = targets
            .iter()
            .filter(|target| target.node != departure.to && self.takes(now, target, &departure.vm));
        let rate = |target: &Target| {
            self.bandwidth.migration_rate(
                now,
                self.bandwidth.usable(target.link),
                target.link,
                target.node,
            )
        };
        others.map(|target| rate(target).time_for(departure.bytes_sent())).min()
    }

    /// The hosts behind the same link as `to`, if that link may be the cause of a stall and there is another.
    pub(super) fn behind_the_same_link(&self, now: Instant, to: NodeId) -> Vec<NodeId> {
        let site = self.local.directory.site_of(to);
        let link = site.and_then(|site| self.local.directory.route(self.local.site, site));
        let targets = self.own_targets(now).unwrap_or_default();
        let flows =
            |one: &Departure| Some(one.link) == link && one.is_moving() && !one.is_stalled(now);
        let (behind, others): (Vec<_>, Vec<_>) =
            targets.into_iter().partition(|target| Some(target.link) == link);
        if others.is_empty() || self.state.departures.all().any(flows) {
            return Vec::new();
        }
        behind.into_iter().map(|target| target.node).collect()
    }
}

impl Migrations<'_, &mut State> {
    /// Limits, reports or aborts a stalled migration.
    pub(super) fn watch_flow(&mut self, now: Instant, vm: VmId, fx: &mut Effects) {
        let Some(departure) = self.state.departures.get(vm) else { return };
        let (link, waits) =
            (departure.link, departure.phase == Phase::Reserved && !departure.is_restart());
        if waits && self.is_stalled(now, link) && self.another_takes(now, departure, true) {
            if let Some(departure) = self.state.departures.get_mut(vm) {
                departure.keep(now, fx);
            }
            return;
        }
        let is_stalled_long = departure.is_stalled_long(now);
        let again = if is_stalled_long { self.time_elsewhere(now, departure) } else { None };
        let granted = self.bandwidth.granted().get(&link).filter(|(_, until)| *until > now);
        let granted = granted.map_or(BytesPerSec(0), |(rate, _)| *rate);
        let unused_since = self.bandwidth.samples().unused_since(link);
        let Some(departure) = self.state.departures.get_mut(vm) else { return };
        let before = departure.limit;
        departure.watch_flow(now, granted, unused_since);
        if departure.limit.is_some() != before.is_some() {
            fx.urgent();
        }
        // If no reachable host accepts the VM, the migration waits as long as its carrier does.
        if !departure.held || again.is_some() {
            departure.abort_if_stalled(now, again, fx);
        }
        // `watch_flow` discounts time without a grant, as after a stall of this daemon.
        if departure.is_stalled_long(now)
            && !core::mem::replace(&mut departure.stall_reported, true)
        {
            let evacuation = departure.evacuation;
            let departure = departure.clone();
            let why = list::clauses(&self.outgoing_problems(now, &departure));
            let text = Transfer::Stalled { vm: &departure.vm.name, why: &why }.text();
            fx.vm_notice(NoticeKind::Failed, vm, evacuation, text);
        }
    }
}
