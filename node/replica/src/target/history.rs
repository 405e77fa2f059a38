//! The durable record of a VM's earlier recovery points.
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
    fmt, io,
    path::{Path, PathBuf},
    time::{Duration, UNIX_EPOCH},
};

use serde::{Deserialize, Serialize};

use super::{Point, ReplicaHost, Schema, Target, layered::Unattached};
use crate::{
    names,
    retention::Retention,
    storage::{Files, Stamp, at},
};

/// A VM's earlier recovery points on one host.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(bound = "")]
#[non_exhaustive]
pub struct History<S: Schema> {
    /// The VM's name.
    pub name: String,
    /// The terms that lead back to the source.
    pub source: Option<<S as Schema>::Terms>,
    /// In the order in which they were replaced.
    pub points: Vec<Earlier>,
    /// The time of the point that has replaced the last one.
    pub(super) leads_to: u64,
    /// Every file that may exist.
    pub owned: BTreeSet<PathBuf>,
    /// Unix time of the last test recovery that passed.
    pub tested_at_ms: Option<u64>,
    /// Unix time since which this host has had no replica of the VM.
    pub(super) detached_at_ms: Option<u64>,
    /// The same in [running time](ReplicaHost::running_ms).
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub detached_running_ms: Option<u64>,
    /// The running time by which all existed that release 0.2.0 stored without one.
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub first_seen_ms: Option<u64>,
    /// The read-only files that only earlier points need, each with the times of those points.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub media: BTreeMap<PathBuf, BTreeSet<u64>>,
    /// The files that must be copied before the VM's overlays are merged, because they are further names of its disks.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub shared: BTreeMap<PathBuf, Stamp>,
    /// The disks that a recovery has still to put in place.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) unattached: Vec<Unattached>,
}

/// One earlier point.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Earlier {
    /// What identifies it.
    pub time_ms: u64,
    pub(super) quiesced: bool,
    pub(super) together: bool,
    /// What its images are.
    pub form: Form,
    /// By the replica file that each stands for.
    pub images: BTreeMap<PathBuf, PathBuf>,
    /// Holds its [`Point`].
    pub description: PathBuf,
    pub(super) state: Vec<PathBuf>,
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub(super) sequence: Option<u64>,
    /// The running time at its capture.
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub(super) running_ms: Option<u64>,
    /// The running time at which it stopped being the latest.
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub replaced_ms: Option<u64>,
    /// The present names of its read-only files that newer ones have replaced, by their paths.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub renamed: BTreeMap<PathBuf, PathBuf>,
    /// Whether its whole images have the formats of their disks. Otherwise they are qcow2.
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub(crate) has_disk_formats: bool,
    /// As in its description.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub(super) blank: BTreeSet<String>,
}

/// What the images of an earlier point are.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Form {
    /// The blocks that differ from the next point.
    Undo,
    /// Further names of the replica's files, which must not change until they are copied.
    Linked,
    /// Images without a backing file.
    Whole,
}

/// Why a point is deleted.
#[derive(Debug, Clone, Copy)]
pub(super) enum Reason<'a> {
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
pub fn shown(time_ms: u64) -> impl fmt::Display {
    const END_OF_9999_MS: u64 = 253_402_300_799_000;
    humantime::format_rfc3339_millis(
        UNIX_EPOCH + Duration::from_millis(time_ms.min(END_OF_9999_MS)),
    )
}

impl<S: Schema> lifeboat_store::Format for History<S> {
    const KIND: &'static str = "history";
    const VERSION: u32 = 1;
}

impl Form {
    /// The name of such an image of a point's `replica` file.
    pub(super) fn image_of(self, replica: &Path, time_ms: u64) -> PathBuf {
        let kind = match self {
            Self::Undo => "undo",
            Self::Linked => "linked",
            Self::Whole => "whole",
        };
        names::sibling(replica, "", &format!(".{kind}-{time_ms}"))
    }
}

impl Earlier {
    pub(super) fn files(&self) -> impl Iterator<Item = &PathBuf> {
        self.images.values().chain(&self.state).chain([&self.description])
    }

    pub(super) fn bytes(&self, files: &impl Files) -> u64 {
        self.images.values().map(|file| files.allocated(file)).sum()
    }

    pub(super) fn has_images(&self, files: &impl Files) -> bool {
        self.images.values().all(|file| files.exists(file))
    }

    pub(super) fn is_read(&self, files: &impl Files) -> bool {
        self.images.values().any(|file| files.is_open(file).unwrap_or(false))
    }

    /// The point as it was stored.
    pub fn read<S: Schema>(&self, files: &impl Files) -> io::Result<Point<S>> {
        let missing = || at(&self.description)(io::ErrorKind::NotFound.into());
        files.read(&self.description)?.ok_or_else(missing)
    }
}

impl<S: Schema> History<S> {
    pub(super) fn retention(&self) -> Retention {
        self.source.as_ref().map(S::retention).unwrap_or_default()
    }

    /// How many points, from the first, need no replica.
    pub(super) fn independent(&self) -> usize {
        self.points.iter().rposition(|it| it.form != Form::Undo).map_or(0, |last| last + 1)
    }

    pub(super) fn needs_replica(&self) -> bool {
        self.independent() < self.points.len()
    }

    /// Leaves out the points that lead to another replica than one with this `latest` point.
    pub fn fit(&mut self, latest: Option<&Point<S>>) {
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
    pub(super) fn drop_base(&mut self, index: usize) {
        let other = self.points[..index].iter().rposition(|it| it.form != Form::Undo);
        self.points.drain(other.map_or(0, |at| at + 1)..=index);
    }

    pub(super) fn linked(&self) -> Option<&Earlier> {
        self.points.iter().find(|it| it.form == Form::Linked)
    }

    /// The images that are further names of a replica's files.
    pub fn linked_images(&self) -> impl Iterator<Item = &PathBuf> {
        self.points.iter().filter(|it| it.form == Form::Linked).flat_map(|it| it.images.values())
    }

    fn needed(&self) -> BTreeSet<PathBuf> {
        let unattached = self.unattached.iter().flat_map(Unattached::files);
        let converted = self.points.iter().flat_map(Earlier::converted_images);
        self.points
            .iter()
            .flat_map(Earlier::files)
            .cloned()
            .chain(unattached)
            .chain(converted)
            .collect()
    }
}

impl<H: ReplicaHost> Target<'_, H> {
    /// `change` must remove no point, but may give one other files. The earlier ones are then deleted. Any thread may call
    /// this.
    pub fn change(self, change: impl FnOnce(&mut History<H::Schema>)) -> io::Result<()> {
        self.store(None, change)
    }

    /// Logs each point that `change` removes, and deletes its files once the record is without it.
    pub(super) fn remove(
        self,
        reason: Reason<'_>,
        change: impl FnOnce(&mut History<H::Schema>),
    ) -> io::Result<()> {
        self.store(Some(reason), change)
    }

    fn store(
        self,
        reason: Option<Reason<'_>>,
        change: impl FnOnce(&mut History<H::Schema>),
    ) -> io::Result<()> {
        self.host.exclusively(|| {
            let before = self.history();
            let mut history = before.clone();
            history.first_seen_ms.get_or_insert_with(|| self.host.running_ms());
            change(&mut history);
            self.host.put_history(self.vm, Some(&history))?;
            let is_gone =
                |old: &&Earlier| history.points.iter().all(|it| it.time_ms != old.time_ms);
            for point in before.points.iter().filter(is_gone) {
                reason.inspect(|it| self.log_deletion(&history.name, point.time_ms, *it));
            }
            self.files().remove(before.needed().difference(&history.needed()))
        })
    }

    /// Deletes the files that no point has, and a record that says nothing. Nothing may be creating a file meanwhile.
    pub fn sweep(self) -> io::Result<()> {
        self.host.exclusively(|| {
            let Some(history) = self.host.history(self.vm) else { return Ok(()) };
            let owned = history.needed();
            self.files().remove(history.owned.difference(&owned))?;
            let is_empty =
                owned.is_empty() && history.media.is_empty() && history.shared.is_empty();
            match (is_empty, history.tested_at_ms) {
                (true, None) => self.host.put_history(self.vm, None),
                _ if owned == history.owned => Ok(()),
                _ => self.host.put_history(self.vm, Some(&History { owned, ..history })),
            }
        })
    }

    pub(super) fn log_deletion(self, name: &str, time_ms: u64, reason: Reason<'_>) {
        let (vm, time) = (self.vm, shown(time_ms));
        match reason {
            Reason::NoSpace | Reason::Lost(_) => {
                tracing::warn!(%vm, "deleted the recovery point {time} of {name}: {reason}")
            }
            _ => tracing::info!(%vm, "deleted the recovery point {time} of {name}: {reason}"),
        }
    }
}
