//! Verdicts of destinations decide placement and plans, and permanent failures are not retried.

use std::time::Duration;

use lifeboat_protocol::{
    EvacuationId, Input, SiteId, VmId,
    plan::{Plan, Terms},
    preflight::{FileCopy, Verdict},
};

use super::{
    LIMIT, MIB,
    cluster::{Cluster, Setup},
    finish,
    shown::listed,
    warm,
};

const NO_BRIDGE: &str = "bridge br7 is missing";

fn blocked() -> Verdict {
    let mut verdict = Verdict::default();
    verdict.blockers.push(NO_BRIDGE.into());
    verdict
}

/// Gives host 0 the verdict of host `to`.
fn tell(world: &mut Cluster, vm: VmId, to: usize, verdict: Verdict) {
    let (now, to) = (world.local(0), world.hosts[to].id);
    world.hosts[0].daemon.as_mut().unwrap().checked(now, vm, [(to, verdict)]);
    world.input(0, Input::Wake);
}

fn plan(world: &Cluster) -> Plan {
    let terms = Terms {
        from_sites: vec![SiteId::of("here")],
        to: vec![SiteId::of("there")],
        ..Terms::default()
    };
    world.node(0).plan(world.local(0), &terms)
}

fn checks_due(world: &Cluster) -> usize {
    world.node(0).checks_due(world.local(0)).len()
}

fn fail_midway(world: &mut Cluster, vm: VmId, error: &str) {
    let sends = |world: &Cluster| {
        world.node(0).departures().get(vm).is_some_and(|one| one.progress.sent > 8 * MIB)
    };
    world.run_until(LIMIT, "it sends", sends);
    world.fail(vm, error);
    world.run_until(LIMIT, "the attempt is over", |world| !sends(world));
}

#[test]
fn vms_go_to_the_host_that_passes() {
    // With the second size, memory is scarce and places are assigned.
    for (memory, refusing, passing) in [(64 << 30, 1, 2), (3 << 30, 1, 2), (3 << 30, 2, 1)] {
        let mut world = warm(&Setup { memory, ..Setup::new(1, 2) }, 4);
        for vm in world.vms.clone() {
            tell(&mut world, vm, refusing, blocked());
        }
        assert!(
            plan(&world).vms.iter().all(|vm| vm.to.as_ref() == Some(&world.hosts[passing].name))
        );
        world.evacuate(0);
        finish(&mut world);
        assert!(world.vms.iter().all(|vm| world.home(*vm) == Some(passing)));
    }
}

#[test]
fn a_blocked_vm_shows_why_and_leaves_once_a_check_passes() {
    let mut world = warm(&Setup::new(1, 1), 1);
    let vm = world.vms[0];
    assert_eq!(checks_due(&world), 0, "no checks while idle");
    world.evacuate(0);
    assert_eq!(checks_due(&world), 1);
    tell(&mut world, vm, 1, blocked());
    assert_eq!(checks_due(&world), 0);
    world.run(Duration::from_secs(10));
    assert_eq!(listed(&world, 1)[0].1.reasons, [format!("b1: {NO_BRIDGE}")]);
    assert_eq!(checks_due(&world), 1);
    tell(&mut world, vm, 1, Verdict::default());
    assert!(finish(&mut world) < Duration::from_secs(20));
}

#[test]
fn an_old_verdict_does_not_block_a_later_evacuation() {
    let mut world = warm(&Setup::new(1, 1), 1);
    let vm = world.vms[0];
    tell(&mut world, vm, 1, blocked());
    world.run(Duration::from_secs(70));
    world.evacuate(0);
    assert!(finish(&mut world) < Duration::from_secs(20));
}

#[test]
fn a_plan_counts_a_base_once_and_finds_conflicts_between_vms() {
    let mut world = warm(&Setup::new(1, 1), 4);
    for (vm, overlay) in world.vms.clone().into_iter().zip(["/one", "/one", "/three", "/four"]) {
        let mut verdict = Verdict::default();
        verdict.free_bytes.insert(9, 750 * MIB);
        for (path, writable, mib) in [("/base", false, 500), (overlay, true, 100)] {
            let mut copy = FileCopy::default();
            (copy.path, copy.writable, copy.bytes, copy.filesystem) =
                (path.into(), writable, mib * MIB, Some(9));
            verdict.copies.push(copy);
        }
        tell(&mut world, vm, 1, verdict);
    }
    let plan = plan(&world);
    assert_eq!(plan.bytes, (256 + 768 + 500 + 2 * 100) * MIB);
    assert!(plan.vms[2].reasons[0].contains("vm1 would also put a file at /one"), "{plan:?}");
    assert!(plan.vms[3].reasons[0].contains("would leave 50 MiB"), "{plan:?}");
}

#[test]
fn a_permanent_failure_waits_for_a_change_or_a_new_evacuation() {
    for (error, attempts, edited) in
        [("No space left on device", 1, true), ("cannot load device state", 2, false)]
    {
        let mut world = warm(&Setup::new(1, 1), 1);
        let vm = world.vms[0];
        tell(&mut world, vm, 1, Verdict::default());
        world.command(0, world.evacuation(EvacuationId(1)));
        (0..attempts).for_each(|_| fail_midway(&mut world, vm, error));
        for _ in 0..10 {
            world.run(Duration::from_secs(10));
            assert_eq!(checks_due(&world), 1);
            tell(&mut world, vm, 1, Verdict::default());
        }
        let reason = &listed(&world, 1)[0].1.reasons[0];
        assert!(reason.starts_with("b1: ") && reason.contains(error), "{reason}");
        assert!(reason.ends_with("[migration-held]"), "{reason}");
        let failed = world.notices(lifeboat_protocol::output::NoticeKind::Failed);
        assert!(!failed.iter().any(|one| one.text.contains("; it will be retried")), "{failed:#?}");
        if edited {
            let mut verdict = Verdict::default();
            verdict.fingerprint = 1;
            tell(&mut world, vm, 1, verdict);
        } else {
            world.command(1, world.evacuation(EvacuationId(2)));
        }
        finish(&mut world);
    }
}

#[test]
fn without_checks_every_failure_is_retried() {
    let mut world = warm(&Setup::new(1, 1), 1);
    let vm = world.vms[0];
    world.evacuate(0);
    fail_midway(&mut world, vm, "No space left on device");
    finish(&mut world);
    assert_eq!(world.home(vm), Some(1));
}
