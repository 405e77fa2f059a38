//! A hypervisor that does not answer.

use super::{
    LIMIT, MIB,
    cluster::{Cluster, Setup},
};
use lifeboat_protocol::{Input, output::NoticeKind};
use std::time::Duration;

#[test]
fn it_is_said_once_also_right_after_the_start() {
    let mut world = Cluster::new(&Setup::new(1, 1));
    for _ in 0..3 {
        world.input(0, Input::HypervisorDown("no such socket".into()));
    }
    let said: Vec<_> = world.notices(NoticeKind::Failed);
    assert_eq!(said.len(), 1, "{said:?}");
    assert!(said[0].text.contains("no such socket"), "{said:?}");
}

/// Its small VMs come first in everybody's order, and cannot go.
#[test]
fn one_that_falls_silent_holds_up_no_other_host() {
    for is_told in [false, true] {
        let mut world = Cluster::new(&Setup::new(2, 2));
        for _ in 0..4 {
            world.add_vm(0, 100 * MIB, 0);
        }
        let others = [0; 4].map(|_| world.add_vm(1, 500 * MIB, 0));
        world.run(Duration::from_secs(10));
        world.silence(0, Duration::from_secs(600));
        world.evacuate(1);
        world.run(Duration::from_secs(1));
        if is_told {
            world.input(0, Input::HypervisorDown("no answer".into()));
        }
        let are_safe =
            |world: &Cluster| others.iter().all(|vm| world.home(*vm).is_some_and(|home| home > 1));
        let took = world.run_until(LIMIT, "the others are safe", are_safe);
        assert!(took < Duration::from_secs(if is_told { 25 } else { 60 }), "{took:?}");
    }
}
