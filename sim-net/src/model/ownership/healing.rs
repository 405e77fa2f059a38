//! Ends all faults, follows the runbook, and requires that the VM runs once and is protected.

use super::{
    actions::Action,
    checks::{Mark, Rule},
    host::Name,
    world::World,
};

/// How often the operator waits and looks again. Enough for the longest timeout of a recovery.
const PATIENCE: usize = 12;

impl World {
    pub(super) fn heal(&mut self) {
        self.apply(Action::Reconnect);
        for host in self.names() {
            (self[host].is_damaged, self[host].failing) = (false, None);
            self[host].refuses_boots = false;
            if !self[host].has_power {
                self.apply(Action::Boot(host));
            }
        }
        for _ in 0..PATIENCE {
            self.apply(Action::Round);
            self.apply(Action::Settle);
            if self.is_healthy() {
                self.fence_removed_hosts();
                return self.audit.note_healing();
            }
            if self.audit.broken().is_some() || !self.is_recoverable() {
                return;
            }
            self.cancel_evacuations();
            self.intervene();
        }
        let states: Vec<_> = self.members().map(|it| (it, self[it].domain)).collect();
        let rule = if self.running().len() > 1 { Rule::BothAlarm } else { Rule::RunsAgain };
        self.fail(rule, format!("{states:?}"));
    }

    /// Only an operator can end a second instance that a wrong confirmation has left outside the cluster.
    fn fence_removed_hosts(&mut self) {
        for host in self.names() {
            if self[host].is_removed && self[host].runs() {
                self.apply(Action::PowerCut(host));
            }
        }
    }

    pub(super) fn running(&self) -> Vec<Name> {
        self.members().filter(|host| self[*host].runs()).collect()
    }

    fn is_recoverable(&self) -> bool {
        self.members().any(|it| self[it].replica.is_some() || self[it].owners().contains(&it))
    }

    pub(super) fn is_healthy(&self) -> bool {
        let [owner] = self.running()[..] else { return false };
        let is_protected = |standby: Name| {
            let source = self[standby].replica.as_ref().map(|(source, _)| *source);
            source == Some(owner) && !self[standby].is_round_due
        };
        self.members().all(|host| self[host].owners() == [owner])
            && self.standbys_of(owner).into_iter().all(is_protected)
    }

    /// Gives the first command that the situation calls for and that is accepted.
    fn intervene(&mut self) {
        let (members, running) = (self.members().collect::<Vec<_>>(), self.running());
        let mut commands = Vec::new();
        if running.iter().all(|host| self[*host].has_alarmed) {
            commands.extend(running.iter().chain(&members).copied().map(Action::Resolve));
        }
        if running.is_empty() {
            let is_plain = |host: &Name| {
                let awaits_boot =
                    self[*host].view().is_some_and(|it| it.awaits_boot_from.is_some());
                self[*host].gate.allows_start() && !awaits_boot
            };
            commands.extend(members.iter().copied().filter(is_plain).map(Action::Start));
            commands.extend(members.iter().copied().map(Action::DestroyPaused));
            // `recover` prefers a host with a migration's complete copy.
            let mut targets = members.clone();
            // It refuses a host with a leftover definition, and advises `virsh undefine`.
            targets.retain(|host| !self[*host].has_leftover());
            targets.sort_by_key(|host| (!self[*host].is_active(), self[*host].domain.is_none()));
            commands.extend(targets.into_iter().map(Action::Recover));
            // An unguarded VM is not started beside a paused copy.
            let unguarded = members.iter().copied().filter(|it| !self[*it].gate.is_guarded);
            commands.extend(unguarded.map(Action::DestroyOrphan));
        }
        // Only a host that is gone for good may make this necessary.
        if [Mark::Removed, Mark::Reinstalled].iter().any(|it| self.audit.marks().contains(it)) {
            let hosts = if running.is_empty() { &members } else { &running };
            commands.extend(hosts.iter().copied().map(Action::Unfence));
            commands.extend(hosts.iter().copied().map(Action::UnfenceNotHeld));
            if running.is_empty() {
                // `recover` can then name it as lost.
                commands
                    .extend(self.names().filter(|it| self[*it].is_removed).map(Action::PowerCut));
                commands.extend(members.iter().copied().map(Action::Undefine));
                commands.extend(members.iter().copied().map(Action::DestroyOrphan));
                commands.extend(members.iter().copied().map(Action::RecoverNotHeld));
            }
        }
        _ = commands.into_iter().any(|command| self.apply(command));
    }
}
