//! A starved daemon or a congested link does not make live hosts look unreachable.

use std::time::Duration;

use super::{
    cluster::{Cluster, Setup},
    finish, warm,
};
use crate::r#virtual::SECOND;
use lifeboat_protocol::output::NoticeKind;

fn reported_unreachable(world: &Cluster, at: usize) -> Vec<&str> {
    let members = world.notices_of(at).iter().filter(|one| one.kind == NoticeKind::Member);
    members.map(|one| one.text.as_str()).filter(|text| text.contains("unreachable")).collect()
}

#[test]
fn a_daemon_that_was_frozen_does_not_blame_the_others() {
    for frozen in 0..8 {
        let mut world = warm(&Setup::new(4, 4), 0);
        world.freeze(frozen, Duration::from_secs(20));
        world.run(Duration::from_secs(30));
        assert_eq!(reported_unreachable(&world, frozen), [""; 0], "host {frozen}");
    }
}

#[test]
fn daemons_that_run_every_few_seconds_stay_reachable() {
    let mut world = warm(&Setup::new(4, 4), 8);
    world.evacuate(0);
    for round in 0..160 {
        world.freeze(round % 8, Duration::from_millis(1900));
        world.run(Duration::from_millis(250));
    }
    finish(&mut world);
    (0..8).for_each(|host| assert_eq!(reported_unreachable(&world, host), [""; 0], "host {host}"));
}

#[test]
fn late_and_lost_messages_make_nobody_unreachable() {
    for seed in 0..5 {
        let setup = Setup { seed, jitter: 3 * SECOND / 2, loss_permille: 100, ..Setup::new(4, 4) };
        let mut world = warm(&setup, 0);
        world.run(Duration::from_secs(120));
        (0..8).for_each(|at| assert_eq!(reported_unreachable(&world, at), [""; 0], "seed {seed}"));
    }
}
