//! Ends all faults, does what the hosts advise, and requires that the VM runs once and is protected.

use lifeboat_protocol::{codes::Code, ownership::Fence, vm::Copy};

use super::{
    super::{
        actions::Action,
        checks::{Mark, Rule},
        host::Name,
        world::World,
    },
    commands::Command,
};
use crate::advice::Advice;

/// How often the operator waits and looks again. Enough for the longest timeout of a takeover.
pub(super) const PATIENCE: usize = 16;
/// How often the operator gives one command before the others.
const TRIES: usize = 2;

impl World {
    pub(super) fn follow_runbook(&mut self) {
        self.run_command(Command::Upgrade);
        self.apply(Action::Reconnect);
        self.rules().vm.all_mut().for_each(|(_, it)| it.tried.clear());
        let mut open = Vec::new();
        for round in 0..PATIENCE {
            for host in self.names() {
                self[host].refuses_boots = false;
                self[host].vms.all_mut().for_each(|(_, it)| it.failing = None);
                self.run_command(Command::StartDaemon(host));
                // A removed host may be booted by mistake, and is then powered off for good.
                match self[host].is_removed && round > 0 {
                    true => self.apply(Action::PowerCut(host)),
                    false => self.run_command(Command::Shared(Action::Boot(host))),
                };
            }
            self.apply(Action::Round);
            self.apply(Action::Settle);
            open = self.vms_where(|it| it.healed_on().is_none() && it.has_copy());
            if self.audit.broken().is_some() {
                return;
            } else if open.is_empty() {
                return self.for_each_vm(Self::note_healing);
            }
            // An open takeover keeps a host off. Another would keep it so.
            if self.members().any(|it| !self[it].has_power) && round < PATIENCE / 2 {
                continue;
            }
            self.cancel_evacuations();
            self.repeat_lost_removal();
            open.iter().for_each(|vm| self.with_vm(*vm, Self::follow_advice));
        }
        self.with_vm(open[0], |world| {
            let state =
                |it: Name| (it, world[it].domain, world[it].gate.published.clone().flatten());
            let states = Vec::from_iter(world.members().map(state));
            world.fail(Rule::RunsAgain, format!("{states:?}"));
        });
    }

    fn healed_on(&self) -> Option<Name> {
        let [owner] = self.running()[..] else { return None };
        self.is_whole(owner).then_some(owner)
    }

    fn note_healing(&mut self) {
        let Some(owner) = self.healed_on() else { return self.audit.mark(Mark::Unrecoverable) };
        self.note_write(owner);
        self.rules().spec.trust_again(owner);
        self.audit.note_healing();
    }

    /// Whether anything is left from which the VM could run.
    fn has_copy(&self) -> bool {
        // Lifeboat knows nothing of the disk that `virsh migrate` has left of a VM without a record.
        let has_disk = |host: Name| !self[host].disk.is_empty() && self[host].view().is_some();
        self.members()
            .any(|it| self[it].replica.is_some() || self[it].domain.is_some() || has_disk(it))
            || self.has_idle_owner()
    }

    /// Gives the first command that is advised and accepted. One that has not helped comes last.
    pub(super) fn follow_advice(&mut self) {
        // A migration's complete copy is the newest, so its host comes first.
        let mut hosts = Vec::from_iter(self.members());
        hosts.sort_by_key(|it| !self[*it].asks(|node| node.arrivals().get(self.vm()).is_some()));
        let mut advice = Vec::from_iter(hosts.into_iter().flat_map(|host| self.advice(host)));
        let tried = &self.rules().vm.tried;
        advice.sort_by_key(|command| tried.iter().filter(|it| *it == command).count() / TRIES);
        let given = advice.into_iter().find(|command| self.run_command(*command));
        self.rules().vm.tried.extend(given);
    }

    pub(in super::super) fn describe_end(&self, host: Name) -> String {
        let node = self[host].daemon.as_deref();
        let departure = node.and_then(|it| it.departures().get(self.vm())).map(|it| &it.phase);
        let arrival =
            node.and_then(|it| it.arrivals().get(self.vm())).map(|it| (&it.phase, it.committed));
        let (codes, disk, record) = (self.codes(host), &self[host].disk, self.describe(host));
        format!("{codes:?}, departure {departure:?}, arrival {arrival:?}, disk {disk:?}, {record}")
    }

    fn has_idle_owner(&self) -> bool {
        self.members().any(|it| self[it].gate.is_guarded && self[it].gate.allows_start())
    }

    /// Whether the VM is healthy, and no migration or removed host is left that could disturb it.
    fn is_whole(&self, owner: Name) -> bool {
        let is_quiet = |host: Name| match self[host].is_removed {
            true => !self[host].has_power,
            false => {
                !self[host].is_migrating() && self[host].has_power != self[host].member.is_outside
            }
        };
        let is_unrecorded =
            self.setup.standbys == 0 && self.members().all(|it| self[it].view().is_none());
        let has_permit = self[owner].gate.allows_start();
        self.names().all(is_quiet) && has_permit && (is_unrecorded || self.is_healthy())
    }

    /// The codes that `lifeboat status` shows for the VM on a host.
    fn codes(&self, host: Name) -> Vec<Code> {
        let views = self[host].daemon.iter().flat_map(|node| node.vms_view(self.clock(host)));
        let own = views.filter(|it| it.host == host.text() && it.vm.vm.id == self.vm());
        own.flat_map(|it| it.vm.reasons).filter_map(|reason| Code::of(&reason)).collect()
    }

    /// Whether the VM can start at neither end of a migration that leaves `source`.
    fn is_refused_at_both(&self, source: Name, destination: Option<Name>) -> bool {
        let can_start = |it: Name| self[it].has_power && self[it].gate.allows_start();
        self[source].asks(|node| node.departures().get(self.vm()).is_some())
            && !destination.into_iter().chain([source]).any(can_start)
    }

    /// The other end of a host's open migration.
    pub(super) fn migration_peer(&self, host: Name) -> Option<Name> {
        let node = self[host].daemon.as_ref()?;
        let source = node.arrivals().get(self.vm()).map(|it| it.id.source);
        source.or(node.departures().get(self.vm()).map(|it| it.to)).map(Name::of)
    }

    /// The commands that the runbook, or a message of this host, names.
    fn advice(&self, host: Name) -> Vec<Command> {
        let (one, mut commands) = (&self[host], Vec::new());
        let (fence, is_down) = (one.gate.published.clone().flatten(), self.running().is_empty());
        let peer = self.migration_peer(host);
        let is_stuck = one.asks(|it| !it.stuck_view(self.clock(host)).is_empty());
        if is_stuck && peer.is_some() {
            // The takeover of `--declare-dead` was refused.
            commands.extend([Command::Recover(host), Command::Unfence(host)]);
        } else if self.named_on(host).contains(&Advice::DeclareDead) {
            commands.push(Command::DeclareDead(host));
        }
        if self.named_on(host).contains(&Advice::Remove) {
            commands.extend(self.others(host).map(Command::Remove));
        }
        let is_stale = |it: Name| {
            one.asks(|node| node.resume_refused(it.id(), |vm| vm == self.vm()).is_some())
        };
        // So says `--declare-dead` itself.
        let stale_copy =
            peer.filter(|it| self.setup.shares_disks && is_stale(*it) && !self.reaches(host, *it));
        for code in self.codes(host) {
            commands.extend(match code {
                Code::OrphanedCopy => peer.map(|host| Command::Stop { host, is_transient: false }),
                Code::AwaitingCommit | Code::HandoverUnconfirmed => {
                    Some(Command::DeclareDead(host))
                }
                Code::CommitWithheld if one.domain == Some(Copy::Paused) => {
                    Some(Command::Stop { host, is_transient: false })
                }
                Code::CommitWithheld
                    if one.asks(|node| node.arrivals().get(self.vm()).is_some()) =>
                {
                    Some(Command::Undefine(host))
                }
                Code::CopyLost if is_down && self.is_refused_at_both(host, peer) => {
                    Some(Command::Unfence(host))
                }
                _ => None,
            });
        }
        if one.domain == Some(Copy::Paused) && self.named_on(host).contains(&Advice::Destroy) {
            commands.push(Command::Stop { host, is_transient: false });
        }
        match fence {
            Some(Fence::Conflict(_)) if one.runs() || is_down => {
                commands.push(Command::Resolve(host));
                // Without a lease, the message advises to power the other host off.
                if self.named_on(host).contains(&Advice::Unfence) {
                    let others = one.owners().into_iter().filter(|it| *it != host);
                    commands.push(Command::Unfence(host));
                    commands.extend(others.map(|it| Command::Shared(Action::PowerCut(it))));
                }
            }
            _ if !is_down => {}
            None if one.view().is_some_and(|it| it.awaits_boot_from.is_some()) => {
                commands.push(Command::Recover(host))
            }
            None if one.domain == Some(Copy::Paused) => {
                commands.push(Command::Stop { host, is_transient: false })
            }
            None if one.domain.is_some() => commands.push(Command::Start(host)),
            // The VM's manager creates it again.
            None if one.gate.is_guarded && (self.setup.shares_disks || !one.disk.is_empty()) => {
                commands.push(Command::Redefine(host))
            }
            Some(Fence::Held(_)) if one.domain.is_none() && peer.is_none() => {
                commands.push(Command::Redefine(host))
            }
            Some(Fence::Held(_) | Fence::HandedOver(_) | Fence::Displaced) => {
                commands.push(Command::Unfence(host))
            }
            _ => {}
        }
        let named = self.named();
        commands.retain(|it| match it {
            Command::Unfence(_) => named.contains(&Advice::Unfence),
            Command::DeclareDead(_) => named.contains(&Advice::DeclareDead),
            Command::Resolve(_) => named.contains(&Advice::Resolve),
            Command::Undefine(_) => named.contains(&Advice::Undefine),
            Command::Stop { .. } => named.contains(&Advice::Destroy),
            // An administrator or a manager does these without any advice.
            _ => true,
        });
        commands.extend(stale_copy.map(|_| Command::Stop { host, is_transient: false }));
        let is_lost = one.owners().iter().all(|it| self[*it].is_removed)
            && !self.members().any(|it| {
                self[it].gate.is_guarded
                    && self[it].gate.allows_start()
                    && (self[it].domain.is_some()
                        || self.setup.shares_disks
                        || !self[it].disk.is_empty())
            });
        if is_down && is_lost {
            commands.push(Command::Recover(host));
            commands.extend(peer.map(|_| Command::Unfence(host)));
            // `recover` refuses a host that has a definition, and advises `virsh undefine`. Without a replica, the old copy is all that is left.
            commands.push(if one.replica.is_some() {
                Command::Undefine(host)
            } else {
                Command::Unfence(host)
            });
            commands.extend(
                (one.replica.is_none() && one.domain.is_none() && !one.disk.is_empty())
                    .then_some(Command::Redefine(host)),
            );
            commands.extend(one.has_leftover().then_some(Command::Start(host)));
        }
        commands
    }
}
