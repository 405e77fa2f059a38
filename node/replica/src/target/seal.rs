//! Keeps a VM's recovery points when their replica is used up or replaced.
//!
//! The history first gives the replica's files a further name, which takes no time, and copies them later. A guest that
//! has taken those files over writes to an overlay until then.

use std::{io, path::Path};

use super::{
    Earlier, Form, Replica, ReplicaHost, Target, Unavailable, history::Reason, select::changed,
};
use crate::{
    names::directory,
    storage::{Files, Images, Layer, at},
};

/// A copy may fail by chance, as when its process is ended with the daemon.
const TRIES: u32 = 3;

impl<H: ReplicaHost> Target<'_, H> {
    /// Call it before the replica's files change or go. They must have no backlog. Can be repeated.
    pub fn seal(self, replica: &Replica<H::Schema>) -> io::Result<()> {
        let Some(point) = self.to_keep(replica)? else { return Ok(()) };
        let earlier = self.describe(point, Form::Linked)?;
        earlier.images.iter().try_for_each(|(file, name)| self.files().link(file, name))?;
        self.change(|history| {
            history.points.retain(|it| it.time_ms != earlier.time_ms);
            history.points.push(earlier);
        })
    }

    /// The same if the replica may be damaged, and other files take its place.
    pub fn seal_or_drop(self, replica: &Replica<H::Schema>) -> io::Result<()> {
        if let Some(damage) = replica.damage(self.files(), &[]) {
            self.drop_dependants(Reason::Lost(&damage))?;
        }
        self.seal(replica)
    }

    /// The same for a replica that is about to be deleted. The points expire from now on.
    pub fn detach(self, replica: &Replica<H::Schema>) -> io::Result<()> {
        self.seal(replica)?;
        if self.host.history(self.vm).is_none() {
            return Ok(());
        }
        self.change(|it| {
            (it.tested_at_ms, it.detached_at_ms) = (None, Some(self.host.now_ms()));
            it.detached_running_ms = Some(self.host.running_ms());
        })
    }

    /// Whether [`Self::copy_next`] has work. Until then, the VM's disks must not change. Any thread may call this.
    pub fn is_copy_pending(self) -> bool {
        let history = self.history();
        self.host.is_history_readable(self.vm)
            && (history.linked().is_some()
                || !history.shared.is_empty()
                || !history.unattached.is_empty())
    }

    /// Fails while the copy waits for a file that may come back.
    pub fn check_copy(self) -> io::Result<()> {
        self.history().linked().map_or(Ok(()), |it| self.check_readable(it))
    }

    /// A file is gone only if its directory is known to be mounted.
    fn check_readable(self, linked: &Earlier) -> io::Result<()> {
        let files = self.files();
        // The copy reports a lost description.
        let Ok(point) = linked.read::<H::Schema>(files) else { return Ok(()) };
        let check = |file: &Path, is_mounted: &dyn Fn() -> bool| match files.stamp(file) {
            Err(error) if error.kind() != io::ErrorKind::NotFound || !is_mounted() => {
                let advice = "mount or repair that storage, or delete the VM's recovery points with `lifeboat unprotect`";
                Err(io::Error::other(format!(
                    "{}; {advice} [{}]",
                    at(file)(error),
                    Unavailable::CODE
                )))
            }
            _ => Ok(()),
        };
        for held in &point.disks {
            check(&linked.images[&held.file], &|| {
                files.exists(&held.path) || files.exists(&held.file)
            })?;
        }
        point.backings.iter().try_for_each(|(file, _)| {
            check(file, &|| files.list(directory(file)).is_ok_and(|it| !it.is_empty()))
        })
    }

    /// Makes one of the pending copies, and calls `pause` before it tries again. It may run beside other work on the VM, but
    /// not beside another copy.
    pub fn copy_next(self, pause: impl Fn()) -> io::Result<()> {
        let history = self.history();
        if let Some(disk) = history.unattached.first() {
            return self.place(disk);
        }
        let Some(linked) = history.linked() else { return self.end_sharing() };
        let mut whole = linked.clone();
        for (disk, file) in &mut whole.images {
            *file = Form::Whole.image_of(disk, linked.time_ms);
        }
        self.change(|history| history.owned.extend(whole.files().cloned()))?;
        let mut tries = 0;
        let copied = loop {
            self.check_readable(linked)?;
            tries += 1;
            match self.copy_linked(linked, &whole) {
                Err(error) if tries < TRIES && error.kind() != io::ErrorKind::InvalidData => {
                    pause()
                }
                copied => break copied,
            }
        };
        self.check_readable(linked)?;
        if copied.as_ref().is_err_and(|it| it.kind() == io::ErrorKind::StorageFull)
            && (self.has_minimum() || self.is_taken_over())
        {
            return copied;
        }
        let mut is_kept = false;
        let why =
            copied.as_ref().err().map(|error| format!("its replica cannot be copied ({error})"));
        self.remove(Reason::Lost(&why.unwrap_or_default()), |history| {
            match history.points.iter().position(|it| it.time_ms == whole.time_ms) {
                Some(index) if copied.is_err() => history.drop_base(index),
                Some(index) => {
                    let point = &mut history.points[index];
                    (point.form, point.images) = (Form::Whole, whole.images.clone());
                    (point.has_disk_formats, is_kept) = (true, true);
                }
                None => {}
            }
        })?;
        self.files().remove(whole.images.values().filter(|_| !is_kept))
    }

    /// Whether the VM has taken its replica's files over, so that its guest can wait for the copy on an overlay.
    fn is_taken_over(self) -> bool {
        self.history().detached_at_ms.is_some()
    }

    fn copy_linked(self, linked: &Earlier, whole: &Earlier) -> io::Result<()> {
        let (files, point) = (self.files(), linked.read::<H::Schema>(self.files())?);
        for held in &point.disks {
            let layer = linked.layer(&point.layer(held)?)?;
            let copy = Layer::new(&whole.images[&held.file], &layer.format);
            let chain = point.backings.iter().map(|(path, _)| path).chain([&layer.file]);
            let bytes = self
                .images()
                .flattened_bytes(&layer)?
                .min(chain.map(|it| files.allocated(it)).sum());
            self.make_room_for_copy(&copy.file, bytes)?;
            self.images().flatten(std::slice::from_ref(&layer), &copy)?;
            let backings = point.backings.iter().map(|(path, stamp)| (path, Some(*stamp)));
            let mut all = backings.chain([(&layer.file, held.stamp)]);
            if let Some((file, _)) = all.find(|(path, stamp)| files.stamp(path).ok() != *stamp) {
                return Err(changed(file));
            }
        }
        Ok(())
    }

    /// Fails unless so many bytes fit, since filling the disk would stop the guests on it.
    pub(super) fn make_room_for_copy(self, copy: &Path, bytes: u64) -> io::Result<()> {
        // An earlier attempt may have left it.
        self.files().remove([copy])?;
        self.free_space(copy, bytes, !self.is_taken_over())?;
        match self.files().space(copy)?.spare_bytes() >= bytes {
            true => Ok(()),
            false => Err(super::no_space(
                copy,
                &format!("for a copy of {} MiB", bytes.div_ceil(1 << 20)),
            )),
        }
    }
}
