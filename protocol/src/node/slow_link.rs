//! VMs that go by a link on which it takes long, while another one is faster.

use alloc::vec::Vec;
use core::time::Duration;

use super::{Node, queue::Target};
use crate::{
    departures::{Departure, GivingUp, Phase},
    effects::Effects,
    ids::{LinkId, NodeId, VmId},
    time::Instant,
    tuning::{Constant, Name},
    units::BytesPerSec,
    vm::precopy_time,
};

/// How long a VM with room waits before it looks whether another link is better, and how much sooner it must be over there
/// at least: to set aside room anew takes some of that, and estimates move.
pub(crate) const SLOW_FOR: Constant<Duration> = Name::SlowFor.of(Duration::from_secs(5));

impl Node {
    /// A VM with room by a link that has become much slower than another one goes by that, if a host there takes it.
    pub(super) fn leave_slow_link(&mut self, now: Instant, link: LinkId, fx: &mut Effects) {
        let slow_for = self.config.tuning().of(SLOW_FOR);
        let has_waited = |one: &&Departure| {
            let waits = one.phase == Phase::Reserved && one.vm.policy.group().is_none();
            waits && one.link == link && now.since(one.began_at) >= slow_for
        };
        let Some(departure) = self.departures.all().find(has_waited) else { return };
        let chosen = self.bytes_chosen(now, link);
        let Some(here) = self.known(link).map(|usable| usable.time_for(chosen)) else { return };
        let targets = self.own_targets(now).unwrap_or_default();
        let is_sooner = |other: LinkId| {
            let chosen = self.bytes_chosen(now, other);
            let bytes = chosen.saturating_add(departure.vm.bytes());
            // Estimates move, but a link that nobody wants is there at once.
            let times = if chosen == 0 { 1 } else { 2 };
            let there = self.known(other).map(|usable| usable.time_for(bytes));
            there.is_some_and(|there| there * times + slow_for < here)
        };
        let is_better = |target: &Target| {
            target.link != link
                && !self.stands_still(now, target.link)
                && is_sooner(target.link)
                && self.takes(now, target, &departure.vm)
        };
        let vm = departure.id.vm;
        if targets.iter().any(is_better) {
            self.give_room_back(now, vm, fx);
        }
    }

    /// A VM that moves by a link on which it alone would take much longer than everything that is left does by another
    /// one, or would not make it in time, is given up and goes by that. What was sent of it is lost. So a link has
    /// time to recover: half of what the VM needs by the other one, and twice as long after each attempt that failed. Nobody
    /// waits much longer so than if he had known from the start whether it would.
    pub(super) fn give_up_on_slow_link(&mut self, now: Instant, link: LinkId, fx: &mut Effects) {
        if self.holders.len() < 2 {
            return;
        }
        let slow_for = self.config.tuning().of(SLOW_FOR);
        let flows = |one: &&Departure| {
            let is_free = one.giving_up.is_none() && one.vm.policy.group().is_none();
            let moves = one.phase == Phase::Moving && one.flows_since.is_some() && !one.ahead;
            one.link == link && is_free && moves
        };
        let moving: Vec<VmId> = self.departures.all().filter(flows).map(|one| one.id.vm).collect();
        if moving.is_empty() {
            return;
        }
        let targets = self.own_targets(now).unwrap_or_default();
        let own = self.bytes_left(now, Some(&targets));
        let queues = self.membership.up(now).map(|(_, peer)| peer.heartbeat.queue.bytes);
        let left = queues.fold(own, u64::saturating_add);
        let runtime = self.host.runtime_left_ms.map(Duration::from_millis);
        let limit = self.source(now, self.me, own, runtime).time_left;
        for vm in moving {
            let departure = self.departures.get(vm);
            let patience = departure.and_then(|one| self.patience(now, one, &targets, left, limit));
            // Where room is scarce, its place is given by more than that.
            let any_will_do = |_: &_| self.places(now, &targets, &self.waiting(now)).is_none();
            let patience = patience.filter(any_will_do);
            let Some(departure) = self.departures.get_mut(vm) else { continue };
            // While its link is tried with more than it carries, it seems to be fast.
            let known = departure.slow.filter(|(_, last)| now.since(*last) <= slow_for);
            let Some(patience) = patience else {
                departure.slow = known;
                continue;
            };
            let since = known.map_or(now, |(since, _)| since);
            departure.slow = Some((since, now));
            if now.since(since) >= patience {
                departure.abort(GivingUp::SlowLink, fx);
                return;
            }
        }
    }

    /// How long the link of a VM that moves may go on being slow before it is given up for one to another of the `targets`; `None` if
    /// none is better. `left`: bytes that all hosts, as far as they are heard, have still to send; `limit`: what is left until the VM must be away.
    fn patience(
        &self,
        now: Instant,
        departure: &Departure,
        targets: &[Target],
        left: u64,
        limit: Option<Duration>,
    ) -> Option<Duration> {
        let slow_for = self.config.tuning().of(SLOW_FOR);
        let alone = |by: LinkId, to: NodeId| Some(self.one_move_at(now, self.known(by)?, by, to));
        let takes = |bytes: u64, rate: BytesPerSec| {
            let set =
                Some(departure.vm.working_set).filter(|set| *set > 0).unwrap_or(bytes).min(bytes);
            rate.time_for(bytes - set).saturating_add(precopy_time(
                set,
                rate.0,
                departure.vm.rewrites(),
            ))
        };
        let here = takes(departure.remaining(), alone(departure.link, departure.to)?);
        let whole = departure.vm.bytes();
        let and_it = |left: u64| left.saturating_sub(departure.remaining()).saturating_add(whole);
        let others = targets.iter().filter(|target| {
            target.link != departure.link
                && !self.stands_still(now, target.link)
                && self.takes(now, target, &departure.vm)
        });
        let times = others.filter_map(|target| {
            let again = takes(whole, alone(target.link, target.node)?);
            // In a large cluster nobody hears what all others have, but those that want the link are told it.
            let told = if self.is_large() { self.advised_left(now, target.link)? } else { 0 };
            let left = and_it(told.max(left));
            Some((self.known(target.link)?.time_for(left).max(again), again))
        });
        let (everything, again) = times.min()?;
        let failures = self.setbacks.get(&departure.id.vm).map_or(0, |one| one.failures.min(20));
        let patience = (again / 2).max(slow_for).saturating_mul(1 << failures);
        // Later it would not make it by the other one either.
        let latest = everything.saturating_mul(5) / 4;
        let spare = limit.filter(|limit| here > *limit).map(|limit| limit.saturating_sub(latest));
        match spare.filter(|spare| *spare > slow_for) {
            Some(spare) => Some(patience.min(spare)),
            None => {
                let is_better = everything.saturating_mul(2).saturating_add(slow_for) < here;
                (is_better && limit.is_none_or(|limit| latest < limit)).then_some(patience)
            }
        }
    }

    /// What is divided of a link, if anybody has measured it or said what it carries.
    fn known(&self, link: LinkId) -> Option<BytesPerSec> {
        let known = self.capacities.get(&link).filter(|one| !one.is_unknown());
        known.map(|one| one.usable())
    }
}
