//! This host's files and QEMU's tools, as the storage of replicas.

use std::{
    fs::{self, File},
    io,
    ops::Range,
    os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt},
    path::{Path, PathBuf},
    time::{SystemTime, UNIX_EPOCH},
};

use lifeboat_replica::{
    position::Lineage,
    storage::{Files, Images, Layer, Space, Stamp, Status},
};
use lifeboat_store::Format;

use super::{
    access::{self, Access},
    at, chain, if_present,
    image::{self, Qcow2},
    paths, removal, sparse,
    status::{self, stamp_at},
};

/// `statfs` types that overwrite a block in place: XFS, ext4, tmpfs.
const WRITES_IN_PLACE: [u32; 3] = [0x5846_5342, 0xef53, 0x0102_1994];

pub(crate) struct LocalFiles;

pub(crate) struct QemuImages {
    /// The directory for the sockets of `qemu-nbd`.
    pub(crate) sockets: PathBuf,
    /// Gives the name of a capture's bitmap.
    pub(crate) bitmap_name: fn(Lineage) -> String,
}

fn sync_name(file: &Path) -> io::Result<()> {
    File::open(paths::directory(file))?.sync_all()
}

impl Files for LocalFiles {
    fn stamp(&self, file: &Path) -> io::Result<Stamp> {
        stamp_at(file)
    }

    /// QEMU's own flush leaves out the modification time, so a power cut could make the file count as changed.
    fn sync(&self, file: &Path) -> io::Result<Stamp> {
        File::open(file)
            .and_then(|it| it.sync_all())
            .and_then(|()| stamp_at(file))
            .map_err(at(file))
    }

    fn status(&self, path: &Path) -> io::Result<Option<Status>> {
        let Some(metadata) = if_present(path.metadata())? else { return Ok(None) };
        let unix = |time: io::Result<SystemTime>| time.ok()?.duration_since(UNIX_EPOCH).ok();
        let mut status = Status::default();
        (status.filesystem, status.inode, status.names) =
            (metadata.dev(), metadata.ino(), metadata.nlink());
        (status.allocated, status.is_link) = (status::allocated(&metadata), path.is_symlink());
        status.modified_ms =
            unix(metadata.modified()).and_then(|it| it.as_millis().try_into().ok());
        status.created_s = unix(metadata.created()).map(|it| it.as_secs());
        Ok(Some(status))
    }

    fn space(&self, path: &Path) -> io::Result<Space> {
        let existing = path.ancestors().find(|path| path.exists()).unwrap_or(path);
        let (found, mut space) = (rustix::fs::statvfs(existing)?, Space::default());
        space.filesystem = existing.metadata()?.dev();
        space.free_bytes = found.f_bavail.saturating_mul(found.f_frsize);
        space.total_bytes = found.f_blocks.saturating_mul(found.f_frsize);
        space.writes_in_place =
            WRITES_IN_PLACE.contains(&(rustix::fs::statfs(existing)?.f_type as u32));
        Ok(space)
    }

    fn resolve(&self, path: &Path) -> io::Result<PathBuf> {
        path.canonicalize()
    }

    fn list(&self, directory: &Path) -> io::Result<Vec<PathBuf>> {
        directory.read_dir()?.map(|entry| Ok(entry?.path())).collect()
    }

    fn is_open(&self, file: &Path) -> io::Result<bool> {
        Ok(if_present(access::open(file))?.is_some_and(|open| status::has_user(&open)))
    }

    fn link(&self, file: &Path, name: &Path) -> io::Result<()> {
        if_present(fs::remove_file(name))?;
        fs::hard_link(file, name).map_err(at(name))?;
        sync_name(name)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        paths::rename_new(from, to)
    }

    fn replace(&self, from: &Path, to: &Path) -> io::Result<()> {
        fs::rename(from, to).and_then(|()| sync_name(to)).map_err(at(to))
    }

    fn remove(&self, files: impl IntoIterator<Item = impl AsRef<Path>>) -> io::Result<()> {
        removal::remove_all(files)
    }

    fn copy(&self, file: &Path, copy: &Path) -> io::Result<()> {
        let original = File::open(file).map_err(at(file))?;
        let new = File::options().write(true).create_new(true).mode(0o600).open(copy)?;
        sparse::copy(&original, &new).map_err(at(copy))?;
        let metadata = original.metadata()?;
        Access::of(&metadata).apply(&new, Some((metadata.uid(), metadata.gid())))?;
        // An overlay that is older than its base counts as outdated.
        new.set_modified(metadata.modified()?)?;
        new.sync_all().and_then(|()| sync_name(copy))
    }

    fn keep_block(&self, path: &Path, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let mut options = File::options();
        options.read(true).write(true).create(true).mode(0o600).custom_flags(libc::O_NOFOLLOW);
        let (file, mut saved) = (options.open(path)?, vec![0; bytes.len()]);
        let length = file.read_at(&mut saved, offset)?;
        if saved[..length].iter().all(|byte| *byte == 0) {
            file.write_all_at(bytes, offset).and_then(|()| file.sync_all())?;
            sync_name(path)?;
        }
        Ok(())
    }

    fn read<T: Format>(&self, file: &Path) -> io::Result<Option<T>> {
        Ok(lifeboat_store::read(file)?)
    }

    fn write<T: Format>(&self, file: &Path, record: &T) -> io::Result<()> {
        Ok(lifeboat_store::write(file, record, lifeboat_store::PRIVATE)?)
    }
}

fn header(file: &Path) -> io::Result<Qcow2> {
    Qcow2::read(&access::open(file)?)?
        .ok_or_else(|| at(file)(io::Error::other("it is no qcow2 image")))
}

impl Images for QemuImages {
    fn create(&self, file: &Path, size: u64, below: Option<&Layer>) -> io::Result<()> {
        let Some(below) = below else { return chain::create_layer(file, size) };
        image::create_overlay(file, size, &below.file, &below.format, true)?;
        sync_name(file)
    }

    fn size(&self, image: &Layer) -> io::Result<u64> {
        match &*image.format {
            "qcow2" => Ok(header(&image.file)?.virtual_size),
            _ => status::length(&access::open(&image.file)?),
        }
    }

    fn resize(&self, image: &Layer, size: u64) -> io::Result<()> {
        image::resize(&image.file, &image.format, size)
    }

    fn attach(&self, overlay: &Path, below: &Layer) -> io::Result<()> {
        match header(overlay)?.backing_path(overlay).as_ref() == Some(&below.file) {
            true => Ok(()),
            false => image::set_backing(overlay, &below.file.to_string_lossy(), &below.format),
        }
    }

    fn commit(&self, overlay: &Path) -> io::Result<()> {
        image::commit(overlay)
    }

    fn present(&self, overlay: &Path) -> io::Result<Vec<Range<u64>>> {
        chain::present(overlay)
    }

    fn data(&self, image: &Layer, in_place: bool) -> io::Result<Vec<Range<u64>>> {
        chain::data(image, in_place)
    }

    fn copy_up(&self, chain: &[Layer], ranges: &[Range<u64>]) -> io::Result<()> {
        chain::copy_up(&self.sockets, chain, ranges)
    }

    fn flatten(&self, chain: &[Layer], copy: &Layer) -> io::Result<()> {
        chain::flatten(chain, &copy.file, &copy.format)
    }

    fn flattened_bytes(&self, image: &Layer) -> io::Result<u64> {
        chain::flattened_bytes(image)
    }

    fn is_corrupt(&self, image: &Layer) -> bool {
        image.format == "qcow2" && image::is_corrupt(&image.file)
    }

    fn begin_bitmap(&self, image: &Layer, lineage: Lineage) -> io::Result<()> {
        match &*image.format {
            "qcow2" => image::reset_bitmaps(&image.file, Some(&(self.bitmap_name)(lineage))),
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use lifeboat_replica::{
        memory::{Cached, Image},
        suite::{Bench, check_storage},
    };

    use super::*;
    use crate::files::{
        export::{Export, Mode},
        nbd::Context,
    };

    struct Real(tempfile::TempDir, QemuImages);

    impl Bench for Real {
        fn files(&self) -> &impl Files {
            &LocalFiles
        }

        fn images(&self) -> &impl Images {
            &self.1
        }

        fn directory(&self) -> PathBuf {
            self.0.path().into()
        }

        fn create_blank(&self, image: &Layer, size: u64) -> io::Result<()> {
            match &*image.format {
                "qcow2" => chain::create_layer(&image.file, size),
                _ => File::create(&image.file)?.set_len(size),
            }
        }

        fn write(&self, image: &Layer, range: Range<u64>, byte: u8) -> io::Result<()> {
            let mut export =
                Export::open(&self.1.sockets, &image.file, &image.format, Mode::Write)?;
            match (range.end - range.start, byte) {
                (length, 0) => export.nbd.write_zeros(range.start, length),
                (length, _) => export.nbd.write(range.start, &vec![byte; length as usize]),
            }
        }

        fn read(&self, chain: &[Layer]) -> io::Result<Image> {
            let mut export =
                Export::open_chain(&self.1.sockets, chain, Mode::Read(Context::Zeros))?;
            let (mut bytes, mut all) =
                (vec![0; export.nbd.size() as usize], Cached::new(export.nbd.size()));
            export.nbd.read(0, &mut bytes)?;
            lifeboat_replica::disks::WritableDisk::write(&mut all, 0, &bytes).map(|()| all.contents)
        }
    }

    #[test]
    fn files_and_qemu_images_conform() {
        let sockets = tempfile::tempdir().unwrap();
        let images =
            QemuImages { sockets: sockets.path().into(), bitmap_name: |it| it.to_string() };
        check_storage(&Real(tempfile::tempdir().unwrap(), images)).unwrap();
    }
}
