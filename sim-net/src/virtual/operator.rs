//! A **model** of an operator who uses `--declare-dead`, and looks at the cluster once a second.
//!
//! The operator never declares a host dead that has power and is unreachable: no protocol survives that.

use std::collections::{BTreeMap, BTreeSet};

use lifeboat_protocol::{
    Input, VmId,
    codes::Code,
    command::Command,
    output::{Notice, NoticeKind},
    vm::Vm,
};

use super::{Place, SECOND, World, hypervisor::Guest, nanoseconds, scenario};
use crate::random::SplitMix;

/// Time without faults after which every running daemon counts as reachable.
const REACHABLE_AFTER: u64 = 10 * SECOND;

/// What the operator remembers.
#[derive(Debug)]
pub(crate) struct Operator {
    habits: scenario::Operator,
    /// Whether it runs `unfence`, `recover` and `virsh start` where daemons with permits advise that.
    pub(super) follows_advice: bool,
    /// When each host was first seen without power.
    off_since: BTreeMap<usize, u64>,
    /// The VMs whose outdated copies it has destroyed, by host, until it boots them.
    destroyed: Vec<(usize, Vm)>,
    /// The hosts and VMs for which an alarm has advised `virsh start`.
    pub(super) advised_boots: BTreeSet<(usize, VmId)>,
    erred_at: u64,
    random: SplitMix,
}

impl Operator {
    pub(crate) fn new(habits: scenario::Operator, seed: u64) -> Self {
        let random = SplitMix::named(seed, "operator");
        let (off_since, destroyed, advised_boots) = Default::default();
        Self {
            habits,
            follows_advice: true,
            off_since,
            destroyed,
            advised_boots,
            erred_at: 0,
            random,
        }
    }

    pub(crate) fn read(&mut self, host: usize, notice: &Notice) {
        let advises_boot = notice.kind == NoticeKind::Alarm
            && Code::of(&notice.text) == Some(Code::ArrivedShutOff);
        self.advised_boots.extend(notice.vm.filter(|_| advises_boot).map(|vm| (host, vm)));
    }

    /// Whether hosts without power are declared dead, sooner or later.
    pub(crate) fn declares_dead(&self) -> bool {
        self.habits.declares_dead_after.is_some()
    }

    /// From when on a host is declared dead; `None` if it has power or nobody will.
    pub(crate) fn declares_from(&self, host: usize) -> Option<u64> {
        Some(self.off_since.get(&host)? + nanoseconds(self.habits.declares_dead_after?))
    }
}

impl World {
    /// Pairs of a running daemon and the other end of one of its open migrations.
    fn open_pairs(&self) -> BTreeSet<(usize, usize)> {
        self.pairs_where(|_| true)
    }

    /// The same without migrations whose VM is still usable on that host: a declaration does not concern them.
    pub(crate) fn pairs_in_doubt(&self) -> BTreeSet<(usize, usize)> {
        self.pairs_where(|place| !place.is_some_and(Place::rests))
    }

    fn pairs_where(&self, counts: fn(Option<Place>) -> bool) -> BTreeSet<(usize, usize)> {
        let daemons = self.hosts.iter().enumerate();
        let daemons = daemons.filter_map(|(index, host)| Some((index, host.awake(self.now)?)));
        let pairs = daemons.flat_map(|(index, node)| {
            let sources = node.arrivals().all().map(|one| (one.id.vm, one.id.source));
            let others = sources.chain(node.departures().all().map(|one| (one.id.vm, one.to)));
            let others =
                others.filter(move |(vm, _)| counts(self.hosts[index].hypervisor.place(*vm)));
            others.map(move |(_, other)| (index, self.index(other)))
        });
        pairs.collect()
    }

    pub(crate) fn let_operator_act(&mut self) {
        // A repeated declaration would make the daemon refuse the takeover that it has advised.
        if self.has_gates && self.operator.follows_advice && self.is_all_reachable() {
            self.take_over_waiting_vms();
            self.unfence_held_vms();
            self.end_withdrawn_handovers();
            self.boot_advised_vms();
        }
        if self.operator.declares_dead() {
            self.declare_the_dead();
        }
        let every = self.operator.habits.errs_every.map(nanoseconds);
        if every.is_some_and(|every| self.now >= self.operator.erred_at + every) {
            self.declare_the_living();
        }
    }

    fn declare_the_dead(&mut self) {
        for (index, _) in self.hosts.iter().enumerate().filter(|(_, host)| !host.powered) {
            self.operator.off_since.entry(index).or_insert(self.now);
        }
        for (console, host) in self.open_pairs() {
            if self.operator.declares_from(host).is_some_and(|from| self.now >= from) {
                self.settle_outdated_copies(console, host);
                if !self.refuses_to_resume(console, host) {
                    self.mark("a dead host was declared dead");
                    self.declare(console, host);
                    self.boot_destroyed(console);
                }
            }
        }
    }

    /// The daemon refuses a declaration until it has seen that such a copy on shared disks is gone.
    fn refuses_to_resume(&self, console: usize, dead: usize) -> bool {
        self.hosts[console].awake(self.now).is_some_and(|node| {
            let is_shared = |vm| node.arrivals().get(vm).is_some_and(|one| one.vm.disk == 0);
            let is_outdated = |vm| self.died_with_host.contains(&vm) && is_shared(vm);
            node.resume_refused(self.hosts[dead].id, is_outdated).is_some()
        })
    }

    /// Boots them from their shared disks, once the declaration has been made.
    fn boot_destroyed(&mut self, console: usize) {
        let due = self.operator.destroyed.extract_if(.., |(host, _)| *host == console);
        for (_, vm) in due.collect::<Vec<_>>() {
            let (id, stamp) = (vm.id, self.vms[&vm.id].stamp);
            self.put(console, Guest::new(vm, Place::ShutOff, stamp));
            self.turn(console, id, Place::Running);
        }
    }

    /// Follows the runbook for a complete copy whose guest ran on at its source, and then died with that host.
    ///
    /// With copied disks, the copy is the newest state that is left. With shared disks the daemon must refuse to
    /// resume it, and the operator destroys it.
    fn settle_outdated_copies(&mut self, console: usize, dead: usize) {
        let source = self.hosts[dead].id;
        let Some(node) = self.hosts[console].awake(self.now) else { return };
        let incoming = node.arrivals().all().filter(|one| one.id.source == source);
        let outdated: Vec<_> = incoming
            .filter(|one| self.died_with_host.contains(&one.id.vm))
            .filter(|one| self.hosts[console].hypervisor.place(one.id.vm) == Some(Place::Arrived))
            .map(|one| {
                let is_refused = node.resume_refused(source, |vm| vm == one.id.vm).is_some();
                (one.id.vm, one.vm.disk > 0, is_refused)
            })
            .collect();
        for (vm, has_copied_disks, is_refused) in outdated {
            if has_copied_disks {
                self.mark("a guest went back to its switchover");
                let stamp = self.hosts[console].hypervisor.guests[&vm].stamp;
                self.vms.get_mut(&vm).expect("every VM is tracked").stamp = stamp;
            } else if is_refused {
                self.mark("an outdated copy was destroyed");
                let copy = self.hosts[console].hypervisor.guests[&vm].vm.clone();
                self.operator.destroyed.push((console, copy));
                self.remove(console, vm);
            }
        }
    }

    fn is_all_reachable(&self) -> bool {
        let is_lossless = self.scenario.network.loss_permille == 0 || self.calm_since.is_some();
        is_lossless && !self.network.has_cuts() && self.undisturbed_for(REACHABLE_AFTER)
    }

    /// Picks the two ends of a migration, where the mistake would do harm, or any two hosts.
    fn declare_the_living(&mut self) {
        if !self.is_all_reachable() {
            return;
        }
        let mut pairs: Vec<_> = self.open_pairs().into_iter().collect();
        let (random, hosts) = (&mut self.operator.random, self.hosts.len() as u64);
        if pairs.is_empty() || random.permille(500) {
            pairs = vec![(random.below(hosts) as usize, random.below(hosts) as usize)];
        }
        let (console, host) = *random.pick(&pairs);
        let runs = |host: usize| self.hosts[host].awake(self.now).is_some();
        if console != host && runs(console) && runs(host) {
            self.operator.erred_at = self.now;
            self.mark("a live host was declared dead");
            self.checks.expect_refusal(console, host);
            self.declare(console, host);
        }
    }

    fn declare(&mut self, console: usize, host: usize) {
        // With `--whole-site` the daemon has the fewest reasons to refuse.
        let command = Command::DeclareDead { node: self.hosts[host].id, whole_site: true };
        self.tell(console, Input::Command(command));
    }
}
