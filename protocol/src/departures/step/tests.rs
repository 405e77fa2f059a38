//! How a departure goes on.

use super::{super::waits::MAY_FLOW_FOR, *};
use crate::{
    config::Config,
    ids::{EvacuationId, Incarnation, LinkId, NodeId},
    journal::DepartureRecord,
    message::Stage,
    vm::{Copy, Progress, RunState, sample},
};

pub(in crate::departures) fn restored_move() -> Departure {
    let vm = sample();
    let id = MoveId { vm: vm.id, source: NodeId(1), incarnation: Incarnation(1), attempt: 1 };
    let record = DepartureRecord {
        to: NodeId(2),
        link: LinkId(1),
        evacuation: EvacuationId(1),
        vm,
        decided: Decided::Open,
        start_ms: 0,
        attempts: 1,
        claimed_by: alloc::vec::Vec::new(),
        post_copy: false,
        ahead: false,
    };
    restored(Instant(0), id, record, &mut Effects::default())
}

#[test]
fn what_may_still_flow_has_tokens_until_somebody_says_that_it_is_over() {
    let mut departure = restored_move();
    assert_eq!(departure.stage(), Some(Stage::Switching));
    let over = DepartureEvent::JobEnded(Err("cancelled".into()));
    departure.happened(Instant(1), Tuning::default(), over, &mut Effects::default());
    assert_eq!(departure.stage(), None);
}

#[test]
fn what_may_still_flow_does_not_keep_its_tokens_for_ever() {
    let mut departure = restored_move();
    let (config, mut fx) = (Config::default(), Effects::default());
    for after in [MAY_FLOW_FOR / 2, MAY_FLOW_FOR * 2] {
        let now = Instant(0) + after;
        departure.tick(now, &config, true, false, Duration::ZERO, &mut fx);
        let expected = (after < MAY_FLOW_FOR).then_some(Stage::Switching);
        assert_eq!(departure.stage(), expected);
    }
}

#[test]
fn streams_without_tokens_are_closed_once_unless_the_guest_may_need_them() {
    for (failed, post_copy, expect) in [(true, false, 1), (true, true, 0), (false, false, 0)] {
        let (mut departure, mut fx) = (restored_move(), Effects::default());
        if post_copy {
            (departure.remedy, departure.vm.policy.post_copy) = (Remedy::PostCopy, true);
        }
        if failed {
            let lost = DepartureEvent::JobEnded(Err("libvirtd closed the connection".into()));
            departure.happened(Instant(1), Tuning::default(), lost, &mut fx);
        }
        for second in 1..10 {
            let now = Instant(0) + Duration::from_secs(second);
            departure.tick(now, &Config::default(), true, false, Duration::ZERO, &mut fx);
        }
        let closes = fx.now.iter().filter(|output| matches!(output, Output::CloseMove { .. }));
        assert_eq!(closes.count(), expect, "failed: {failed}, post-copy: {post_copy}");
    }
}

#[test]
fn the_last_bytes_are_counted_when_the_source_is_gone_and_change_nothing_else() {
    let mut departure = restored_move();
    let progress = Progress { sent: 900, wire: 800, ..Progress::default() };
    departure.happened(
        Instant(1),
        Tuning::default(),
        DepartureEvent::Progress(progress),
        &mut Effects::default(),
    );
    let gone = DepartureEvent::SourceGone;
    departure.happened(Instant(2), Tuning::default(), gone, &mut Effects::default());
    let before = departure.phase.clone();
    assert!(matches!(before, Phase::Gone { .. }));
    let mut fx = Effects::default();
    departure.happened(Instant(3), Tuning::default(), DepartureEvent::Sent(1000), &mut fx);
    departure.happened(Instant(4), Tuning::default(), DepartureEvent::Sent(0), &mut fx);
    departure.happened(Instant(4), Tuning::default(), DepartureEvent::Saved(300), &mut fx);
    departure.happened(Instant(5), Tuning::default(), DepartureEvent::Saved(0), &mut fx);
    assert_eq!((departure.bytes_sent(), departure.bytes_saved), (1000, 300));
    assert_eq!(departure.phase, before);
    assert!(fx.now.is_empty() && fx.after_durable.is_empty() && fx.changes.is_empty());
}

/// Its hypervisor answers nothing, and what its carrier sends is all that is known.
#[test]
fn what_is_left_of_a_paused_guest_goes_by_what_flows() {
    const MB: u64 = 1_000_000;
    let at = |milliseconds| Instant(0) + Duration::from_millis(milliseconds);
    let mut departure = restored_move();
    let (tuning, fx) = (Tuning::default(), &mut Effects::default());
    departure.phase = Phase::Moving;
    (departure.progress.sent, departure.progress.remaining) = (1, 10 * MB);
    departure.happened(at(0), tuning, DepartureEvent::GuestPaused, fx);
    let mut left = alloc::vec::Vec::new();
    for quarter in 1..=12 {
        departure.happened(at(quarter * 250), tuning, DepartureEvent::Sent(quarter * MB), fx);
        assert_eq!(departure.left_at, at(quarter * 250));
        left.push(departure.remaining() / MB);
    }
    assert_eq!(left, [9, 8, 7, 6, 5, 4, 4, 4, 4, 4, 4, 4], "it takes longer than was foreseen");
    departure.happened(at(4000), tuning, DepartureEvent::Sent(12 * MB), fx);
    assert_eq!(departure.left_at, at(3000), "nothing flowed since");
}

/// It arrived a moment ago, and the newest list is from before it was resumed.
#[test]
fn whether_a_guest_runs_is_what_is_seen_and_not_what_was_listed() {
    for (seen, expect) in [(Copy::Running, RunState::Running), (Copy::Paused, RunState::Paused)] {
        for listed in [RunState::Running, RunState::Paused] {
            let mut departure = restored_move();
            departure.vm.state = listed;
            departure.phase = Phase::Reading;
            departure.looked(Instant(1), seen, false, &mut Effects::default());
            assert_eq!(departure.vm.state, expect);
        }
    }
}

#[test]
fn the_copy_of_a_stopped_guest_is_named_unless_that_ran_on_and_is_undefined() {
    for (ran_on, copy, expect) in
        [(false, Copy::ShutOff, true), (true, Copy::ShutOff, true), (true, Copy::Absent, false)]
    {
        let mut departure = restored_move();
        departure.ran_on = ran_on;
        let (later, mut fx) = (Instant(0) + Duration::from_secs(20), Effects::default());
        departure.destination_has(Instant(1), Copy::Paused, false, &mut fx);
        departure.looked(Instant(2), copy, false, &mut fx);
        departure.watch_flow(later, BytesPerSec(1 << 30), None);
        assert_eq!((departure.is_stalled_long(later), departure.orphaned), (false, expect));
    }
}

#[test]
fn how_long_a_guest_stood_still_is_known_only_if_its_pause_was_seen_to_begin() {
    let second = Instant(0) + Duration::from_secs(1);
    let committed = |departure: &mut Departure| {
        let mut fx = Effects::default();
        departure.happened(second, Tuning::default(), DepartureEvent::SourceGone, &mut fx);
        assert_eq!(departure.paused_ms(second), fx.commits[0].paused_ms);
        fx.commits[0].paused_ms
    };
    let mut found_paused = restored_move();
    found_paused.looked(Instant(0), Copy::Switching, true, &mut Effects::default());
    assert_eq!(found_paused.stage(), Some(Stage::Switching));
    assert_eq!(committed(&mut found_paused), None);
    let mut seen = restored_move();
    seen.phase = Phase::Moving;
    seen.happened(
        Instant(0),
        Tuning::default(),
        DepartureEvent::GuestPaused,
        &mut Effects::default(),
    );
    assert_eq!(committed(&mut seen), Some(1000));
}

#[test]
fn a_move_that_does_not_begin_leaves_the_link_to_others() {
    let mut departure = restored_move();
    departure.phase = Phase::Beginning { since: Instant(0), looked_at: Instant(0) };
    let soon = Instant(0) + Duration::from_secs(1);
    assert!(!departure.hold(soon, true));
    assert_eq!(departure.stage(), Some(Stage::Moving));
    assert!(departure.hold(soon + Duration::from_secs(5), true));
    assert_eq!(departure.stage(), None);
}
