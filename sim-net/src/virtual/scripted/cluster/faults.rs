//! Faults of daemons, hosts, disks, hypervisors and the network.

use std::time::Duration;

use lifeboat_units::Span;

use super::Cluster;
use crate::r#virtual::{
    MILLISECOND,
    carrier::Carrier,
    clock::{Clock, LONGEST},
    event::{Event, Story},
    scenario::FaultKind,
};

/// The duration of a fault that the test ends itself.
const UNTIL_REPAIRED: Span = Span(Duration::from_nanos(LONGEST));

impl Cluster {
    fn inject(&mut self, kind: FaultKind) {
        let number = self.world.add_fault(self.world.now, kind);
        self.process(Event::Story(Story::Fault(number)));
    }

    fn name(&self, host: usize) -> String {
        self.hosts[host].name.clone()
    }

    /// Declares a fault that scenarios cannot express. Like any other, it ends the liveness checks.
    pub(super) fn disturb(&mut self) {
        self.disturbed_until = LONGEST;
    }

    /// Kills the daemon. Hypervisor, carrier and journal survive.
    pub(crate) fn crash(&mut self, host: usize) {
        assert!(self.hosts[host].daemon.is_some(), "no daemon to kill");
        self.inject(FaultKind::Crash { host: self.name(host) });
    }

    pub(crate) fn lose_journal(&mut self, host: usize) {
        self.inject(FaultKind::LoseJournal { host: self.name(host) });
    }

    pub(crate) fn freeze(&mut self, host: usize, lasting: Duration) {
        self.inject(FaultKind::Freeze { host: self.name(host), lasting: Span(lasting) });
    }

    pub(crate) fn kill_carrier(&mut self, host: usize) {
        self.inject(FaultKind::KillCarrier { host: self.name(host) });
    }

    /// The host loses power.
    pub(crate) fn kill_host(&mut self, host: usize) {
        self.inject(FaultKind::PowerOff { host: self.name(host) });
    }

    /// Power returns and the host's clock restarts. Its guests are as the test left them, and no daemon runs yet.
    pub(crate) fn power_on(&mut self, host: usize) {
        let (now, drift_ppm) = (self.now, self.scenario.hosts[host].clock_ppm);
        let one = &mut self.hosts[host];
        one.powered = true;
        one.clock = Clock::new(one.local(0).0.saturating_sub(now), drift_ppm);
        one.carrier = Carrier::default();
    }

    /// Journal writes fail until [`Self::empty_disk`].
    pub(crate) fn fill_disk(&mut self, host: usize) {
        self.inject(FaultKind::DiskFull { host: self.name(host), lasting: UNTIL_REPAIRED });
    }

    /// Journal writes neither complete nor fail until [`Self::empty_disk`].
    pub(crate) fn hang_disk(&mut self, host: usize) {
        self.disturb();
        self.hosts[host].journal.busy_until = LONGEST;
    }

    /// The disk works again, and completes all pending writes.
    pub(crate) fn empty_disk(&mut self, host: usize) {
        let at = self.now + MILLISECOND;
        let one = &mut self.world.hosts[host];
        (one.journal.full_until, one.journal.busy_until) = (0, 0);
        if let Some(sequence) = one.journal.newest_under_way() {
            self.world.events.push(at, Event::Durable { host, life: one.life, sequence });
        }
    }

    /// The hypervisor answers nothing, and defines only afterwards what it is told to define meanwhile.
    pub(crate) fn silence(&mut self, host: usize, lasting: Duration) {
        self.inject(FaultKind::HypervisorHangs { host: self.name(host), lasting: Span(lasting) });
        let hypervisor = &mut self.hosts[host].hypervisor;
        hypervisor.stalls_until = hypervisor.hangs_until;
    }

    /// Changes the capacity from "here" to "there" by a factor.
    pub(crate) fn scale_capacity(&mut self, factor: f64) {
        self.links[0].capacity *= factor;
        self.disturbed_at = self.now;
    }

    pub(crate) fn cut(&mut self, left: &[usize], right: &[usize]) {
        self.inject_cut(left, right, false);
    }

    pub(crate) fn cut_one_way(&mut self, from: &[usize], to: &[usize]) {
        self.inject_cut(from, to, true);
    }

    fn inject_cut(&mut self, from: &[usize], to: &[usize], one_way: bool) {
        let [from, to] = [from, to].map(|all| all.iter().map(|host| self.name(*host)).collect());
        self.inject(FaultKind::Cut { from, to, one_way });
    }

    /// Ends all cuts.
    pub(crate) fn heal(&mut self) {
        self.inject(FaultKind::Heal {});
    }

    /// Demands token conservation despite a cut between receivers, which normally exempts it.
    pub(crate) fn check_receivers_although_cut(&mut self) {
        self.whole_since[0] = Some(0);
    }
}
