//! A rolling upgrade of hosts that still follow the released rules, as those of release 0.3.0 may.
//!
//! An upgraded host converts at its start. Any other converts when it hears from a converted one, and until then it
//! migrates, boots and takes over by the released rules. The specification does not cover that, so only this checks it.

use lifeboat_protocol::{Node, ownership::Cause};

use super::{
    super::{
        actions::{Action, require},
        checks::Mark,
        host::Name,
        world::{Event, World},
    },
    commands::Command,
};
use crate::random::SplitMix;

/// The first byte of the messages about permits.
const PERMITS: u8 = 0xf7;

impl World {
    /// Upgrades the first host: in a migration, or so that a standby does not learn of it and then takes over.
    pub(super) fn begin_rolling_upgrade(&mut self, random: &mut SplitMix) {
        let hosts = Vec::from_iter(self.members());
        let wait = |world: &mut Self, random: &mut SplitMix| {
            let most = *random.pick(&[4, 30, 80]);
            (0..random.below(most)).for_each(|_| _ = world.apply(Action::Step));
        };
        let standbys = Vec::from_iter(self.members().filter(|it| self[*it].replica.is_some()));
        if standbys.is_empty() || random.permille(300) {
            let to = *random.pick(&hosts);
            self.apply(*random.pick(&[Action::Evacuate(to), Action::Restart(to)]));
            wait(self, random);
            self.run_command(Command::UpgradeHost(*random.pick(&hosts)));
            return;
        }
        let late = *random.pick(&standbys);
        let others = Vec::from_iter(self.members().filter(|it| *it != late));
        self.apply(*random.pick(&[Action::PowerCut(late), Action::Isolate(late)]));
        self.run_command(Command::UpgradeHost(*random.pick(&others)));
        wait(self, random);
        // The converted hosts may pass the VM on unseen.
        let (one, other) = (*random.pick(&others), *random.pick(&others));
        let meanwhile: &[&[Command]] = &[
            &[],
            &[Command::Shared(Action::Evacuate(one))],
            &[Command::VirshMigrate { to: one, undefines: true, ticks: 1 }],
            &[Command::Shared(Action::PowerCut(other)), Command::Recover(one)],
        ];
        for command in *random.pick(meanwhile) {
            self.run_command(*command);
            self.apply(Action::Settle);
        }
        for host in others {
            if self.is_in_use(host) || random.permille(800) {
                self.apply(Action::PowerCut(host));
            }
        }
        _ = self.apply(Action::Boot(late)) || self.apply(Action::RestartDaemon(late));
        self.apply(Action::Settle);
        self.run_command(Command::Recover(late));
        wait(self, random);
    }

    pub(super) fn upgrade(&mut self, host: Name) -> Option<()> {
        require(!self.rules().converts && self.rules().upgraded.insert(host))?;
        self.apply(Action::RestartDaemon(host));
        Some(())
    }

    /// Whether a host runs by the released rules, although another has been upgraded.
    pub(super) fn is_left_behind(&self, host: Name) -> bool {
        let Some(strict) = &self.strict else { return false };
        !strict.converts
            && !strict.upgraded.is_empty()
            && !strict.upgraded.contains(&host)
            && self[host].daemon.is_some()
    }

    /// Call it before a daemon gets a message.
    pub(in super::super) fn note_message(&mut self, host: Name, bytes: &[u8]) {
        if bytes.first() == Some(&PERMITS)
            && self.is_left_behind(host)
            && Node::validate_message(bytes).is_ok()
        {
            self.log(|_| format!("  {host:?} hears from a converted host"));
            self.rules().upgraded.insert(host);
            self.report_facts(host);
            self.post(host, Event::List);
        }
    }

    /// Its last change by the released rules may be in the same journal write as its conversion.
    fn is_unconverted(&mut self, host: Name) -> bool {
        self.options().is_rolling && !self.has_converted(host)
    }

    /// Does for a takeover by the released rules what the specification's `TakeOver` does. Beside a host with the
    /// permit it only makes a conflict, and a start would be a second instance.
    pub(super) fn note_released_takeover(&mut self, host: Name) {
        let is_taken = |(owner, cause): &(String, Cause)| {
            owner == host.text()
                && matches!(cause, Cause::Recovered | Cause::Unfenced | Cause::Chosen)
        };
        if self.is_unconverted(host)
            && self[host].view().is_some_and(|it| it.owners.iter().any(is_taken))
            && std::mem::take(&mut self[host].strict.is_ordered)
            && !self.others(host).any(|it| self.spec().has_permit(it))
        {
            self.rules().vm.newest.clear();
            self.rules().spec.last = Some(host);
            // A host that has lost power in an earlier takeover must not count as the last one after its boot.
            for other in self.others(host) {
                self[other].strict.is_ordered &= self[other].has_power;
            }
            self.audit.mark(Mark::TakenUnconverted);
        }
    }

    /// Under the released rules, `--declare-dead` ends a handover at once, and records no takeover.
    /// So they report a copy that it resumes as arrived, even if its source has run on.
    /// Nor do they ask whether that source could start the VM after a boot.
    pub(super) fn note_declaration(&mut self, host: Name, dead: Name) {
        if self.is_unconverted(host) {
            if self[host].asks(|node| node.arrivals().get(self.vm()).is_some()) {
                self.audit.note_arrival(dead, host);
                self.judge_unconverted(&[dead]);
            }
            self.rules().vm.newest.clear();
            self.rules().spec.last = None;
        } else {
            self[host].strict.is_ordered = true;
        }
    }

    /// The released rules resume a migration's copy for `recover` before they record that takeover.
    pub(super) fn is_recovering_unconverted(&mut self, host: Name) -> bool {
        self.is_unconverted(host) && self[host].strict.is_ordered && self[host].recovering.is_some()
    }

    /// Does what the specification's `Take` does for a migration, if its guest runs on the newest disk.
    pub(super) fn note_released_arrival(&mut self, host: Name) {
        if self.is_unconverted(host)
            && self[host]
                .view()
                .is_some_and(|it| it.owners == [(host.text().into(), Cause::Migrated)])
            && self[host].runs()
            && self.strict.as_ref().is_some_and(|it| it.vm.newest.is_subset(&self[host].disk))
        {
            self.rules().spec.last = Some(host);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{
        super::{
            super::{walk::Walk, world::Setup},
            Options,
            walk::{Lasting, wander},
        },
        *,
    };

    #[test]
    fn an_unconverted_host_takes_over_beside_one_that_has_converted_unseen() {
        let mut takeovers = 0;
        for seed in 0..100 {
            let mut random = SplitMix::named(seed, "rolling upgrade");
            let setup = Setup {
                hosts: *random.pick(&[3, 4]),
                standbys: *random.pick(&[1, 2]),
                shares_disks: random.permille(250),
            };
            let options = Options { is_upgraded: true, is_rolling: true, ..Options::default() };
            let world = World::strict_world(setup, options, true);
            let walk = Walk::of(world, |world| wander(world, &mut random, Lasting::Once));
            assert!(walk.broken.is_none() && !walk.has_panicked, "seed {seed}: {walk:#?}");
            takeovers += usize::from(walk.marks.contains(&Mark::TakenUnconverted.text()));
        }
        assert!(takeovers >= 10, "only {takeovers} walks have such a takeover");
    }
}
