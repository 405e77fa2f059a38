//! A guest that rewrites its memory faster than the link carries it.

use super::{
    LIMIT, MIB,
    cluster::{Cluster, Setup},
    shown::{listed, seen},
};
use lifeboat_protocol::{VmId, message::VmState, output::NoticeKind};
use std::time::Duration;

/// A world in which one leaves first, that may not be held for longer, and perhaps be slowed down.
fn with_an_endless_one(auto_converge: bool) -> (Cluster, VmId) {
    let mut world = Cluster::new(&Setup::new(2, 2));
    let endless = world.add_vm(0, 600 * MIB, 300_000_000);
    let policy = &mut world.hosts[0].hypervisor.guests.get_mut(&endless).expect("added").vm.policy;
    policy.priority = 90;
    policy.max_downtime_escalated_ms = policy.max_downtime_ms;
    policy.auto_converge = auto_converge;
    world.run(Duration::from_secs(10));
    (world, endless)
}

#[test]
fn it_is_slowed_down_only_once_it_has_outrun_its_move() {
    let (mut world, _) = with_an_endless_one(true);
    world.evacuate(0);
    world.run_until(LIMIT, "it is safe", Cluster::all_safe);
    let named = world.notices(NoticeKind::Failed);
    assert!(named.iter().any(|one| one.text.contains("next attempt throttles")), "{named:?}");
}

#[test]
fn it_leaves_the_link_to_the_others_and_is_named() {
    let (mut world, endless) = with_an_endless_one(false);
    world.evacuate(0);
    world.run(Duration::from_secs(5));
    // They come while it is under way already.
    let others: Vec<_> = (0..2).map(|host| world.add_vm(host, 600 * MIB, 0)).collect();
    let safe =
        |world: &Cluster| others.iter().all(|vm| world.home(*vm).is_some_and(|host| host > 1));
    world.run_until(Duration::from_secs(120), "the others are safe", safe);
    let named = world.notices(NoticeKind::Failed);
    assert!(named.iter().any(|one| one.text.contains("allows no further step")), "{named:?}");
    world.run(Duration::from_secs(3));
    for host in 0..4 {
        let all = listed(&world, host);
        let (_, one) = all.iter().find(|(at, one)| at == "a1" && one.vm.id == endless).unwrap();
        let why = one.reasons.join(" ");
        assert!(one.state == VmState::Moving && why.contains("[not-converging]"), "{one:?}");
        assert_eq!(seen(&world, host).remaining, None, "nobody knows when it ends");
    }
    // Once it writes less it leaves as well.
    world.stop_dirtying(endless);
    world.run_until(LIMIT, "it is safe, too", Cluster::all_safe);
}
