//! What a replica's host needs of its storage. [`suite`](crate::suite) checks an implementation.
//!
//! Every change is durable when its call returns, unless that says otherwise.

use std::{
    io,
    ops::Range,
    path::{Path, PathBuf},
};

use lifeboat_store::Format;
use serde::{Deserialize, Serialize};

use crate::position::Lineage;

/// Changes whenever a file is written or replaced.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Stamp {
    /// Its number in its file system.
    pub inode: u64,
    /// In bytes.
    pub size: u64,
    modified: (i64, i64),
}

impl Stamp {
    /// `modified` has seconds and nanoseconds.
    pub fn new(inode: u64, size: u64, modified: (i64, i64)) -> Self {
        Self { inode, size, modified }
    }

    /// Whether it is this version of the file, or a copy that has kept its time.
    pub fn is_version(self, other: Self) -> bool {
        Self { inode: other.inode, ..self } == other
    }
}

/// What a file system knows about a file or directory. Symbolic links are followed.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Status {
    /// The file system's number, which may change with each boot.
    pub filesystem: u64,
    /// Its number there.
    pub inode: u64,
    /// How many names it has.
    pub names: u64,
    /// The space that its contents take.
    pub allocated: u64,
    /// Whether the name that was asked for is a symbolic link.
    pub is_link: bool,
    /// Unix time.
    pub modified_ms: Option<u64>,
    /// Unix time, if the file system has it.
    pub created_s: Option<u64>,
}

/// The file system that holds a path, or would hold it.
#[derive(Debug, Clone, Copy, Default)]
#[non_exhaustive]
pub struct Space {
    /// As in [`Status`].
    pub filesystem: u64,
    /// What can still be written.
    pub free_bytes: u64,
    /// Its size.
    pub total_bytes: u64,
    /// Whether overwriting a block takes no new space.
    pub writes_in_place: bool,
}

impl Space {
    /// What Lifeboat may write: the free space beyond the [reserve](crate::space).
    pub fn spare_bytes(self) -> u64 {
        crate::space::spare(self.free_bytes, self.total_bytes)
    }
}

/// One image of a disk. A *chain* lists them from the top, and only the last one's header decides about further images.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Layer {
    /// Its path.
    pub file: PathBuf,
    /// As QEMU calls it.
    pub format: String,
}

impl Layer {
    /// An image in any format.
    pub fn new(file: &Path, format: &str) -> Self {
        Self { file: file.into(), format: format.into() }
    }

    /// The format of all deltas, backlogs and undo images.
    pub fn qcow2(file: &Path) -> Self {
        Self::new(file, "qcow2")
    }
}

/// Files, whatever they contain.
pub trait Files {
    /// Fails unless the file can be read.
    fn stamp(&self, file: &Path) -> io::Result<Stamp>;

    /// The same, once the contents and the stamp itself are durable.
    fn sync(&self, file: &Path) -> io::Result<Stamp>;

    /// `None` if there is no such file or directory.
    fn status(&self, path: &Path) -> io::Result<Option<Status>>;

    /// The path need not exist.
    fn space(&self, path: &Path) -> io::Result<Space>;

    /// An existing path, with all symbolic links followed.
    fn resolve(&self, path: &Path) -> io::Result<PathBuf>;

    /// The paths in a directory.
    fn list(&self, directory: &Path) -> io::Result<Vec<PathBuf>>;

    /// Whether a guest or an export has an image open. False for a missing one.
    fn is_open(&self, file: &Path) -> io::Result<bool>;

    /// Gives a file a further name, and takes that from any other file.
    fn link(&self, file: &Path, name: &Path) -> io::Result<()>;

    /// Fails if `to` exists.
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;

    /// The same, but takes the place of `to` in one step.
    fn replace(&self, from: &Path, to: &Path) -> io::Result<()>;

    /// Removes those that exist.
    fn remove(&self, files: impl IntoIterator<Item = impl AsRef<Path>>) -> io::Result<()>;

    /// Makes a new file with the same contents, owner and time. An interruption may leave a part of it.
    fn copy(&self, file: &Path, copy: &Path) -> io::Result<()>;

    /// Writes to a sparse file, unless that has data in this range already.
    fn keep_block(&self, file: &Path, offset: u64, bytes: &[u8]) -> io::Result<()>;

    /// `None` if there is no such file.
    fn read<T: Format>(&self, file: &Path) -> io::Result<Option<T>>;

    /// Replaces a file in one step. Only its owner may read it.
    fn write<T: Format>(&self, file: &Path, record: &T) -> io::Result<()>;

    /// Fails if that is unknown.
    fn try_exists(&self, path: &Path) -> io::Result<bool> {
        Ok(self.status(path)?.is_some())
    }

    /// False if that is unknown.
    fn exists(&self, path: &Path) -> bool {
        self.try_exists(path).unwrap_or(false)
    }

    /// 0 for a missing file.
    fn allocated(&self, file: &Path) -> u64 {
        self.status(file).ok().flatten().map_or(0, |it| it.allocated)
    }
}

/// Files as disk images.
pub trait Images {
    /// Makes an empty qcow2 image that allocates single blocks of 4 KiB, in place of any earlier file.
    fn create(&self, file: &Path, size: u64, below: Option<&Layer>) -> io::Result<()>;

    /// The size that a guest sees. Fails if the file has another format.
    fn size(&self, image: &Layer) -> io::Result<u64>;

    /// Sets that size. It is durable after the next [`Files::sync`].
    fn resize(&self, image: &Layer, size: u64) -> io::Result<()>;

    /// Makes an overlay's header name the image below it.
    fn attach(&self, overlay: &Path, below: &Layer) -> io::Result<()>;

    /// Writes an overlay's data to that image, which grows if it must. The overlay stays as it is.
    fn commit(&self, overlay: &Path) -> io::Result<()>;

    /// The ranges in which an overlay hides the images below it.
    fn present(&self, overlay: &Path) -> io::Result<Vec<Range<u64>>>;

    /// The ranges in which an image or those below it have data. With `in_place`, those that a write to the image needs
    /// no new space for.
    fn data(&self, image: &Layer, in_place: bool) -> io::Result<Vec<Range<u64>>>;

    /// Makes the top of a chain independent of the rest in these ranges. It reads the same at every step.
    fn copy_up(&self, chain: &[Layer], ranges: &[Range<u64>]) -> io::Result<()>;

    /// Copies what a guest sees of a chain to a new image. The caller must find out if the chain changed meanwhile.
    fn flatten(&self, chain: &[Layer], copy: &Layer) -> io::Result<()>;

    /// The most that [`Self::flatten`] writes for one image and those below it.
    fn flattened_bytes(&self, image: &Layer) -> io::Result<u64>;

    /// Whether an image is proven to have broken tables. An error that may pass does not count.
    fn is_corrupt(&self, image: &Layer) -> bool;

    /// Leaves an image only an empty dirty bitmap of this capture, if its format stores any.
    fn begin_bitmap(&self, image: &Layer, lineage: Lineage) -> io::Result<()>;
}

/// Adds the path to an error's message.
pub fn at(path: &Path) -> impl Fn(io::Error) -> io::Error {
    move |error| io::Error::new(error.kind(), format!("{}: {error}", path.display()))
}

/// Turns "no such file" into `None`, and keeps every other error.
pub fn if_present<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}
