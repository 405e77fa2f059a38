//! A **model** of shared batteries, and of the driver that switches an empty host off. The runtime follows Peukert's law.

use std::{collections::BTreeMap, time::Duration};

use lifeboat_protocol::{
    Input, battery,
    command::Command,
    failover::Shutdown,
    restart::Power,
    switch_off::{Outage, SwitchOff},
};

use super::{MILLISECOND, SECOND, World, nanoseconds, scenario::Battery};

/// Peukert's exponent for lead cells.
const EXPONENT: f64 = 1.2;
const FLICKER: Duration = Duration::from_secs(60);

#[derive(Debug, Default)]
pub(crate) struct Batteries {
    all: Vec<Ups>,
    /// By host, for the daemon of that life.
    decisions: BTreeMap<(usize, u64), SwitchOff>,
    /// Until when each host that has switched off draws power.
    off_at: BTreeMap<usize, u64>,
}

#[derive(Debug)]
struct Ups {
    spec: Battery,
    hosts: Vec<usize>,
    /// In seconds at the full load.
    charge: f64,
    /// The part of the full load.
    load: f64,
}

impl Ups {
    fn on_battery_for(&self, now: u64) -> Option<Duration> {
        now.checked_sub(nanoseconds(self.spec.at)).map(Duration::from_nanos)
    }

    fn reported_runtime_ms(&self) -> u64 {
        (self.charge / self.load.powf(EXPONENT) * f64::from(self.spec.estimate_permille)) as u64
    }
}

impl Batteries {
    pub(crate) fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    fn of(&self, host: usize) -> Option<(usize, &Ups)> {
        self.all.iter().enumerate().find(|(_, it)| it.hosts.contains(&host))
    }

    /// What a host on battery reads as its runtime.
    pub(super) fn runtime_ms(&self, now: u64, host: usize) -> Option<u64> {
        let (_, ups) = self.of(host)?;
        ups.on_battery_for(now).map(|_| ups.reported_runtime_ms())
    }
}

impl World {
    pub(crate) fn add_battery(&mut self, spec: &Battery) {
        let hosts = (0..self.hosts.len()).filter(|it| spec.hosts.contains(&self.hosts[*it].name));
        let charge = nanoseconds(spec.runtime) as f64 / SECOND as f64;
        self.batteries.all.push(Ups {
            spec: spec.clone(),
            hosts: hosts.collect(),
            charge,
            load: 1.0,
        });
    }

    /// Call it once a second.
    pub(super) fn discharge(&mut self) {
        let (now, Batteries { all, off_at, .. }) = (self.now, &mut self.batteries);
        let mut ending = Vec::from_iter(off_at.keys().copied());
        for ups in all.iter_mut().filter(|it| now > nanoseconds(it.spec.at)) {
            let draws = |host: &&usize| self.hosts[**host].powered || off_at.get(host) > Some(&now);
            let on = ups.hosts.iter().filter(draws).count() as f64 / ups.hosts.len() as f64;
            let fixed = f64::from(ups.spec.fixed_permille) / 1000.0;
            ups.load = fixed + (1.0 - fixed) * on;
            ups.charge = (ups.charge - ups.load.powf(EXPONENT)).max(0.0);
            ending.extend(ups.hosts.iter().filter(|_| ups.charge == 0.0));
        }
        ending.retain(|host| self.hosts[*host].powered);
        for host in ending {
            let dead = self.died_with_host.len();
            self.power_off(host);
            if self.batteries.off_at.contains_key(&host) {
                self.check_switched_off_empty(host, dead);
            }
            self.note_holder(host);
        }
    }

    /// Gives a daemon the reading of its UPS, and switches its host off if it decides so.
    pub(super) fn read_ups(&mut self, host: usize) {
        let (now, local) = (self.now, self.hosts[host].local(self.now));
        let Some((index, ups)) = self.batteries.of(host) else { return };
        let one = &mut self.hosts[host];
        let Some(node) = one.daemon.as_mut().filter(|_| now >= one.frozen_until) else { return };
        let (lasted, shutdown) = (ups.on_battery_for(now), nanoseconds(ups.spec.shutdown));
        let (mut power, mut battery) =
            (Power::default(), battery::Battery::named(&index.to_string()));
        (power.has_ups, power.on_battery) = (true, lasted.is_some());
        power.battery_ms = lasted.is_none().then(|| ups.reported_runtime_ms());
        // NUT gives whole percents.
        let load = |full: u16| (f64::from(full) * ups.load / 10.0).round() as u16 * 10;
        battery.load_permille = ups.spec.load_permille.map(load);
        battery.may_switch_off = ups.spec.switch_off.contains(&one.name);
        node.set_power(power);
        node.set_battery(local, Some(battery));
        if !battery.may_switch_off || self.batteries.off_at.contains_key(&host) {
            return;
        }
        let checked = node.check_switch_off(local, lasted.map(|it| Outage::new(it, FLICKER)));
        if self
            .batteries
            .decisions
            .entry((host, one.life))
            .or_default()
            .review(local, checked)
            .is_ok()
        {
            self.batteries.off_at.insert(host, now + shutdown.max(MILLISECOND));
            self.switch_off(host);
        }
    }

    /// Its daemon stops within a second. The others then have its promise, if it reaches them.
    pub(crate) fn switch_off(&mut self, host: usize) {
        self.mark("a host switched off");
        let (id, local) = (self.hosts[host].id, self.hosts[host].local(self.now));
        let Some(node) = &mut self.hosts[host].daemon else { return };
        let mut shutdown = Shutdown::new(node.incarnation(), false, Vec::new());
        shutdown.is_promise = true;
        node.close_for_shutdown();
        for other in node.promise_absence(local) {
            let other = self.hosts_by_id[&other];
            if self.message_way(host, other).is_some()
                && let Some(node) = &mut self.hosts[other].daemon
            {
                node.note_shutdown(id, shutdown.clone());
            }
        }
        self.tell(host, Input::Command(Command::Leave));
    }
}
