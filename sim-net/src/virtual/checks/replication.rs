//! Replication keeps its ceiling, gives way to migrations, and completes every due round once faults are over.

use std::collections::BTreeMap;

use lifeboat_protocol::{Node, VmId, departures::Departure};

use super::{Check, World};
use crate::r#virtual::{SECOND, replica::Replica};

/// Time after a fault that is not judged.
const RECOVERY: u64 = 10 * SECOND;
/// How long grants may exceed the ceiling, or last beside a migration: a lease, and a second for looking.
const LEASE: u64 = 5 * SECOND;
/// Time that a round may need besides sending: the longest back-off, a successor's takeover and the pause after an
/// evacuation.
const OVERHEAD_SECONDS: f64 = 100.0;
/// How often a host may send all its protected disks before one of its rounds is complete.
const TIMES: f64 = 4.0;
/// The part of a link that the rounds of evacuating hosts may take.
const BESIDE_MIGRATIONS: f64 = 0.25;

#[derive(Debug, Default)]
pub(super) struct Memory {
    /// Since when each link's grants exceed the ceiling, and since when it carries both classes.
    above_since: BTreeMap<usize, u64>,
    both_since: BTreeMap<usize, u64>,
    /// What each link had replicated a second ago.
    replicated: BTreeMap<usize, f64>,
    /// For each due round: since when it could run, and the lowest rate that it could expect since then.
    waiting: BTreeMap<VmId, (u64, f64)>,
    /// When a VM last waited or migrated.
    evacuated_at: u64,
}

/// Whether a condition has held at every look for longer than a lease.
fn lasts(since: &mut BTreeMap<usize, u64>, link: usize, now: u64, holds: bool) -> bool {
    if !holds {
        since.remove(&link);
    }
    holds && now - *since.entry(link).or_insert(now) > LEASE
}

fn is_under_way(departure: &Departure) -> bool {
    departure.stage().is_some()
}

impl World {
    pub(super) fn check_replication(&mut self) {
        if self.replicas.all.is_empty() || self.rival.is_some() {
            return;
        }
        let is_judged = self.calm_or_faultless() && self.undisturbed_for(RECOVERY);
        for link in 0..self.links.len() {
            self.check_ceiling(link, is_judged && !self.moves.iter().any(|one| one.link == link));
            self.check_gives_way(link, is_judged);
        }
        let migrates = |node: &Node| node.departures().all().any(is_under_way);
        if self.somebody_waits() || self.hosts.iter().flat_map(|host| &host.daemon).any(migrates) {
            self.checks.replication.evacuated_at = self.now;
        }
        self.check_rounds_complete(is_judged);
    }

    /// The ceiling by a host's own estimate, bytes per second.
    fn ceiling_at(&self, host: usize, link: usize) -> f64 {
        let estimate =
            self.hosts[host].daemon.as_ref().map(|it| it.estimate_of(self.links[link].id));
        let usable = 1000 - u64::from(self.scenario.links[link].reserve_permille);
        let usable = estimate.unwrap_or_default().permille(usable).0 as f64;
        self.replicas.ceiling.map_or(usable / 2.0, |ceiling| usable.min(ceiling.0 as f64))
    }

    fn check_ceiling(&mut self, link: usize, is_judged: bool) {
        let senders = self.replicas.all.iter().filter(|one| self.replicates_over(one, link));
        let senders: BTreeMap<usize, f64> =
            senders.map(|one| (one.source, self.ceiling_at(one.source, link))).collect();
        let hosts = senders.keys().map(|host| &self.hosts[*host]);
        let rights =
            hosts.filter_map(|it| it.carrier.right(self.links[link].id, it.local(self.now)));
        let granted: f64 = rights.map(|right| right.rate).sum();
        let ceiling = senders.into_values().fold(0.0, f64::max);
        let is_above = is_judged && granted > ceiling + 1.0;
        if lasts(&mut self.checks.replication.above_since, link, self.now, is_above) {
            let what =
                format!("replication may send {granted:.0} bytes a second, not {ceiling:.0}");
            self.checks.object(Check::Oversubscribed, self.now, what);
        }
    }

    fn check_gives_way(&mut self, link: usize, is_judged: bool) {
        let migrates = self.moves.iter().any(|one| {
            let node = self.hosts[one.from].daemon.as_ref();
            let known = node.and_then(|node| node.departures().get(one.id.vm));
            one.link == link && one.flows() && known.is_some_and(is_under_way)
        });
        let mut rounds = self.replicas.all.iter().filter(|one| self.replicates_over(one, link));
        let is_source = |one: &Replica| {
            let host = &self.hosts[one.source];
            host.daemon
                .as_ref()
                .is_some_and(|node| node.emptied_for(host.local(self.now)).is_some())
        };
        // A short round can begin and end between two looks.
        let waits = |one: &Replica| {
            is_source(one)
                && self.link_of(one.source, one.at) == Some(link)
                && self.moves.iter().all(|it| it.id.vm != one.vm)
        };
        let may_go_on = self.replicas.all.iter().any(waits) && rounds.all(is_source);
        let most = if may_go_on { self.links[link].capacity * BESIDE_MIGRATIONS } else { 0.0 };
        let (memory, replicated) = (&mut self.checks.replication, self.links[link].replicated);
        let replicates =
            memory.replicated.insert(link, replicated).unwrap_or(0.0) + most < replicated;
        if lasts(&mut memory.both_since, link, self.now, is_judged && migrates && replicates) {
            self.checks.object(Check::Starves, self.now, "replication does not give way".into());
        }
    }

    /// The link of a VM's rounds, unless a dead host or an open handover prevents them.
    fn replication_link(&self, one: &Replica) -> Option<usize> {
        let node = self.hosts[one.source].daemon.as_ref()?;
        let is_open =
            node.departures().get(one.vm).is_some() || node.arrivals().get(one.vm).is_some();
        let is_possible =
            self.home(one.vm) == Some(one.source) && self.hosts[one.at].daemon.is_some();
        self.link_of(one.source, one.at).filter(|_| is_possible && !is_open)
    }

    fn check_rounds_complete(&mut self, is_judged: bool) {
        let before = std::mem::take(&mut self.checks.replication.waiting);
        if !is_judged || self.checks.replication.evacuated_at == self.now {
            return;
        }
        for one in self.replicas.all.iter().filter(|one| one.due_at <= self.now) {
            let Some(link) = self.replication_link(one) else { continue };
            let known = before.get(&one.vm).filter(|(since, _)| *since >= one.due_at);
            let (since, rate) = known.copied().unwrap_or((self.now, f64::INFINITY));
            let limits = [self.ceiling_at(one.source, link), self.hosts[one.source].nic];
            let rate = limits.into_iter().fold(rate.min(self.free_capacity(link)), f64::min);
            self.checks.replication.waiting.insert(one.vm, (since, rate));
            // Each sender has an equal share, and there are no more senders than VMs.
            let own = self.replicas.all.iter().filter(|other| other.source == one.source);
            let bytes = own.map(|other| other.disk).sum::<f64>() * self.replicas.all.len() as f64;
            let waited = (self.now - since) / SECOND;
            if waited as f64 > OVERHEAD_SECONDS + TIMES * bytes / rate {
                let name = &self.vms[&one.vm].spec.name;
                let what = format!("{name} has completed no replication round for {waited} s");
                self.checks.object(Check::Idle, self.now, what);
            }
        }
    }

    /// Whether a VM can go to its replica by another link than `link`, and so waits for that one.
    pub(super) fn follows_its_replica(&self, vm: VmId, from: usize, link: usize) -> bool {
        let Some(one) = self.replicas.all.iter().find(|one| one.vm == vm) else { return false };
        self.link_of(from, one.at) != Some(link) && self.rooms_for(vm, from).any(|to| to == one.at)
    }

    /// Whether a replica has yet to show that it recovers from the last fault and the last migration.
    pub(crate) fn awaits_rounds(&self) -> bool {
        let since = self.checks.replication.evacuated_at.max(self.disturbed_at);
        let lags = |one: &Replica| {
            one.recovery_point.is_none_or(|at| at < since) && self.replication_link(one).is_some()
        };
        self.rival.is_none() && self.calm_or_faultless() && self.replicas.all.iter().any(lags)
    }
}

#[cfg(test)]
mod tests {
    use lifeboat_protocol::units::BytesPerSec;

    use super::{super::testing::world, *};

    fn seeding() -> World {
        world(
            r#"host = [{ name = "a1", site = "a" }, { name = "a2", site = "a" }, { name = "b1", site = "b" }]
            link = [{ from = "a", to = ["b"], capacity = "400Mbit/s", initial = "400Mbit/s" }]
            vm = [
                { name = "db", host = "a1", memory = "1GiB", disk = "600MB" },
                { name = "web", host = "a2", memory = "8GiB" },
            ]
            protect = [{ vm = "db", to = "b1" }]"#,
        )
    }

    #[test]
    fn daemons_that_ignore_the_ceiling_fail() {
        let mut world = seeding();
        world.run_to(|world| world.replicas.are_running());
        world.replicas.ceiling = Some(BytesPerSec(20_000_000));
        world.fails(Check::Oversubscribed, "replication may send 23750000", 20, |_| {});
    }

    #[test]
    fn replication_beside_a_migration_fails() {
        let mut world = super::super::testing::two_hosts(
            r#"vm = [{ name = "db", host = "a1", memory = "8GiB", disk = "1GiB" }]
            protect = [{ vm = "db", to = "b1" }]"#,
        );
        world.fails(Check::Starves, "give way", 30, |world| world.links[0].replicated += 1.0);
    }

    #[test]
    fn a_round_that_never_ends_fails() {
        let mut world = seeding();
        world.replicas.all[0].disk = 1e6;
        world.fails(Check::Idle, "db has completed no", 120, |world| {
            world.hosts[0].carrier.rights.clear();
        });
    }
}
