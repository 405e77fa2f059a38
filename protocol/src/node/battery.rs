//! The driver's side of [`crate::battery`].

use alloc::vec::Vec;
use core::time::Duration;

use super::Node;
use crate::{
    battery::{
        Battery, Point, Supply,
        history::History,
        meter::{Meter, Reading},
    },
    evacuation::State as EvacuationState,
    ids::{EvacuationId, NodeId},
    sorted::Map,
    time::Instant,
};

const PLAN_EVERY: Duration = Duration::from_secs(1);
/// What each VM of the evacuation adds to that.
const PLAN_EVERY_PER_VM: Duration = Duration::from_millis(10);

#[derive(Debug, Clone, Default, Hash)]
pub(super) struct State {
    meter: Meter,
    histories: Map<EvacuationId, History>,
    next_review_at: Instant,
}

impl Node {
    /// Sets this host's battery; `None` without a UPS that answers. Call it every second or two.
    pub fn set_battery(&mut self, now: Instant, battery: Option<Battery>) {
        let reading = battery.and_then(|it| self.battery_reading(now, it));
        self.batteries.meter.update(now, reading);
        self.host.set_supply(battery.map(|battery| Supply {
            battery,
            is_needed: self.is_needed_when_evacuated(now),
            measured_share: self.batteries.meter.share(),
        }));
    }

    /// Whether a host's own file allows it to switch off, by its last report.
    pub fn may_switch_off(&self, host: NodeId) -> bool {
        let own = self.host.supply().filter(|_| host == self.local.me);
        own.or(self.cluster.supplies().get(&host).copied())
            .is_some_and(|it| it.battery.may_switch_off)
    }

    /// The course of an evacuation's batteries, as far as this daemon has seen it.
    pub fn battery_history(&self, id: EvacuationId) -> &[Point] {
        self.batteries.histories.get(&id).map_or(&[], History::points)
    }

    fn battery_reading(&self, now: Instant, battery: Battery) -> Option<Reading> {
        let mut reading = Reading {
            runtime: self.report().runtime(now, self.local.me)?,
            load_permille: battery.load_permille,
            hosts_on: 1,
            hosts_empty: 0,
            hosts_off: 0,
        };
        let sharing = self.cluster.supplies().iter().filter(|(_, it)| it.battery.id == battery.id);
        for (host, supply) in sharing {
            let goes_off = supply.will_switch_off() && self.is_evacuated(*host);
            match self.cluster.is_up(now, *host) {
                true => {
                    reading.hosts_on += 1;
                    reading.hosts_empty += usize::from(goes_off);
                }
                false => reading.hosts_off += usize::from(goes_off),
            }
        }
        Some(reading)
    }

    /// Whether another host was drained and empty when it last reported.
    fn is_evacuated(&self, host: NodeId) -> bool {
        self.cluster.observed().peer(host).is_some_and(|peer| {
            let (queue, host) = (&peer.heartbeat.queue, &peer.heartbeat.host);
            queue.vms == 0 && queue.stuck == 0 && !host.takes_arrivals
        })
    }

    /// Records the batteries. An issuer, which may have to coordinate, also plans which hosts go first.
    pub(super) fn review_batteries(&mut self, now: Instant) {
        if now < self.batteries.next_review_at {
            return;
        }
        self.record_batteries(now);
        let plans = self.bandwidth().is_issuer();
        let (first, vms) = if plans { self.report().hosts_first(now) } else { Default::default() };
        self.bandwidth.set_hosts_first(first);
        self.batteries.next_review_at = now + PLAN_EVERY + PLAN_EVERY_PER_VM * vms;
    }

    fn record_batteries(&mut self, now: Instant) {
        let (report, evacuations) = (self.report(), self.requests.evacuations());
        let mut points = Map::<EvacuationId, Point>::new();
        for (host, supply) in report.supplies(now) {
            let Some(runtime) = report.runtime(now, host) else { continue };
            let site = self.local.directory.site_of(host);
            let covering = site.into_iter().flat_map(|site| evacuations.covering(host, site));
            for known in covering.filter(|it| it.record.state == EvacuationState::Active) {
                let (at, load_permille) = (known.age(now), supply.battery.load_permille);
                let own = Point { at, runtime, load_permille, hosts_on: 0 };
                let point = points.entry(known.record.id).or_insert(own);
                let hosts_on = point.hosts_on + 1;
                *point = Point { hosts_on, ..if runtime < point.runtime { own } else { *point } };
            }
        }
        let points = Vec::from_iter(points.iter().map(|(id, point)| (*id, *point)));
        self.batteries.histories.retain(|id, _| self.requests.evacuations().get(*id).is_some());
        for (id, point) in points {
            self.batteries.histories.entry(id).or_default().add(point);
        }
    }
}
