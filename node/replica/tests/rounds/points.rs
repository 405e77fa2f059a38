//! Seeded runs of a replica's host: rounds, recoveries and changes of the disks, with power cuts at any step.

use std::{collections::BTreeSet, io, path::Path};

use lifeboat_replica::{
    disks::Disk as _,
    names,
    round::Task,
    simulation::{Disk, Vm},
    storage::{Files, Images, Layer},
    target::{Held, Item, Layered, ReplicaHost},
};

use crate::{GIB, MIB, Random};

const MINUTE_MS: u64 = 60_000;

struct Site {
    vm: Vm,
    random: Random,
    /// The points that must still be listed. `None` if the retention or the space may remove some.
    kept: Option<BTreeSet<u64>>,
    /// What has happened at least once.
    seen: BTreeSet<&'static str>,
}

impl Site {
    /// Repeats `work` after each power cut. False if the disk is full.
    fn persist(&mut self, mut work: impl FnMut(&mut Vm) -> io::Result<()>) -> bool {
        loop {
            let steps = (self.random.below(3) > 0).then(|| self.random.below(40));
            self.vm.host.storage.fail_after(steps);
            let done = work(&mut self.vm);
            let is_off = self.vm.host.storage.is_off();
            self.vm.host.storage.fail_after(None);
            match &done {
                _ if is_off => self.vm.cut_power(self.random.below(17)),
                Err(error) if error.kind() == io::ErrorKind::StorageFull => {
                    self.seen.insert("full");
                    self.vm.fail(error).unwrap();
                }
                _ => done.as_ref().copied().unwrap(),
            }
            // As the daemon does before it reads a point.
            for steps in [Some(self.random.below(8)), None] {
                self.vm.host.storage.fail_after(steps);
                let resumed = self.vm.target().resume_merge(&mut self.vm.target().replica());
                assert_eq!(resumed.is_err(), self.vm.host.storage.is_off(), "{resumed:?}");
                resumed.unwrap_or_else(|_| self.vm.cut_power(0));
            }
            let listed = BTreeSet::from_iter(self.vm.check_points());
            if let Some(kept) = &mut self.kept {
                assert!(kept.is_subset(&listed), "{kept:?} have become {listed:?}");
                *kept = listed;
            }
            if !is_off {
                return done.is_ok();
            }
        }
    }

    fn change_disks(&mut self) {
        let (disks, random) = (&mut self.vm.disks, &mut self.random);
        let (index, size) =
            (random.below(disks.len() as u64) as usize, 32 * (1 + random.below(8)) * MIB);
        match random.below(12) {
            0 => disks[index].guest.resize(size),
            1 if disks.len() < 3 => disks.push(Disk::new(size)),
            2 if disks.len() > 1 => drop(disks.pop()),
            3 => disks[index].guest.keep_bitmaps(|_| false),
            _ => {}
        }
        for disk in disks.iter_mut().map(|it| &mut it.guest) {
            let piece = disk.contents().size() / 32;
            let start = random.below(28);
            disk.write(start * piece..(start + random.below(5)) * piece, random.below(6));
        }
    }

    fn round(&mut self) {
        if self.random.below(4) == 0 {
            let (target, replica) = (self.vm.target(), self.vm.target().replica());
            let disks = replica.point.iter().flat_map(|it| &it.disks);
            let has_backlog = |it: &Held| self.vm.host.storage.exists(&names::backlog_of(&it.file));
            self.seen.extend(disks.clone().any(has_backlog).then_some("backlog"));
            let is_read = !target.is_copy_pending() && self.random.below(3) > 0;
            self.vm.host.storage.set_open(disks.filter(|_| is_read).map(|it| &*it.file));
        }
        self.persist(|vm| {
            vm.host.now_ms.update(|it| it + 20 * MINUTE_MS);
            vm.run(Task::complete(false), GIB).map(drop)
        });
    }

    /// Does what a driver does, but for the VM's definition. Gives the chains that the VM runs on.
    fn recover(&mut self) -> Option<Vec<Vec<Layer>>> {
        let listed = self.vm.target().list();
        let time_ms = listed.get(self.random.below(listed.len().max(1) as u64) as usize)?.time_ms;
        let (key, has_unattached) =
            (self.random.below(u64::MAX >> 16) << 16, self.random.below(4) == 0);
        let (mut layered, mut tries) = (None, 0);
        let is_ready = self.persist(|vm| {
            let target = vm.target();
            vm.host.storage.remove(layered.iter().flat_map(Layered::files))?;
            layered = None;
            target.take_back(&mut target.replica())?;
            let (selected, key) = (target.select(time_ms)?, key + (tries << 16));
            tries += 1;
            let Some(point) = target.layered(&selected, key)?.and_then(|it| it.point) else {
                return if selected.is_latest { Ok(()) } else { target.rewind(&selected, key) };
            };
            let overlay_path = |it: &Held| {
                Some(names::sibling(&it.path, "", ".overlay"))
                    .filter(|_| !has_unattached || it.name == "0")
            };
            let layered = layered.insert(Layered::plan(point, overlay_path));
            target.build(layered, &selected, |it| it.path.with_extension(""))
        });
        self.seen.insert(if layered.is_some() { "layered" } else { "rewound" });
        // The recovery may be abandoned here.
        if !is_ready || self.random.below(3) == 0 {
            self.vm.host.storage.remove(layered.iter().flat_map(Layered::files)).unwrap();
            return None;
        }

        let (storage, mut replica) = (&self.vm.host.storage, self.vm.target().recorded());
        let point =
            layered.as_ref().map(|it| &it.point).or(replica.point.as_ref()).unwrap().clone();
        let mut chains = Vec::new();
        for held in point.disks.iter().chain(layered.iter().flat_map(|it| &it.unattached)) {
            if storage.exists(&held.path) {
                storage.rename(&held.path, &names::dated(&held.path, "kept", key)).unwrap();
            }
            let base = Layer::new(&held.path, point.item(held).unwrap().format());
            let overlay =
                layered.iter().flat_map(|it| &it.overlays).find(|it| it.name == held.name);
            for one in point.disks.iter().filter(|it| it.name == held.name).chain(overlay) {
                storage.link(&one.file, &one.path).unwrap();
                replica.owned.insert(held.file.clone());
            }
            chains
                .push(overlay.map(|it| Layer::qcow2(&it.path)).into_iter().chain([base]).collect());
        }
        self.vm.host.put_replica(0, Some(&replica)).unwrap();
        self.persist(|vm| {
            let (target, mut replica) = (vm.target(), vm.target().replica());
            layered.as_ref().map(|it| target.note_layered(&replica, it)).transpose()?;
            target.detach(&replica)?;
            target.clear(&mut replica)?;
            vm.host.put_replica(0, None)
        });
        if self.random.below(3) == 0 && !has_unattached && self.kept.is_some() {
            self.seen.insert("again");
            return self.recover().or(Some(chains));
        }
        self.finish_copies();
        self.seen.extend(layered.filter(|it| !it.unattached.is_empty()).map(|_| "unattached"));
        self.vm.check(&point, &chains);
        Some(chains)
    }

    /// An operator frees space if they need it.
    fn finish_copies(&mut self) {
        while self.vm.target().is_copy_pending() {
            if !self.persist(|vm| vm.target().copy_next(|| {})) {
                self.vm.host.storage.set_capacity(None);
            }
        }
    }

    /// The guest overwrites its disks, and then the VM leaves.
    fn leave(&mut self, chains: &[Vec<Layer>]) {
        self.finish_copies();
        let storage = &self.vm.host.storage;
        for base in chains.iter().filter_map(|it| it.last()) {
            storage.rot(&base.file, 0..storage.size(base).unwrap(), 99).unwrap();
        }
        let files = storage.list(Path::new("/images")).unwrap();
        storage.remove(files.iter().filter(|it| !it.to_string_lossy().contains("/."))).unwrap();
        self.vm.check_points();
    }
}

#[test]
fn no_seed_of_power_cuts_and_recoveries_changes_or_loses_a_point_or_leaves_a_file() {
    let (seeds, mut seen) =
        (std::env::var("SEEDS").map_or(300, |it| it.parse().unwrap()), BTreeSet::new());
    // In the last one, saving the end of a shrunk disk takes the room for the merge.
    for seed in (0..seeds).chain([938]) {
        println!("seed {seed}");
        let (mut vm, mut kept) = (Vm::new(&[64 * MIB, 128 * MIB]), None);
        match seed % 3 {
            0 => (vm.retention.recent, kept) = (100, Some(BTreeSet::new())),
            _ => (vm.retention.recent, vm.retention.hourly) = (1, 4),
        }
        vm.host.storage.set_capacity((seed % 3 == 2).then_some((200 + seed % 300) * MIB));
        let mut site = Site { vm, random: Random(seed), kept, seen };
        for _ in 0..25 {
            site.change_disks();
            site.round();
            if let Some(chains) = (site.random.below(5) == 0).then(|| site.recover()).flatten() {
                site.leave(&chains);
            }
        }
        site.finish_copies();
        let (target, storage) = (site.vm.target(), &site.vm.host.storage);
        target.remove_history().and_then(|()| target.clear(&mut target.replica())).unwrap();
        let mut left =
            ["/images", "/state/points"].map(|it| storage.list(it.as_ref()).unwrap()).concat();
        left.retain(|it| !it.to_string_lossy().contains(".lifeboat-kept-"));
        assert!(left.is_empty(), "seed {seed} has left {left:?}");
        seen = site.seen;
    }
    assert_eq!(
        Vec::from_iter(seen),
        ["again", "backlog", "full", "layered", "rewound", "unattached"]
    );
}

#[test]
fn a_raw_disk_that_release_0_2_kept_as_qcow2_is_converted_and_then_boots_on_an_overlay() {
    for steps in 0..12 {
        let mut vm = Vm::new(&[32 * MIB, 32 * MIB]);
        vm.retention.recent = 9;
        for word in 1..=3 {
            vm.disks[1].guest.write(0..word * MIB, word);
            vm.host.now_ms.set(word);
            vm.run(Task::complete(false), GIB).unwrap();
        }
        let (target, storage) = (vm.target(), &vm.host.storage);
        target.detach(&target.replica()).and_then(|()| target.copy_next(|| {})).unwrap();
        target.clear(&mut target.replica()).and_then(|()| vm.host.put_replica(0, None)).unwrap();
        let mut stored = serde_json::to_value(target.history()).unwrap();
        stored["points"][2].as_object_mut().unwrap().remove("has_disk_formats").unwrap();
        vm.host.put_history(0, Some(&serde_json::from_value(stored).unwrap())).unwrap();
        let whole = target.history().points[2].images.values().nth(1).unwrap().clone();
        let copy = Layer::qcow2(&names::partial(&whole));
        storage.flatten(&[Layer::new(&whole, "raw")], &copy).unwrap();
        storage.replace(&copy.file, &whole).unwrap();
        let boots_at_once = |vm: &Vm| {
            vm.target().layered(&vm.target().select(1).unwrap(), 1 << 16).unwrap().is_some()
        };
        assert!(!boots_at_once(&vm));

        storage.fail_after(Some(steps));
        while let Some(old) = vm.target().unconverted() {
            let done =
                vm.target().convert(&old).and_then(|new| vm.target().finish_conversion(&old, new));
            assert_eq!(done.is_err(), vm.host.storage.is_off());
            vm.cut_power(0);
            assert_eq!(vm.check_points(), [1, 2, 3]);
        }
        vm.target().sweep().unwrap();
        assert!(boots_at_once(&vm) && !vm.host.storage.exists(&whole));
    }
}
