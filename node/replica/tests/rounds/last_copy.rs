//! What a round may overwrite, and how much of a file system it may take.

use std::{io, path::Path};

use lifeboat_replica::{
    memory::Image,
    names,
    round::Task,
    simulation::Vm,
    space,
    storage::{Files, Layer},
};

use crate::{GIB, MIB};

const SIZE: u64 = 256 * MIB;

/// One disk, whose first half has data, with a recovery point.
fn protected() -> Vm {
    let mut vm = Vm::new(&[SIZE]);
    vm.disks[0].guest.write(0..SIZE / 2, 1);
    round(&mut vm).unwrap();
    vm
}

fn round(vm: &mut Vm) -> io::Result<()> {
    vm.host.now_ms.update(|it| it + 60_000);
    vm.run(Task::complete(false), GIB).map(drop)
}

/// Gives the disk as it was before.
fn rewrite(vm: &mut Vm, mib: u64, word: u64, is_tracked: bool) -> Image {
    let guest = &mut vm.disks[0].guest;
    let before = guest.contents().clone();
    guest.write(0..mib * MIB, word);
    guest.keep_bitmaps(|_| is_tracked);
    before
}

fn expect_kept(vm: &Vm, expected: &[&Image]) {
    let (storage, replica) = (&vm.host.storage, vm.target().replica());
    let mut files = storage.list(names::directory(&replica.point.unwrap().disks[0].path)).unwrap();
    files.retain(|it| it.to_string_lossy().contains(".lifeboat-kept-"));
    files.sort_by_key(|it| (it.as_os_str().len(), it.clone()));
    assert_eq!(files.len(), expected.len(), "{files:?}");
    for (file, image) in files.iter().zip(expected) {
        let kept = storage.view(&[Layer::qcow2(file)], 0..SIZE).unwrap();
        assert_eq!(kept.differing_bytes(image, 0..SIZE), 0, "{file:?}");
    }
}

#[test]
fn a_disk_is_kept_if_a_round_replaces_over_half_of_its_data() {
    for is_tracked in [true, false] {
        for (mib, word, is_kept) in [(64, 2, false), (65, 2, true), (256, 0, true), (128, 1, false)]
        {
            let mut vm = protected();
            let before = rewrite(&mut vm, mib, word, is_tracked);
            round(&mut vm).unwrap();
            expect_kept(&vm, &Vec::from_iter(is_kept.then_some(&before)));
        }
    }
}

#[test]
fn a_small_disk_is_kept_only_if_its_changes_are_unknown() {
    for is_tracked in [true, false] {
        let mut vm = Vm::new(&[SIZE]);
        rewrite(&mut vm, 8, 1, true);
        round(&mut vm).unwrap();
        let before = rewrite(&mut vm, 8, 2, is_tracked);
        round(&mut vm).unwrap();
        expect_kept(&vm, &Vec::from_iter((!is_tracked).then_some(&before)));
    }
}

#[test]
fn the_first_copy_stays_and_a_small_one_displaces_no_large_one() {
    let mut vm = protected();
    let states =
        Vec::from_iter([(128, 2), (128, 3), (256, 0), (8, 4), (8, 5)].map(|(mib, word)| {
            let before = rewrite(&mut vm, mib, word, false);
            round(&mut vm).unwrap();
            before
        }));
    expect_kept(&vm, &[&states[0], &states[2]]);
}

#[test]
fn no_power_cut_loses_the_disk_that_is_kept() {
    for steps in 0.. {
        let mut vm = protected();
        let before = rewrite(&mut vm, 256, 0, false);
        vm.host.storage.fail_after(Some(steps));
        let is_done = round(&mut vm).is_ok();
        vm.host.storage.fail_after(None);
        vm.cut_power(0);
        vm.target().resume_merge(&mut vm.target().replica()).unwrap();
        round(&mut vm).unwrap();
        expect_kept(&vm, &[&before]);
        if is_done {
            break;
        }
    }
}

#[test]
fn a_round_leaves_the_reserve_and_keeps_the_point_if_it_cannot() {
    let mut outcomes = Vec::new();
    // Beside the replica, the first needs room for its delta and its merge, and the second for the kept disk.
    for (range, word) in [(SIZE / 2..SIZE / 2 + 32 * MIB, 2), (0..SIZE, 0)] {
        for capacity in (130..290).map(|it| it * MIB) {
            let mut vm = protected();
            let (before, point_ms) = (vm.disks[0].guest.contents().clone(), vm.point_ms);
            vm.host.storage.set_capacity(Some(capacity));
            let free = |vm: &Vm| vm.host.storage.space(Path::new("/")).unwrap().free_bytes;
            let least = free(&vm).min(space::reserve(capacity));
            vm.disks[0].guest.write(range.clone(), word);
            let done = round(&mut vm);
            assert!(free(&vm) >= least, "{word} in {capacity}");
            match &done {
                Ok(()) => expect_kept(&vm, &Vec::from_iter((word == 0).then_some(&before))),
                Err(error) => {
                    assert_eq!(error.kind(), io::ErrorKind::StorageFull);
                    assert_eq!(vm.check_points(), Vec::from_iter(point_ms));
                }
            }
            outcomes.push((word, done.is_ok()));
        }
    }
    outcomes.dedup();
    assert_eq!(outcomes, [(2, false), (2, true), (0, false), (0, true)]);
}
