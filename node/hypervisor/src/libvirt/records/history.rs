//! Stores the [histories](lifeboat_replica::target::History) of earlier recovery points on this host.

use std::{collections::BTreeMap, fs::File, io, path::PathBuf, sync::Mutex};

use lifeboat_replica::target;

use super::{
    replica::{Libvirt, Replica},
    running_time::RunningTime,
};
use crate::{
    VmId,
    files::{
        status::{self, stamp_at},
        store::Store,
    },
    libvirt::support::{lock, now_ms},
};

pub(crate) type History = target::History<Libvirt>;
pub(crate) type Selected = target::Selected<Libvirt>;

pub(crate) struct Histories {
    pub(super) records: Store<History>,
    pub(crate) running_time: RunningTime,
    writing: Mutex<()>,
    /// By inode.
    write_bans: Mutex<BTreeMap<(VmId, u64), File>>,
}

impl Histories {
    /// `replicas` have running times too.
    pub(super) fn open(directory: PathBuf, replicas: &Store<Replica>) -> Self {
        let file = directory.with_file_name("running-time.json");
        let records = Store::<History>::open(directory);
        let histories = records.vms().into_iter().filter_map(|vm| records.get(vm));
        let stored = histories.flat_map(|history| {
            let points = history.points.into_iter().map(|it| it.replaced_ms);
            points.chain([history.detached_running_ms, history.first_seen_ms])
        });
        let latest = replicas.vms().into_iter().map(|vm| replicas.get(vm)?.point?.running_ms);
        let running_time =
            RunningTime::open(file, stored.chain(latest).flatten().max().unwrap_or(0));
        Self { records, running_time, writing: Mutex::default(), write_bans: Mutex::default() }
    }

    /// Keeps an administrator's block commit from writing to the VM's shared files, and lets it write to all others.
    pub(crate) fn guard_shared(&self, vm: VmId) {
        let (mut bans, shared) = (lock(&self.write_bans), self.get(vm).shared);
        bans.retain(|(of, inode), _| *of != vm || shared.values().any(|it| it.inode == *inode));
        for (file, stamp) in shared {
            // The copy finds out if one has changed all the same.
            if !bans.contains_key(&(vm, stamp.inode)) && stamp_at(&file).ok() == Some(stamp) {
                bans.extend(status::forbid_writers(&file).ok().map(|it| ((vm, stamp.inode), it)));
            }
        }
    }

    pub(crate) fn find(&self, vm: VmId) -> Option<History> {
        self.records.get(vm)
    }

    pub(crate) fn get(&self, vm: VmId) -> History {
        self.find(vm).unwrap_or_default()
    }

    pub(crate) fn vms(&self) -> Vec<VmId> {
        self.records.vms()
    }

    pub(crate) fn is_readable(&self, vm: VmId) -> bool {
        self.records.check(vm).is_ok()
    }

    /// Runs `work` while no other thread changes a history.
    pub(crate) fn exclusively<T>(&self, work: impl FnOnce() -> T) -> T {
        let _alone = lock(&self.writing);
        work()
    }

    /// Call it [`Self::exclusively`].
    pub(crate) fn put(&self, vm: VmId, history: Option<&History>) -> io::Result<()> {
        history.map_or_else(|| self.records.remove(vm), |it| self.records.put(vm, it))?;
        self.guard_shared(vm);
        Ok(())
    }

    /// A test recovery has passed.
    pub(crate) fn note_test(&self, vm: VmId) -> io::Result<()> {
        self.exclusively(|| {
            let mut history = self.get(vm);
            history.tested_at_ms = Some(now_ms());
            self.put(vm, Some(&history))
        })
    }
}

#[cfg(test)]
mod tests {
    use lifeboat_store::{Format, testing};

    use super::{
        super::{arrival::Arrival, departure::Departure, protection::Protection},
        *,
    };

    #[test]
    fn the_fields_of_release_0_3_open_whole() {
        fn check<T: Format>() {
            let file = testing::released(&format!("../stores-v1/optional-0.3.0/{}.json", T::KIND));
            let mut stored: serde_json::Value =
                serde_json::from_slice(&std::fs::read(&file).unwrap()).unwrap();
            stored.as_object_mut().unwrap().retain(|key, _| key != "format" && key != "version");
            let record: T = lifeboat_store::read(&file).unwrap().unwrap();
            assert_eq!(serde_json::to_value(record).unwrap(), stored);
        }
        check::<History>();
        check::<Replica>();
        check::<Protection>();
        check::<Arrival>();
        check::<Departure>();
    }

    #[test]
    fn stored_records_open_whole() {
        lifeboat_store::testing::check_optional::<super::History>();
        lifeboat_store::testing::check_optional::<crate::libvirt::records::replica::Point>();
    }
}
