//! Requires that `status` names a command for a VM that Lifeboat keeps off, paused or from migrating, and that it works.

use std::collections::BTreeSet;

use lifeboat_protocol::{Node, vm::Copy};

use super::{
    super::{
        checks::{Mark, Rule},
        host::Name,
        world::World,
    },
    commands::Command,
    runbook::PATIENCE,
};
use crate::advice::{self, Advice, NAMED_WITHIN};

impl World {
    /// The commands that `status` names on any member.
    pub(super) fn named(&self) -> BTreeSet<Advice> {
        self.members().flat_map(|it| self.named_on(it)).collect()
    }

    pub(super) fn named_on(&self, host: Name) -> BTreeSet<Advice> {
        let (one, now) = (&self[host], self.clock(host));
        let named = |node: &Node| advice::named(node, now, self.vm(), one.domain.is_some());
        one.daemon.as_deref().map(named).unwrap_or_default()
    }

    /// How Lifeboat hinders the VM on a host whose daemon could say so.
    fn hindrance(&self, host: Name) -> Option<&'static str> {
        let one = &self[host];
        match one.domain {
            _ if one.daemon.is_none() || self.is_hung(host) || !one.asks(|it| it.has_permits()) => {
                None
            }
            Some(Copy::Paused) => Some("is paused"),
            // The VM is still at its source.
            None | Some(Copy::Incoming)
                if one.asks(|it| it.arrivals().get(self.vm()).is_some_and(|it| !it.committed)) =>
            {
                None
            }
            _ if self.migration_peer(host).is_some() && !one.runs() => {
                Some("has an open migration")
            }
            Some(Copy::ShutOff) if one.gate.is_wanted && self.running().is_empty() => {
                Some("is held")
            }
            Some(Copy::ShutOff | Copy::MovedAway)
                if self.strict.as_ref().is_some_and(|it| it.vm.is_owed_start)
                    && self.running().is_empty()
                    && one.owners() == [host] =>
            {
                Some("is left off")
            }
            _ => None,
        }
    }

    fn hindered(&self) -> Option<(Name, &'static str)> {
        self.members().find_map(|host| Some((host, self.hindrance(host)?)))
    }

    /// Lets a minute pass, unless the VM is not hindered for that long.
    pub(super) fn check_not_stuck(&mut self) {
        // These faults have messages of their own, and end without a command.
        self.network.stop_corrupting();
        self.names().for_each(|host| self[host].refuses_boots = false);
        self.pass_until(NAMED_WITHIN, |it| it.hindered().is_none());
        let Some((host, how)) = self.hindered().filter(|_| self.audit.broken().is_none()) else {
            return;
        };
        if self.named().is_empty() {
            let shown = self[host]
                .daemon
                .as_ref()
                .map(|it| advice::shown(it, self.clock(host), self.vm(), true));
            self.fail(Rule::NotStuckSilently, format!("it {how} on {host:?}: {shown:?}"));
        } else {
            self.audit.mark(Mark::Advised);
            self.in_copy(|world| world.check_advice_works(host));
        }
    }

    /// The operator powers off what cannot be reached, so that each confirmation is true, and gives the named commands.
    fn check_advice_works(&mut self, host: Name) {
        // Those hosts stay off for good, which is more than the specification can know.
        self.rules().options.is_careless = true;
        self.rules().vm.tried.clear();
        let mut kept = vec![host];
        for other in self.others(host) {
            if kept.iter().all(|it| self.reaches(*it, other)) {
                kept.push(other);
                self.run_command(Command::StartDaemon(other));
            } else {
                self.switch_off(other);
            }
        }
        for _ in 0..PATIENCE {
            self.for_each_vm(|it| it.names().for_each(|host| it[host].failing = None));
            self.note_action();
            self.settle();
            if self.hindered().is_none() || self.audit.broken().is_some() {
                return self.audit.mark(Mark::AdviceWorked);
            }
            self.cancel_evacuations();
            // A declaration is refused for all of a host's migrations, if one needs another command first.
            let hindered = self.vms_where(|it| it.hindered().is_some());
            hindered.into_iter().for_each(|vm| self.with_vm(vm, Self::follow_advice));
        }
        if let Some((host, how)) = self.hindered() {
            let what = format!("it {how} on {host:?}, in spite of {:?}", self.named());
            self.fail(Rule::NotStuckSilently, what);
        }
    }

    /// Runs a check that needs time without further commands in a copy of the world.
    pub(super) fn in_copy(&mut self, check: impl FnOnce(&mut Self)) {
        let mut copy = self.clone();
        copy.log(|_| "in a copy:".into());
        check(&mut copy);
        match copy.audit.broken() {
            Some(_) => *self = copy,
            None => copy.audit.marks().iter().for_each(|mark| self.audit.mark(*mark)),
        }
    }
}
