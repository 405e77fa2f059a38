//! Moves of which nothing flows: what this host does about them, and says.

use alloc::{format, vec::Vec};
use core::time::Duration;

use super::{Node, placing::Target};
use crate::{
    departures::{Departure, Phase},
    effects::Effects,
    ids::{LinkId, NodeId, VmId},
    output::NoticeKind,
    time::Instant,
    units::BytesPerSec,
};

impl Node {
    /// Whether nothing of this host's moves flows over a link, although it may.
    pub(super) fn stands_still(&self, now: Instant, link: LinkId) -> bool {
        let mut moving = self
            .departures
            .all()
            .filter(|one| one.link == link && one.is_copying() && !one.awaits_destination());
        let mut any = false;
        moving.all(|one| {
            any = true;
            one.stands_still(now)
        }) && any
    }

    /// Whether a host other than that where a VM is on its way takes it, too; `by_another_link`: and does
    /// not stand behind the same link.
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
                || target.link != departure.link && !self.stands_still(now, target.link);
            other && way && self.takes(now, target, &departure.vm)
        })
    }

    /// How long it takes to send what has flowed of a VM to another destination that takes it. Where its own one is silent, others
    /// must have been heard for a while: after an outage they do not all come back in the same moment.
    fn time_elsewhere(&self, now: Instant, departure: &Departure) -> Option<Duration> {
        if departure.held && !self.others_take_it(now, departure.to) {
            return None;
        }
        let targets = self.own_targets(now).unwrap_or_default();
        let others = targets
            .iter()
            .filter(|target| target.node != departure.to && self.takes(now, target, &departure.vm));
        let rate = |target: &Target| {
            self.one_move_at(now, self.usable(target.link), target.link, target.node)
        };
        others.map(|target| rate(target).time_for(departure.bytes_sent())).min()
    }

    /// The hosts behind the same link as `to` that could take VMs, where nothing of this host flows over
    /// it and another link leads to others: it may be the link that does not carry anything.
    pub(super) fn behind_the_same_link(&self, now: Instant, to: NodeId) -> Vec<NodeId> {
        let site = self.directory.site_of(to);
        let link = site.and_then(|site| self.directory.link_between(self.site, site));
        let targets = self.own_targets(now).unwrap_or_default();
        let flows =
            |one: &Departure| Some(one.link) == link && one.is_moving() && !one.stands_still(now);
        let (behind, others): (Vec<_>, Vec<_>) =
            targets.into_iter().partition(|target| Some(target.link) == link);
        if others.is_empty() || self.departures.all().any(flows) {
            return Vec::new();
        }
        behind.into_iter().map(|target| target.node).collect()
    }

    /// Sees whether a move flows, and what follows if it does not.
    pub(super) fn watch_flow(&mut self, now: Instant, vm: VmId, fx: &mut Effects) {
        let Some(departure) = self.departures.get(vm) else { return };
        let (link, waits) = (departure.link, departure.phase == Phase::Reserved);
        if waits && self.stands_still(now, link) && self.another_takes(now, departure, true) {
            if let Some(departure) = self.departures.get_mut(vm) {
                departure.keep(now, fx);
            }
            return;
        }
        let stands_long = departure.stands_still_long(now);
        let again = if stands_long { self.time_elsewhere(now, departure) } else { None };
        let granted = self.granted.get(&link).filter(|(_, until)| *until > now);
        let granted = granted.map_or(BytesPerSec(0), |(rate, _)| *rate);
        let spares_since = self.samples.spares_since(link);
        let Some(departure) = self.departures.get_mut(vm) else { return };
        let before = departure.limit;
        departure.watch_flow(now, granted, spares_since);
        if departure.limit.is_some() != before.is_some() {
            fx.urgent();
        }
        // Where nobody is heard that takes it, it waits for as long as its carrier does.
        if !departure.held || again.is_some() {
            departure.give_up_standing(now, again, fx);
        }
        if stands_long && !core::mem::replace(&mut departure.told_still, true) {
            let evacuation = departure.evacuation;
            let departure = departure.clone();
            let why = self.doubts_of_departure(now, &departure).join("; ");
            let text = format!("migration of {} has stalled: {why}", departure.vm.name);
            fx.vm_notice(NoticeKind::Failed, vm, evacuation, text);
        }
    }
}
