//! What the scenario tells to happen, and the daemons that it happens to.

use lifeboat_protocol::{EvacuationId, Incarnation, Input, Node, NodeId, SiteId, command::Command};

use super::World;
use crate::r#virtual::{
    MILLISECOND, SECOND,
    event::{Event, Story},
    hypervisor::Place,
};

/// In a larger cluster only each site's root keeps the cluster-wide view: a copy per host costs quadratic memory.
/// Every scenario that the sweep draws is within this, because the guards of `--declare-dead` need that view.
const MOST_FULL_VIEWS: usize = 120;

impl World {
    pub(super) fn go_on(&mut self, story: Story) {
        match story {
            Story::Start(host) => {
                // Tokens change hands when an issuer comes up.
                self.disturbed_at = self.now;
                self.start(host);
            }
            Story::PowerEnds(host) => self.power_off(host),
            Story::Change(link, number) => {
                self.links[link].change(number);
                self.disturbed_at = self.now;
            }
            Story::Evacuate(number) => self.evacuate(number),
            Story::Cancel(number) => self.cancel(number),
            Story::Fault(number) => self.fault(number),
            Story::Triggered { number, host, other } => self.triggered(number, host, other),
            Story::HypervisorBack(host) => {
                let hypervisor = &self.hosts[host].hypervisor;
                if hypervisor.down && self.now >= hypervisor.down_until {
                    self.hypervisor_back(host);
                }
            }
            Story::Calm => self.calm_down(),
        }
    }

    /// A living host near the one that was named, where an operator types a command.
    fn console(&self, name: &str) -> Option<usize> {
        let awake = |host: &usize| self.hosts[*host].awake(self.now).is_some();
        let named = self.hosts.iter().position(|host| host.name == name);
        named.filter(awake).or_else(|| (0..self.hosts.len()).find(awake))
    }

    fn evacuate(&mut self, number: usize) {
        let spec = self.scenario.evacuations[number].clone();
        if self.rival.is_some() {
            self.evacuations[number] = Some((EvacuationId(number as u64 + 1), self.now));
            return self.let_rival_decide();
        }
        let Some(host) = self.console(&spec.initiator) else {
            // Whoever wants it tries again until a daemon is up.
            return self.events.push(self.now + SECOND / 10, Event::Story(Story::Evacuate(number)));
        };
        let id = EvacuationId(((number as u64 + 1) << 32) | (self.random.next() >> 32));
        let is_site = |name: &&String| self.sites.contains(name);
        let command = Command::Evacuate {
            id,
            from_sites: spec.from.iter().filter(is_site).map(|name| SiteId::of(name)).collect(),
            from_hosts: spec
                .from
                .iter()
                .filter(|name| !is_site(name))
                .map(|name| NodeId::of(name))
                .collect(),
            to: spec.to.iter().map(|name| SiteId::of(name)).collect(),
            deadline_ms: spec.deadline.map(|span| span.0.as_millis() as u64),
        };
        self.evacuations[number] = Some((id, self.now));
        self.tell(host, Input::Command(command));
    }

    fn cancel(&mut self, number: usize) {
        let spec = &self.scenario.evacuations[number];
        let (abort, initiator) = (spec.abort, spec.initiator.clone());
        let asked_for = self.evacuations[number].zip(self.console(&initiator));
        let Some(((id, _), host)) = asked_for else {
            if self.rival.is_none() {
                self.events.push(self.now + SECOND / 10, Event::Story(Story::Cancel(number)));
            }
            return;
        };
        self.tell(host, Input::Command(Command::Cancel { id, abort }));
        // What has moved to a host that was to be emptied next is safe there now.
        let moved = self.vms.iter().filter(|(_, tracked)| tracked.began.is_some());
        for vm in moved.map(|(vm, _)| *vm).collect::<Vec<_>>() {
            self.note_safe(vm);
        }
    }

    /// Starts, or restarts, a host's daemon.
    pub(crate) fn start(&mut self, host: usize) {
        let now = self.now;
        if self.rival.is_some() {
            return self.rival_starts(host);
        }
        let one = &mut self.hosts[host];
        if !one.powered || one.daemon.is_some() || now < one.journal.unreadable_until {
            return;
        }
        one.life += 1;
        one.journal.told_full = false;
        let mut config = self.config.clone();
        if let Some(lease) = self.scenario.hosts[host].lease {
            config.lease = lease.0;
        }
        let journal = one.journal.entries();
        let make = |journal: &[(Vec<u8>, Vec<u8>)]| {
            let life = Incarnation(one.life);
            let (config, directory) = (config.clone(), self.directory.clone());
            Node::new(one.local(now), one.id, life, config, directory, journal)
                .expect("the journal is readable")
        };
        let mut node = make(&journal);
        self.checks.replayed(now, &one.name, &node, &journal, make);
        node.set_replication_ceiling(self.replicas.ceiling);
        if self.has_gates {
            one.gate.open(&mut node, one.clock.shows(now), &one.hypervisor);
        }
        if self.scenario.hosts.len() > MOST_FULL_VIEWS {
            node.skip_cluster_view();
        } else if self.compares_settings {
            node.reconfigure(one.local(now), self.directory.clone(), Vec::new())
                .expect("it was made with this directory");
        }
        // What the carrier was told to expect and the journal does not know is not expected any more.
        one.hypervisor.prepared.retain(|vm, id| {
            node.arrivals().get(*vm).is_some_and(|arrival| arrival.id == *id)
                || one.hypervisor.guests.get(vm).is_some_and(|one| one.place == Place::Incoming)
        });
        one.daemon = Some(node);
        one.sound_since = now;
        one.change_told = true;
        let life = one.life;
        self.report_closed_post_copies(host);
        if !self.hosts[host].hypervisor.down {
            self.changed(host);
        }
        let at = now + self.random.below(20 * MILLISECOND);
        self.events.push(at, Event::Answer { host, life, input: Box::new(Input::Wake) });
    }
}
