//! An incoming file under its temporary name.

use std::{
    fs::{self, File},
    io,
    os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt},
    path::{Path, PathBuf},
    thread,
    time::Duration,
};

use crate::{
    files::{
        access::Access, channel::FileChannel, if_present, image, paths, position::Position, status,
    },
    libvirt::needs::Item,
    preflight::Mapping,
};

const LOCK_POLL: Duration = Duration::from_millis(100);

/// Locked against other arrivals, on other hosts too, until it is dropped.
pub(crate) struct Staged {
    pub(crate) file: File,
    pub(crate) path: PathBuf,
    /// What the file had when it was opened, and has no longer.
    pub(crate) position: Option<Position>,
}

impl Staged {
    /// Opens the temporary file for `target`, waiting while another arrival has it.
    pub(crate) fn open(target: &Path, channel: &FileChannel) -> io::Result<Self> {
        let path = paths::partial(target);
        loop {
            let mut options = File::options();
            let file = options
                .read(true)
                .write(true)
                .create(true)
                .mode(0o600)
                .custom_flags(libc::O_NOFOLLOW)
                .open(&path)?;
            let opened = file.metadata()?;
            if status::try_lock(&file)?
                && if_present(path.symlink_metadata())?
                    .is_some_and(|named| named.ino() == opened.ino())
            {
                if opened.is_file() && opened.nlink() == 1 {
                    return Ok(Self { position: Position::take(&file)?, file, path });
                }
                // Writing to it would change another file too.
                fs::remove_file(&path)?;
            }
            channel.check_open()?;
            thread::sleep(LOCK_POLL);
        }
    }

    /// Makes it another name of an existing file.
    pub(crate) fn replace_by_link(&mut self, file: &Path) -> io::Result<()> {
        fs::remove_file(&self.path)?;
        fs::hard_link(file, &self.path)?;
        self.file = File::open(&self.path)?;
        Ok(())
    }

    /// Makes it an empty image like the item.
    pub(crate) fn make_empty(&self, item: &Item, size: u64) -> io::Result<()> {
        self.file.set_len(0)?;
        match item.header() {
            Some(header) => header.create_empty(&self.path),
            None => self.file.set_len(size),
        }
    }

    /// Makes its header name the backing image as this host has it.
    pub(crate) fn link_backing(
        &self,
        item: &Item,
        backing: &Item,
        mapping: &Mapping,
    ) -> io::Result<()> {
        link(&self.path, item, backing, mapping, item.is_live_disk())
    }
}

/// Makes the header of a qcow2 image that stands in for an item name the item's backing image, or none.
pub(crate) fn name_backing(
    image: &Path,
    item: &Item,
    backing: Option<&Item>,
    mapping: &Mapping,
) -> io::Result<()> {
    match backing {
        Some(backing) => link(image, item, backing, mapping, true),
        None => image::clear_backing(image),
    }
}

/// `is_new`: the image does not have the item's header.
fn link(
    path: &Path,
    item: &Item,
    backing: &Item,
    mapping: &Mapping,
    is_new: bool,
) -> io::Result<()> {
    let Some((header, name)) =
        item.header().and_then(|header| Some((header, header.backing_file.as_ref()?)))
    else {
        return Ok(());
    };
    let wanted = mapping.path(backing.path());
    if item.backing_in_header
        && backing.local().is_some()
        && header.backing_path(&mapping.path(item.path())).as_ref() != Some(&wanted)
    {
        image::set_backing(path, &wanted.to_string_lossy(), &backing.format)
    } else if is_new {
        image::set_backing(path, name, &backing.format)
    } else {
        Ok(())
    }
}

/// Creates a directory if it is missing. Missing parents can be passed through by all, as libvirt's own can.
pub(crate) fn create_directory(
    path: &Path,
    access: Option<&Access>,
    qemu: Option<(u32, u32)>,
) -> io::Result<()> {
    if path.is_dir() {
        return Ok(());
    }
    create_directory(paths::directory(path), None, None)?;
    match fs::create_dir(path) {
        Err(_) if path.is_dir() => return Ok(()),
        created => created?,
    }
    let directory =
        File::options().read(true).custom_flags(libc::O_NOFOLLOW | libc::O_DIRECTORY).open(path)?;
    match access {
        Some(access) => access.apply(&directory, qemu)?,
        None => directory.set_permissions(fs::Permissions::from_mode(0o711))?,
    }
    File::open(paths::directory(path))?.sync_all()
}
