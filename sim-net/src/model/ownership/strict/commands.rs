//! Faults, and the commands of operators and managers.

use lifeboat_protocol::{
    Input, Node,
    command::Command as NodeCommand,
    journal::{self, Key, Value},
    ownership::{Progress, RecoveryOrder, Refusal},
    vm::Copy,
};
use lifeboat_recovery::{Outcome, Request, RequestId, unfence};

use super::super::{
    actions::{Action, require},
    checks::Mark,
    host::{Name, Recovering},
    vms::name_of,
    world::{Event, World},
};

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum Command {
    /// A fault or an evacuation, as under the released rules.
    Shared(Action),
    /// All hosts get the release with permits.
    Upgrade,
    /// This one gets the release that converts at its start.
    UpgradeHost(Name),
    StopDaemon(Name),
    StartDaemon(Name),
    Join(Name),
    Remove(Name),
    Reinstall(Name),
    /// `virsh start`, of any copy.
    Start(Name),
    /// `virsh destroy`. A transient domain is then undefined.
    Stop {
        host: Name,
        is_transient: bool,
    },
    /// A manager defines the VM from its own database, on whatever disk the host has, and starts it.
    Redefine(Name),
    /// A manager stops the VM, copies its disk to this host of the same site, and starts it there.
    MoveCold(Name),
    VirshMigrate {
        to: Name,
        undefines: bool,
        ticks: u8,
    },
    /// `virsh undefine` of a copy that is shut off.
    Undefine(Name),
    /// `lifeboat recover`. The operator confirms all that it asks for.
    Recover(Name),
    /// The same for all VMs of a lost host, in their boot order.
    RecoverAll(Name),
    /// `lifeboat unfence` likewise, and a start.
    Unfence(Name),
    /// `lifeboat cancel --declare-dead` for the other end of this host's migration.
    DeclareDead(Name),
    Resolve(Name),
    Heal,
}

impl World {
    /// Returns false if the command is impossible or refused.
    pub(super) fn run_command(&mut self, command: Command) -> bool {
        if let Command::Shared(action) = command {
            let is_outside = matches!(action, Action::Boot(host) if self[host].member.is_outside);
            let stays_off = matches!(action, Action::Boot(host) if self.is_takeover_open() || self.is_kept_off(host));
            return !is_outside && !stays_off && self.apply(action);
        }
        self.log(|_| format!("{command:?}"));
        let is_done = self.attempt_command(command).is_some();
        if is_done {
            self.note_action();
        }
        is_done
    }

    /// Whether the hosts that an honest operator has confirmed to be off must stay so.
    pub(super) fn is_takeover_open(&self) -> bool {
        let is_open = |host: Name| {
            self[host].vms.all().filter(|(_, it)| it.strict.is_ordered).any(|(vm, it)| {
                it.strict.unfencing.is_some()
                    || self[host].asks(|node| node.recovery_progress(vm) == Progress::Waiting)
            })
        };
        !self.options().is_careless && self.names().any(is_open)
    }

    fn attempt_command(&mut self, command: Command) -> Option<()> {
        let vm = self.vm();
        let is_idle = |host: Name| {
            let one = &self[host];
            one.has_power
                && !one.strict.is_starting
                && one.strict.asking.is_none()
                && !self.is_virsh_at(host)
        };
        // The guarantees begin when a host has the VM's record.
        let may_start = |host: Name| {
            is_idle(host)
                && (self[host].gate.is_guarded && self[host].strict.gate_has_record
                    || self.is_only_copy(host))
        };
        match command {
            Command::Shared(_) => {}
            Command::Upgrade => {
                require(!std::mem::replace(&mut self.rules().converts, true))?;
                self.names().for_each(|host| _ = self.apply(Action::RestartDaemon(host)));
            }
            Command::UpgradeHost(host) => self.upgrade(host)?,
            Command::StopDaemon(host) => {
                require(self[host].has_power && !self[host].member.is_daemon_stopped)?;
                self.stop_daemon(host);
                self[host].member.is_daemon_stopped = true;
            }
            Command::StartDaemon(host) => {
                require(std::mem::take(&mut self[host].member.is_daemon_stopped))?
            }
            Command::Join(host) => self.join(host)?,
            Command::Remove(host) => self.expel(host)?,
            Command::Reinstall(host) => self.wipe(host)?,
            Command::Start(host) => {
                require(
                    may_start(host) && (self[host].is_shut_off() || self[host].has_leftover()),
                )?;
                self.note_start_of_arrival(host);
                self.begin_start(host);
            }
            Command::Stop { host, is_transient } => {
                require(
                    self[host].is_active()
                        && (!is_transient
                            || self[host].gate.is_guarded && !self[host].is_migrating()),
                )?;
                self.rules().vm.is_owed_start &= !self[host].runs();
                self.stop_guest(host, is_transient);
            }
            Command::Redefine(host) => {
                // The record may lack the VM's name, if no host has a definition or this one never had.
                let is_known = self[host].gate.is_guarded && self[host].view().is_some();
                let is_last = self.members().all(|it| self[it].domain.is_none());
                let is_owner = self.strict.as_ref().is_some_and(|it| it.spec.has_permit(host));
                require(may_start(host) || is_idle(host) && is_known && (is_last || is_owner))?;
                require(self[host].domain.is_none() && !self[host].is_removed)?;
                let is_free = !self[host].is_migrating() && self[host].prepared.is_none();
                require(
                    (is_free || self[host].gate.allows_start()) && self[host].recovering.is_none(),
                )?;
                // It uses the disk at the VM's path, which Lifeboat has kept there or not yet cleaned up.
                let one = &self[host];
                require(self.setup.shares_disks || !one.disk.is_empty() || !one.kept.is_empty())?;
                self.redefine(host);
            }
            Command::MoveCold(to) => {
                let from = self
                    .others(to)
                    .find(|it| it.site() == to.site() && self[*it].domain == Some(Copy::Running))?;
                require(
                    may_start(to)
                        && is_idle(from)
                        && self.reaches(from, to)
                        && !self[to].is_active(),
                )?;
                require(
                    !self[from].is_migrating()
                        && !self[to].is_migrating()
                        && self[to].recovering.is_none(),
                )?;
                self.stop_guest(from, false);
                self[to].set_disk_aside();
                self[to].disk = self[from].disk.clone();
                self.set_domain(to, Some(Copy::ShutOff));
                self.begin_start(to);
            }
            Command::VirshMigrate { to, undefines, ticks } => {
                self.begin_virsh(to, undefines, ticks)?
            }
            Command::Undefine(host) => {
                require(is_idle(host) && (self[host].is_shut_off() || self[host].has_leftover()))?;
                self.set_domain(host, None);
            }
            Command::Recover(host) => self.recover_strictly(host)?,
            Command::RecoverAll(host) => self.recover_all(host)?,
            Command::Unfence(host) => self.unfence_strictly(host)?,
            Command::DeclareDead(host) => self.declare_dead(host)?,
            Command::Resolve(host) => {
                let (now, owners) = (self.clock(host), self[host].owners());
                let result = self.call(host, |node| node.keep_instance(now, vm))?;
                self.accepted(host, result)?;
                self[host].strict.is_ordered = true;
                self.audit.note_choice(host, owners);
            }
            Command::Heal => self.follow_runbook(),
        }
        Some(())
    }

    fn is_only_copy(&self, host: Name) -> bool {
        let is_unrecorded = self.names().all(|it| !self[it].gate.is_guarded);
        is_unrecorded
            && self[host].domain.is_some()
            && self
                .others(host)
                .all(|it| self[it].domain.is_none() || self[it].is_removed && !self[it].has_power)
    }

    pub(super) fn redefine(&mut self, host: Name) {
        let one = &mut *self[host];
        if one.disk.is_empty() {
            one.disk.clone_from(&one.kept);
            one.disk.pop_last();
        }
        one.has_departed = false;
        self.set_domain(host, Some(Copy::ShutOff));
        self.begin_start(host);
    }

    fn note_start_of_arrival(&mut self, host: Name) {
        let stored = |(key, value): (&Vec<u8>, &Vec<u8>)| match journal::read(key, value) {
            Ok((Key::Arrival(id), Value::Arrival(it))) if it.settled.is_none() => {
                Some(id).filter(|it| it.vm == self.vm())
            }
            _ => None,
        };
        let arrival = match &self[host].daemon {
            Some(node) => node.arrivals().get(self.vm()).map(|it| it.id),
            None => self[host].journal.iter().find_map(stored),
        };
        if let Some(id) = arrival {
            self.note_resume(Name::of(id.source), host);
        }
    }

    fn silent_for(&self, host: Name) -> impl Iterator<Item = Name> {
        self.others(host).filter(move |it| {
            !self[*it].member.is_outside && (!self.reaches(host, *it) || self[*it].daemon.is_none())
        })
    }

    /// Whether the operator confirms that the unreachable hosts neither run nor take the VM.
    pub(super) fn confirms_silence(&self, host: Name) -> bool {
        let is_true = self.silent_for(host).all(|it| {
            !self.is_in_use(it) && (!self[it].has_power || self[it].recovering.is_none())
        });
        let is_true = is_true && !self.silent_for(host).any(|it| self.could_act_unattended(it));
        // Only the specification judges a false confirmation, and it does not see the released rules.
        let may_lie = self.options().is_careless && !self.is_left_behind(host);
        let may_take_over = self[host].asks(|node| node.has_permits()) || self.is_left_behind(host);
        may_take_over && (is_true || may_lie)
    }

    /// Gives a command again with `--not-held` if it asks for that. An honest operator first makes that true.
    fn insist(
        &mut self,
        host: Name,
        command: impl Fn(&mut Self, bool) -> Option<Result<(), Refusal>>,
    ) -> Option<()> {
        let was_refused = self[host].asks(|node| {
            matches!(node.recovery_progress(self.vm()), Progress::Refused(Refusal::NotHeld(_)))
        });
        let mut result = if was_refused { None } else { Some(command(self, false)?) };
        if matches!(result, None | Some(Err(Refusal::NotHeld(_)))) {
            let mut silent = Vec::from_iter(self.silent_for(host));
            // A daemon that has just started also asks about a host that it has yet to hear.
            if let Some(Err(Refusal::NotHeld(name))) = &result {
                silent
                    .extend(self.names().find(|it| it.text() == name && self.is_left_behind(*it)));
            }
            if self.options().is_careless {
                self.judge_unconverted(&silent);
            } else {
                require(
                    silent.iter().all(|it| self[*it].is_removed || !self.could_start_unasked(*it)),
                )?;
                for other in silent {
                    let is_removed = self[other].is_removed;
                    self[other].domain.take_if(|_| is_removed);
                }
            }
            result = command(self, true);
        }
        self.accepted(host, result?)?;
        self[host].strict.is_ordered = true;
        Some(())
    }

    pub(super) fn recover_strictly(&mut self, host: Name) -> Option<()> {
        let one = &self[host];
        require(one.recovering.is_none() && !one.is_removed && !self.is_virsh_at(host))?;
        if one.view().is_some_and(|it| it.awaits_boot_from.is_some()) && one.owners() == [host] {
            self[host].recovering = Some(Recovering::Ended);
            self.post(host, Event::Drive);
            return Some(());
        }
        let arrival =
            one.daemon.as_ref()?.arrivals().get(self.vm()).map(|it| Name::of(it.id.source));
        require(
            one.replica.is_some()
                || arrival.is_some() && one.domain.is_some_and(|it| it != Copy::Incoming),
        )?;
        require(self.confirms_silence(host) && !one.has_leftover())?;
        let source = arrival.or(one.replica.as_ref().map(|(source, _)| *source));
        let from = one.owners().into_iter().find(|it| *it != host).or(source)?;
        let mut order = RecoveryOrder::new(self.vm(), name_of(self.vm()), from.text());
        order.shares_disks = self.setup.shares_disks;
        // It can name only the hosts that it knows.
        for other in self.silent_for(host).filter(|it| one.member.joined.contains(it)) {
            if self[other].has_power && !self[other].is_removed {
                &mut order.without
            } else {
                &mut order.lost
            }
            .insert(other.id());
        }
        let missing_from = one.view().and_then(|it| it.missing_from);
        order.lost.extend(missing_from.map(|it| Name::parse(&it).id()));
        let now = self.clock(host);
        self.insist(host, |world, is_not_held| {
            let mut order = order.clone();
            order.is_not_held = is_not_held;
            world.call(host, |node| node.recover(now, order))
        })?;
        self[host].recovering = Some(Recovering::Announced);
        Some(())
    }

    fn unfence_strictly(&mut self, host: Name) -> Option<()> {
        let vm = self.vm();
        let has_sent =
            self[host].asks(|node| node.departures().get(vm).is_some()) && !self[host].is_active();
        require(
            (self[host].is_shut_off() || self[host].has_leftover() || has_sent)
                && !self[host].is_removed
                && self.confirms_silence(host),
        )?;
        require(self[host].strict.unfencing.is_none())?;
        // Under the released rules, the operator confirms that the VM runs nowhere else.
        require(!self.is_left_behind(host) || self.running().is_empty())?;
        let now = self.clock(host);
        self.insist(host, |world, is_not_held| {
            // The command first tries it on a copy of the node.
            let mut node = Node::clone(world[host].daemon.as_ref()?);
            let tried = unfence::begin(&mut node, now, vm, is_not_held);
            if tried.is_ok() {
                let request = Request::Unfence { name: name_of(vm).into(), is_not_held };
                world[host].strict.unfencing = Some(world.request(host, request)?);
            }
            Some(tried)
        })?;
        self.note_start_of_arrival(host);
        self[host].gate.is_wanted = true;
        self.audit.mark(Mark::Unfenced);
        Some(())
    }

    pub(super) fn take_command_answer(&mut self, host: Name, id: RequestId, outcome: Outcome) {
        if self[host].strict.unfencing.take_if(|it| *it == id).is_some() {
            self.log(|_| format!("  {host:?} ends its unfence: {outcome:?}"));
            self[host].gate.is_wanted |= outcome.is_ok() && !self[host].is_active();
        }
    }

    fn declare_dead(&mut self, host: Name) -> Option<()> {
        let (node, now) = (self[host].daemon.as_ref()?, self.clock(host));
        let source = node.arrivals().get(self.vm()).map(|it| it.id.source);
        let dead = source.or(node.departures().get(self.vm()).map(|it| it.to))?;
        require(!self[Name::of(dead)].is_removed)?;
        let site = Name::of(dead).site();
        let whole_site =
            self.names().filter(|it| it.site() == site).all(|it| !self.reaches(host, it));
        require(node.declaration_refused(now, dead, whole_site).is_none())?;
        require(node.resume_refused(dead, |_| self.setup.shares_disks).is_none())?;
        require(!self[Name::of(dead)].has_power || self.options().is_careless)?;
        // The declaration ends all migrations to and from that host.
        let vms = self.vms_where(|it| it.migration_peer(host) == Some(Name::of(dead)));
        require(vms.iter().all(|vm| self.with_vm(*vm, |it| it.confirms_silence(host))))?;
        for vm in &vms {
            if self[host].asks(|node| node.arrivals().get(*vm).is_some()) {
                self.with_vm(*vm, |it| it.note_resume(Name::of(dead), host));
            }
        }
        self.input(host, Input::Command(NodeCommand::DeclareDead { node: dead, whole_site }));
        vms.into_iter()
            .for_each(|vm| self.with_vm(vm, |it| it.note_declaration(host, Name::of(dead))));
        self.audit.mark(Mark::DeclaredDead);
        Some(())
    }
}
