//! A source dies after it has closed a migration, and before it has reported the outcome.

use std::time::Duration;

use lifeboat_protocol::EvacuationId;

use super::{
    LIMIT,
    cluster::{Cluster, Setup},
    warm,
};

const SPREADS_WITHIN: Duration = Duration::from_secs(30);

/// One VM has migrated, and its source's daemon is dead. No other host has the outcome.
fn crashed_before_reporting() -> (Cluster, EvacuationId) {
    let mut world = warm(&Setup::new(1, 2), 1);
    let id = world.evacuate(0);
    let is_open =
        |world: &Cluster| (1..3).any(|host| world.node(host).arrivals().settled().count() > 0);
    world.run_until(LIMIT, "the VM has arrived", is_open);
    world.run_until(LIMIT, "the source has closed the migration", |world| !is_open(world));
    world.crash(0);
    assert!((1..3).all(|host| world.node(host).outcomes_view(id).is_empty()));
    (world, id)
}

fn assert_reported(world: &Cluster, id: EvacuationId, host: usize) {
    let outcomes = world.node(host).outcomes_view(id);
    let found: Vec<_> = outcomes.iter().map(|one| (one.vm, one.from.as_str(), one.ran)).collect();
    assert_eq!(found, [(world.vms[0], "a1", true)], "host {host}");
}

#[test]
fn the_destination_reports_it_if_the_source_stays_dead() {
    let (mut world, id) = crashed_before_reporting();
    world.run(SPREADS_WITHIN);
    (1..3).for_each(|host| assert_reported(&world, id, host));
}

#[test]
fn the_destination_reports_it_if_the_source_returns_without_its_journal() {
    let (mut world, id) = crashed_before_reporting();
    world.lose_journal(0);
    world.start(0);
    world.run(SPREADS_WITHIN);
    (0..3).for_each(|host| assert_reported(&world, id, host));
}

#[test]
fn the_figures_of_a_source_that_returns_with_its_journal_reach_every_host() {
    let (mut world, id) = crashed_before_reporting();
    world.run(SPREADS_WITHIN);
    world.start(0);
    world.run(SPREADS_WITHIN);
    let outcomes = world.node(0).outcomes_view(id);
    assert!(matches!(&outcomes[..], [one] if one.bytes_sent > 0), "{outcomes:?}");
    (1..3).for_each(|host| assert_eq!(world.node(host).outcomes_view(id), outcomes));
}
