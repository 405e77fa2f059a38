//! A journal on a full disk, or on one that hangs: nothing begins there, everybody knows why, and what
//! has begun goes on.

use super::{
    LIMIT, MIB,
    cluster::{Cluster, Setup},
    finish,
};
use crate::r#virtual::{Place, execute::DISK_FULL};
use lifeboat_protocol::{
    Input, SiteId,
    message::{Hindrance, InventoryVm, VmState},
    output::NoticeKind,
    plan::Terms,
};
use std::time::Duration;

const A1: usize = 0;
const A2: usize = 1;
const B1: usize = 2;
const B2: usize = 3;

const HANGS: &str = "a write has been pending for 5 s";

/// Two VMs on the first of two hosts that are to be emptied and one on the second, some seconds old.
fn three_vms() -> Cluster {
    let mut world = Cluster::new(&Setup::new(2, 2));
    for (host, memory) in [(A1, 256), (A1, 320), (A2, 4096)] {
        world.add_vm(host, memory * MIB, 0);
    }
    world.run(Duration::from_secs(10));
    world
}

/// What `host` lists of the VMs on `on`.
fn listed(world: &Cluster, host: usize, on: usize) -> Vec<InventoryVm> {
    let listed = world.node(host).vms_view(world.local(host)).into_iter();
    listed.filter(|one| one.host == world.hosts[on].name).map(|one| one.vm).collect()
}

/// Whether `host` says in its own words of `of` that its journal cannot be written.
fn knows(world: &Cluster, host: usize, of: usize) -> bool {
    let nodes = world.node(host).nodes_view(world.local(host));
    let of = &world.hosts[of].name;
    nodes.iter().any(|one| {
        one.name == *of && one.host.is_some_and(|host| host.hindrance == Some(Hindrance::Journal))
    })
}

#[track_caller]
fn assert_journal_failed(reasons: &[String], cause: &str) {
    let [why] = reasons else { panic!("{reasons:?}") };
    assert!(why.starts_with(cause) && why.ends_with("[journal-failed]"), "{why}");
}

#[test]
fn at_a_source_its_vms_wait_and_the_link_is_the_others() {
    let mut world = three_vms();
    world.fill_disk(A1);
    world.evacuate(B1);
    world.run(Duration::from_secs(2));
    for host in [A1, A2, B1, B2] {
        assert!(knows(&world, host, A1), "{host}");
        let waiting = listed(&world, host, A1);
        assert_eq!(waiting.len(), 2, "{waiting:?}");
        for one in waiting {
            assert_eq!(one.state, VmState::Queued, "{host}");
            assert_journal_failed(
                &one.reasons,
                &format!("the journal of a1 cannot be written: {DISK_FULL}"),
            );
        }
    }
    let tokens = |world: &Cluster, host: usize| {
        world.node(host).usable_tokens(world.local(host), world.link)
    };
    for _ in 0..100 {
        world.run(Duration::from_millis(100));
        assert_eq!(tokens(&world, A1), 0);
        let out: Vec<_> = world.node(A1).departures().all().collect();
        assert!(out.is_empty(), "{out:?}");
    }
    assert!(tokens(&world, A2) > 900, "{}", tokens(&world, A2));
    for host in [B1, B2] {
        let come: Vec<_> = world.node(host).arrivals().all().map(|one| one.id.source).collect();
        assert!(!come.contains(&world.hosts[A1].id), "no room is kept for what does not come");
    }
    let said: Vec<&str> = world.notices_of(A1).iter().map(|one| one.text.as_str()).collect();
    assert!(!said.iter().any(|text| text.contains("started migrating")), "{said:#?}");
    assert!(!said.iter().any(|text| text.contains("did not confirm the start")), "{said:#?}");
    let terms = Terms {
        from_sites: vec![SiteId::of("here")],
        to: vec![SiteId::of("there")],
        ..Terms::default()
    };
    let plan = world.node(B1).plan(world.local(B1), &terms);
    let cannot: Vec<&str> =
        plan.vms.iter().filter(|one| one.to.is_none()).map(|one| one.reasons[0].as_str()).collect();
    assert_eq!(cannot.len(), 2);
    for reason in cannot {
        assert!(reason.ends_with("[journal-failed]"), "{reason}");
        assert!(reason.contains("a1") && reason.contains(DISK_FULL), "{reason}");
    }
    let view = world.node(B1).evacuations_view(world.local(B1)).pop().expect("one is known");
    assert_eq!((view.vms_left, view.stuck, view.done), (1, 2, false));
    world.empty_disk(A1);
    finish(&mut world);
    assert!(!knows(&world, B1, A1));
}

#[test]
fn what_has_begun_goes_on() {
    let mut world = three_vms();
    world.evacuate(B1);
    let begun = |world: &Cluster| {
        let place = |host: usize| world.hosts[host].hypervisor.place(world.vms[0]);
        [B1, B2].iter().any(|host| place(*host) == Some(Place::Incoming))
    };
    world.run_until(LIMIT, "the first one is under way", begun);
    world.fill_disk(A1);
    world.run_until(LIMIT, "it has arrived", |world| {
        world
            .places(world.vms[0])
            .iter()
            .any(|(host, place)| *host >= B1 && *place == Place::Running)
    });
    world.run(Duration::from_secs(20));
    // The migration stays open until its source can journal that it has given up its seat.
    let first = listed(&world, A2, A1).into_iter().find(|one| one.vm.id == world.vms[0]);
    assert_journal_failed(&first.expect("it is listed").reasons, "it has arrived at b");
    assert_eq!(world.home(world.vms[1]), Some(A1), "the second one does not begin");
    world.empty_disk(A1);
    finish(&mut world);
}

#[test]
fn a_destination_refuses_with_the_reason_and_another_one_takes_its_part() {
    let mut world = three_vms();
    world.fill_disk(B1);
    world.evacuate(B2);
    world.run(Duration::from_secs(2));
    assert!(knows(&world, A1, B1));
    finish(&mut world);
    let homes: Vec<Option<usize>> = world.vms.iter().map(|vm| world.home(*vm)).collect();
    assert_eq!(homes, [Some(B2); 3]);
    world.empty_disk(B1);
    world.run(Duration::from_secs(2));
    assert!(!knows(&world, A1, B1));
}

#[test]
fn where_no_destination_has_a_journal_it_is_said_so() {
    let mut world = three_vms();
    for host in [B1, B2] {
        world.fill_disk(host);
    }
    world.evacuate(B2);
    world.run(Duration::from_secs(8));
    for one in listed(&world, A2, A1) {
        let why = one.reasons.join("; ");
        assert!(why.contains("each of b1, b2: its journal cannot be written"), "{why}");
    }
    for host in [B1, B2] {
        assert_eq!(world.node(host).arrivals().all().count(), 0, "no room is kept");
    }
    let refused = world.notices(NoticeKind::Failed).into_iter().map(|one| one.text.as_str());
    let expect = format!("the journal of b1 cannot be written: {DISK_FULL}");
    let refused: Vec<&str> = refused.collect();
    assert!(!refused.iter().any(|text| text.contains("does not answer")), "{refused:#?}");
    assert!(
        refused
            .iter()
            .all(|text| !text.contains("refused") || text.contains(&expect) || text.contains("b2")),
        "{refused:#?}"
    );
    for host in [B1, B2] {
        world.empty_disk(host);
    }
    finish(&mut world);
}

/// Runs until `host` knows of an evacuation, which it has written down by then, and fills its disk.
fn fill_once_it_knows(world: &mut Cluster, host: usize) {
    let id = world.evacuate(B2);
    world.run_until(LIMIT, "it knows", |world| world.node(host).knows_of(id));
    world.run(Duration::from_millis(2));
    world.fill_disk(host);
}

fn has_begun(world: &Cluster) -> bool {
    world.node(A1).departures().all().any(|one| one.begun())
}

/// Runs the world of `make` until just before a1 journals the order for its first migration. Its offer is durable then.
fn just_before_the_order(make: fn() -> Cluster) -> Cluster {
    let took = make().run_until(LIMIT, "it begins", has_begun);
    let mut world = make();
    world.run(took - Duration::from_micros(1));
    world
}

/// Only a1 reaches the safe site, and has just asked for room there.
fn asked_for_room() -> Cluster {
    let mut world = three_vms();
    // Its other records are written before anything can start.
    world.cut(&[A1, A2], &[B1, B2]);
    world.evacuate(A1);
    world.run(Duration::from_secs(1));
    world.heal();
    world.cut(&[A2], &[B1, B2]);
    let from_a1 = |world: &Cluster, host: usize| {
        world.node(host).arrivals().all().any(|one| one.id.source == world.hosts[A1].id)
    };
    world.run_until(LIMIT, "it asks for room", |world| from_a1(world, B1) || from_a1(world, B2));
    world
}

#[test]
fn an_offer_that_waits_for_the_journal_is_taken_back() {
    let mut world = asked_for_room();
    world.fill_disk(A1);
    assert_taken_back(world);
}

#[test]
fn an_order_that_waits_for_the_journal_is_taken_back() {
    let mut world = just_before_the_order(asked_for_room);
    world.fill_disk(A1);
    world.run_until(LIMIT, "the order waits", has_begun);
    assert_taken_back(world);
}

#[track_caller]
fn assert_taken_back(mut world: Cluster) {
    let said: Vec<&str> = world.notices_of(A1).iter().map(|one| one.text.as_str()).collect();
    assert!(!said.iter().any(|text| text.contains("started migrating")), "{said:#?}");
    world.run(Duration::from_secs(2));
    assert_eq!(world.node(A1).departures().all().count(), 0);
    for host in [B1, B2] {
        let free = |one: &lifeboat_protocol::arrivals::Arrival| one.id.source != world.hosts[A1].id;
        assert!(world.node(host).arrivals().all().all(free), "room is kept on {host}");
    }
    world.heal();
    world.empty_disk(A1);
    finish(&mut world);
    let failed = world.notices(NoticeKind::Failed);
    assert!(failed.iter().all(|one| one.text.contains("is blocked")), "{failed:#?}");
}

#[test]
fn room_that_waits_for_the_journal_is_refused_with_the_reason() {
    let mut world = three_vms();
    fill_once_it_knows(&mut world, B1);
    finish(&mut world);
    let failed = world.notices(NoticeKind::Failed);
    let expect =
        format!("the destination refused: the journal of b1 cannot be written: {DISK_FULL}");
    assert!(!failed.is_empty(), "nobody asked b1");
    assert!(failed.iter().all(|one| one.text.contains(&expect)), "{failed:#?}");
    assert_eq!(world.node(B1).arrivals().all().count(), 0);
}

/// Runs until `host` knows of an evacuation, which it has written down by then, and lets its disk hang.
fn hang_once_it_knows(world: &mut Cluster, host: usize) {
    let id = world.evacuate(B2);
    world.run_until(LIMIT, "it knows", |world| world.node(host).knows_of(id));
    world.run(Duration::from_millis(2));
    world.hang_disk(host);
}

#[test]
fn a_source_whose_disk_hangs_says_so_and_gives_back_what_waits() {
    let mut world = just_before_the_order(|| {
        let mut world = three_vms();
        world.evacuate(B2);
        world
    });
    world.hang_disk(A1);
    world.run_until(LIMIT, "the order waits", has_begun);
    world.run(Duration::from_secs(7));
    assert_eq!(world.node(A1).departures().all().count(), 0);
    for host in [A1, A2, B1, B2] {
        assert!(knows(&world, host, A1), "{host}");
        for one in listed(&world, host, A1) {
            let expect = format!("the journal of a1 cannot be written: {HANGS}");
            assert_journal_failed(&one.reasons, &expect);
        }
    }
    let tokens = world.node(A2).usable_tokens(world.local(A2), world.link);
    assert!(tokens > 900, "{tokens}");
    world.run(Duration::from_secs(30));
    let said: Vec<&str> = world.notices_of(A1).iter().map(|one| one.text.as_str()).collect();
    assert!(!said.iter().any(|text| text.contains("started migrating")), "{said:#?}");
    assert!(!said.iter().any(|text| text.contains("did not confirm the start")), "{said:#?}");
    assert!(said.iter().any(|text| text.contains(HANGS)), "{said:#?}");
    world.empty_disk(A1);
    world.run_until(LIMIT, "all are safe", Cluster::all_safe);
    assert!(!knows(&world, B1, A1));
}

#[test]
fn a_destination_whose_disk_hangs_refuses_with_the_reason() {
    let mut world = three_vms();
    hang_once_it_knows(&mut world, B1);
    world.run_until(LIMIT, "all are safe", Cluster::all_safe);
    assert!(knows(&world, A1, B1));
    let failed = world.notices(NoticeKind::Failed);
    let expect = format!("the destination refused: the journal of b1 cannot be written: {HANGS}");
    assert!(failed.iter().any(|one| one.text.contains(&expect)), "{failed:#?}");
    assert_eq!(world.node(B1).arrivals().all().count(), 0);
}

#[test]
fn a_daemon_that_stood_still_does_not_blame_its_journal() {
    let mut world = three_vms();
    let id = world.evacuate(B2);
    world.run_until(LIMIT, "it has written it", |world| world.node(A1).knows_of(id));
    world.freeze(A1, Duration::from_secs(8));
    // It hears that its journal has written only after it has looked at its clock.
    world.input(A1, Input::Wake);
    world.run(Duration::from_secs(10));
    for host in [A1, B1] {
        assert!(!knows(&world, host, A1), "{host}");
    }
    let said: Vec<&str> = world.notices_of(A1).iter().map(|one| one.text.as_str()).collect();
    assert!(!said.iter().any(|text| text.contains("journal")), "{said:#?}");
    finish(&mut world);
}
