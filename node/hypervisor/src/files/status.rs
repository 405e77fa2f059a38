//! What the kernel knows about a file: its version, its locks and its file system.

use std::{
    fs::{self, File, Metadata},
    io::{self, Seek, SeekFrom},
    os::unix::fs::MetadataExt,
    path::Path,
};

pub(crate) use lifeboat_replica::storage::Stamp;
use nix::{
    errno::Errno,
    fcntl::{FcntlArg, fcntl},
};

use super::access;

/// `statfs` types that several hosts can mount: NFS, CIFS, SMB2, Ceph, FUSE, GFS2, OCFS2, GPFS, Lustre, BeeGFS, 9p.
const NETWORK_FILESYSTEMS: [u32; 11] = [
    0x6969,
    0xff53_4d42,
    0xfe53_4d42,
    0x00c3_6400,
    0x6573_5546,
    0x0116_1970,
    0x7461_636f,
    0x4750_4653,
    0x0bd0_0bd0,
    0x1983_0326,
    0x0102_1997,
];
/// QEMU locks this byte of an image for as long as it may write to it (`block/file-posix.c`).
const QEMU_WRITE_LOCK: i64 = 101;
/// QEMU does not begin to write to an image while this byte is locked.
const QEMU_NO_WRITER_LOCK: i64 = 201;

pub(crate) fn stamp_of(metadata: &Metadata) -> Stamp {
    Stamp::new(metadata.ino(), metadata.len(), (metadata.mtime(), metadata.mtime_nsec()))
}

/// Opens the file, since NFS may answer from its cache otherwise.
pub(crate) fn stamp_at(path: &Path) -> io::Result<Stamp> {
    Ok(stamp_of(&access::open(path)?.metadata()?))
}

/// The length of a file or block device.
pub(crate) fn length(mut file: &File) -> io::Result<u64> {
    file.seek(SeekFrom::End(0))
}

/// The space that a file's contents take.
pub(crate) fn allocated(metadata: &Metadata) -> u64 {
    metadata.blocks().saturating_mul(512).min(metadata.len())
}

/// Whether a QEMU on any host has the image open for writing.
pub(crate) fn has_writer(file: &File) -> bool {
    is_locked(file, QEMU_WRITE_LOCK, 1)
}

/// Whether a QEMU on any host has the image open.
pub(crate) fn has_user(file: &File) -> bool {
    is_locked(file, 0, QEMU_NO_WRITER_LOCK) || is_locked(file, QEMU_NO_WRITER_LOCK + 1, 0)
}

/// Keeps QEMU and its tools from writing to an image, until the file is closed. It does not count as used for that.
pub(crate) fn forbid_writers(path: &Path) -> io::Result<File> {
    share_lock(path, QEMU_NO_WRITER_LOCK)
}

/// Locks the first byte, which QEMU never does, until the file is closed. False if somebody else has.
pub(crate) fn try_lock(file: &File) -> io::Result<bool> {
    match fcntl(file, FcntlArg::F_OFD_SETLK(&exclusive(0, 1))) {
        Err(Errno::EAGAIN | Errno::EACCES) => Ok(false),
        locked => Ok(locked.map(|_| true)?),
    }
}

/// Has the file count as used until it is closed, without keeping anybody from writing to it.
pub(crate) fn mark_used(path: &Path) -> io::Result<File> {
    share_lock(path, 1)
}

fn share_lock(path: &Path, byte: i64) -> io::Result<File> {
    let (file, l_type) = (access::open(path)?, libc::F_RDLCK as i16);
    fcntl(&file, FcntlArg::F_OFD_SETLK(&libc::flock { l_type, ..exclusive(byte, 1) }))?;
    Ok(file)
}

fn exclusive(l_start: i64, l_len: i64) -> libc::flock {
    libc::flock {
        l_type: libc::F_WRLCK as i16,
        l_whence: libc::SEEK_SET as i16,
        l_start,
        l_len,
        l_pid: 0,
    }
}

fn is_locked(file: &File, start: i64, length: i64) -> bool {
    let mut lock = exclusive(start, length);
    fcntl(file, FcntlArg::F_OFD_GETLK(&mut lock)).is_ok() && lock.l_type != libc::F_UNLCK as i16
}

/// The file system that holds a path, or would hold it.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Filesystem {
    pub(crate) id: u64,
    /// What a guest can still write.
    pub(crate) free_bytes: u64,
    /// What Lifeboat may write, which leaves the [reserve](lifeboat_replica::space).
    pub(crate) spare_bytes: u64,
    pub(crate) read_only: bool,
    /// Whether other hosts may have mounted it too.
    pub(crate) networked: bool,
}

impl Filesystem {
    pub(crate) fn of(path: &Path) -> io::Result<Self> {
        let existing = path.ancestors().find(|path| path.exists()).unwrap_or(path);
        let space = rustix::fs::statvfs(existing)?;
        let bytes = |blocks: u64| blocks.saturating_mul(space.f_frsize);
        Ok(Self {
            id: fs::metadata(existing)?.dev(),
            free_bytes: bytes(space.f_bavail),
            spare_bytes: lifeboat_replica::space::spare(
                bytes(space.f_bavail),
                bytes(space.f_blocks),
            ),
            read_only: space.f_flag.contains(rustix::fs::StatVfsMountFlags::RDONLY),
            networked: NETWORK_FILESYSTEMS.contains(&(rustix::fs::statfs(existing)?.f_type as u32)),
        })
    }
}

/// Fails if writing so many bytes to a file could take from the reserve of its file system.
pub(crate) fn require_room(file: &File, bytes: u64) -> io::Result<()> {
    let space = rustix::fs::fstatvfs(file)?;
    let [free, total] =
        [space.f_bavail, space.f_blocks].map(|it| it.saturating_mul(space.f_frsize));
    if file.metadata()?.is_file() && lifeboat_replica::space::spare(free, total) < bytes {
        let text = "not enough disk space for the rest of the copy; free space there [no-space]";
        return Err(io::Error::new(io::ErrorKind::StorageFull, text));
    }
    Ok(())
}

/// 0 for a missing file.
pub(crate) fn allocated_at(path: &Path) -> u64 {
    path.symlink_metadata().map_or(0, |metadata| allocated(&metadata))
}
