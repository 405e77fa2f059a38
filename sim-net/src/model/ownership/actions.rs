//! Faults and operators' commands.

use lifeboat_protocol::{
    EvacuationId, Input, SiteId,
    command::Command,
    departures::Phase,
    ownership::{RecoveryOrder, Refusal},
    restart::Consent,
    vm::Copy,
};

use super::{
    checks::Mark,
    host::{Failing, Host, Name, Recovering},
    network::Network,
    planted::Planted,
    vms::name_of,
    world::{Event, World},
};

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum Action {
    /// See [`World::step`].
    Step,
    /// Steps until the world is at rest.
    Settle,
    PowerCut(Name),
    Boot(Name),
    RestartDaemon(Name),
    Isolate(Name),
    /// The host cannot decode ownership messages.
    Corrupt(Name),
    /// Messages are lost, delayed and repeated, as this seed decides.
    Lose(u64),
    /// Ends the three faults above.
    Reconnect,
    /// The ownership record in the host's journal becomes unreadable.
    Damage(Name),
    /// The host's next recovery fails.
    Fail(Name, Failing),
    /// A replication round becomes due.
    Round,
    /// `lifeboat evacuate` to this host's site.
    Evacuate(Name),
    /// The same with `--restart always`.
    Restart(Name),
    /// The same, to a site whose hosts then cannot boot it.
    RestartInVain(Name),
    /// `lifeboat recover` onto this host. `--from` names the owner, whether it is off or not, and all hosts that are.
    Recover(Name),
    /// The same, but `--without` names all unreachable hosts except the owner.
    RecoverWithout(Name),
    /// `lifeboat unfence` and a start, whether the VM runs elsewhere or not.
    Unfence(Name),
    /// The same with `--not-held`. The operator first disables autostart on all other hosts.
    UnfenceNotHeld(Name),
    /// `virsh destroy` of a paused copy that `resolve` has made the owner.
    DestroyPaused(Name),
    /// `virsh destroy` of a paused copy whose source has booted since, as `orphaned-copy` advises.
    DestroyOrphan(Name),
    /// `virsh undefine` of an outdated definition that is in the way of a recovery.
    Undefine(Name),
    /// `lifeboat resolve --keep`.
    Resolve(Name),
    /// `lifeboat recover --not-held`.
    RecoverNotHeld(Name),
    /// `lifeboat remove` of a host that is off.
    Remove(Name),
    /// A host that is off boots with empty disks.
    Reinstall(Name),
    /// `virsh start`.
    Start(Name),
    /// `virsh define` and `virsh start` on shared storage, while the VM runs nowhere.
    DefineAndStart(Name),
    VirshMigrate {
        to: Name,
        undefines: bool,
    },
    /// See [`World::heal`].
    Heal,
}

impl World {
    /// Returns false if the action is impossible or refused.
    pub(super) fn apply(&mut self, action: Action) -> bool {
        let is_waiting = matches!(action, Action::Step | Action::Settle);
        if !is_waiting {
            self.log(|_| format!("{action:?}"));
        }
        let is_done = self.attempt(action).is_some();
        if is_done && !is_waiting {
            self.note_action();
        }
        is_done
    }

    fn attempt(&mut self, action: Action) -> Option<()> {
        match action {
            Action::Step => self.step(),
            Action::Settle => self.settle(),
            Action::PowerCut(host) => self[host].has_power.then(|| self.cut_power(host))?,
            Action::Boot(host) => (!self[host].has_power).then(|| self.boot(host))?,
            Action::RestartDaemon(host) => self[host].has_power.then(|| self.stop_daemon(host))?,
            Action::Isolate(host) => require(self.network.isolate(host))?,
            Action::Corrupt(host) => require(self.network.corrupt(host))?,
            Action::Lose(seed) => self.network.lose(seed),
            Action::Reconnect => self.network = Network::default(),
            Action::Damage(host) => self[host].is_damaged = true,
            Action::Fail(host, step) => self[host].failing = Some(step),
            Action::Round => {
                self.for_each_vm(|it| it.names().for_each(|host| it[host].is_round_due = true));
            }
            Action::Evacuate(to) => self.evacuate(to, Consent::Never)?,
            Action::Restart(to) => self.evacuate(to, Consent::Always)?,
            Action::RestartInVain(to) => {
                self.evacuate(to, Consent::Always)?;
                self.names().for_each(|it| self[it].refuses_boots = it.site() == to.site());
            }
            Action::Recover(host) | Action::RecoverWithout(host) | Action::RecoverNotHeld(host) => {
                self.recover(host, action)?
            }
            Action::Unfence(host) => self.unfence(host, false)?,
            Action::UnfenceNotHeld(host) => self.unfence(host, true)?,
            Action::DestroyPaused(host) => {
                require(self[host].domain == Some(Copy::Paused) && self[host].owners() == [host])?;
                self.set_domain(host, Some(Copy::ShutOff));
            }
            Action::DestroyOrphan(host) => {
                let has_booted = self[host].owners().iter().any(|it| self[*it].is_shut_off());
                require(self[host].domain == Some(Copy::Paused) && has_booted)?;
                self.set_domain(host, Some(Copy::ShutOff));
            }
            Action::Undefine(host) => {
                let one = &self[host];
                let is_defined = one.is_shut_off() || one.has_leftover();
                require(is_defined && one.replica.is_some() && !one.is_migrating())?;
                require(!one.owners().contains(&host))?;
                self.set_domain(host, None);
                self[host].set_disk_aside();
            }
            Action::Resolve(host) => self.resolve(host)?,
            Action::Remove(host) => self.remove(host)?,
            Action::Reinstall(host) => self.reinstall(host)?,
            Action::Start(host) => self.start(host)?,
            Action::DefineAndStart(host) => self.define_and_start(host)?,
            Action::VirshMigrate { to, undefines } => self.virsh_migrate(to, undefines)?,
            Action::Heal => self.heal(),
        }
        Some(())
    }

    fn cut_power(&mut self, host: Name) {
        self.stop_daemon(host);
        self[host].has_power = false;
        self.for_each_vm(|world| {
            let one = &mut world[host];
            (one.probing, one.prepared) = (None, None);
            (one.gate.published, one.gate.is_wanted) = (None, false);
            // libvirt forgets why a domain is shut off.
            one.domain = one.domain.filter(|it| *it != Copy::Incoming).map(|_| Copy::ShutOff);
            world.break_migration_of(host);
        });
        self.note_power_cut(host);
    }

    pub(super) fn evacuate(&mut self, to: Name, consent: Consent) -> Option<()> {
        let from = self.members().find(|it| self[*it].runs() && it.site() != to.site())?;
        require(self[from].daemon.is_some() && !self[to].is_removed)?;
        self.cancel_evacuations();
        self.evacuations += 1;
        let (id, now) = (EvacuationId(self.evacuations), self.clock(from));
        if consent != Consent::Never {
            self.call(from, |node| node.give_consent(now, id, consent));
        }
        let command = Command::Evacuate {
            id,
            from_sites: Vec::new(),
            from_hosts: vec![from.id()],
            to: vec![SiteId::of(to.site())],
            deadline_ms: None,
        };
        self.input(from, Input::Command(command));
        Some(())
    }

    pub(super) fn cancel_evacuations(&mut self) {
        for id in (1..=self.evacuations).map(EvacuationId) {
            for host in self.names() {
                if self[host].asks(|node| node.goes_on(id)) {
                    self.input(host, Input::Command(Command::Cancel { id, abort: false }));
                }
            }
        }
    }

    fn recover(&mut self, host: Name, action: Action) -> Option<()> {
        let (one, now) = (&self[host], self.now);
        require(one.recovering.is_none())?;
        if one.view()?.awaits_boot_from.is_some() && one.owners() == [host] {
            let boots = !self.has(Planted::RepeatDoesNotBoot);
            self[host].recovering = boots.then_some(Recovering::Ended);
            return Some(());
        }
        let arrival =
            one.daemon.as_ref()?.arrivals().get(self.vm()).map(|it| Name::of(it.id.source));
        require(one.replica.is_some() || arrival.is_some() && one.domain.is_some())?;
        let source = arrival.or(one.replica.as_ref().map(|(source, _)| *source));
        let from = one.owners().into_iter().find(|it| *it != host).or(source)?;
        require(!(self[from].is_removed && self.has(Planted::RemovedHostUnknown)))?;
        let silent = || self.others(host).filter(|it| *it != from && !self.reaches(host, *it));
        let mut order = RecoveryOrder::new(self.vm(), name_of(self.vm()), from.text());
        order.shares_disks = self.setup.shares_disks;
        order.is_not_held = matches!(action, Action::RecoverNotHeld(_));
        if matches!(action, Action::RecoverWithout(_)) {
            order.without.extend(silent().map(Name::id));
        } else {
            order.lost.extend(silent().filter(|it| !self[*it].has_power).map(Name::id));
        }
        let confirmed = order.clone();
        order.without.extend(silent().filter(|_| self.has(Planted::SilenceIgnored)).map(Name::id));
        let result = self.call(host, |node| node.recover(now, order))?;
        self.accepted(host, result)?;
        for lost in confirmed.lost.iter().filter(|_| confirmed.is_not_held) {
            self[Name::of(*lost)].autostarts = false;
        }
        self.judge_recovery(host, &confirmed);
        self[host].recovering = Some(Recovering::Announced);
        Some(())
    }

    fn unfence(&mut self, host: Name, is_not_held: bool) -> Option<()> {
        let vm = self.vm();
        // The unfinished recovery of a removed host fences a running VM too.
        let one = &self[host];
        require((one.is_shut_off() || is_not_held && one.runs()) && !one.is_removed)?;
        let now = self.now;
        if self.has(Planted::UnfenceUnrecorded) {
            self[host].misreported = Some(Some(Copy::ShutOff));
            self.judge_unfence(host);
            self.run_guest(host);
            return Some(());
        }
        let result = self.call(host, |node| match is_not_held {
            true => node.unfence_not_held(now, vm),
            false => node.unfence(now, vm),
        })?;
        self.accepted(host, result)?;
        for other in self.others(host).filter(|_| is_not_held) {
            self[other].autostarts = false;
        }
        self.judge_unfence(host);
        self[host].gate.is_wanted = self[host].is_shut_off();
        Some(())
    }

    fn resolve(&mut self, keep: Name) -> Option<()> {
        let vm = self.vm();
        let (now, owners) = (self.now, self[keep].owners());
        let rival = owners.iter().copied().find(|it| *it != keep)?;
        let host = if self.has(Planted::ChoiceIgnored) { rival } else { keep };
        let result = self.call(host, |node| node.keep_instance(now, vm))?;
        self.accepted(host, result)?;
        self.audit.note_choice(keep, owners);
        Some(())
    }

    pub(super) fn accepted(&mut self, host: Name, result: Result<(), Refusal>) -> Option<()> {
        self.post(host, Event::Drive);
        result.inspect_err(|why| self.log(|_| format!("  {host:?} refuses: {why:?}"))).ok()
    }

    fn remove(&mut self, host: Name) -> Option<()> {
        require(!self[host].has_power && self.members().count() == self.setup.hosts)?;
        self[host].is_removed = true;
        self.audit.mark(Mark::Removed);
        for other in self.others(host) {
            let (now, directory) = (self.now, self.directory(other));
            self.call(other, |node| node.reconfigure(now, directory, Vec::new()).expect("listed"));
        }
        Some(())
    }

    /// Joining needs a member that answers.
    fn reinstall(&mut self, host: Name) -> Option<()> {
        require(!self[host].has_power && !self[host].is_removed)?;
        let invites = |it: Name| self[it].view().is_some() && self.network.connects(host, it);
        require(self.members().any(invites))?;
        let wiped = self[host].wipe();
        self.audit.note_wipe(&wiped.disk | &wiped.kept);
        self.boot(host);
        Some(())
    }

    /// A careless start is tried only where the hook is responsible: on a copy that is in use, or against a fence.
    fn start(&mut self, host: Name) -> Option<()> {
        let one = &self[host];
        let is_alone = !self.others(host).any(|it| self[it].is_active());
        let is_in_use = one.owners() == [host] && (one.gate.is_guarded || is_alone)
            || one.autostarts && one.gate.is_guarded && is_alone;
        let arrival = one.daemon.as_ref().and_then(|node| node.arrivals().get(self.vm()));
        let source = arrival.filter(|it| it.committed).map(|it| Name::of(it.id.source));
        // These rules may end a committed arrival before its boot. Its source still has the commit.
        let has_committed = |other: &Name| {
            let departure =
                self[*other].daemon.as_ref().and_then(|node| node.departures().get(self.vm()));
            departure.is_some_and(|it| it.to == host.id() && matches!(it.phase, Phase::Gone { .. }))
        };
        let is_recovered = one.view().is_some_and(|it| it.awaits_boot_from.is_some());
        let source = source.or(self.others(host).find(has_committed).filter(|_| !is_recovered));
        require(one.is_shut_off() && (is_in_use || !one.gate.allows_start()))?;
        source.inspect(|source| self.note_resume(*source, host));
        self.start_through_hook(host);
        Some(())
    }

    fn define_and_start(&mut self, host: Name) -> Option<()> {
        require(self.setup.shares_disks && !self.names().any(|it| self[it].is_active()))?;
        require(self[host].has_power && self[host].domain.is_none())?;
        self.set_domain(host, Some(Copy::ShutOff));
        self.start_through_hook(host);
        Some(())
    }

    fn virsh_migrate(&mut self, to: Name, undefines: bool) -> Option<()> {
        let from = self.others(to).find(|it| self[*it].runs() && self.reaches(*it, to))?;
        let is_idle = |host: &Host| {
            host.gate.published == Some(None) && host.daemon.is_some() && !host.is_migrating()
        };
        require(is_idle(&self[from]) && is_idle(&self[to]) && !self[to].is_active())?;
        self[to].set_disk_aside();
        self[to].disk = self[from].disk.clone();
        self[from].autostarts = false;
        self.set_domain(from, (!undefines).then_some(Copy::MovedAway));
        self.run_guest(to);
        self.audit.mark(Mark::MovedByVirsh);
        Some(())
    }
}

pub(super) fn require(condition: bool) -> Option<()> {
    condition.then_some(())
}
