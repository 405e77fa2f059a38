//! How an arrival goes on.

use super::*;
use crate::{
    ids::{Incarnation, NodeId},
    vm::sample,
};

fn at(milliseconds: u64) -> Instant {
    Instant(0) + Duration::from_millis(milliseconds)
}

/// One that a former life of the daemon began.
fn restored(state: RunState) -> Arrival {
    let vm = Vm { state, ..sample() };
    let id = MoveId { vm: vm.id, source: NodeId(1), incarnation: Incarnation(1), attempt: 1 };
    let evacuation = EvacuationId(1);
    let record = ArrivalRecord { evacuation, vm, committed: true, definition: None, settled: None };
    Arrival::restored(at(0), id, record, &mut Effects::default())
}

fn sees(arrival: &mut Arrival, milliseconds: u64, copy: Copy) {
    let mut fx = Effects::default();
    arrival.looked(at(milliseconds), copy, true, &Config::default(), &mut fx);
    if arrival.is_ready() {
        arrival.run(at(milliseconds), &mut fx);
    }
}

#[test]
fn what_a_former_life_resumed_stood_still_for_nobody_knows_how_long() {
    let mut arrival = restored(RunState::Running);
    arrival.source_gone(at(5), Some(7000), &mut Effects::default());
    sees(&mut arrival, 10, Copy::Running);
    assert_eq!((arrival.phase, arrival.downtime_ms), (Phase::Settled, None));
}

#[test]
fn a_committed_copy_that_was_never_seen_is_lost_only_if_it_stays_absent() {
    for (later, is_lost) in [(Copy::Paused, false), (Copy::Absent, true)] {
        let mut arrival = restored(RunState::Running);
        arrival.source_gone(at(5), None, &mut Effects::default());
        sees(&mut arrival, 10, Copy::Absent);
        sees(&mut arrival, 11, Copy::Absent);
        assert!(!arrival.lost);
        sees(&mut arrival, 710, later);
        assert_eq!(arrival.lost, is_lost);
    }
}

#[test]
fn a_restarted_destination_goes_by_what_its_source_measured() {
    for (measured, expect) in [(Some(7000), Some(7095)), (None, None)] {
        let mut arrival = restored(RunState::Running);
        sees(&mut arrival, 3, Copy::Paused);
        arrival.source_gone(at(5), measured, &mut Effects::default());
        arrival.happened(at(100), ArrivalEvent::Resumed(Ok(())), &mut Effects::default());
        assert_eq!((arrival.phase, arrival.downtime_ms), (Phase::Settled, expect));
    }
}

#[test]
fn the_wait_for_a_sync_after_the_resume_is_no_downtime() {
    let mut arrival = restored(RunState::Running);
    sees(&mut arrival, 3, Copy::Paused);
    arrival.source_gone(at(5), Some(200), &mut Effects::default());
    arrival.resumed_at = Some(at(25));
    arrival.happened(at(900), ArrivalEvent::Resumed(Ok(())), &mut Effects::default());
    assert_eq!((arrival.phase, arrival.downtime_ms), (Phase::Settled, Some(220)));
}

#[test]
fn what_does_not_run_does_not_stand_still() {
    let mut arrival = restored(RunState::Paused);
    arrival.source_gone(at(5), Some(7000), &mut Effects::default());
    sees(&mut arrival, 10, Copy::Paused);
    assert_eq!((arrival.phase, arrival.downtime_ms), (Phase::Settled, None));
}
