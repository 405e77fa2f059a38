//! A **model** of protected VMs, and of the daemon's part in replicating them.
//!
//! A replica is the number of bytes that it lacks. A round sends those that it lacked at the start, over the modelled link
//! and shares its host's grant with the migrations. An interrupted round keeps what it has sent.

use std::time::Duration;

use lifeboat_protocol::{
    Input, NodeId, VmId, replication::Job, sorted::Set, units::BytesPerSec, vm::Vm,
};

use super::{
    SECOND, World,
    moves::{Demand, STEP},
    nanoseconds,
    scenario::Protection,
};

/// What every round, and every migration to a replica, sends at least.
const METADATA_BYTES: f64 = 4096.0;

/// One protected VM.
#[derive(Debug, Clone)]
pub(crate) struct Replica {
    pub(crate) vm: VmId,
    /// The host that runs the VM, and the one that holds the replica.
    pub(crate) source: usize,
    pub(crate) at: usize,
    /// When the next round is due, or since when.
    pub(crate) due_at: u64,
    /// The daemon's life that runs a round now.
    pub(crate) running: Option<u64>,
    /// When the last complete round began.
    pub(crate) recovery_point: Option<u64>,
    /// Rounds that were started. Each would freeze the guest.
    pub(crate) starts: u64,
    pub(crate) disk: f64,
    /// Bytes that it lacks of the disk as that was at `captured_at`.
    lacks: f64,
    captured_at: u64,
    every: u64,
    /// Bytes per second.
    changes: f64,
}

impl Replica {
    /// Bytes that it lacks of the disk as that is now.
    fn delta(&self, now: u64) -> f64 {
        let changed = self.changes * (now - self.captured_at) as f64 / SECOND as f64;
        (self.lacks + changed).min(self.disk).max(METADATA_BYTES)
    }
}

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
        self.all.iter().any(|one| one.running.is_some())
    }
}

impl World {
    pub(crate) fn protect(&mut self, spec: &Protection) {
        let tracked = self.vms.values().find(|one| one.spec.name == spec.vm);
        let tracked = tracked.expect("the scenario was checked");
        let (disk, every) = (tracked.spec.disk.0 as f64, nanoseconds(spec.every));
        let source = self.index(NodeId::of(&tracked.spec.host));
        self.replicas.sources.insert(source);
        self.replicas.all.push(Replica {
            vm: tracked.id,
            source,
            at: self.index(NodeId::of(&spec.to)),
            due_at: self.now + if spec.seeded { every } else { 0 },
            running: None,
            recovery_point: spec.seeded.then_some(self.now),
            starts: 0,
            disk,
            lacks: if spec.seeded { 0.0 } else { disk },
            captured_at: self.now,
            every,
            changes: spec.changes.bytes_per_sec() as f64,
        });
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
        own.map(|it| (rate * weight / all).min(it.lacks * (SECOND / STEP) as f64)).sum()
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
        let one = &mut self.replicas.all[index];
        (one.source, one.running, one.due_at) = (home, None, self.now);
        if self.hosts[home].site == self.hosts[at].site {
            (one.at, one.lacks, one.captured_at) = (source, 0.0, self.now);
        }
    }

    /// Ends a round that is complete, or has lost a daemon or its hypervisor.
    fn end_round(&mut self, index: usize) {
        let one = &mut self.replicas.all[index];
        let Some(life) = one.running else { return };
        let source = &self.hosts[one.source];
        if source.daemon.is_none() || source.life != life {
            one.running = None;
        } else if source.hypervisor.down || self.hosts[one.at].daemon.is_none() {
            self.report_round(index, false);
        } else if one.lacks < 1.0 && source.awake(self.now).is_some() {
            (one.recovery_point, one.due_at) = (Some(one.captured_at), self.now + one.every);
            self.report_round(index, true);
        }
    }

    fn report_round(&mut self, index: usize, succeeded: bool) {
        let one = &mut self.replicas.all[index];
        one.running = None;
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
            if one.running.is_some() && (one.source == host || one.at == host) {
                self.report_round(index, false);
            }
        }
    }

    fn drive_rounds(&mut self, host: usize) {
        let (now, local, life) =
            (self.now, self.hosts[host].local(self.now), self.hosts[host].life);
        let job = |one: &Replica| {
            let [due_in, overdue] =
                [one.due_at.saturating_sub(now), now.saturating_sub(one.due_at)];
            Job::new(one.vm, self.hosts[one.at].id, Duration::from_nanos(due_in))
                .overdue_by(Duration::from_nanos(overdue))
        };
        let own = self.replicas.all.iter().filter(|one| one.source == host);
        let jobs: Vec<Job> =
            own.filter(|one| self.link_of(host, one.at).is_some()).map(job).collect();
        let one = &mut self.hosts[host];
        let Some(node) = one.daemon.as_mut().filter(|_| now >= one.frozen_until) else { return };
        node.replicate(local, jobs);
        if node.next_deadline() <= local {
            self.tell(host, Input::Wake);
        }
        let listed = self.hosts[host].daemon.iter().flat_map(|node| node.rounds(local));
        let listed: Vec<VmId> = listed.map(|round| round.vm).collect();
        for one in self.replicas.all.iter_mut().filter(|one| one.source == host) {
            if !listed.contains(&one.vm) {
                one.running = None;
            } else if one.running.replace(life).is_none() {
                (one.lacks, one.captured_at) = (one.delta(now), now);
                one.starts += 1;
            }
        }
    }

    /// Whether a round sends over a link now.
    pub(crate) fn replicates_over(&self, one: &Replica, link: usize) -> bool {
        one.running.is_some()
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
            let rate = part.min(reach).min(one.lacks / seconds);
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
            let bytes = (demand.rate * STEP as f64 / SECOND as f64).min(one.lacks);
            one.lacks -= bytes;
            line.replicated += bytes;
            line.on_its_way.push_back((self.now + line.rtt / 2, one.at, bytes));
            self.hosts[one.source].carrier.meters.entry(line.id).or_default().sent += bytes;
        }
    }
}
