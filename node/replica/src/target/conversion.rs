//! Copies the raw disks that release 0.2.0 has kept as qcow2 images to their own format, so that a VM can boot on them.

use std::{
    io,
    path::{Path, PathBuf},
};

use super::{Earlier, Form, ReplicaHost, Target, no_space};
use crate::{
    names,
    storage::{Files, Images, Layer},
};

fn converted(image: &Path) -> PathBuf {
    names::sibling(image, "", ".raw")
}

impl Earlier {
    fn is_unconverted(&self) -> bool {
        self.form == Form::Whole && !self.has_disk_formats
    }

    /// The files that its conversion may have begun.
    pub(super) fn converted_images(&self) -> impl Iterator<Item = PathBuf> {
        self.images.values().filter(|_| self.is_unconverted()).map(|it| converted(it))
    }
}

impl<H: ReplicaHost> Target<'_, H> {
    /// The next point to [`Self::convert`]. Any thread may call this.
    pub fn unconverted(self) -> Option<Earlier> {
        let point = self.history().points.into_iter().rfind(Earlier::is_unconverted)?;
        (!self.is_copy_pending() && !point.is_read(self.files())).then_some(point)
    }

    /// Deletes no point to make room. It may run beside other work on the VM, and [`Self::finish_conversion`] takes its
    /// result.
    pub fn convert(self, old: &Earlier) -> io::Result<Earlier> {
        let (files, mut new) = (self.files(), Earlier { has_disk_formats: true, ..old.clone() });
        let mut disks = old.read::<H::Schema>(files)?.layers()?;
        disks.retain(|it| it.format != "qcow2");
        let stored = disks.iter().map(|it| old.layer(it)).collect::<io::Result<Vec<_>>>()?;
        let bytes: u64 = stored.iter().map(|it| files.allocated(&it.file)).sum();
        files.remove(old.converted_images())?;
        for image in &stored {
            if files.space(&image.file)?.spare_bytes() < bytes {
                return Err(no_space(&image.file, "to convert a recovery point"));
            }
        }
        for (own, image) in disks.into_iter().zip(stored) {
            let copy = Layer::new(&converted(&image.file), &own.format);
            self.images().flatten(&[image], &copy)?;
            new.images.insert(own.file, copy.file);
        }
        Ok(new)
    }

    /// Deletes the copies if the point has changed meanwhile, or something reads it.
    pub fn finish_conversion(self, old: &Earlier, new: Earlier) -> io::Result<()> {
        if self.unconverted().as_ref() != Some(old) || !new.has_images(self.files()) {
            return self.files().remove(old.converted_images());
        }
        self.change(|history| {
            history.owned.extend(new.files().cloned());
            if let Some(point) = history.points.iter_mut().find(|it| *it == old) {
                *point = new;
            }
        })
    }
}
