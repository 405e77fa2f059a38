//! A guest in post-copy dies only if one of its two hosts or carriers dies, and its partial copies are then removed.

use lifeboat_protocol::VmId;

use super::{Check, World};
use crate::r#virtual::{SECOND, moves::Move};

/// Time without faults in which two daemons must agree that a guest is dead.
const REMOVED_WITHIN: u64 = 60 * SECOND;

/// A guest that died in post-copy.
#[derive(Debug)]
pub(super) struct Death {
    vm: VmId,
    ends: [usize; 2],
    at: u64,
}

impl World {
    /// A migration has ended while its guest still needed memory from the source.
    pub(crate) fn check_post_copy_loss(&mut self, one: &Move, why: &str) {
        let vm = one.id.vm;
        if !self.died_with_host.contains(&vm) {
            let what = format!("{} was destroyed in post-copy: {why}", one.vm.name);
            self.checks.object(Check::Lost, self.now, what);
        }
        self.checks.post_copy.push(Death { vm, ends: [one.from, one.to], at: self.now });
    }

    /// Partial copies of dead guests that must go: both hosts have power, and know of the migration.
    pub(crate) fn partial_copies_to_remove(&self) -> impl Iterator<Item = (VmId, usize, u64)> {
        let knows = |host: usize| self.hosts[host].powered && !self.hosts[host].journal.was_lost;
        let decidable =
            self.checks.post_copy.iter().filter(move |one| one.ends.into_iter().all(knows));
        let copies = decidable.flat_map(|one| one.ends.map(|host| (one.vm, host, one.at)));
        copies.filter(|(vm, host, _)| self.has_partial(*host, *vm))
    }

    pub(super) fn check_partial_copies(&mut self) {
        let late = self.partial_copies_to_remove().find(|(.., at)| self.now > at + REMOVED_WITHIN);
        let is_due = self.calm_or_faultless() && self.undisturbed_for(REMOVED_WITHIN);
        if let Some((vm, host, _)) = late.filter(|_| is_due) {
            let (name, host) = (&self.vms[&vm].spec.name, &self.hosts[host].name);
            let what = format!("{name} died in post-copy, and {host} still has a partial copy");
            self.checks.object(Check::Leaves, self.now, what);
        }
    }
}

#[cfg(test)]
mod tests {
    use lifeboat_protocol::{MoveId, Output};

    use super::{super::testing::two_hosts, *};

    fn in_post_copy() -> (World, MoveId) {
        let mut world = two_hosts(
            r#"post_copy = ["db"]
            vm = [{ name = "db", host = "a1", memory = "512MiB", dirty_rate = "200MB/s", auto_converge = false }]"#,
        );
        world.run_to(|world| world.moves.iter().any(Move::is_split));
        let id = world.moves[0].id;
        (world, id)
    }

    #[test]
    fn a_daemon_that_ends_a_post_copy_loses_the_vm() {
        let (_, id) = in_post_copy();
        for (host, output) in [
            (0, Output::CloseMove { id }),
            (0, Output::DestroySource { id }),
            (0, Output::Restore { vm: id.vm }),
            (1, Output::CloseMove { id }),
            (1, Output::Discard { id }),
        ] {
            let (mut world, _) = in_post_copy();
            world.execute(host, output);
            world.fails(Check::Lost, "db", 1, |_| ());
        }
    }

    #[test]
    fn a_source_that_resumes_runs_the_vm_twice() {
        let (mut world, id) = in_post_copy();
        world.execute(0, Output::ResumeSource { id });
        world.fails(Check::RunsTwice, "db", 1, |_| ());
    }

    #[test]
    fn a_partial_copy_must_not_stay() {
        let (mut world, _) = in_post_copy();
        world.lose_guests_with_carrier(0);
        world.give_up(0, "the carrier died");
        world.crash(1);
        world.fails(Check::Leaves, "still has a partial copy", 70, |_| ());
    }
}
