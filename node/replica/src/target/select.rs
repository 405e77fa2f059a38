//! Lists a VM's recovery points, and finds the images of one.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    path::{Path, PathBuf},
};

use super::{
    Description, Earlier, Form, History, Point, Replica, ReplicaHost, Schema, Target,
    record::top_of,
};
use crate::{
    names::backlog_of,
    storage::{Files, Layer, Stamp, at},
};

/// A recovery point in brief.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Listed {
    /// What identifies it.
    pub time_ms: u64,
    /// As in its [`Point`].
    pub sequence: Option<u64>,
    /// Whether a guest agent had frozen the file systems.
    pub quiesced: bool,
    /// Whether its group was paused for it.
    pub together: bool,
    /// The space that it takes.
    pub bytes: u64,
    /// The disks that read as zeros.
    pub blank: BTreeSet<String>,
}

/// A recovery point with the images of each of its disks.
#[derive(Debug)]
#[non_exhaustive]
pub struct Selected<S: Schema> {
    /// As it was stored.
    pub point: Point<S>,
    /// One for each of its disks.
    pub chains: Vec<Vec<Layer>>,
    /// Whether it is the replica's own.
    pub is_latest: bool,
    /// The kind of the images that its chains end in. `None` for the replica.
    pub(super) base: Option<Form>,
    /// As in [`Earlier`].
    pub renamed: BTreeMap<PathBuf, PathBuf>,
}

impl<S: Schema> Selected<S> {
    /// The point with the highest time that is no later than `at_ms`. `u64::MAX` stands for the last in sequence.
    pub fn of(
        files: &impl Files,
        replica: &Replica<S>,
        mut history: History<S>,
        at_ms: u64,
    ) -> io::Result<Self> {
        let latest = replica.sound_point(files);
        history.fit(latest);
        let fitting = history.points.iter().enumerate().filter(|(_, it)| it.time_ms <= at_ms);
        let rank = |time_ms: u64| if at_ms == u64::MAX { 0 } else { time_ms };
        let is_numbered = history.points.iter().all(|it| it.sequence.is_some());
        let earlier =
            fitting.max_by_key(|(_, it)| (rank(it.time_ms), it.sequence.filter(|_| is_numbered)));
        let wins = |it: &&Point<S>| {
            it.time_ms() <= at_ms
                && Some(rank(it.time_ms())) >= earlier.map(|(_, it)| rank(it.time_ms))
        };
        let (point, later) = match (latest.filter(wins), earlier) {
            (Some(point), _) => (point.clone(), &[][..]),
            (None, Some((index, earlier))) => (earlier.read(files)?, &history.points[index..]),
            (None, None) => {
                return Err(io::Error::other(
                    "it has no such recovery point any more; see `lifeboat points`",
                ));
            }
        };
        let base = later.iter().position(|it| it.form != Form::Undo);
        let (undone, base) = (&later[..base.unwrap_or(later.len())], base.map(|it| &later[it]));
        // A guest may have written to linked images.
        if let Some(linked) = base.filter(|it| it.form == Form::Linked) {
            for held in linked.read::<S>(files)?.disks {
                let file = linked.images.get(&held.file).unwrap_or(&held.file);
                if Some(files.stamp(file).map_err(at(file))?) != held.stamp {
                    return Err(changed(file));
                }
            }
        }
        let mut chains = Vec::new();
        for held in &point.disks {
            let own = point.layer(held)?;
            let layers = undone.iter().chain(base).map(|it| it.layer(&own));
            let mut chain = layers.collect::<io::Result<Vec<_>>>()?;
            chain.extend(base.is_none().then(|| top_of(files, &own)));
            chains.push(chain);
        }
        for Layer { file, .. } in chains.iter().flatten() {
            let now = files.stamp(file).map_err(at(file))?;
            if history.shared.get(file).is_some_and(|then| !now.is_version(*then)) {
                return Err(changed(file));
            }
        }
        let renamed = later.first().map(|it| it.renamed.clone()).unwrap_or_default();
        Ok(Self {
            point,
            chains,
            is_latest: later.is_empty(),
            base: base.map(|it| it.form),
            renamed,
        })
    }

    /// Those of all its images.
    pub fn stamps(&self, files: &impl Files) -> io::Result<Vec<Stamp>> {
        self.chains.iter().flatten().map(|it| files.stamp(&it.file).map_err(at(&it.file))).collect()
    }

    /// Whether one of its images is still a further name of the VM's own disk.
    pub fn is_shared(&self, history: &History<S>) -> bool {
        self.base == Some(Form::Linked)
            || self.chains.iter().flatten().any(|it| history.shared.contains_key(&it.file))
    }
}

impl Earlier {
    /// Its image of a `replica` file.
    pub(super) fn layer(&self, replica: &Layer) -> io::Result<Layer> {
        let file = self.images.get(&replica.file);
        let file = file.ok_or_else(|| io::Error::other("its history lacks a disk"))?;
        Ok(match self.form == Form::Linked || self.has_disk_formats {
            true => Layer::new(file, &replica.format),
            false => Layer::qcow2(file),
        })
    }
}

pub(super) fn changed(file: &Path) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("{} was changed", file.display()))
}

impl<H: ReplicaHost> Target<'_, H> {
    /// As [`Selected::of`]. Its images stay as they are only while nothing else works on the VM.
    pub fn select(self, at_ms: u64) -> io::Result<Selected<H::Schema>> {
        Selected::of(self.files(), &self.replica(), self.history(), at_ms)
    }

    /// The usable points, in the order in which they were taken. Any thread may call this.
    pub fn list(self) -> Vec<Listed> {
        let (files, replica, mut history) = (self.files(), self.replica(), self.history());
        let latest = replica.sound_point(files);
        history.fit(latest);
        // An undo image is of no use without the next point.
        let mut is_next_usable = true;
        let usable = history.points.iter().rev().filter(|it| {
            is_next_usable = it.has_images(files) && (it.form != Form::Undo || is_next_usable);
            is_next_usable && Some(it.time_ms) != latest.map(Point::time_ms)
        });
        let mut earlier = Vec::from_iter(usable);
        earlier.reverse();
        // A point that a recovery has gone back to has moved to the end.
        if earlier.iter().all(|it| it.sequence.is_some()) {
            earlier.sort_by_key(|it| it.sequence);
        }
        let earlier = earlier.into_iter().map(|it| Listed {
            time_ms: it.time_ms,
            sequence: it.sequence,
            quiesced: it.quiesced,
            together: it.together,
            bytes: it.bytes(files),
            blank: it.blank.clone(),
        });
        let bytes_of = |file: &Path| files.allocated(file) + files.allocated(&backlog_of(file));
        let latest = latest.map(|it| Listed {
            time_ms: it.time_ms(),
            sequence: it.sequence,
            quiesced: it.quiesced,
            together: it.instant_ms.is_some(),
            bytes: it.disks.iter().map(|held| bytes_of(&held.file)).sum(),
            blank: it.described.blank(),
        });
        earlier.chain(latest).collect()
    }
}
