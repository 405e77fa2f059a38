//! What the kernel says about a file or a block device that changes with each write from this host.

use std::{
    fs, io,
    os::unix::fs::{FileTypeExt, MetadataExt},
    path::{Path, PathBuf},
};

use serde::{Deserialize, Serialize};

use super::status::{Stamp, stamp_at};

/// In a block device's `stat`, from 0: completed writes, written sectors and discarded sectors. See the kernel's
/// `Documentation/block/stat.rst`.
const WRITE_COUNTERS: [usize; 3] = [4, 6, 13];

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Sign {
    Missing,
    File(Stamp),
    /// Its counters begin anew with each boot.
    Device {
        boot: String,
        number: u64,
        counters: Vec<String>,
    },
}

/// Each with the path that it was read from.
pub(crate) type Signs = Vec<(PathBuf, Sign)>;

impl Sign {
    /// `None` if nothing would show a write.
    pub(crate) fn read(path: &Path) -> Option<Self> {
        let metadata = match fs::metadata(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Some(Self::Missing),
            metadata => metadata.ok()?,
        };
        if !metadata.file_type().is_block_device() {
            return metadata.is_file().then(|| stamp_at(path).ok().map(Self::File))?;
        }
        let (major, minor) = (libc::major(metadata.rdev()), libc::minor(metadata.rdev()));
        let read =
            |name: &str| fs::read_to_string(format!("/sys/dev/block/{major}:{minor}/{name}")).ok();
        // A partition has no queue of its own.
        read("queue/iostats").or_else(|| read("../queue/iostats")).filter(|it| it.trim() == "1")?;
        let stat = read("stat")?;
        let counters =
            WRITE_COUNTERS.iter().map(|at| stat.split_whitespace().nth(*at).map(String::from));
        Some(Self::Device {
            boot: boot_id().ok()?,
            number: metadata.rdev(),
            counters: counters.chain([read("size")]).collect::<Option<_>>()?,
        })
    }
}

/// Whether each path still has its sign.
pub(crate) fn hold(signs: &Signs) -> bool {
    signs.iter().all(|(path, sign)| Sign::read(path).as_ref() == Some(sign))
}

pub(crate) fn boot_id() -> io::Result<String> {
    Ok(fs::read_to_string("/proc/sys/kernel/random/boot_id")?.trim().into())
}
