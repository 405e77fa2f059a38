//! A long random sequence of actions, which a seed determines.

use std::{
    panic::{AssertUnwindSafe, catch_unwind},
    time::Duration,
};

use super::{
    actions::Action,
    checks::Rule,
    host::{Failing, Name},
    world::{Setup, World},
};
use crate::random::SplitMix;

/// Faults and commands in one walk, not counting those that are impossible or refused.
const ACTIONS: usize = 24;

/// The result of a walk.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Walk {
    /// The first rule that was broken, and how.
    pub broken: Option<(Rule, String)>,
    /// Whether a node or the world panicked.
    pub has_panicked: bool,
    /// The virtual time that it took.
    pub elapsed: Duration,
    /// What happened at least once.
    pub marks: Vec<&'static str>,
    /// Every action and its effects, if it was traced.
    pub trace: Vec<String>,
}

/// Runs the walk of a seed, and heals the world at its end.
pub fn walk(seed: u64, is_traced: bool) -> Walk {
    walk_with(seed, is_traced, *SplitMix::named(seed, "restarts").pick(&[0, 500, 1000]))
}

/// The same, with so many of a thousand evacuations by restart.
pub fn walk_with(seed: u64, is_traced: bool, restarts: u64) -> Walk {
    let mut choices = SplitMix::named(seed, "how");
    let mut boots = SplitMix::named(seed, "boots");
    let vary = move |action| match action {
        Action::Evacuate(to) if choices.permille(restarts) => match boots.permille(300) {
            true => Action::RestartInVain(to),
            false => Action::Restart(to),
        },
        other => other,
    };
    let mut random = SplitMix::named(seed, "ownership");
    let setup = Setup {
        hosts: *random.pick(&[3, 3, 4]),
        standbys: *random.pick(&[1, 2]),
        shares_disks: random.permille(250),
    };
    let mut world = World::new(setup, None);
    world.trace = is_traced.then(|| vec![format!("{setup:?}")]);
    Walk::of(world, |world| wander(world, &mut random, vary))
}

impl Walk {
    pub(super) fn of(mut world: World, wander: impl FnOnce(&mut World)) -> Self {
        let began = world.now;
        let has_panicked = catch_unwind(AssertUnwindSafe(|| wander(&mut world))).is_err();
        Self {
            broken: world.audit.broken().cloned(),
            has_panicked,
            elapsed: world.now.since(began),
            marks: world.audit.marks().iter().map(|mark| mark.text()).collect(),
            trace: world.trace.unwrap_or_default(),
        }
    }
}

fn wander(world: &mut World, random: &mut SplitMix, mut vary: impl FnMut(Action) -> Action) {
    // Each seed leaves out a quarter of the kinds of action.
    let omitted = random.next() & random.next();
    for _ in 0..ACTIONS {
        let action = loop {
            let (action, traced) =
                (vary(draw(world, random, omitted)), world.trace.as_ref().map(Vec::len));
            if world.apply(action) {
                break action;
            }
            world.trace.iter_mut().zip(traced).for_each(|(trace, length)| trace.truncate(length));
        };
        let steps = match action {
            Action::Fail(..) | Action::Damage(_) | Action::Lose(_) | Action::Corrupt(_) => 0,
            _ => *random.pick(&[3, 20, 40]),
        };
        for _ in 0..random.below(steps) {
            world.apply(Action::Step);
        }
        if world.audit.broken().is_some() {
            return;
        }
    }
    world.apply(Action::Heal);
}

fn draw(world: &World, random: &mut SplitMix, omitted: u64) -> Action {
    let host = *random.pick(&Name::ALL[..world.setup.hosts]);
    let has_vm = u64::from(world[host].domain.is_some() || world[host].recovering.is_some());
    let failing = *random.pick(&[Failing::BeforeDefining, Failing::AfterDefining, Failing::Boot]);
    let essential = [
        (4 + 20 * has_vm, Action::PowerCut(host)),
        (30, Action::Boot(host)),
        (60, Action::Recover(host)),
        (5, Action::Reconnect),
    ];
    let optional = [
        (4, Action::RestartDaemon(host)),
        (3 + 5 * has_vm, Action::Isolate(host)),
        (1, Action::Corrupt(host)),
        (2, Action::Lose(random.next())),
        (2, Action::Fail(host, failing)),
        (2, Action::Round),
        (20, Action::Evacuate(host)),
        (20, Action::RecoverWithout(host)),
        (20, Action::Unfence(host)),
        (20, Action::Resolve(host)),
        (2, Action::Remove(host)),
        (3, Action::Reinstall(host)),
        (10, Action::Start(host)),
        (8, Action::VirshMigrate { to: host, undefines: random.permille(500) }),
        (1, Action::Heal),
    ];
    let chosen = optional.into_iter().enumerate().filter(|(kind, _)| omitted >> kind & 1 == 0);
    let weighted = essential.into_iter().chain(chosen.map(|(_, it)| it));
    let lots: Vec<Action> =
        weighted.flat_map(|(weight, it)| (0..weight).map(move |_| it)).collect();
    *random.pick(&lots)
}

#[cfg(test)]
mod tests {
    use super::{Action::*, Name::*, *};

    #[test]
    fn a_waiting_copy_keeps_its_disks_when_its_source_has_the_recovered_vm() {
        let mut world = World::new(Setup { hosts: 3, standbys: 2, shares_disks: false }, None);
        assert!(world.apply(Restart(B1)));
        assert!((0..500).any(|_| world.apply(Step) && world[B1].is_shut_off()));
        let writes = world[B1].disk.clone();
        assert!(world.apply(Isolate(B1)));
        for action in
            [PowerCut(A1), RecoverWithout(C1), Boot(A1), VirshMigrate { to: A1, undefines: true }]
        {
            assert!(world.apply(action), "{action:?}");
            world.apply(Settle);
            world.cancel_evacuations();
        }
        world.apply(Heal);
        assert_eq!(world.audit.broken(), None);
        assert!(!writes.is_empty() && writes.iter().all(|it| world[B1].has_write(it)));
    }

    #[test]
    fn a_source_is_not_unfenced_just_after_its_destination_has_lost_power() {
        use lifeboat_protocol::ownership::Refusal;

        let mut world = World::new(Setup { hosts: 3, standbys: 1, shares_disks: true }, None);
        assert!(world.apply(Evacuate(B1)));
        assert!((0..500).any(|_| world.apply(Step) && world[B1].runs()));
        assert!(world.apply(PowerCut(B1)));
        // libvirt lists the source's definition once it has forgotten the migration.
        world.set_domain(A1, Some(lifeboat_protocol::vm::Copy::ShutOff));
        let mut answer = None;
        for _ in 0..200 {
            world.apply(Step);
            let (now, vm) = (world.now, world.vm());
            answer = world.call(A1, |node| node.unfence(now, vm));
            assert_ne!(answer, Some(Ok(())));
        }
        assert_eq!(answer, Some(Err(Refusal::NotHeld("b1".into()))));
    }

    #[test]
    fn a_held_destination_runs_the_vm_once_it_is_unfenced() {
        let mut world = World::new(Setup { hosts: 3, standbys: 2, shares_disks: false }, None);
        assert!(world.apply(Restart(B1)));
        assert!((0..500).any(|_| world.apply(Step) && world[A1].domain.is_none()));
        assert!(world.apply(PowerCut(B1)));
        for action in [PowerCut(C1), Boot(B1), UnfenceNotHeld(B1), Settle] {
            assert!(!world[B1].runs() || action == Settle, "{action:?}");
            world.apply(action);
            world.apply(Settle);
        }
        assert!(world[B1].runs());
        world.apply(Heal);
        assert_eq!(world.audit.broken(), None);
    }
}
