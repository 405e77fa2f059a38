//! `--declare-dead` is refused for a live, reachable host. For a dead host, it closes every migration that is in doubt.

use lifeboat_protocol::{
    codes::Code,
    output::{Notice, NoticeKind},
};

use super::{Check, Checks, World};
use crate::r#virtual::SECOND;

/// Time without faults in which a declaration must take effect: twice the life of a reservation.
const CLOSED_WITHIN: u64 = 30 * SECOND;

/// A declaration about a live host that has not been refused yet.
#[derive(Debug, Clone, Copy)]
pub(super) struct Unrefused {
    console: usize,
    host: usize,
}

impl Checks {
    /// The daemon on `console` is about to be told that the live `host` is dead.
    pub(crate) fn expect_refusal(&mut self, console: usize, host: usize) {
        self.unrefused = Some(Unrefused { console, host });
    }

    pub(crate) fn note_refusal(&mut self, console: usize, notice: &Notice) {
        self.unrefused.take_if(|one| {
            one.console == console
                && notice.kind == NoticeKind::Rejected
                && Code::of(&notice.text) == Some(Code::HostAlive)
        });
    }
}

impl World {
    /// A daemon answers a command in the event that delivers it.
    pub(super) fn check_refused(&mut self) {
        if let Some(Unrefused { console, host }) = self.checks.unrefused.take() {
            let (console, host) = (&self.hosts[console].name, &self.hosts[host].name);
            let what = format!("{console} accepts that {host} is dead, but {host} is reachable");
            self.checks.object(Check::RunsTwice, self.now, what);
        }
    }

    /// Whether `console` lost its journal and has started nothing with `host` since. It cannot know where the other
    /// half of a post-copy guest is, so a declaration must not settle that guest.
    fn has_forgotten_its_migrations(&self, console: usize, host: usize) -> bool {
        let (console, other) = (&self.hosts[console], self.hosts[host].id);
        console.journal.was_lost
            && console.awake(self.now).is_some_and(|node| {
                !node.arrivals().all().any(|one| one.id.source == other)
                    && !node.departures().all().any(|one| one.to == other && one.begun())
            })
    }

    pub(super) fn check_declarations_took_effect(&mut self) {
        let is_due = self.calm_or_faultless() && self.undisturbed_for(CLOSED_WITHIN);
        if !is_due || !self.operator.declares_dead() {
            return;
        }
        for (console, host) in self.pairs_in_doubt() {
            if self.has_forgotten_its_migrations(console, host) {
                continue;
            }
            if self.operator.declares_from(host).is_some_and(|at| self.now > at + CLOSED_WITHIN) {
                let (console, host) = (&self.hosts[console].name, &self.hosts[host].name);
                let what = format!("{console} still waits for {host}, which was declared dead");
                self.checks.object(Check::Leaves, self.now, what);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{super::testing::two_hosts, *};

    const VM: &str = r#"vm = [{ name = "web", host = "a1", memory = "2GiB" }]"#;

    #[test]
    fn accepting_the_death_of_a_live_host_fails() {
        let mut world = two_hosts(&format!("{VM}\noperator = {{ errs_every = \"1s\" }}"));
        world.run_to(|world| world.now > 20 * SECOND);
        // Every message is dropped, which the operator cannot see.
        world.network.garble(0, u64::MAX);
        world.network.garble(1, u64::MAX);
        world.fails(Check::RunsTwice, "accepts that", 30, |_| ());
    }

    #[test]
    fn a_declaration_without_effect_fails() {
        let mut world = two_hosts(&format!(
            r#"{VM}
            operator = {{ declares_dead_after = "10s" }}
            trigger = [{{ on = "handover", end = "source", kind = "power_off" }}]"#
        ));
        world.run_to(|world| !world.hosts[0].powered);
        // The hypervisor never resumes the guest.
        world.fails(Check::Leaves, "still waits for a1", 60, |world| {
            world.hosts[1].hypervisor.down = true
        });
    }
}
