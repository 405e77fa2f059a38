//! The checkers themselves: each is seen to object to a planted bug.

use super::{LIMIT, cluster::Setup, warm};
use crate::r#virtual::{Place, checks::Check};
use lifeboat_protocol::{
    Incarnation, Input,
    message::{Heartbeat, Message},
    tokens::{Entry, Table},
    wire,
};
use std::time::Duration;

#[test]
fn conservation_objects_to_a_grant_given_twice() {
    let mut world = warm(&Setup::new(2, 2), 4);
    world.evacuate(0);
    world.run_until(LIMIT, "all tokens are out", |world| {
        world.node(0).usable_tokens(world.local(0), world.link)
            + world.node(1).usable_tokens(world.local(1), world.link)
            == 1000
    });
    world.tolerate(&[Check::Conservation]);
    // An issuer that gives the second host what the first one has, in the name of every slice.
    let last = world.heartbeats(1);
    let forged = Message::Heartbeat(Heartbeat {
        incarnation: Incarnation(1),
        number: 1_000_000,
        leaving: false,
        echoes: Vec::new(),
        host: Default::default(),
        arriving: Vec::new(),
        links: Vec::new(),
        queue: Default::default(),
        tables: vec![Table {
            link: world.link,
            version: 1_000_000,
            slices: (1 << 40) - 1,
            entries: [0, 1]
                .map(|host| Entry {
                    sender: world.hosts[host].id,
                    incarnation: Incarnation(1),
                    answering: if host == 0 { world.heartbeats(0) } else { last },
                    tokens: 1000,
                })
                .to_vec(),
        }],
        accepted: Vec::new(),
        capacities: Vec::new(),
        evacuations: Vec::new(),
    });
    let from = world.hosts[2].id;
    for to in [0, 1] {
        world.input(to, Input::Received { from, bytes: wire::encode(&forged) });
    }
    world.run(Duration::from_millis(10));
    assert!(world.violated(Check::Conservation), "{}", world.describe());
}

#[test]
fn a_vm_that_runs_before_the_commit_is_seen_to_run_twice() {
    let mut world = warm(&Setup::new(1, 1), 1);
    world.evacuate(0);
    let vm = world.vms[0];
    world.run_until(LIMIT, "its copy is complete", |world| world.switchover(vm) == Some(true));
    world.turn(1, vm, Place::Arrived, Place::Running);
    world.tolerate(&[Check::RunsTwice]);
    // The acknowledgement is lost, so the source resumes the guest.
    world.cut(&[0], &[1]);
    world.run(Duration::from_secs(3));
    assert!(world.violated(Check::RunsTwice), "{}", world.describe());
}

#[test]
fn a_vm_that_vanishes_is_missed() {
    let mut world = warm(&Setup::new(1, 1), 1);
    let vm = world.vms[0];
    world.tolerate(&[Check::Lost]);
    world.remove(0, vm);
    world.run(Duration::from_millis(100));
    assert!(world.violated(Check::Lost));
}

#[test]
fn memory_given_twice_is_seen() {
    let mut world = warm(&Setup::new(1, 1), 1);
    world.tolerate(&[Check::Reservation]);
    world.hosts[0].hypervisor.memory = 1;
    world.input(0, Input::Wake);
    assert!(world.violated(Check::Reservation));
}

#[test]
fn the_same_seed_leads_to_the_same_end() {
    let run = || {
        let mut world = warm(&Setup::new(2, 2).lossy(5), 4);
        world.evacuate(0);
        world.run(Duration::from_secs(12));
        (world.hash(), world.describe())
    };
    assert_eq!(run(), run());
}
