//! When a round pauses, and where the next one continues.

use std::time::Duration;

use lifeboat_replica::{
    round::{HOLD, Outcome, READS_FOR, SLICE, Task},
    session::{Facts, Session},
    simulation::Vm,
};

use crate::{GIB, MIB};

const RATE: u64 = 10 * MIB;

fn full(sizes: &[u64]) -> Vm {
    let mut vm = Vm::new(sizes);
    vm.disks.iter_mut().zip(sizes).for_each(|(disk, size)| disk.guest.write(0..*size, 1));
    vm
}

fn copied(sizes: &[u64]) -> Vm {
    let mut vm = full(sizes);
    assert!(vm.run(Task::complete(false), RATE).unwrap().0.is_point);
    vm.read_bytes = 0;
    vm
}

fn pausing() -> Task {
    let mut task = Task::default();
    task.may_pause = true;
    task
}

/// The durations of the rounds up to a recovery point. `write` runs before each.
fn until_point(vm: &mut Vm, rate: u64, write: impl FnMut(&mut Vm, u64)) -> Vec<Duration> {
    rounds(&mut Session::default(), vm, rate, write).into_iter().map(|it| it.1).collect()
}

fn longest_capture(rounds: &[(Outcome, Duration)]) -> Duration {
    Duration::from_millis(rounds.iter().map(|it| it.0.capture_ms).max().unwrap())
}

fn rounds(
    session: &mut Session,
    vm: &mut Vm,
    rate: u64,
    mut write: impl FnMut(&mut Vm, u64),
) -> Vec<(Outcome, Duration)> {
    let mut all = Vec::new();
    session.request(false);
    while session.is_requested() {
        assert!(all.len() < 10_000, "it never makes a recovery point");
        write(vm, all.len() as u64 + 2);
        let (ticket, task) = session.begin_round(0, &Facts::new(HOLD, None, &vm.verification), 1);
        let (outcome, duration) = vm.run(task, rate).unwrap();
        session.end_round(0, ticket, Some(&outcome));
        all.push((outcome, duration));
    }
    all
}

#[test]
fn a_first_copy_reads_its_disk_once_in_short_rounds_on_any_link() {
    for (size, rate) in [(64 * MIB, MIB / 4), (4 * GIB, RATE), (64 * GIB, 1000 * MIB)] {
        let mut vm = full(&[size, size / 2]);
        let rounds = until_point(&mut vm, rate, |_, _| {});
        assert_eq!(vm.read_bytes, size + size / 2);
        assert!(
            rounds.len() > 5 && rounds.iter().all(|it| *it < 2 * SLICE + SLICE / 4),
            "{rounds:?}"
        );
    }
}

#[test]
fn writes_behind_the_cursor_reach_the_first_point() {
    let mut vm = full(&[GIB]);
    until_point(&mut vm, RATE, |vm, step| {
        vm.disks[0].guest.write(step * MIB..(step + 1) * MIB, step)
    });
    assert!(vm.read_bytes < GIB + 16 * MIB);
}

#[test]
fn a_round_that_can_end_soon_goes_on_without_its_capture() {
    let (mut vm, session) = (copied(&[GIB]), &mut Session::default());
    let all = rounds(session, &mut vm, RATE, |vm, step| vm.disks[0].guest.write(0..GIB / 2, step));
    assert!(all.len() == 1 && all[0].1 > SLICE, "{all:?}");
    assert!(longest_capture(&all) < READS_FOR);
}

#[test]
fn no_capture_waits_for_the_link_whatever_room_there_is() {
    for buffer_bytes in [None, Some(16 * MIB)] {
        let (mut vm, session) = (full(&[2 * GIB, GIB]), &mut Session::default());
        vm.buffer_bytes = buffer_bytes;
        let mut all = rounds(session, &mut vm, RATE, |_, _| {});
        vm.disks[0].guest.write(0..2 * GIB, 9);
        all.extend(rounds(session, &mut vm, RATE, |vm, it| vm.disks[1].guest.write(0..MIB, it)));
        assert!(longest_capture(&all) < READS_FOR + Duration::from_millis(100));
        assert_eq!(session.long_capture(0), None);
    }
}

#[test]
fn a_pass_on_a_slow_link_reads_little_more_than_it_sends() {
    let (mut vm, session) = (full(&[2 * GIB]), &mut Session::default());
    let all = rounds(session, &mut vm, MIB, |_, _| {});
    let read_ms: u64 = all.iter().map(|it| it.0.capture_ms).sum();
    assert!(read_ms < 20_000, "the disk reads in 10 s, but was held for {read_ms} ms");
}

#[test]
fn a_guest_that_outwrites_the_link_is_held_for_the_read_and_only_without_room_for_the_transfer() {
    for (buffer_bytes, seconds) in [(None, 20..21), (Some(GIB), 400..420)] {
        let (mut vm, session) = (copied(&[4 * GIB]), &mut Session::default());
        vm.buffer_bytes = buffer_bytes;
        rounds(session, &mut vm, RATE, |vm, step| vm.disks[0].guest.write(0..4 * GIB, step));
        let reported = session.long_capture(0).unwrap().as_secs();
        assert!(seconds.contains(&reported), "{reported}");
    }
}

#[test]
fn a_backlog_is_sent_in_short_rounds() {
    let mut vm = copied(&[8 * GIB; 4]);
    vm.disks.iter_mut().for_each(|it| it.guest.write(0..8 * GIB, 9));
    let rounds = until_point(&mut vm, RATE, |vm, step| vm.disks[0].guest.write(0..MIB, step));
    assert!(rounds.iter().all(|it| *it < 2 * SLICE), "{:?}", rounds.iter().max());
    assert!(vm.read_bytes < 32 * GIB + 16 * MIB);
}

#[test]
fn a_guest_that_writes_faster_than_the_link_still_gets_a_point() {
    let mut vm = copied(&[4 * GIB; 2]);
    let rewrite =
        |vm: &mut Vm, step| vm.disks.iter_mut().for_each(|it| it.guest.write(0..4 * GIB, step));
    assert!(until_point(&mut vm, RATE, rewrite).pop() > Some(HOLD));
}

#[test]
fn a_disk_without_tracking_is_read_only_in_the_round_that_makes_the_point() {
    let mut vm = full(&[256 * MIB, GIB]);
    vm.disks[0].is_tracked = false;
    until_point(&mut vm, RATE, |vm, step| vm.disks[0].guest.write(0..MIB, step));
    assert_eq!(vm.read_bytes, GIB + 256 * MIB);
}

#[test]
fn a_migration_completes_a_first_copy_without_reading_it_again() {
    let mut vm = full(&[GIB]);
    assert!(vm.run(pausing(), RATE).unwrap().0.is_behind);
    vm.disks[0].guest.write(0..MIB, 2);
    assert!(vm.run(Task::complete(false), RATE).unwrap().0.is_point);
    assert_eq!(vm.read_bytes, GIB + MIB);
}

#[test]
fn a_lost_bitmap_restarts_the_pass_and_sends_nothing_twice() {
    let mut vm = full(&[GIB]);
    let sent = vm.run(pausing(), RATE).unwrap().0.totals.sent_bytes;
    vm.disks[0].guest.write(0..MIB, 2);
    vm.disks[0].guest.keep_bitmaps(|_| false);
    assert_eq!(vm.run(Task::complete(false), RATE).unwrap().0.totals.sent_bytes, GIB - sent + MIB);
}

#[test]
fn trimmed_ranges_are_not_read_and_a_lost_end_is_noticed() {
    let mut vm = copied(&[GIB]);
    vm.disks[0].guest.write(MIB..100 * MIB, 0);
    vm.disks[0].guest.cut_off(500 * MIB);
    vm.disks[0].guest.write(GIB - MIB..GIB, 2);
    assert!(vm.run(pausing(), RATE).unwrap().0.is_point);
    assert_eq!(vm.read_bytes, MIB);
}

#[test]
fn a_verification_continues_from_its_cursor_and_makes_a_point_only_for_a_repair() {
    let mut vm = copied(&[1500 * MIB]);
    vm.rot(0, GIB..GIB + 4096, 5);
    vm.verification.restart();
    let mut task = pausing();
    (task.only_verifies, task.verify_bytes, task.verify_within) = (true, u64::MAX, SLICE);
    let outcomes = [(); 3].map(|()| vm.run(task.clone(), RATE).unwrap().0);
    let brief = |it: Outcome| (it.is_point, it.is_behind, it.repaired_bytes, it.verdict);
    assert_eq!(
        outcomes.map(brief),
        [(false, false, 0, None), (true, false, 4096, None), (false, false, 0, Some(4096))]
    );
    assert_eq!((vm.read_bytes, vm.disks[0].is_rotten), (1500 * MIB, false));
}
