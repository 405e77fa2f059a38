//! A random sequence of faults and commands in a world with leases, which a seed determines.

use std::time::Duration;

use lifeboat_protocol::leases::OptIn;

use super::{
    super::{
        super::{
            actions::Action,
            host::Name,
            walk::Walk,
            world::{Setup, TICK, World},
        },
        commands::Command,
        walk::{Lasting, draw_more_vms, pick_weighted},
    },
    Fault, Terms,
    faults::Place,
    orders::{Change, Order},
};
use crate::random::SplitMix;

/// Faults and commands in one walk, not counting those that are impossible or refused.
const ORDERS: usize = 14;

/// Runs the walk of a seed with unattended failover, and heals the world at its end.
pub fn walk(seed: u64, is_traced: bool) -> Walk {
    walk_with(seed, is_traced, Lasting::Once)
}

/// Gives the same orders, lets the faults last in a copy after each, and does not heal the world.
pub fn close_walk(seed: u64, is_traced: bool) -> Walk {
    walk_with(seed, is_traced, Lasting::AfterEachCommand)
}

fn walk_with(seed: u64, is_traced: bool, lasting: Lasting) -> Walk {
    let mut random = SplitMix::named(seed, "leases");
    let setup = Setup {
        hosts: *random.pick(&[3, 4, 4]),
        standbys: *random.pick(&[1, 1, 2]),
        shares_disks: random.permille(150),
    };
    let choice = OptIn {
        max_data_loss: Duration::from_secs(*random.pick(&[10, 20, 60, 600, 600])),
        uses_leases: setup.hosts == 3 || random.permille(800),
        reports_only: random.permille(50),
    };
    let terms = Terms {
        lease: Duration::from_secs(6),
        watchdog: Duration::from_secs(2),
        choice,
        has_fence_agents: !choice.uses_leases || random.permille(600),
        more_vms: draw_more_vms(seed),
        flaw: None,
    };
    let world = World::with_leases(setup, terms, random.next(), is_traced);
    Walk::of(world, |world| wander(world, &mut random, lasting))
}

fn wander(world: &mut World, random: &mut SplitMix, lasting: Lasting) {
    // Each seed leaves out half of the kinds of order.
    let omitted = random.next();
    if random.permille(900) {
        world.for_each_vm(|it| _ = it.await_arming());
    }
    let examined = random.below(2 * ORDERS as u64);
    for order in 0..ORDERS as u64 {
        loop {
            world.turn_at_random(random);
            let traced = world.trace.as_ref().map(Vec::len);
            if world.run_order(draw(world, random, omitted)) {
                break;
            }
            let refused = world.trace.iter_mut().zip(traced);
            refused
                .filter(|(it, from)| it.len() <= from + 2)
                .for_each(|(it, from)| it.truncate(from));
        }
        wait(world, random);
        if order == examined {
            world.examine_at_random(random);
        } else if lasting == Lasting::AfterEachCommand {
            world.examine_at_random(&mut random.clone());
        }
        if world.audit.broken().is_some() {
            return;
        }
    }
    if lasting == Lasting::Once {
        world.run_order(Order::Heal);
    }
}

fn wait(world: &mut World, random: &mut SplitMix) {
    let is_failing = world.names().any(|it| {
        let is_cut_off = world.is_cut(Some(it), None) || !world[it].has_power;
        is_cut_off && world[it].owners() == [it] || world.running().is_empty()
    });
    match *random.pick(&[0, 0, 6, 30, 50]) {
        // The next order strikes in the middle of a failover.
        _ if is_failing && random.permille(400) => {
            let is_announced = |it: &World| it.names().any(|host| it[host].recovering.is_some());
            world.pass_until(TICK * 32, is_announced);
            world.note_action();
            (0..random.below(16)).for_each(|_| step(world, random));
        }
        0 => (0..random.below(40)).for_each(|_| step(world, random)),
        ticks => world.pass(TICK * random.below(ticks) as u32),
    }
}

fn step(world: &mut World, random: &mut SplitMix) {
    world.step();
    world.strike_between_jobs(random);
}

fn draw(world: &World, random: &mut SplitMix, omitted: u64) -> Order {
    let host = *random.pick(&Name::ALL[..world.setup.hosts]);
    let has_vm = u64::from(world[host].domain.is_some() || world[host].recovering.is_some());
    let (site, ticks) = (Place::of(host), *random.pick(&[2, 6, 12, 16, 22, 30, 50, 90, 400]));
    let other = *random.pick(&Vec::from_iter(Place::ALL.into_iter().filter(|it| *it != site)));
    let (fault, set) = (|it| Order::Begin(it, TICK * ticks), |it| Order::Set(host, it));
    let (plain, shared) = (Order::Plain, |it| Order::Plain(Command::Shared(it)));
    let [either, or] = [500, 500].map(|it| random.permille(it));
    let (turn, lease) = (*random.pick(&[1, 5, 11, 13, 21]), *random.pick(&[6, 9]));
    let essential = [
        (1 + 6 * has_vm, Order::LoseSite(site)),
        (1 + 6 * has_vm, fault(Fault::Isolated(site))),
        (30, Order::BootSite(site)),
        (10, shared(Action::Boot(host))),
        (20, plain(Command::StartDaemon(host))),
        (10, plain(Command::Start(host))),
        (5, Order::EndFaults),
        (10, set(Change::Resume)),
        (10, set(Change::OptIn { uses_leases: true, reports_only: false })),
    ];
    let optional = [
        (2 + 10 * has_vm, shared(Action::PowerCut(host))),
        (8, fault(Fault::Cut(site, other))),
        (8, fault(if either { Fault::OneWay(site, other) } else { Fault::OneWay(other, site) })),
        (4, fault(Fault::Flapping(if either { site } else { other }, turn))),
        (2, fault(Fault::Isolated(Place::Arbiter))),
        (2 + 6 * has_vm, fault(Fault::Unplugged(host))),
        (2 + 6 * has_vm, fault(Fault::Hang(host))),
        (2 + 4 * has_vm, fault(Fault::GuardStall(host))),
        (2 + 4 * has_vm, fault(Fault::GuardCrash(host))),
        (10 * has_vm, Order::Begin(Fault::Unkillable(host), TICK * 400)),
        (2, fault(Fault::LateSettings(host))),
        (3, fault(Fault::ArbiterDown)),
        (5, fault(Fault::LateMail)),
        (3, fault(Fault::NoRounds)),
        (1, fault(Fault::AgentsFail)),
        (1, Order::WipeArbiter),
        (2, set(Change::ReplaceArbiter { keeps_old: either })),
        (1, set(Change::OptOut)),
        (2, set(Change::Pause)),
        (2, set(Change::OptIn { uses_leases: either, reports_only: or })),
        (2, set(Change::Lease(Duration::from_secs(lease)))),
        (5, shared(Action::RestartDaemon(host))),
        (4, plain(Command::StopDaemon(host))),
        (1, shared(Action::Lose(random.next()))),
        (16, shared(Action::Evacuate(host))),
        (8, shared(Action::Restart(host))),
        (10, plain(Command::VirshMigrate { to: host, undefines: either, ticks: turn as u8 })),
        (6, plain(Command::Stop { host, is_transient: false })),
        (15, plain(Command::Recover(host))),
        (20, plain(Command::Unfence(host))),
        (20, plain(Command::DeclareDead(host))),
        (6, plain(Command::Reinstall(host))),
        (1, Order::Heal),
        (2 + 10 * has_vm, Order::ShutDown { host, is_reboot: either }),
    ];
    let chosen = optional.into_iter().enumerate().filter(|(kind, _)| omitted >> kind & 1 == 0);
    let mut all = Vec::from_iter(essential.into_iter().chain(chosen.map(|(_, it)| it)));
    all.extend((world.vms().len() > 1).then_some((8, plain(Command::RecoverAll(host)))));
    pick_weighted(random, &all)
}
