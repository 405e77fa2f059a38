//! The earlier recovery points on this host.
//!
//! A point's disk is usually an *undo image*: the blocks that the next round overwrote. It reads as that point on top of
//! all later ones and the replica. Before a replica is used up or replaced, the history gets a whole image of it.
//!
//! Invariants:
//! - a file is recorded before it is created, and until its deletion is durable;
//! - points depend on each other in the order of the record, never by their times;
//! - undo images that lead to the replica count only while that has the point which `leads_to` names.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    fs::File,
    io,
    path::PathBuf,
    sync::Mutex,
    time::{Duration, UNIX_EPOCH},
};

use serde::{Deserialize, Serialize};

use super::{
    replica::{Point, Replica},
    running_time::RunningTime,
};
use crate::{
    VmId,
    files::{
        at,
        chain::Layer,
        removal,
        status::{self, Stamp, allocated_at},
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
    /// The same in [running time](super::running_time).
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub(crate) detached_running_ms: Option<u64>,
    /// The running time by which all existed that release 0.2.0 stored without one.
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub(crate) first_seen_ms: Option<u64>,
    /// The read-only files that only earlier points need, each with the times of those points.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) media: BTreeMap<PathBuf, BTreeSet<u64>>,
    /// The files that must be copied before the VM's overlays are merged, because they are further names of its disks.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) shared: BTreeMap<PathBuf, Stamp>,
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
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub(crate) sequence: Option<u64>,
    /// The [running time](super::running_time) at its capture.
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub(crate) running_ms: Option<u64>,
    /// The running time at which it stopped being the latest.
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub(crate) replaced_ms: Option<u64>,
    /// The present names of its read-only files that newer ones have replaced, by their paths.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) renamed: BTreeMap<PathBuf, PathBuf>,
    /// Whether its whole images have the formats of their disks. Otherwise they are qcow2.
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub(crate) has_disk_formats: bool,
    /// As in its description.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub(crate) blank: BTreeSet<String>,
}

/// Why a point is deleted.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Reason<'a> {
    Retention,
    KeepSpace,
    NoSpace,
    Expired,
    Unprotected,
    Unneeded,
    /// With what has happened to a file that it needs.
    Lost(&'a str),
}

impl fmt::Display for Reason<'_> {
    fn fmt(&self, out: &mut fmt::Formatter) -> fmt::Result {
        out.write_str(match self {
            Self::Retention => "the retention no longer keeps it",
            Self::KeepSpace => "the points exceed --keep-space",
            Self::NoSpace => "its file system is almost full [no-space]",
            Self::Expired => "its replica has been gone for as long as the retention reaches back",
            Self::Unprotected => "the protection has ended",
            Self::Unneeded => "its replica is no longer wanted on this host",
            Self::Lost(what) => return write!(out, "{what} [replica-damaged]"),
        })
    }
}

/// A point's time as `lifeboat points` shows it.
pub(crate) fn shown(time_ms: u64) -> impl fmt::Display {
    const END_OF_9999_MS: u64 = 253_402_300_799_000;
    humantime::format_rfc3339_millis(
        UNIX_EPOCH + Duration::from_millis(time_ms.min(END_OF_9999_MS)),
    )
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Form {
    Undo,
    /// Further names of the replica's files, which must not change until they are copied.
    Linked,
    /// Images without a backing file.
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

    pub(crate) fn has_images(&self) -> bool {
        self.images.values().all(|file| file.exists())
    }

    /// For a linked point, whose images a guest may have written to.
    fn check_unchanged(&self) -> io::Result<()> {
        for held in self.read()?.disks {
            let file = self.images.get(&held.file).unwrap_or(&held.file);
            if Some(Stamp::read(file).map_err(at(file))?) != held.stamp {
                return Err(io::Error::other(format!("{} was changed", file.display())));
            }
        }
        Ok(())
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
        } else if latest.is_some_and(|it| it.time_ms() == self.leads_to) {
            // The replica has gone back to one of them, which no other needs any more.
            let dependants = self.independent()..;
            self.points.extract_if(dependants, |it| it.time_ms == self.leads_to).for_each(drop);
        }
    }

    /// Removes the point at an index, which is no undo image, and those that are built on it.
    pub(crate) fn drop_base(&mut self, index: usize) {
        let other = self.points[..index].iter().rposition(|it| it.form != Form::Undo);
        self.points.drain(other.map_or(0, |at| at + 1)..=index);
    }

    pub(crate) fn linked(&self) -> Option<&Earlier> {
        self.points.iter().find(|it| it.form == Form::Linked)
    }

    pub(crate) fn linked_images(&self) -> impl Iterator<Item = &PathBuf> {
        self.points.iter().filter(|it| it.form == Form::Linked).flat_map(|it| it.images.values())
    }
}

/// A recovery point with the images of each of its disks.
pub(crate) struct Selected {
    pub(crate) point: Point,
    pub(crate) chains: Vec<Vec<Layer>>,
    pub(crate) is_latest: bool,
    /// The kind of the images that its chains end in. `None` for the replica.
    pub(crate) base: Option<Form>,
    /// As in [`Earlier`].
    pub(crate) renamed: BTreeMap<PathBuf, PathBuf>,
}

impl Selected {
    /// The point with the highest time that is no later than `at_ms`. `u64::MAX` stands for the last in sequence.
    pub(crate) fn of(replica: &Replica, mut history: History, at_ms: u64) -> io::Result<Self> {
        let latest = replica.sound_point();
        history.fit(latest);
        let fitting = history.points.iter().enumerate().filter(|(_, it)| it.time_ms <= at_ms);
        let rank = |time_ms: u64| if at_ms == u64::MAX { 0 } else { time_ms };
        let is_numbered = history.points.iter().all(|it| it.sequence.is_some());
        let earlier =
            fitting.max_by_key(|(_, it)| (rank(it.time_ms), it.sequence.filter(|_| is_numbered)));
        let wins = |it: &&Point| {
            it.time_ms() <= at_ms
                && Some(rank(it.time_ms())) >= earlier.map(|(_, it)| rank(it.time_ms))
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
        let base = later.iter().position(|it| it.form != Form::Undo);
        let (undone, base) = (&later[..base.unwrap_or(later.len())], base.map(|it| &later[it]));
        base.filter(|it| it.form == Form::Linked).map(Earlier::check_unchanged).transpose()?;
        let mut chains = Vec::new();
        for held in &point.disks {
            let format = &point.item(held)?.format;
            let layer = |one: &Earlier| {
                let file = one.images.get(&held.file).cloned();
                let file = file.ok_or_else(|| io::Error::other("its history lacks a disk"))?;
                Ok(match one.form == Form::Linked || one.has_disk_formats {
                    true => Layer { file, format: format.clone() },
                    false => Layer::qcow2(&file),
                })
            };
            let mut chain = undone.iter().chain(base).map(layer).collect::<io::Result<Vec<_>>>()?;
            chain.extend(base.is_none().then(|| held.top(format)));
            chains.push(chain);
        }
        for Layer { file, .. } in chains.iter().flatten() {
            let stamps = Stamp::read(file).ok().zip(history.shared.get(file));
            if stamps.is_some_and(|(now, then)| !now.is_version(*then)) {
                return Err(io::Error::other(format!("{} was changed", file.display())));
            }
        }
        let renamed = later.first().map(|it| it.renamed.clone()).unwrap_or_default();
        let base = base.map(|it| it.form.clone());
        let selected = Self { point, chains, is_latest: later.is_empty(), base, renamed };
        selected.stamps().map(|_| selected)
    }

    pub(crate) fn stamps(&self) -> io::Result<Vec<Stamp>> {
        self.chains.iter().flatten().map(|it| Stamp::read(&it.file).map_err(at(&it.file))).collect()
    }
}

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
            if !bans.contains_key(&(vm, stamp.inode)) && Stamp::read(&file).ok() == Some(stamp) {
                bans.extend(status::forbid_writers(&file).ok().map(|it| ((vm, stamp.inode), it)));
            }
        }
    }

    /// The running time.
    pub(crate) fn now_ms(&self) -> u64 {
        self.running_time.now_ms()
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

    /// `change` must remove no point, but may give one other files. The earlier ones are then deleted.
    pub(crate) fn change(&self, vm: VmId, change: impl FnOnce(&mut History)) -> io::Result<()> {
        self.store(vm, None, change)
    }

    /// Logs each point that `change` removes, and deletes its files once the record is without it.
    pub(crate) fn remove(
        &self,
        vm: VmId,
        reason: Reason<'_>,
        change: impl FnOnce(&mut History),
    ) -> io::Result<()> {
        self.store(vm, Some(reason), change)
    }

    fn store(
        &self,
        vm: VmId,
        reason: Option<Reason<'_>>,
        change: impl FnOnce(&mut History),
    ) -> io::Result<()> {
        let _alone = lock(&self.writing);
        let before = self.get(vm);
        let mut history = before.clone();
        history.first_seen_ms.get_or_insert_with(|| self.now_ms());
        change(&mut history);
        self.records.put(vm, &history)?;
        self.guard_shared(vm);
        let is_removed = |old: &&Earlier| history.points.iter().all(|it| it.time_ms != old.time_ms);
        for (point, reason) in
            before.points.iter().filter(is_removed).filter_map(|it| Some((it, reason?)))
        {
            log_deletion(vm, &history.name, point.time_ms, reason);
        }
        removal::remove_all(needed(&before).difference(&needed(&history)))
    }

    /// Deletes the files that no point has, and a record that says nothing. Nothing may be creating a file meanwhile.
    pub(crate) fn sweep(&self, vm: VmId) -> io::Result<()> {
        let _alone = lock(&self.writing);
        let Some(history) = self.records.get(vm) else { return Ok(()) };
        let owned = needed(&history);
        removal::remove_all(history.owned.difference(&owned))?;
        let is_empty = owned.is_empty() && history.media.is_empty() && history.shared.is_empty();
        match (is_empty, history.tested_at_ms) {
            (true, None) => self.records.remove(vm),
            _ if owned == history.owned => Ok(()),
            _ => self.records.put(vm, &History { owned, ..history }),
        }
    }
}

pub(crate) fn log_deletion(vm: VmId, name: &str, time_ms: u64, reason: Reason<'_>) {
    let text = format!("deleted the recovery point {} of {name}: {reason}", shown(time_ms));
    match reason {
        Reason::NoSpace | Reason::Lost(_) => tracing::warn!(%vm, "{text}"),
        _ => tracing::info!(%vm, "{text}"),
    }
}

fn needed(history: &History) -> BTreeSet<PathBuf> {
    history.points.iter().flat_map(Earlier::files).cloned().collect()
}

#[cfg(test)]
mod tests {
    use lifeboat_store::{Format, testing};

    use super::{super::protection::Protection, *};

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
    }

    #[test]
    fn stored_records_open_whole() {
        lifeboat_store::testing::check_optional::<super::History>();
        lifeboat_store::testing::check_optional::<super::Point>();
    }
}
