//! Making happen what a scenario says goes wrong.

use lifeboat_protocol::Input;

use super::{
    SECOND, World,
    event::{Event, Story},
    hypervisor::{Guest, Place},
    nanoseconds,
    network::Network,
    scenario::FaultKind,
};

/// Time after which nodes that hear each other again have settled who issues what.
pub(crate) const WHOLE_AFTER: u64 = 10 * SECOND;

impl World {
    /// The number of a host, or all hosts of a site.
    fn named(&self, name: &str) -> Vec<usize> {
        let hosts = self.hosts.iter().enumerate();
        let site = self.sites.iter().position(|site| site == name);
        hosts
            .filter(|(_, host)| host.name == name || site == Some(host.site))
            .map(|(index, _)| index)
            .collect()
    }

    fn host_named(&self, name: &str) -> usize {
        self.hosts.iter().position(|host| host.name == name).expect("the scenario was checked")
    }

    pub(crate) fn fault(&mut self, number: usize) {
        let kind = self.scenario.faults[number].kind.clone();
        *self.stats.faults.entry(kind.name()).or_default() += 1;
        self.disturbed_at = self.now;
        if let Some(lasting) = kind.lasting() {
            self.disturbed_until = self.disturbed_until.max(self.now + nanoseconds(lasting));
        }
        let hosts: Vec<usize> = kind.names().iter().flat_map(|name| self.named(name)).collect();
        for host in hosts {
            self.hosts[host].sound_since = self.disturbed_until.max(self.now);
        }
        let end = |lasting| self.now + nanoseconds(lasting);
        match kind {
            FaultKind::Crash { host } => self.crash(self.host_named(&host)),
            FaultKind::Start { host } => self.start(self.host_named(&host)),
            FaultKind::PowerOff { host } => self.power_off(self.host_named(&host)),
            FaultKind::Freeze { host, lasting } => {
                let host = self.host_named(&host);
                let frozen_until = &mut self.hosts[host].frozen_until;
                *frozen_until = end(lasting).max(*frozen_until);
                self.events.push(*frozen_until, Event::Thaw { host });
            }
            FaultKind::Slow { host, by, lasting } => {
                let host = self.host_named(&host);
                let slow = &mut self.hosts[host].slow;
                *slow = (end(lasting), nanoseconds(by)).max(*slow);
            }
            FaultKind::Cut { from, to, one_way } => {
                let all = |names: &[String]| -> Vec<usize> {
                    names.iter().flat_map(|name| self.named(name)).collect()
                };
                let (from, to) = (all(&from), all(&to));
                for from in &from {
                    for to in to.iter().filter(|to| *to != from) {
                        self.network.cut(*from, *to);
                        if !one_way {
                            self.network.cut(*to, *from);
                        }
                    }
                }
                self.cut_happened();
            }
            FaultKind::Heal {} => self.heal(),
            FaultKind::KillCarrier { host } => {
                let host = self.host_named(&host);
                self.hosts[host].carrier.rights.clear();
                self.lose_guests_with_carrier(host);
                self.break_moves(host, |_| true, "the carrier died");
                self.break_rounds(host);
            }
            FaultKind::HypervisorDown { host, lasting } => {
                let host = self.host_named(&host);
                let until = end(lasting).max(self.hosts[host].hypervisor.down_until);
                self.hosts[host].hypervisor.down_until = until;
                self.hypervisor_dies(host);
                self.events.push(until, Event::Story(Story::HypervisorBack(host)));
            }
            FaultKind::HypervisorHangs { host, lasting } => {
                let host = self.host_named(&host);
                let until = &mut self.hosts[host].hypervisor.hangs_until;
                *until = end(lasting).max(*until);
            }
            FaultKind::HypervisorRefuses { host, lasting } => {
                let host = self.host_named(&host);
                let until = &mut self.hosts[host].hypervisor.refuses_until;
                *until = end(lasting).max(*until);
            }
            FaultKind::LoseReports { host, lasting } => {
                let host = self.host_named(&host);
                let until = &mut self.hosts[host].hypervisor.reports_lost_until;
                *until = end(lasting).max(*until);
            }
            FaultKind::DiskFull { host, lasting } => {
                let host = self.host_named(&host);
                let journal = &mut self.hosts[host].journal;
                // What waits to be written has its time already: a full disk is not filled again.
                if self.now >= journal.full_until {
                    journal.full_until = end(lasting);
                }
            }
            FaultKind::SlowDisk { host, lasting } => {
                let host = self.host_named(&host);
                let until = &mut self.hosts[host].journal.slow_until;
                *until = end(lasting).max(*until);
            }
            FaultKind::LoseJournal { host } => {
                let host = self.host_named(&host);
                self.crash(host);
                self.hosts[host].journal.lose_everything();
            }
            FaultKind::UnreadableJournal { host, lasting } => {
                let host = self.host_named(&host);
                let until = end(lasting);
                self.crash(host);
                let journal = &mut self.hosts[host].journal;
                journal.unreadable_until = journal.unreadable_until.max(until);
                self.events.push(until, Event::Story(Story::Start(host)));
            }
            FaultKind::LyingDisk { host, writes } => {
                let host = self.host_named(&host);
                self.hosts[host].journal.unsynced = writes as usize;
            }
            FaultKind::Replay { host, count } => {
                let host = self.host_named(&host);
                for (to, bytes) in self.network.old(host, count as usize) {
                    self.deliver_again(host, to, bytes);
                }
            }
            FaultKind::Garble { host, lasting } => {
                let host = self.host_named(&host);
                self.network.garble(host, end(lasting));
                self.garbled();
            }
            FaultKind::Oversized { host } => {
                let host = self.host_named(&host);
                self.deliver_again(host, None, Network::oversized());
            }
        }
    }

    /// To one host, or to all others.
    fn deliver_again(&mut self, from: usize, to: Option<usize>, bytes: std::rc::Rc<Vec<u8>>) {
        for to in (0..self.hosts.len()).filter(|one| to.is_none_or(|to| to == *one) && *one != from)
        {
            let at = self.now + self.one_way(from, to);
            let bytes = bytes.clone();
            self.events.push(at, Event::Deliver { from, to, bytes, said: None });
        }
    }

    /// The daemon dies; hypervisor, carrier and journal live on.
    pub(crate) fn crash(&mut self, host: usize) {
        self.rival_dies(host);
        let one = &mut self.hosts[host];
        if let Some(node) = one.daemon.take() {
            let under_way = one.journal.under_way();
            if under_way == 0 {
                self.checks.journaled(self.now, &one.name, &node, &one.journal);
            } else {
                // A full disk takes none of them.
                let most = if self.now < one.journal.full_until { 0 } else { under_way as u64 };
                one.journal.tear(self.random.below(most + 1) as usize);
                *self.stats.marks.entry("a daemon died while it wrote").or_default() += 1;
            }
        }
        one.waiting.clear();
        one.frozen_until = 0;
        one.journal.lose_unsynced();
        one.sound_since = u64::MAX;
        self.disturbed_at = self.now;
    }

    /// The whole host dies with everything on it.
    pub(crate) fn power_off(&mut self, host: usize) {
        if !self.hosts[host].powered {
            return;
        }
        self.crash(host);
        self.hosts[host].powered = false;
        let on_it: Vec<_> = self.hosts[host].hypervisor.guests.keys().copied().collect();
        for vm in on_it {
            // A copy that its guest has run on since is an older VM.
            let newest = self.vms.get(&vm).map(|tracked| tracked.stamp);
            let elsewhere = self.copies_of(vm).map(|host| &self.hosts[host]).any(|host| {
                let guest = host.hypervisor.guests.get(&vm);
                let whole = guest.filter(|guest| guest.is_whole());
                let is_it = |guest: &Guest| {
                    guest.place == Place::ShutOff && !self.restarts.has_stopped(guest)
                        || Some(guest.stamp) == newest
                };
                host.powered && whole.is_some_and(is_it)
            });
            if !elsewhere && !self.lives_split(vm) {
                self.died_with_host.insert(vm);
            }
            self.touched.insert(vm);
        }
    }

    /// Every cut is over.
    pub(crate) fn heal(&mut self) {
        self.network.heal(self.now);
        self.healed();
    }

    /// The hypervisor's daemon dies: its jobs end, guests that wait for their switchover run on.
    fn hypervisor_dies(&mut self, host: usize) {
        self.hosts[host].hypervisor.down = true;
        self.break_moves(host, |one| !one.is_post_copy(), "the hypervisor died");
        self.hosts[host].hypervisor.prepared.clear();
        let why = "it does not answer".to_string();
        self.tell(host, Input::HypervisorDown(why));
    }

    /// The hypervisor's daemon is back, without any job.
    pub(crate) fn hypervisor_back(&mut self, host: usize) {
        let hypervisor = &mut self.hosts[host].hypervisor;
        hypervisor.down = false;
        let half: Vec<_> = hypervisor
            .guests
            .iter()
            .filter(|(_, guest)| guest.place == Place::Incoming && !guest.partial)
            .map(|(vm, _)| *vm)
            .collect();
        for vm in half {
            self.remove(host, vm);
        }
        self.changed(host);
    }

    /// Faults are over: whatever still has power comes back and hears everyone.
    pub(crate) fn calm_down(&mut self) {
        self.network.calm_down(self.now);
        self.healed();
        for host in 0..self.hosts.len() {
            let now = self.now;
            let one = &mut self.hosts[host];
            one.slow = (0, 0);
            let journal = &mut one.journal;
            (journal.full_until, journal.slow_until, journal.unreadable_until) = (0, 0, 0);
            if std::mem::take(&mut one.journal.told_full) {
                let input = Input::Journal(Ok(()));
                self.events.push(now, Event::Report { host, input: Box::new(input) });
            }
            one.hypervisor.hangs_until = 0;
            one.hypervisor.refuses_until = 0;
            one.hypervisor.reports_lost_until = 0;
            if one.frozen_until > now {
                one.frozen_until = now;
                self.events.push(now, Event::Thaw { host });
            }
            self.hosts[host].hypervisor.down_until = 0;
            if self.hosts[host].hypervisor.down {
                self.hypervisor_back(host);
            }
            self.start(host);
        }
        self.disturbed_at = self.now;
        self.disturbed_until = self.now.max(self.calls_end);
        self.calm_since = Some(self.now);
    }

    fn cut_happened(&mut self) {
        for link in 0..self.links.len() {
            if self.network.divides(&self.receivers[link]) {
                self.whole_since[link] = None;
            }
        }
    }

    fn healed(&mut self) {
        for (since, receivers) in self.whole_since.iter_mut().zip(&self.receivers) {
            let heard_again = self.now.max(self.network.garbled_until(receivers));
            since.get_or_insert(heard_again + WHOLE_AFTER);
        }
        self.disturbed_at = self.now;
    }

    /// Who cannot be understood is cut off from all others, until that ends by itself.
    fn garbled(&mut self) {
        for (since, receivers) in self.whole_since.iter_mut().zip(&self.receivers) {
            let heard_again = self.network.garbled_until(receivers);
            if let Some(since) = since.as_mut().filter(|_| heard_again > self.now) {
                *since = (*since).max(heard_again + WHOLE_AFTER);
            }
        }
    }
}
