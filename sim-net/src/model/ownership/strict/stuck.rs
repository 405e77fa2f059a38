//! Requires that `status` names a command for a VM that Lifeboat keeps off, paused or from migrating.

use std::collections::BTreeSet;

use lifeboat_protocol::vm::Copy;

use super::super::{
    checks::{Mark, Rule},
    host::Name,
    world::World,
};
use crate::advice::{self, Advice, NAMED_WITHIN};

impl World {
    /// The commands that `status` names on any member.
    pub(super) fn named(&self) -> BTreeSet<Advice> {
        let named = |it: Name| {
            Some(advice::named(
                self[it].daemon.as_ref()?,
                self.clock(it),
                self.vm(),
                self[it].domain.is_some(),
            ))
        };
        self.members().filter_map(named).flatten().collect()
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
            _ => None,
        }
    }

    /// Lets a minute pass, unless the VM is not hindered for that long.
    pub(super) fn check_not_stuck(&mut self) {
        // These faults have messages of their own, and end without a command.
        self.network.stop_corrupting();
        self.names().for_each(|host| self[host].refuses_boots = false);
        let hindered = |it: &Self| it.members().find_map(|host| Some((host, it.hindrance(host)?)));
        self.pass_until(NAMED_WITHIN, |it| hindered(it).is_none());
        let Some((host, how)) = hindered(self).filter(|_| self.audit.broken().is_none()) else {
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
