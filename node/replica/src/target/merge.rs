//! Makes complete deltas the recovery point, merges them, and deletes a replica's files.

use std::{
    collections::BTreeSet,
    io, mem,
    path::{Path, PathBuf},
};

use super::{
    Held, Item, Point, Replica, ReplicaHost, Target, history::Reason, no_space, record::top_of,
};
use crate::{
    names::{self, backlog_of, delta_of, partial},
    storage::{Files, Images, Layer, at},
};

/// What a replica's files become after a merge.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Next {
    /// A file that something reads stays as it is, under a backlog.
    Replica,
    /// The VM's disks, so they must be complete by themselves.
    Disks,
    /// The same for a running guest. Each image gets an empty bitmap of the point.
    TrackedDisks,
}

impl<H: ReplicaHost> Target<'_, H> {
    /// Makes a `point` of this age the replica's own. Its deltas are complete, and it `needs` these read-only files.
    pub fn commit(
        self,
        mut point: Point<H::Schema>,
        age_ms: u64,
        needs: BTreeSet<PathBuf>,
        next: Next,
    ) -> io::Result<Replica<H::Schema>> {
        let mut replica = self.replica();
        point.state.iter().try_for_each(|held| point.item(held).map(drop))?;
        let layers = point.layers()?;
        self.keep_replaced(&mut replica, &point)?;
        let has_room_for_history =
            self.make_room_for_merge(&layers, self.keeps_points(&replica))?;
        if !has_room_for_history && (self.has_minimum() || self.host.is_arriving(self.vm)) {
            return Err(no_space(&layers[0].file, "to keep the previous recovery point"));
        }
        self.number(&replica, &mut point, age_ms);
        if has_room_for_history {
            self.save(&replica, &point)?;
            // That takes more than was estimated if a disk has shrunk or gone.
            self.make_room_for_merge(&layers, false)?;
        } else {
            self.drop_dependants(Reason::NoSpace)?;
            if let Some(old) = &replica.point {
                self.log_deletion(&replica.name, old.time_ms(), Reason::NoSpace);
            }
        }
        // What their full comparison has overwritten is saved.
        let compared = mem::take(&mut replica.doubted);
        replica
            .originals
            .retain(|file, _| !compared.contains(file) || layers.iter().all(|it| it.file != *file));
        replica.needed.extend(mem::replace(&mut replica.needs, needs));
        replica.needed.retain(|path| !replica.needs.contains(path) && self.files().exists(path));
        replica.note_directories(self.files());
        self.install(&mut replica, point)?;
        self.merge(&mut replica, next).map(|()| replica)
    }

    /// Adds to the replica's point what the guest had written by a Unix time. That is in its deltas. The lineage stays,
    /// because the source's bitmap covers all of these writes.
    pub fn commit_interim(self, at_ms: u64) -> io::Result<()> {
        let mut replica = self.replica();
        let Some(mut point) = replica.point.clone() else { return Ok(()) };
        let layers = point.layers()?;
        if let Err(error) = self.make_room_for_merge(&layers, self.keeps_points(&replica)) {
            return self.files().remove(layers.iter().map(|it| delta_of(&it.file))).and(Err(error));
        }
        (point.captured_at_ms, point.quiesced) = (at_ms, false);
        (point.instant_ms, point.confirmed_at_ms) = (None, None);
        self.number(&replica, &mut point, 0);
        match self.save(&replica, &point) {
            Err(error) if self.has_minimum() => return Err(error),
            Err(error) => {
                tracing::warn!(vm = %self.vm, %error, "cannot keep the earlier recovery points")
            }
            Ok(()) => {}
        }
        self.install(&mut replica, point)?;
        self.merge(&mut replica, Next::Replica)
    }

    /// From now on, the deltas are part of the recovery point.
    pub(super) fn install(
        self,
        replica: &mut Replica<H::Schema>,
        mut point: Point<H::Schema>,
    ) -> io::Result<()> {
        point.disks.iter_mut().for_each(|held| held.stamp = None);
        replica.point = Some(Point { merging: true, ..point });
        replica.cursors.clear();
        self.put(replica)
    }

    /// Merges the deltas of a new recovery point.
    pub(super) fn merge(self, replica: &mut Replica<H::Schema>, next: Next) -> io::Result<()> {
        let (files, images) = (self.files(), self.images());
        let Some(point) = replica.point.as_mut().filter(|it| it.merging) else { return Ok(()) };
        let mut stamps = Vec::new();
        for held in &point.disks {
            let (own, size) = (point.layer(held)?, point.item(held)?.size());
            let (delta, backlog, top) =
                (delta_of(&own.file), backlog_of(&own.file), top_of(files, &own));
            let is_read = next == Next::Replica && files.is_open(&own.file)?;
            if is_read && top == own && files.try_exists(&delta)? {
                images.attach(&delta, &top)?;
                files.rename(&delta, &backlog)?;
            }
            self.merge_down(&delta, &top, size)?;
            // Its reader may have ended since room was made.
            if !is_read && (next != Next::Replica || self.require_room_for_backlog(&own).is_ok()) {
                self.merge_down(&backlog, &own, size)?;
            }
            if next == Next::TrackedDisks {
                images.begin_bitmap(&own, point.lineage)?;
            }
            stamps.push(files.sync(&own.file)?);
        }
        point.disks.iter_mut().zip(stamps).for_each(|(held, stamp)| held.stamp = Some(stamp));
        point.merging = false;
        let kept = point.disks.iter().chain(&point.state).map(|held| held.file.clone()).collect();
        self.settle_replacements(replica, true)?;
        self.remove_files(replica, &kept)?;
        self.put(replica)
    }

    /// Does nothing without the overlay.
    fn merge_down(self, overlay: &Path, below: &Layer, size: u64) -> io::Result<()> {
        let images = self.images();
        if self.files().try_exists(overlay)? {
            images
                .attach(overlay, below)
                .and_then(|()| images.commit(overlay))
                .map_err(at(&below.file))?;
            images.resize(below, size)?;
            self.files().remove([overlay])?;
        }
        Ok(())
    }

    /// Makes the replica's files the recovery point by themselves. That reads the same at every step.
    pub fn merge_backlogs(self, replica: &mut Replica<H::Schema>) -> io::Result<()> {
        let files = self.files();
        let is_due = |held: &Held| held.stamp.is_none() || files.exists(&backlog_of(&held.file));
        let point =
            replica.sound_point(files).filter(|it| !it.merging && it.disks.iter().any(is_due));
        let Some(mut point) = point.cloned() else { return Ok(()) };
        point.layers()?.iter().try_for_each(|it| self.require_room_for_backlog(it))?;
        point.disks.iter_mut().for_each(|held| held.stamp = None);
        replica.point = Some(point.clone());
        self.put(replica)?;
        for held in &point.disks {
            // An earlier disk may have taken the room.
            self.require_room_for_backlog(&point.layer(held)?)?;
            self.merge_down(
                &backlog_of(&held.file),
                &point.layer(held)?,
                point.item(held)?.size(),
            )?;
        }
        for held in &mut point.disks {
            held.stamp = Some(files.sync(&held.file)?);
        }
        replica.point = Some(point);
        self.put(replica)
    }

    /// The same after ending the VM's test copy.
    pub fn take_back(self, replica: &mut Replica<H::Schema>) -> io::Result<()> {
        self.host.end_test(self.vm)?;
        self.merge_backlogs(replica)
    }

    /// Completes or undoes a round that a crash has interrupted. Nothing vouches for the files meanwhile.
    pub fn resume_merge(self, replica: &mut Replica<H::Schema>) -> io::Result<()> {
        if let Some(point) = replica.point.as_ref().filter(|point| point.merging) {
            replica.doubted.extend(point.disks.iter().map(|held| held.file.clone()));
        }
        self.merge(replica, Next::Replica)?;
        self.undo_replacements(replica)
    }

    fn undo_replacements(self, replica: &mut Replica<H::Schema>) -> io::Result<()> {
        if replica.replaced.is_empty() {
            return Ok(());
        }
        self.require(replica)?;
        self.settle_replacements(replica, false)?;
        self.put(replica)
    }

    fn settle_replacements(
        self,
        replica: &mut Replica<H::Schema>,
        has_committed: bool,
    ) -> io::Result<()> {
        let mut all = mem::take(&mut replica.replaced).into_iter();
        all.try_for_each(|(path, it)| self.host.settle(self.vm, &path, it, has_committed))
    }

    /// Deletes the replica's point and its own files. A disk that the VM has taken over keeps its other name. The caller
    /// removes the record.
    pub fn clear(self, replica: &mut Replica<H::Schema>) -> io::Result<()> {
        let files = self.files();
        self.host.end_test(self.vm)?;
        self.undo_replacements(replica)?;
        for Held { path, stamp, .. } in replica.point.iter().flat_map(|point| &point.disks) {
            // An aborted migration may have left the replica this further name.
            if stamp.is_some() && files.stamp(&partial(path)).ok() == *stamp {
                files.remove([partial(path)])?;
            }
        }
        let (earlier, is_kept) = (self.history().points, replica.is_promoted(files));
        let deleted = replica.point.take().map(|it| it.time_ms());
        replica.needs.clear();
        self.put(replica)?;
        if let Some(time_ms) =
            deleted.filter(|at| !is_kept && earlier.iter().all(|it| it.time_ms != *at))
        {
            self.log_deletion(&replica.name, time_ms, Reason::Unneeded);
        }
        self.remove_files(replica, &BTreeSet::new())
    }

    fn remove_files(
        self,
        replica: &mut Replica<H::Schema>,
        kept: &BTreeSet<PathBuf>,
    ) -> io::Result<()> {
        for (file, path) in replica.originals.iter().filter(|(file, _)| !kept.contains(*file)) {
            self.keep_original(&replica.name, file, path)?;
        }
        replica.originals.retain(|file, _| kept.contains(file));
        let with_companions =
            |file: &PathBuf| [delta_of(file), backlog_of(file), partial(file), file.clone()];
        self.files().remove(replica.owned.difference(kept).flat_map(with_companions))?;
        replica.owned.retain(|file| kept.contains(file));
        replica.doubted.retain(|file| kept.contains(file));
        Ok(())
    }

    /// Gives one of the [`Replica::originals`] a name that stays. Can be repeated.
    fn keep_original(self, vm_name: &str, file: &Path, path: &Path) -> io::Result<()> {
        let files = self.files();
        let Some(status) = files.status(file)? else { return Ok(()) };
        let kept = names::dated(path, "kept", status.modified_ms.unwrap_or(0));
        // The VM may have returned to it.
        if [path, &kept].iter().any(|it| files.stamp(it).is_ok_and(|it| it.inode == status.inode)) {
            return Ok(());
        }
        let later =
            (0..).map(|seconds| names::dated(path, "kept", self.host.now_ms() + 1000 * seconds));
        let kept = [kept].into_iter().chain(later).find(|it| !files.exists(it)).unwrap_or_default();
        files.link(file, &kept)?;
        tracing::warn!(
            "the disk that {vm_name} left here has not been verified against the one that it runs on, and is kept as {}",
            kept.display()
        );
        Ok(())
    }

    /// From now on, the chosen [`Replica::originals`] may be overwritten and deleted like any other file.
    pub fn give_up_originals(self, is_chosen: impl Fn(&Path) -> bool) -> io::Result<()> {
        let mut replica = self.replica();
        match replica.originals.extract_if(.., |file, _| is_chosen(file)).count() {
            0 => Ok(()),
            _ => self.put(&replica),
        }
    }
}
