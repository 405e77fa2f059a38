//! A **model** of the daemon's part in replicating protected VMs.
//!
//! A round sends over the modelled link, and shares its host's grant with the migrations. What it sends, and when it is due,
//! is in `replica`.

use lifeboat_protocol::{
    Input, NodeId, VmId, replication::Job, sorted::Set, units::BytesPerSec, vm::Vm,
};

use super::{
    SECOND, World,
    hypervisor::Place,
    moves::{Demand, STEP},
    replica::Replica,
    scenario::Protection,
};

/// All protected VMs.
#[derive(Debug, Default)]
pub(crate) struct Replicas {
    pub(crate) all: Vec<Replica>,
    /// Every daemon's limit.
    pub(crate) ceiling: Option<BytesPerSec>,
    /// The hosts that have ever had a protected VM.
    pub(crate) sources: Set<usize>,
}

impl Replicas {
    pub(crate) fn with_ceiling(ceiling: Option<BytesPerSec>) -> Self {
        Self { ceiling, ..Self::default() }
    }

    pub(crate) fn are_running(&self) -> bool {
        self.all.iter().any(|one| one.is_running())
    }
}

impl World {
    pub(crate) fn protect(&mut self, spec: &Protection) {
        let tracked = self.vms.values().find(|one| one.spec.name == spec.vm);
        let tracked = tracked.expect("the scenario was checked");
        let (source, at) = (NodeId::of(&tracked.spec.host), NodeId::of(&spec.to));
        let hosts = (self.index(source), self.index(at));
        self.replicas.sources.insert(hosts.0);
        self.replicas.all.push(Replica::new(
            tracked.id,
            tracked.spec.disk.0,
            hosts,
            spec,
            self.now,
        ));
    }

    /// Bytes that a migration to a host must send once.
    pub(crate) fn bytes_to(&self, vm: &Vm, to: usize) -> f64 {
        let replica = self.replicas.all.iter().find(|one| one.vm == vm.id && one.at == to);
        vm.bytes() as f64 - replica.map_or(0.0, |one| (one.disk - one.delta(self.now)).max(0.0))
    }

    /// What a hypervisor lists as the bytes to copy: those that a replica lacks, rounded up to three significant bits.
    pub(crate) fn listed_disk(&self, vm: &Vm) -> u64 {
        let is_usable = |one: &&Replica| one.vm == vm.id && self.hosts[one.at].powered;
        let Some(replica) = self.replicas.all.iter().find(is_usable) else { return vm.disk };
        let bytes = replica.delta(self.now) as u64;
        bytes.next_multiple_of(1 << (bytes.ilog2() - 2).max(20)).min(vm.disk)
    }

    /// What a host's rounds take of a rate before its migrations divide the rest.
    pub(crate) fn share_of_rounds(&self, link: usize, host: usize, rate: f64) -> f64 {
        let own = self
            .replicas
            .all
            .iter()
            .filter(|one| one.source == host && self.replicates_over(one, link));
        let (id, one) = (self.links[link].id, &self.hosts[host]);
        let (rounds @ 1.., Some(node)) = (own.clone().count(), &one.daemon) else { return 0.0 };
        let weight = f64::from(node.round_weight(one.local(self.now), id));
        let migrations =
            self.moves.iter().filter(|it| it.from == host && it.link == link && it.flows());
        let all = migrations.map(|it| f64::from(it.weight)).sum::<f64>() + weight * rounds as f64;
        own.map(|it| (rate * weight / all).min(it.lacks() * (SECOND / STEP) as f64)).sum()
    }

    /// What every daemon does four times a second.
    pub(crate) fn drive_replication(&mut self) {
        if self.rival.is_some() {
            return;
        }
        for index in 0..self.replicas.all.len() {
            self.follow_vm(index);
            self.end_round(index);
        }
        for host in self.replicas.sources.clone() {
            self.drive_rounds(host);
        }
        if self.replicas.are_running() {
            self.keep_flowing();
        }
    }

    /// Protection follows a VM. At the replica's site it reverses, and the disks that the VM left become the replica.
    fn follow_vm(&mut self, index: usize) {
        let Replica { vm, source, at, .. } = self.replicas.all[index];
        let Some(home) = self.home(vm).filter(|home| *home != source) else { return };
        self.replicas.sources.insert(home);
        let reverses = self.hosts[home].site == self.hosts[at].site;
        self.replicas.all[index].move_to(home, reverses, self.now);
    }

    /// Ends a round that is complete or has paused, or has lost a daemon or its hypervisor.
    fn end_round(&mut self, index: usize) {
        let one = &mut self.replicas.all[index];
        let source = &self.hosts[one.source];
        one.follow_daemon(source.daemon.as_ref().map(|_| source.life), self.now);
        if !self.hosts[one.at].powered {
            one.cut_power();
        }
        if !one.is_running() {
            return;
        }
        if source.hypervisor.down || self.hosts[one.at].daemon.is_none() {
            self.report_round(index, false);
        } else if source.awake(self.now).is_some() && one.try_to_finish(self.now) {
            self.report_round(index, true);
        }
    }

    fn report_round(&mut self, index: usize, succeeded: bool) {
        let one = &mut self.replicas.all[index];
        one.interrupt(self.now);
        let host = &mut self.hosts[one.source];
        let local = host.local(self.now);
        if let Some(node) = &mut host.daemon {
            node.round_ended(local, one.vm, succeeded);
        }
        self.mark(if succeeded {
            "a replication round ended"
        } else {
            "a replication round failed"
        });
    }

    /// The rounds of a host whose carrier has died fail.
    pub(crate) fn break_rounds(&mut self, host: usize) {
        for index in 0..self.replicas.all.len() {
            let one = &self.replicas.all[index];
            if one.is_running() && (one.source == host || one.at == host) {
                self.report_round(index, false);
            }
        }
    }

    fn drive_rounds(&mut self, host: usize) {
        let (now, local) = (self.now, self.hosts[host].local(self.now));
        let mut jobs = Vec::new();
        for index in 0..self.replicas.all.len() {
            let Replica { vm, source, at, .. } = self.replicas.all[index];
            if source == host && self.link_of(host, at).is_some() {
                let ends = [host, at].map(|it| &self.hosts[it]);
                let answers = self.path(host, at)
                    && self.path(at, host)
                    && ends.iter().all(|it| it.daemon.is_some() && it.awake(now).is_some());
                let [due_in, overdue] = self.replicas.all[index].poll(now, answers);
                let mut job = Job::new(vm, self.hosts[at].id, due_in);
                let is_off = self.hosts[host].hypervisor.place(vm) == Some(Place::ShutOff);
                job.is_background = self.replicas.all[index].is_background(is_off);
                jobs.push(job.overdue_by(overdue));
            }
        }
        let one = &mut self.hosts[host];
        let Some(node) = one.daemon.as_mut().filter(|_| now >= one.frozen_until) else { return };
        node.replicate(local, jobs);
        if node.next_deadline() <= local {
            self.tell(host, Input::Wake);
        }
        let listed = self.hosts[host].daemon.iter().flat_map(|node| node.rounds(local));
        let listed: Vec<VmId> = listed.map(|round| round.vm).collect();
        let mut own = Vec::from_iter(self.replicas.all.iter_mut().filter(|one| one.source == host));
        let verifying = own.iter().filter(|one| one.is_to_be_verified(now)).count();
        for one in &mut own {
            if !listed.contains(&one.vm) {
                one.interrupt(now);
            } else if !one.is_running() {
                one.begin_round(now, verifying);
            }
        }
    }

    /// Whether a round sends over a link now.
    pub(crate) fn replicates_over(&self, one: &Replica, link: usize) -> bool {
        one.is_running()
            && self.link_of(one.source, one.at) == Some(link)
            && self.path(one.source, one.at)
            && self.hosts[one.source].awake(self.now).is_some()
    }

    /// What the rounds ask of a link, by the index of their replica. `migrations` are the other demands on it.
    pub(crate) fn round_demands(&mut self, link: usize, migrations: &[Demand]) -> Vec<Demand> {
        let seconds = STEP as f64 / SECOND as f64;
        let all = self.replicas.all.iter().enumerate();
        let flowing: Vec<_> = all.filter(|(_, one)| self.replicates_over(one, link)).collect();
        let line = &self.links[link];
        let demand = |&(index, one): &(usize, &Replica)| {
            let host = &mut self.hosts[one.source];
            let right = host.carrier.right(line.id, host.local(self.now));
            let granted = right.map_or(0.0, |right| right.rate);
            let own = migrations.iter().filter(|it| self.moves[it.index].from == one.source);
            let taken: f64 = own.clone().map(|it| it.rate).sum();
            let rounds = flowing.iter().filter(|(_, other)| other.source == one.source).count();
            let part = (granted.min(host.nic) - taken).max(0.0) / rounds as f64;
            let reach = f64::from(line.streams(1, part)) * line.stream_rate();
            let rate = part.min(reach).min(one.lacks() / seconds);
            if own.count() == 0 {
                let meter = host.carrier.meters.entry(line.id).or_default();
                meter.wanted = true;
                meter.allowed += granted * seconds / rounds as f64;
                meter.starved += (part.min(reach) - rate) * seconds;
            }
            Demand { index, rate, reach }
        };
        flowing.iter().map(demand).collect()
    }

    pub(crate) fn carry_rounds(&mut self, link: usize, demands: &[Demand]) {
        let line = &mut self.links[link];
        for demand in demands.iter().filter(|demand| demand.rate > 0.0) {
            let one = &mut self.replicas.all[demand.index];
            let bytes = (demand.rate * STEP as f64 / SECOND as f64).min(one.lacks());
            one.carry(bytes, self.now);
            line.replicated += bytes;
            line.on_its_way.push_back((self.now + line.rtt / 2, one.at, bytes));
            self.hosts[one.source].carrier.meters.entry(line.id).or_default().sent += bytes;
        }
    }
}
