//! What the hook and the daemon do around the node. Every decision is the node's, unless a bug is injected.

use std::sync::Arc;

use lifeboat_protocol::{
    Config, Directory, Incarnation, Node,
    ownership::{Duty, Facts, Fence, Probe, Progress},
    vm::Copy,
};

use super::{
    checks::Mark,
    host::{Failing, Name, Recovering},
    network::is_ownership,
    planted::Planted,
    world::{Event, World},
};

impl World {
    /// libvirt's autostart comes first. The daemon starts with the next tick.
    pub(super) fn boot(&mut self, host: Name) {
        let boot = self.serial();
        (self[host].has_power, self[host].boot) = (true, boot);
        self.boot_guard(host);
        self.for_each_vm(|world| world.autostart(host));
    }

    fn autostart(&mut self, host: Name) {
        if self[host].is_shut_off() && self[host].autostarts && !self.start_through_hook(host) {
            let Some(probe) = self[host].gate.probe.clone() else { return };
            self.note_probe(host);
            for awaited in probe.awaited() {
                self.send(host, Name::parse(awaited), probe.message(self.vm(), self[host].boot));
            }
            self.continue_probe(host, probe);
        }
    }

    pub(super) fn start_through_hook(&mut self, host: Name) -> bool {
        if self[host].gate.allows_start() || self.hook_overlooks_vm(host) {
            if !self.passes_guard(host) {
                return false;
            }
            self.run_guest(host);
            return true;
        }
        self.check_hold(host);
        let gate = &mut self[host].gate;
        gate.is_wanted |= matches!(
            gate.published,
            None | Some(Some(Fence::Held(_) | Fence::Removed | Fence::Recovering(_)))
        );
        false
    }

    pub(super) fn answer_probe(&mut self, host: Name, from: Name, bytes: &[u8]) {
        let Some(mut probe) = self[host].probing.take() else { return };
        if self.has(Planted::UndecodableIsConsent) && Node::validate_message(bytes).is_err() {
            self.run_guest(host);
        } else if probe.receive(from.text(), self[host].boot, bytes) {
            self.continue_probe(host, probe);
        }
    }

    fn continue_probe(&mut self, host: Name, probe: Probe) {
        if probe.awaited().is_empty() {
            self.audit.mark(Mark::Probed);
            self.note_probed(host);
            if self.passes_guard(host) {
                self.run_guest(host);
            }
        } else {
            self[host].probing = Some(probe);
        }
    }

    /// A removed host lists only itself.
    pub(super) fn directory(&self, host: Name) -> Directory {
        let listed = match () {
            () if self[host].is_removed => vec![host],
            () if self.strict.is_some() => self[host].member.members().collect(),
            () => self.members().collect(),
        };
        let nodes: Vec<_> = listed.iter().map(|it| (it.text().into(), it.site().into())).collect();
        Directory::new(&nodes, &[]).expect("the names differ")
    }

    pub(super) fn start_daemon(&mut self, host: Name) {
        self[host].vms.all_mut().for_each(|(_, it)| it.probing = None);
        self.note_daemon_stopped(host);
        let mut journal: Vec<_> = (*self[host].journal).clone().into_iter().collect();
        if self[host].is_damaged {
            journal.retain(|(key, _)| !(is_ownership(key) && self.has(Planted::DamageSkipped)));
            journal.iter_mut().filter(|(key, _)| is_ownership(key)).for_each(|it| _ = it.1.pop());
        }
        let (incarnation, directory) = (Incarnation(self.serial()), self.directory(host));
        match Node::new(
            self.clock(host),
            host.id(),
            incarnation,
            Config::default(),
            directory,
            &journal,
        ) {
            Ok(node) => self[host].daemon = Some(Arc::new(node)),
            Err(error) => return assert!(self[host].is_damaged, "{error}"),
        }
        self.inject_at_start(host);
        self.start_recovery(host);
        self.restore_leases(host);
        self.report_facts(host);
        self.follow_lapses(host);
        self.post(host, Event::List);
    }

    pub(super) fn stop_daemon(&mut self, host: Name) {
        self.drop_events(host);
        self.note_daemon_stopped(host);
        self[host].daemon = None;
        self.for_each_vm(|world| {
            let one = &mut world[host];
            (one.recovering, one.has_alarmed, one.has_delivered) = (None, false, false);
            world.break_transfer_of(host);
        });
    }

    pub(super) fn report_facts(&mut self, host: Name) {
        if self.strict.is_some() {
            return self.report_strict_facts(host);
        }
        let (mut facts, now) = (Facts::default(), self.clock(host));
        (facts.boot, facts.is_removed) = (self[host].boot, self[host].is_removed);
        facts.gated.extend(self[host].gate.is_guarded.then_some(self.vm()));
        self.call(host, |node| node.track_owners(now, facts));
    }

    /// Does one thing that is due, so that a fault can strike before the next.
    pub(super) fn drive(&mut self, host: Name) {
        let has_acted = match self.strict.is_some() {
            true => {
                self.drive_recovery(host)
                    || self.any_vm(|it| it.continue_recovery(host) || it.recover_in_turn(host))
            }
            false => {
                self.store_gate(host)
                    || self.do_duty(host)
                    || self.continue_recovery(host)
                    || self.replay_start(host)
            }
        };
        if has_acted || self.any_vm(|it| it.clean_up(host) || it.protect(host)) {
            self.note_change();
            self.post(host, Event::Drive);
        }
    }

    pub(super) fn store_gate(&mut self, host: Name) -> bool {
        let Some(node) = self[host].daemon.as_deref().filter(|_| self.strict.is_none()) else {
            return false;
        };
        let Some(mut fences) = node.fences(self.clock(host)) else { return false };
        let (is_guarded, probe) = (node.guarded_vms().contains(&self.vm()), node.probe(self.vm()));
        let fence = fences.pop().map(|(_, fence)| fence);
        if self[host].gate.published.as_ref() != Some(&fence) {
            self.log(|_| format!("  {host:?} publishes the fence {fence:?}"));
        }
        let gate = &mut self[host].gate;
        let has_changed = gate.is_guarded != is_guarded;
        (gate.is_guarded, gate.probe, gate.published) = (is_guarded, probe, Some(fence));
        if has_changed {
            self.report_facts(host);
        }
        has_changed
    }

    fn do_duty(&mut self, host: Name) -> bool {
        let vm = self.vm();
        let now = self.clock(host);
        match self[host].daemon.as_ref().and_then(|node| node.duties(now).pop()) {
            Some((_, Duty::Stop)) if self[host].is_active() => {
                self.check_ordered_stop(host);
                self.set_domain(host, Some(Copy::ShutOff));
            }
            Some((_, Duty::Retire)) if !self[host].is_active() => {
                self.retire(host);
                self[host].gate.is_wanted = false;
                self.call(host, |node| node.retired(now, vm));
            }
            _ => return false,
        }
        true
    }

    pub(super) fn retire(&mut self, host: Name) {
        self.set_domain(host, None);
        self[host].set_disk_aside();
        self.audit.mark(Mark::Retired);
    }

    fn continue_recovery(&mut self, host: Name) -> bool {
        let vm = self.vm();
        let (Some(stage), Some(node)) = (self[host].recovering, &self[host].daemon) else {
            return false;
        };
        let (now, may_start) = (self.clock(host), node.may_start(self.clock(host), vm));
        self[host].recovering = match (stage, node.recovery_progress(vm)) {
            (Recovering::Announced, Progress::Define) => {
                self.define(host);
                Some(Recovering::Defined)
            }
            (Recovering::Defined, _) => {
                self.call(host, |node| node.end_recovery(now, vm));
                let failure = self[host].failing.take_if(|it| *it != Failing::Boot);
                failure.is_none().then_some(Recovering::Ended)
            }
            (_, Progress::Owned) if may_start || self[host].runs() => {
                if self[host].failing.take().is_none() && self[host].is_shut_off() {
                    self.start_through_hook(host);
                    self.audit.mark(Mark::Recovered);
                    self.note_recovered_boot(host);
                }
                None
            }
            (_, Progress::Refused(why)) => {
                self.log(|_| format!("  {host:?} ends its recovery: {why:?}"));
                None
            }
            _ => return false,
        };
        true
    }

    fn define(&mut self, host: Name) {
        let hides = self.has(Planted::PartialRecoveryWithdrawn);
        let one = &mut self[host];
        let can_define = one.failing != Some(Failing::BeforeDefining) && one.domain.is_none();
        let Some((_, writes)) = one.replica.take_if(|_| can_define) else { return };
        one.set_disk_aside();
        (one.disk, one.autostarts) = (writes, true);
        if hides && one.failing == Some(Failing::AfterDefining) {
            one.misreported = Some(None);
        }
        self.note_defined(host);
        self.set_domain(host, Some(Copy::ShutOff));
    }

    fn replay_start(&mut self, host: Name) -> bool {
        let one = &self[host];
        let starts = one.gate.is_wanted
            && one.is_shut_off()
            && (one.asks(|node| node.may_start(self.clock(host), self.vm()))
                || self.replays_wrongly(host));
        if starts {
            self.audit.mark(Mark::Replayed);
            self.run_guest(host);
        }
        starts
    }

    fn clean_up(&mut self, host: Name) -> bool {
        let is_due = self[host].has_departed
            && !self[host].is_migrating()
            && self[host].asks(|node| !node.may_have_diverged(self.vm()));
        if is_due {
            self.delete_disk(host);
        }
        is_due
    }

    /// The hosts that the VM is replicated to while `source` has it.
    pub(super) fn standbys_of(&self, source: Name) -> Vec<Name> {
        let is_free = |host: &Name| host.site() != source.site() && self[*host].domain.is_none();
        self.members().filter(is_free).take(self.setup.standbys).collect()
    }

    /// Sends the rounds that are due. A host that runs the VM is no longer its standby.
    fn protect(&mut self, source: Name) -> bool {
        let vm = self.vm();
        let (one, now) = (&self[source], self.clock(source));
        let is_current = (one.runs() || one.is_shut_off())
            && !one.is_migrating()
            && !self.is_moved_by_virsh(source)
            && !self.is_list_due(source)
            && one.misreported.is_none()
            && one.asks(|node| node.has_current_copy(vm));
        if !is_current {
            return false;
        }
        if one.runs() && one.asks(|node| node.standing_by().contains(&vm)) {
            let replica = self[source].replica.take();
            replica.inspect(|(_, writes)| self.check_deletion(source, writes));
            self.call(source, |node| node.stand_by(now, vm, false));
        }
        self.standbys_of(source).into_iter().any(|standby| self.send_round(source, standby))
    }

    /// Returns whether the standby has had its first round from this source.
    fn send_round(&mut self, source: Name, standby: Name) -> bool {
        let vm = self.vm();
        let (one, now) = (&self[standby], self.clock(standby));
        let is_first = one.replica.as_ref().is_none_or(|(from, _)| *from != source);
        if !(is_first || one.is_round_due) || !self.reaches(source, standby) {
            return false;
        }
        let is_accepted = self.call(standby, |node| {
            node.stand_by(now, vm, true);
            node.stands_by_for(vm, source.id())
        });
        if is_accepted != Some(true) {
            return false;
        }
        self.log(|_| format!("  {source:?} replicates to {standby:?}"));
        let point = (source, self[source].disk.clone());
        let replaced = self[standby].replica.replace(point);
        replaced.inspect(|(_, writes)| self.check_deletion(standby, writes));
        self[standby].is_round_due = false;
        self.note_round(standby);
        self.write(source);
        is_first
    }
}
