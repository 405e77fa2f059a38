//! A long random sequence of commands, which a seed determines.

use super::{
    super::{
        actions::Action,
        host::{Failing, Name},
        walk::Walk,
        world::{Setup, World},
    },
    Options,
    commands::Command,
};
use crate::random::SplitMix;

/// Faults and commands in one walk, not counting those that are impossible or refused.
const COMMANDS: usize = 24;

/// When a walk checks what must hold while its faults last.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Lasting {
    Once,
    AfterEachCommand,
}

/// Runs the strict walk of a seed, and heals the world at its end.
pub fn walk(seed: u64, is_traced: bool) -> Walk {
    walk_with(seed, is_traced, Lasting::Once, false)
}

/// Runs the same commands, looks for a stuck VM after each, and does not heal the world.
pub fn close_walk(seed: u64, is_traced: bool) -> Walk {
    walk_with(seed, is_traced, Lasting::AfterEachCommand, false)
}

pub(super) fn walk_with(
    seed: u64,
    is_traced: bool,
    lasting: Lasting,
    lists_marks_first: bool,
) -> Walk {
    let mut random = SplitMix::named(seed, "permits");
    let setup = Setup {
        hosts: *random.pick(&[3, 4, 4]),
        standbys: *random.pick(&[0, 1, 1, 2]),
        shares_disks: random.permille(250),
    };
    let is_upgraded = random.permille(150);
    let options = Options {
        is_upgraded,
        is_rolling: is_upgraded && SplitMix::named(seed, "rolling").permille(700),
        has_newcomer: setup.hosts == 4 && random.permille(400),
        has_manager: setup.hosts == 4 && setup.shares_disks && random.permille(600),
        is_careless: random.permille(150),
        more_vms: draw_more_vms(seed),
        lists_marks_first,
    };
    Walk::of(World::strict_world(setup, options, is_traced), |world| {
        wander(world, &mut random, lasting)
    })
}

/// A quarter of the walks have several VMs. They share their host, or one begins on the others' standby.
pub(super) fn draw_more_vms(seed: u64) -> &'static [Name] {
    let mut random = SplitMix::named(seed, "vms");
    let several: [&[Name]; 3] = [&[Name::A1], &[Name::A1, Name::A1], &[Name::A1, Name::B1]];
    if random.permille(250) { random.pick::<&[Name]>(&several) } else { &[] }
}

pub(super) fn wander(world: &mut World, random: &mut SplitMix, lasting: Lasting) {
    // Each seed leaves out a quarter of the kinds of command.
    let omitted = random.next() & random.next();
    if world.options().is_upgraded {
        if random.permille(500) {
            world.apply(Action::Evacuate(Name::B1));
            world.apply(Action::Settle);
            world.cancel_evacuations();
            world.apply(Action::Settle);
        }
        match world.options().is_rolling {
            true => world.begin_rolling_upgrade(random),
            false => _ = world.run_command(Command::Upgrade),
        }
        (0..random.below(20)).for_each(|_| _ = world.apply(Action::Step));
    }
    let examined = random.clone().below(COMMANDS as u64);
    for index in 0..COMMANDS as u64 {
        let command = loop {
            world.turn_at_random(random);
            let (command, traced) =
                (draw(world, random, omitted), world.trace.as_ref().map(Vec::len));
            if world.run_command(command) {
                break command;
            }
            world
                .trace
                .iter_mut()
                .zip(traced)
                .filter(|(trace, length)| trace.len() <= length + 2)
                .for_each(|(trace, length)| trace.truncate(length));
        };
        let steps = match command {
            Command::Shared(Action::Fail(..) | Action::Lose(_) | Action::Corrupt(_)) => 0,
            _ => *random.pick(&[4, 30, 80]),
        };
        for _ in 0..random.below(steps) {
            world.apply(Action::Step);
            world.strike_between_jobs(random);
        }
        if index == examined || lasting == Lasting::AfterEachCommand {
            world.in_copy(World::check_not_stuck);
        }
        if world.audit.broken().is_some() {
            return;
        }
    }
    if lasting == Lasting::Once {
        world.run_command(Command::Heal);
    }
}

impl World {
    pub(super) fn turn_at_random(&mut self, random: &mut SplitMix) {
        if self.vms().len() > 1 {
            self.turn_to(*random.pick(self.vms()));
        }
    }

    /// Sometimes a daemon crashes, or an administrator starts the VM, while a job of that host is due.
    pub(super) fn strike_between_jobs(&mut self, random: &mut SplitMix) {
        let Some(host) = self.names().find(|it| self.has_job(*it) && !self.is_hung(*it)) else {
            return;
        };
        match random.below(1000) {
            0..6 => self.run_command(Command::Shared(Action::RestartDaemon(host))),
            6..10 => self.run_command(Command::Shared(Action::PowerCut(host))),
            10..100 if self[host].gate.allows_start() => self.run_command(Command::Start(host)),
            _ => false,
        };
    }
}

fn draw(world: &World, random: &mut SplitMix, omitted: u64) -> Command {
    let host = *random.pick(&Name::ALL[..world.setup.hosts]);
    let has_vm = u64::from(world[host].domain.is_some() || world[host].recovering.is_some());
    let failing = *random.pick(&[Failing::BeforeDefining, Failing::AfterDefining, Failing::Boot]);
    let (undefines, is_transient, ticks) =
        (random.permille(500), random.permille(300), *random.pick(&[0, 1, 4, 40]));
    let essential = [
        (4 + 16 * has_vm, Command::Shared(Action::PowerCut(host))),
        (40, Command::Shared(Action::Boot(host))),
        (30, Command::StartDaemon(host)),
        (40, Command::Recover(host)),
        (30, Command::Join(host)),
        (6, Command::Shared(Action::Reconnect)),
        (10, Command::Start(host)),
    ];
    let optional = [
        (4, Command::Shared(Action::RestartDaemon(host))),
        (3, Command::StopDaemon(host)),
        (3 + 5 * has_vm, Command::Shared(Action::Isolate(host))),
        (1, Command::Shared(Action::Corrupt(host))),
        (2, Command::Shared(Action::Lose(random.next()))),
        (2, Command::Shared(Action::Fail(host, failing))),
        (2, Command::Shared(Action::Round)),
        (30, Command::Shared(Action::Evacuate(host))),
        (15, Command::Shared(Action::Restart(host))),
        (6, Command::Shared(Action::RestartInVain(host))),
        (20, Command::Unfence(host)),
        (40, Command::DeclareDead(host)),
        (20, Command::Resolve(host)),
        (2, Command::Remove(host)),
        (3, Command::Reinstall(host)),
        (3, Command::Stop { host, is_transient }),
        (8, Command::Redefine(host)),
        (20, Command::MoveCold(host)),
        (16, Command::VirshMigrate { to: host, undefines, ticks }),
        (1, Command::Heal),
    ];
    let chosen = optional.into_iter().enumerate().filter(|(kind, _)| omitted >> kind & 1 == 0);
    let mut all = Vec::from_iter(essential.into_iter().chain(chosen.map(|(_, it)| it)));
    all.extend(world.options().is_rolling.then_some((4, Command::UpgradeHost(host))));
    all.extend((world.vms().len() > 1).then_some((40, Command::RecoverAll(host))));
    pick_weighted(random, &all)
}

pub(super) fn pick_weighted<T: Copy>(random: &mut SplitMix, all: &[(u64, T)]) -> T {
    let mut lot = random.below(all.iter().map(|(weight, _)| weight).sum());
    let drawn =
        all.iter().find(|(weight, _)| lot.checked_sub(*weight).map(|rest| lot = rest).is_none());
    drawn.expect("the lot is below the sum").1
}
