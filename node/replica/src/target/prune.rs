//! Removes earlier recovery points: those that the retention does not keep, and the oldest when space is short.

use std::{collections::BTreeSet, io, path::Path};

use super::{Earlier, Form, History, ReplicaHost, Schema, Target, history::Reason};
use crate::{
    names::directory,
    retention::{self, Taken},
    space,
    storage::{Files, Images, Layer, Space},
};

fn selected(history: &History<impl Schema>, now_ms: u64) -> BTreeSet<u64> {
    let taken = |it: &Earlier| Taken { time_ms: it.time_ms, running_ms: it.running_ms };
    let points = Vec::from_iter(history.points.iter().map(taken));
    let since_ms = history.first_seen_ms.unwrap_or(now_ms);
    let kept = retention::select(history.retention(), &points, since_ms, now_ms);
    kept.into_iter().map(|index| points[index].time_ms).collect()
}

impl<H: ReplicaHost> Target<'_, H> {
    /// Applies the retention.
    pub fn prune(self) -> io::Result<()> {
        self.drop_deleted()?;
        let (files, history) = (self.files(), self.history());
        if history.linked().is_some() || history.points.iter().any(|it| it.is_read(files)) {
            return Ok(());
        }
        let kept = &selected(&history, self.host.running_ms()) | &self.guaranteed();
        // It may be among them, after a round that did not commit.
        let latest_ms = self.replica().point.map(|it| it.time_ms());
        let mut older: Option<&Earlier> = None;
        for point in &history.points {
            let dependant = older.filter(|it| it.form == Form::Undo);
            let is_base = point.form != Form::Undo || latest_ms == Some(point.time_ms);
            if kept.contains(&point.time_ms)
                || !point.has_images(files)
                || dependant.is_some() && is_base
            {
                older = Some(point);
                continue;
            }
            dependant.map(|it| self.absorb(it, point)).transpose()?;
            self.remove_point(point, Reason::Retention)?;
        }
        let bytes = || self.history().points.iter().map(|it| it.bytes(files)).sum::<u64>();
        while history
            .retention()
            .space_bytes
            .is_some_and(|most| self.may_drop_oldest() && bytes() > most)
        {
            self.drop_oldest(Reason::KeepSpace)?;
        }
        self.sweep()
    }

    /// Makes the point before an undo image read the same without that.
    pub(super) fn bypass(self, time_ms: u64) -> io::Result<()> {
        let points = self.history().points;
        let pair =
            points.windows(2).find(|it| it[0].form == Form::Undo && it[1].time_ms == time_ms);
        pair.map_or(Ok(()), |it| self.absorb(&it[0], &it[1]))
    }

    fn absorb(self, dependant: &Earlier, point: &Earlier) -> io::Result<()> {
        for (disk, undo) in &dependant.images {
            let next = point.layer(&Layer::qcow2(disk))?;
            let ranges = self.images().present(&next.file)?;
            self.images().copy_up(&[Layer::qcow2(undo), next], &ranges)?;
        }
        Ok(())
    }

    fn remove_point(self, point: &Earlier, reason: Reason<'_>) -> io::Result<()> {
        self.remove(reason, |history| history.points.retain(|it| it.time_ms != point.time_ms))
    }

    /// Forgets the oldest points while their images are gone from a directory that still has the replica.
    fn drop_deleted(self) -> io::Result<()> {
        let (files, replica) = (self.files(), self.replica());
        let is_deleted = |file: &Path| {
            let is_beside = |it: &Path| directory(it) == directory(file) && files.exists(it);
            files.try_exists(file).is_ok_and(|exists| !exists)
                && replica.disk_files().any(|it| is_beside(it))
        };
        for point in self.history().points {
            let Some(file) = point.images.values().find(|it| is_deleted(it)) else { break };
            self.remove_point(&point, Reason::Lost(&format!("{} was deleted", file.display())))?;
        }
        Ok(())
    }

    fn may_drop_oldest(self) -> bool {
        let oldest = self.history().points.into_iter().next();
        oldest.is_some_and(|it| {
            it.has_images(self.files()) && !self.guaranteed().contains(&it.time_ms)
        })
    }

    fn drop_oldest(self, reason: Reason<'_>) -> io::Result<()> {
        let Some(oldest) = self.history().points.into_iter().next() else { return Ok(()) };
        self.remove_point(&oldest, reason).or_else(|error| {
            // The images may be what leaves no room for the record. A point without them is not listed.
            let state = self.files().space(&oldest.description)?;
            let frees = oldest.images.values().any(|it| self.is_on(it, state.filesystem));
            if state.free_bytes > 1 << 20 || !frees {
                return Err(error);
            }
            self.files().remove(oldest.images.values())?;
            self.remove_point(&oldest, reason)
        })
    }

    fn is_on(self, file: &Path, filesystem: u64) -> bool {
        self.files().status(file).is_ok_and(|it| it.is_some_and(|it| it.filesystem == filesystem))
    }

    /// Ends test copies, and then removes the oldest points of any VM, until so many `bytes` fit at `path` beside the
    /// reserve. Removes nothing if they cannot fit. A replica's own point always stays. The bytes must be measured, not estimated.
    /// No point is removed for a VM that is arriving.
    pub fn make_room(self, path: &Path, bytes: u64) -> io::Result<()> {
        self.free_space(path, bytes, !self.host.is_arriving(self.vm))
    }

    pub(super) fn free_space(
        self,
        path: &Path,
        bytes: u64,
        removes_points: bool,
    ) -> io::Result<()> {
        let (host, files) = (self.host, self.files());
        let Space { filesystem, free_bytes, total_bytes, .. } = files.space(path)?;
        let wanted = bytes.saturating_add(space::reserve(total_bytes));
        let can_fit =
            || bytes == 0 || free_bytes.saturating_add(self.reclaimable(filesystem)) >= wanted;
        if free_bytes >= wanted || !can_fit() {
            return Ok(());
        }
        for (vm, own) in host.test_copies() {
            if own.iter().any(|it| self.is_on(it, filesystem)) {
                tracing::warn!(%vm, "a test copy is removed, because its file system is almost full [no-space]");
                host.end_test(vm)?;
            }
        }
        while removes_points && files.space(path)?.free_bytes < wanted {
            let oldest = host.histories().into_iter().filter_map(|vm| {
                let other = Self::new(host, vm);
                let points = other.history().points;
                let first =
                    points.first().filter(|it| it.form != Form::Linked && !it.is_read(files))?;
                let is_chosen = vm == self.vm && Some(first.time_ms) == self.chosen_ms;
                let mut images = points.iter().flat_map(|it| it.images.values());
                let frees = images.any(|it| self.is_on(it, filesystem));
                (frees && !is_chosen && other.may_drop_oldest()).then_some((
                    first.running_ms,
                    first.time_ms,
                    vm,
                ))
            });
            let Some((_, _, vm)) = oldest.min() else { break };
            Self::new(host, vm).drop_oldest(Reason::NoSpace)?;
        }
        Ok(())
    }

    /// Whether [`Self::expire`] has work. Any thread may call this.
    pub fn is_expiry_due(self) -> bool {
        self.has_expired()
            || self.host.history(self.vm).is_some_and(|it| it.first_seen_ms.is_none())
    }

    /// Removes the points whose replica has been gone for as long as their retention reaches back, in running time.
    pub fn expire(self) -> io::Result<()> {
        if self.host.history(self.vm).is_some_and(|it| it.first_seen_ms.is_none()) {
            self.change(|_| {})?;
        }
        if self.has_expired() { self.remove_all(Reason::Expired) } else { Ok(()) }
    }

    fn has_expired(self) -> bool {
        let history = self.history();
        let since =
            history.detached_running_ms.or(history.detached_at_ms.and(history.first_seen_ms));
        let span_ms = history.retention().span_ms();
        let is_over = since.is_some_and(|at| self.host.running_ms().saturating_sub(at) > span_ms);
        // Their storage may not be mounted. Without points, a power cut has interrupted their deletion.
        (is_over && history.points.iter().all(|it| it.has_images(self.files()))
            || history.points.is_empty())
            && !history.owned.is_empty()
            && history.unattached.is_empty()
            && self.guaranteed().is_empty()
            && self.host.replica(self.vm).is_none()
    }

    /// Removes all earlier points, because the protection has ended.
    pub fn remove_history(self) -> io::Result<()> {
        self.remove_all(Reason::Unprotected)
    }

    fn remove_all(self, reason: Reason<'_>) -> io::Result<()> {
        if !self.guaranteed().is_empty() {
            return Err(io::Error::other(format!(
                "{} keeps its recovery points until they are older than its [confine] min_retention, and then deletes them",
                self.host.name()
            )));
        }
        self.host.end_test(self.vm)?;
        self.remove(reason, |it| (it.points, it.tested_at_ms) = (Vec::new(), None))?;
        self.sweep()
    }
}
