//! The earlier recovery points on this host.
//!
//! A point's disk is usually an *undo image*: the blocks that the next round overwrote. It reads as that point on top of
//! all later ones and the replica. Before a replica is used up or replaced, the history gets a whole image of it.
//!
//! Invariants:
//! - a file is recorded before it is created, and until it is deleted;
//! - undo images that lead to the replica count only while that has the point which `leads_to` names.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs, io,
    path::PathBuf,
    sync::Mutex,
};

use serde::{Deserialize, Serialize};

use super::replica::{Point, Replica};
use crate::{
    VmId,
    files::{
        at,
        chain::Layer,
        if_present,
        status::{Stamp, allocated_at},
        store::Store,
    },
    libvirt::support::lock,
    points::Retention,
    replicas::Terms,
};

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct History {
    pub(crate) name: String,
    /// The terms that lead back to the source.
    pub(crate) source: Option<Terms>,
    /// In the order in which they were replaced.
    pub(crate) points: Vec<Earlier>,
    /// The time of the point that has replaced the last one.
    pub(crate) leads_to: u64,
    /// Every file that may exist.
    pub(crate) owned: BTreeSet<PathBuf>,
    /// Unix time of the last test recovery that passed.
    pub(crate) tested_at_ms: Option<u64>,
    /// Unix time since which this host has had no replica of the VM.
    pub(crate) detached_at_ms: Option<u64>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Earlier {
    pub(crate) time_ms: u64,
    pub(crate) quiesced: bool,
    pub(crate) together: bool,
    pub(crate) form: Form,
    /// By the replica file that each stands for.
    pub(crate) images: BTreeMap<PathBuf, PathBuf>,
    /// Holds its [`Point`].
    pub(crate) description: PathBuf,
    pub(crate) state: Vec<PathBuf>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Form {
    Undo,
    /// Further names of the replica's files, which must not change until they are copied.
    Linked,
    /// qcow2 images without a backing file.
    Whole,
}

impl lifeboat_store::Format for History {
    const KIND: &'static str = "history";
    const VERSION: u32 = 1;
}

impl lifeboat_store::Format for Point {
    const KIND: &'static str = "point";
    const VERSION: u32 = 1;
}

impl Earlier {
    pub(crate) fn files(&self) -> impl Iterator<Item = &PathBuf> {
        self.images.values().chain(&self.state).chain([&self.description])
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.images.values().map(|file| allocated_at(file)).sum()
    }

    pub(crate) fn read(&self) -> io::Result<Point> {
        lifeboat_store::read(&self.description)?
            .ok_or_else(|| at(&self.description)(io::ErrorKind::NotFound.into()))
    }
}

impl History {
    pub(crate) fn retention(&self) -> Retention {
        self.source.as_ref().map(|it| it.retention).unwrap_or_default()
    }

    /// How many points, from the first, need no replica.
    pub(crate) fn independent(&self) -> usize {
        self.points.iter().rposition(|it| it.form != Form::Undo).map_or(0, |last| last + 1)
    }

    /// Leaves out the points that lead to another replica than one with this `latest` point.
    pub(crate) fn fit(&mut self, latest: Option<&Point>) {
        // A round that did not commit leaves the latest point here too.
        let last = self.points.last().map(|it| it.time_ms);
        if !latest.is_some_and(|it| [Some(self.leads_to), last].contains(&Some(it.time_ms()))) {
            self.points.truncate(self.independent());
        }
    }

    pub(crate) fn linked(&self) -> Option<&Earlier> {
        self.points.iter().find(|it| it.form == Form::Linked)
    }
}

/// A recovery point with the images of each of its disks.
pub(crate) struct Selected {
    pub(crate) point: Point,
    pub(crate) chains: Vec<Vec<Layer>>,
    pub(crate) is_latest: bool,
}

impl Selected {
    /// The newest point that is no later than `at_ms`.
    pub(crate) fn of(replica: &Replica, mut history: History, at_ms: u64) -> io::Result<Self> {
        let latest = replica.sound_point();
        history.fit(latest);
        let fitting = history.points.iter().enumerate().filter(|(_, it)| it.time_ms <= at_ms);
        let earlier = fitting.max_by_key(|(_, it)| it.time_ms);
        let wins = |it: &&Point| {
            it.time_ms() <= at_ms && Some(it.time_ms()) >= earlier.map(|(_, it)| it.time_ms)
        };
        let (point, later) = match (latest.filter(wins), earlier) {
            (Some(point), _) => (point.clone(), &[][..]),
            (None, Some((index, earlier))) => (earlier.read()?, &history.points[index..]),
            (None, None) => {
                return Err(io::Error::other(
                    "it has no such recovery point any more; see `lifeboat points`",
                ));
            }
        };
        let mut chains = Vec::new();
        for held in &point.disks {
            let (mut chain, mut is_whole) = (Vec::new(), false);
            for one in later {
                if one.form == Form::Linked {
                    return Err(io::Error::other(
                        "its recovery points are still being copied after its last move; try again shortly",
                    ));
                }
                chain.push(Layer::qcow2(
                    one.images
                        .get(&held.file)
                        .ok_or_else(|| io::Error::other("its history lacks a disk"))?,
                ));
                is_whole = one.form == Form::Whole;
                if is_whole {
                    break;
                }
            }
            if !is_whole {
                chain.push(held.top(&point.item(held)?.format));
            }
            chains.push(chain);
        }
        let selected = Self { point, chains, is_latest: later.is_empty() };
        selected.stamps().map(|_| selected)
    }

    pub(crate) fn stamps(&self) -> io::Result<Vec<Stamp>> {
        self.chains.iter().flatten().map(|it| Stamp::read(&it.file).map_err(at(&it.file))).collect()
    }
}

pub(crate) struct Histories {
    pub(super) records: Store<History>,
    writing: Mutex<()>,
}

impl Histories {
    pub(super) fn open(directory: PathBuf) -> Self {
        Self { records: Store::open(directory), writing: Mutex::default() }
    }

    pub(crate) fn get(&self, vm: VmId) -> History {
        self.records.get(vm).unwrap_or_default()
    }

    pub(crate) fn vms(&self) -> Vec<VmId> {
        self.records.vms()
    }

    pub(crate) fn is_readable(&self, vm: VmId) -> bool {
        self.records.check(vm).is_ok()
    }

    /// Also deletes the files of the points that `change` removes.
    pub(crate) fn change(&self, vm: VmId, change: impl FnOnce(&mut History)) -> io::Result<()> {
        let _alone = lock(&self.writing);
        let mut history = self.get(vm);
        let before = needed(&history);
        change(&mut history);
        self.records.put(vm, &history)?;
        before
            .difference(&needed(&history))
            .try_for_each(|file| if_present(fs::remove_file(file)).map(drop).map_err(at(file)))
    }

    /// Deletes the files that no point has, and a record that says nothing. Nothing may be creating a file meanwhile.
    pub(crate) fn sweep(&self, vm: VmId) -> io::Result<()> {
        let _alone = lock(&self.writing);
        let Some(history) = self.records.get(vm) else { return Ok(()) };
        let owned = needed(&history);
        for file in history.owned.difference(&owned) {
            if_present(fs::remove_file(file)).map_err(at(file))?;
        }
        match (owned.is_empty(), history.tested_at_ms) {
            (true, None) => self.records.remove(vm),
            _ if owned == history.owned => Ok(()),
            _ => self.records.put(vm, &History { owned, ..history }),
        }
    }
}

fn needed(history: &History) -> BTreeSet<PathBuf> {
    history.points.iter().flat_map(Earlier::files).cloned().collect()
}

#[cfg(test)]
mod tests {
    #[test]
    fn stored_records_open_whole() {
        lifeboat_store::testing::check_optional::<super::History>();
        lifeboat_store::testing::check_optional::<super::Point>();
    }
}
