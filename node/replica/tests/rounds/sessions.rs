//! When rounds and checks are due.

use std::time::Duration;

use lifeboat_replica::{
    memory::GuestDisk,
    position::Position,
    round::{Outcome, Round, Start, Task},
    session::{Facts, Next, Session},
    verification::Verification,
};

use crate::MIB;

const EVERY: Duration = Duration::from_secs(5);
const DUE: Next = Next::Round(Duration::ZERO);

fn verified() -> Verification {
    let mut verification = Verification::default();
    verification.note(0, [].into_iter(), &mut Outcome::default());
    verification
}

fn round(session: &mut Session, now_ms: u64, facts: &Facts<'_>, is_point: bool) -> Task {
    let ((ticket, task), mut outcome) = (session.begin_round(now_ms, facts, 4), Outcome::default());
    (outcome.is_point, outcome.is_behind) = (is_point, !is_point);
    session.end_round(now_ms, ticket, Some(&outcome));
    task
}

#[test]
fn an_unchanged_vm_stays_current_without_a_round_for_an_hour() {
    let (mut session, verification) = (Session::default(), verified());
    let facts = Facts::new(EVERY, Some(0), &verification);
    for now_ms in (5_000..3_600_000).step_by(5_000) {
        assert_eq!(session.poll(now_ms - 1000, &facts), Next::Wait(Duration::from_secs(1)));
        assert_eq!(session.poll(now_ms, &facts), Next::Check);
        session.begin_check();
        assert!(matches!(session.poll(now_ms, &facts), Next::Wait(_)));
        session.end_check(0, Some(now_ms));
        assert_eq!(session.age(now_ms, &facts), Some(Duration::ZERO));
    }
    assert_eq!(session.poll(3_600_000, &facts), DUE);
}

#[test]
fn a_failed_check_makes_a_round_due_and_leaves_the_age() {
    let (mut session, verification) = (Session::default(), verified());
    let facts = Facts::new(EVERY, Some(0), &verification);
    session.begin_check();
    session.end_check(0, None);
    assert_eq!((session.poll(5_000, &facts), session.age(5_000, &facts)), (DUE, Some(EVERY)));
}

#[test]
fn a_clock_that_was_set_back_stops_no_round() {
    let (mut session, verification) = (Session::default(), verified());
    let facts = Facts::new(EVERY, Some(0), &verification);
    session.end_check(0, Some(900_000));
    assert_eq!(session.poll(10_000, &facts), DUE);
}

#[test]
fn a_paused_round_goes_to_the_end_of_the_queue_and_a_request_waits_for_the_point() {
    let (mut session, verification) = (Session::default(), verified());
    let facts = Facts::new(EVERY, Some(0), &verification);
    session.request(false);
    assert_eq!([0, 5_000].map(|at| session.poll(at, &facts)), [DUE, Next::Round(EVERY)]);
    round(&mut session, 6_000, &facts, false);
    assert_eq!((session.poll(6_000, &facts), session.is_requested()), (DUE, true));
    round(&mut session, 7_000, &facts, true);
    assert!(!session.is_requested() && !session.is_behind());
}

#[test]
fn a_guest_is_frozen_once_in_five_minutes_and_on_request() {
    let (mut session, verification, mut frozen_s) = (Session::default(), verified(), Vec::new());
    for second in (5..700).step_by(5) {
        if second == 400 {
            session.request(false);
        }
        let facts = Facts::new(EVERY, Some((second - 5) * 1000), &verification);
        if !round(&mut session, second * 1000, &facts, true).skips_freeze {
            frozen_s.push(second);
        }
    }
    assert_eq!(frozen_s, [5, 300, 400, 600]);
}

#[test]
fn verification_shares_one_rate_and_delays_no_requested_point() {
    let (mut session, never, mut bytes) = (Session::default(), Verification::default(), 0);
    for second in (0..=1000).step_by(5) {
        let facts = Facts::new(EVERY, Some(second * 1000), &never);
        if session.poll(second * 1000, &facts) == DUE {
            let task = round(&mut session, second * 1000, &facts, true);
            assert!(task.only_verifies && task.verify_within < EVERY);
            bytes += task.verify_bytes;
        }
    }
    assert_eq!(bytes, 1000 * 16 * MIB / 4);
    session.request(false);
    let facts = Facts::new(EVERY, Some(0), &never);
    assert_eq!(round(&mut session, 2_000_000, &facts, true).verify_bytes, 0);
}

#[test]
fn the_time_left_follows_the_recent_rate() {
    let (mut session, verification) = (Session::default(), verified());
    round(&mut session, 0, &Facts::new(EVERY, None, &verification), false);
    let mut left = 10_000 * MIB;
    for second in 0..=600 {
        left -= if second <= 300 { 10 * MIB } else { MIB };
        session.note_left(second * 1000, left);
        assert_eq!(session.time_left(second * 1000, left).is_some(), second >= 5);
    }
    assert_eq!(session.time_left(600_000, left), Some(Duration::from_secs(left / MIB)));
}

#[test]
fn a_verification_that_keeps_failing_stops_no_recovery_point() {
    let (mut session, mut verification) = (Session::default(), verified());
    session.request(true);
    verification.restart();
    let facts = Facts::new(EVERY, Some(0), &verification);
    for _ in 0..3 {
        let (ticket, task) = session.begin_round(0, &facts, 1);
        assert!(task.verify_bytes > 0);
        session.end_round(0, ticket, None);
        let task = round(&mut session, 0, &facts, true);
        assert!(task.verify_bytes == 0 && !task.only_verifies);
    }
}

#[test]
fn a_disk_whose_changes_can_never_be_read_gets_one_long_round() {
    let (mut session, verification) = (Session::default(), verified());
    let (facts, mut guest) = (Facts::new(EVERY, Some(0), &verification), GuestDisk::new(64 * MIB));
    let mut pauses = Vec::new();
    for lineage in 1..=3 {
        let (ticket, task) = session.begin_round(0, &facts, 1);
        pauses.push(task.may_pause);
        let starts = [Start::choose([Position::at(lineage)], &[lineage])];
        let round =
            Round::begin(lineage + 1, task, &starts, &mut [guest.capture(Some(lineage + 1))]);
        guest.keep_bitmaps(|_| false);
        session.end_round(0, ticket, Some(&round.unwrap().finish()));
    }
    assert_eq!(pauses, [true, true, false]);
}
