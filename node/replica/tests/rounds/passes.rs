//! When a round pauses, and where the next one continues.

use std::time::Duration;

use lifeboat_replica::{
    round::{HOLD, Outcome, SLICE, Task},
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
fn until_point(vm: &mut Vm, rate: u64, mut write: impl FnMut(&mut Vm, u64)) -> Vec<Duration> {
    let (mut session, mut all) = (Session::default(), Vec::new());
    session.request(false);
    while session.is_requested() {
        assert!(all.len() < 10_000, "it never makes a recovery point");
        write(vm, all.len() as u64 + 2);
        let (ticket, task) = session.begin_round(0, &Facts::new(HOLD, None, &vm.verification), 1);
        let (outcome, duration) = vm.run(task, rate).unwrap();
        session.end_round(0, ticket, Some(&outcome));
        all.push(duration);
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
fn a_round_that_can_end_soon_keeps_its_capture() {
    let mut vm = copied(&[GIB]);
    let rounds = until_point(&mut vm, RATE, |vm, step| vm.disks[0].guest.write(0..GIB, step));
    assert!(rounds.len() == 1 && rounds[0] > SLICE, "{rounds:?}");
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
    let mut vm = copied(&[8 * GIB]);
    vm.rot(0, 4 * GIB..4 * GIB + 4096, 5);
    vm.verification.restart();
    let mut task = pausing();
    (task.only_verifies, task.verify_bytes, task.verify_within) = (true, u64::MAX, SLICE);
    let outcomes = [(); 3].map(|()| vm.run(task.clone(), RATE).unwrap().0);
    let brief = |it: Outcome| (it.is_point, it.is_behind, it.repaired_bytes, it.verdict);
    assert_eq!(
        outcomes.map(brief),
        [(false, false, 0, None), (true, false, 4096, None), (false, false, 0, Some(4096))]
    );
    assert_eq!((vm.read_bytes, vm.disks[0].is_rotten), (8 * GIB, false));
}
