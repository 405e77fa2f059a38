//! The same world for the rules with permits, without the leniencies that the released rules need.
//!
//! - Every step of a node is checked against the [specification](spec), and no guest may start from outdated disks.
//! - The gate's files lag behind the daemon, and a start that has passed the hook takes time.
//! - Hosts join, and learn of joins and removals only from hosts that they reach.
//! - Daemons stay stopped, managers define the VM again, and `virsh migrate` has several steps and keeps autostart.
//! - In most walks every confirmation is true. A false one suspends the guarantees only until the next healing.
//! - Some worlds have several VMs, which are recovered in their [boot order](boot_order).
//! - Some worlds have [unattended failover](leases).
//! - To heal the world, the operator gives only the commands that a fence, a refusal or the runbook names.

mod boot_order;
mod commands;
mod hook;
mod leases;
mod members;
mod recovery;
mod rolling;
mod runbook;
mod scripted;
mod spec;
mod stuck;
#[cfg(test)]
mod tests;
mod virsh;
mod walk;

use std::collections::{BTreeSet, VecDeque};

use lifeboat_protocol::{
    Instant, MoveId, VmId,
    ownership::trace::{Action, Step},
};
use lifeboat_recovery::RequestId;

pub(super) use self::recovery::Driver;
use self::{commands::Command, hook::Asking, leases::Leases, spec::Spec, virsh::Virsh};
pub use self::{
    leases::{close_walk as close_lease_walk, walk as lease_walk},
    walk::{close_walk, walk},
};
use super::{
    checks::{Mark, Rule},
    host::{Name, Writes},
    vms::PerVm,
    world::{Setup, World},
};

#[derive(Debug, Clone, Copy, Default, Hash)]
struct Options {
    /// Whether the hosts begin with the released rules.
    is_upgraded: bool,
    /// Whether they are [upgraded one at a time](rolling).
    is_rolling: bool,
    /// Whether the last host joins later.
    has_newcomer: bool,
    /// Whether a manager fences the hosts of site a.
    has_manager: bool,
    /// Whether the operator confirms what is not true.
    is_careless: bool,
    /// The hosts on which further VMs begin.
    more_vms: &'static [Name],
    /// A bug that the checks must find: the gate's marks are listed before its fences are published.
    lists_marks_first: bool,
}

#[derive(Debug, Clone, Default, Hash)]
pub(super) struct Strict {
    options: Options,
    converts: bool,
    /// The hosts that convert before all do.
    upgraded: BTreeSet<Name>,
    spec: PerVm<Spec>,
    pub(super) vm: PerVm<StrictVm>,
    /// `None` in a world without unattended failover.
    leases: Option<Box<Leases>>,
}

impl Strict {
    pub(super) fn turn_to(&mut self, vm: VmId) {
        self.spec.turn_to(vm);
        self.vm.turn_to(vm);
        self.leases.iter_mut().for_each(|it| it.turn_to(vm));
    }
}

#[derive(Debug, Clone, Default, Hash)]
pub(super) struct StrictVm {
    virsh: Option<Virsh>,
    /// Whether Lifeboat has stopped the guest for a migration or for its lease, and none has run since.
    is_owed_start: bool,
    /// The advice that the operator has followed in vain.
    tried: Vec<Command>,
    /// Whether the VM has stopped as a transient domain, so that only its manager has its definition.
    pub(super) is_defined_by_manager: bool,
    /// The disk of the guest that ran last, unless an operator has taken the VM over since.
    newest: Writes,
}

/// What each host has in addition.
#[derive(Debug, Clone, Default, Hash)]
pub(super) struct Member {
    /// It has yet to join.
    pub(super) is_outside: bool,
    pub(super) is_daemon_stopped: bool,
    /// The last write of this daemon that is durable.
    pub(super) durable: u64,
    joined: BTreeSet<Name>,
    removed: BTreeSet<Name>,
    pub(super) driver: Option<Driver>,
}

/// What each host has in addition for one VM.
#[derive(Debug, Clone, Default, Hash)]
pub(super) struct HostVm {
    /// The steps that are not durable yet.
    steps: VecDeque<(u64, Step)>,
    /// Whether an operator's recovery waits for the VMs that it boots after.
    awaits_turn: bool,
    /// When the service of a guest that a recovery has booted will answer.
    ready_at: Option<Instant>,
    /// The `unfence` that has yet to end.
    unfencing: Option<RequestId>,
    /// Whether the gate was written from the VM's record, under the rules with permits.
    gate_has_record: bool,
    /// The start for which the hook waits.
    asking: Option<Asking>,
    /// A start has passed the hook, and QEMU does not run yet.
    is_starting: bool,
    /// The hook's mark of a start, until the daemon has listed the guest.
    has_start_mark: bool,
    /// The migration whose VM the daemon tries to boot, and whether the hook has noted a stop since.
    booting: Option<(MoveId, bool)>,
    /// The source and the writes of the last copy that was committed to this host.
    committed_copy: Option<(Name, Writes)>,
    /// Whether an operator or a manager has ordered a takeover here.
    is_ordered: bool,
    /// Whether the released rules have confirmed it as the owner in this boot. The specification calls that a permit.
    is_confirmed: bool,
}

impl Member {
    pub(super) fn members(&self) -> impl Iterator<Item = Name> {
        self.joined.difference(&self.removed).copied()
    }
}

impl World {
    fn strict_world(setup: Setup, options: Options, is_traced: bool) -> Self {
        let mut world = Self::strict_without_power(setup, options, is_traced);
        world.begin_running();
        world
    }

    fn strict_without_power(setup: Setup, options: Options, is_traced: bool) -> Self {
        let mut world = Self::without_power(setup, None);
        world.trace = is_traced.then(|| vec![format!("{setup:?} {options:?}")]);
        world.strict =
            Some(Box::new(Strict { options, converts: !options.is_upgraded, ..Strict::default() }));
        let last = Name::ALL[setup.hosts - 1];
        world[last].member.is_outside = options.has_newcomer;
        let members = BTreeSet::from_iter(world.members());
        members.iter().for_each(|host| world[*host].member.joined.clone_from(&members));
        options.more_vms.iter().for_each(|host| world.add_vm(*host));
        world
    }

    fn rules(&mut self) -> &mut Strict {
        self.strict.as_mut().expect("the world is strict")
    }

    fn options(&self) -> Options {
        self.strict.as_ref().map(|it| it.options).unwrap_or_default()
    }

    pub(super) fn tick_strict(&mut self) {
        if self.strict.is_some() {
            self.tick_leases();
            self.spread_members();
            self.for_each_vm(|world| {
                world.names().for_each(|host| world.launch(host));
                world.advance_virsh();
            });
            self.names().for_each(|host| self.watch_marks(host));
        }
    }

    pub(super) fn take_steps(&mut self, host: Name, steps: Vec<(u64, VmId, Step)>) {
        for (write, vm, step) in steps {
            self.with_vm(vm, |world| world.take_step(host, write, step));
        }
        self.for_each_vm(|world| world.check_steps(host));
    }

    fn take_step(&mut self, host: Name, write: u64, step: Step) {
        self.check_opt_in(host, &step);
        match (write, &step.action) {
            // The commit of a live migration overtakes the journal.
            (0, Action::Commit(..)) => self.check_step(host, &step),
            _ => self[host].strict.steps.push_back((write, step)),
        }
    }

    /// A step happens when it is durable, since nobody can see it earlier.
    pub(super) fn check_steps(&mut self, host: Name) {
        let arrival = self[host].daemon.as_ref().and_then(|node| node.arrivals().get(self.vm()));
        if let Some(from) = arrival.filter(|it| it.committed).map(|it| Name::of(it.id.source))
            && self[host].strict.committed_copy.is_none()
        {
            self[host].strict.committed_copy = Some((from, self[from].disk.clone()));
        }
        let durable = self[host].member.durable;
        while let Some((_, step)) =
            self[host].strict.steps.pop_front_if(|(write, _)| *write <= durable)
        {
            self.check_step(host, &step);
        }
    }

    pub(super) fn note_record_stored(&mut self, host: Name) {
        self.note_released_takeover(host);
        self.note_released_arrival(host);
        let one = &self[host];
        self[host].strict.is_confirmed = self.strict.is_some()
            && one.asks(|node| !node.has_permits() && node.has_current_copy(self.vm()))
            && one.owners() == [host];
    }

    pub(super) fn note_daemon_stopped(&mut self, host: Name) {
        let one = &mut self[host].member;
        (one.durable, one.driver) = Default::default();
        self.for_each_vm(|world| {
            let one = &mut world[host].strict;
            (one.steps, one.unfencing, one.asking, one.awaits_turn) = Default::default();
            let is_probing = world[host].probing.is_some();
            if let Some(strict) = world.strict.as_mut().filter(|_| !is_probing) {
                strict.spec.end_poll(host);
            }
        });
        self.end_lease_calls(host);
    }

    pub(super) fn note_power_cut(&mut self, host: Name) {
        self[host].member.is_daemon_stopped = false;
        self.for_each_vm(|world| {
            let one = &mut world[host].strict;
            (one.is_starting, one.has_start_mark, one.is_confirmed) = Default::default();
            if let Some(strict) = &mut world.strict {
                strict.spec.power_cut(host);
                world.break_virsh_of(host);
            }
        });
        self.end_guard(host);
    }

    pub(super) fn owe_start(&mut self) {
        self.strict.iter_mut().for_each(|it| it.vm.is_owed_start = true);
    }

    pub(super) fn note_write(&mut self, host: Name) {
        let disk = self.strict.is_some().then(|| self[host].disk.clone());
        self.strict.iter_mut().zip(disk).for_each(|(strict, disk)| strict.vm.newest = disk);
    }

    fn is_misled(&self) -> bool {
        self.strict.as_ref().is_some_and(|it| it.spec.is_misled)
    }

    fn mislead(&mut self, why: &str) {
        self.log(|_| format!("  a confirmation is false: {why}"));
        self.rules().spec.is_misled = true;
        self.audit.mark(Mark::Misled);
    }

    pub(super) fn check_strict_start(&mut self, host: Name) {
        self.rules().vm.is_owed_start = false;
        let other = self.others(host).find(|other| self[*other].runs());
        if other.is_some_and(|it| self.is_left_behind(it) && self.is_left_behind(host)) {
            self.mislead(
                "the released rules let a takeover overlook a host that has just returned",
            );
        }
        let is_outdated = !self.is_recovering_unconverted(host)
            && self.strict.as_ref().is_some_and(|it| !it.vm.newest.is_subset(&self[host].disk));
        match other {
            Some(_) if self.is_misled() => self.audit.mark(Mark::RanTwice),
            Some(other) => self.fail(Rule::OneInstance, format!("{host:?} beside {other:?}")),
            None if is_outdated && !self.is_misled() => {
                self.fail(Rule::NoOutdatedStart, format!("on {host:?}"))
            }
            None => {}
        }
        self.check_data_loss(host);
        if let Some((from, writes)) = self[host].strict.committed_copy.take()
            && writes.is_subset(&self[host].disk)
        {
            self.audit.note_arrival(from, host);
        }
        if !self[host].runs() && !self[host].strict.is_starting {
            self.check_permit_at_start(host);
        }
    }
}
