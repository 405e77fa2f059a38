//! How far the copy of a running guest's disk has come.
//!
//! It is an extended attribute of the copy, so it follows that file through renames, and ends with it. A copy on a file
//! system without such attributes has none.

use std::{fs::File, io};

use rustix::{
    fs::{XattrFlags, fgetxattr, fremovexattr, fsetxattr},
    io::Errno,
};
use serde::{Deserialize, Serialize};

/// It ends with the version of the format.
const ATTRIBUTE: &str = "user.lifeboat.position.1";
const LONGEST_BYTES: usize = 256;

/// The default says only that Lifeboat has made the image.
#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Position {
    /// Names the dirty bitmaps in the source's QEMU that began with the copy.
    pub(crate) token: String,
    /// All before this offset has been copied.
    pub(crate) offset: u64,
}

impl Position {
    /// Removes it from a file durably, since whoever writes to that next may not keep it true.
    pub(crate) fn take(file: &File) -> io::Result<Option<Self>> {
        let mut value = [0; LONGEST_BYTES];
        let length = match fgetxattr(file, ATTRIBUTE, &mut value[..]) {
            Err(Errno::NODATA | Errno::NOTSUP) => return Ok(None),
            read => read.unwrap_or(0),
        };
        fremovexattr(file, ATTRIBUTE)?;
        file.sync_all().map(|()| serde_json::from_slice(&value[..length]).ok())
    }

    /// The data must be durable already.
    pub(crate) fn store(&self, file: &File) -> io::Result<()> {
        match fsetxattr(file, ATTRIBUTE, &serde_json::to_vec(self)?, XattrFlags::empty()) {
            Err(Errno::NOTSUP) => Ok(()),
            stored => stored.map_err(Into::into).and_then(|()| file.sync_all()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn version_1_is_read_once_and_a_damaged_one_counts_as_none() {
        let file = tempfile::tempfile_in(env!("CARGO_MANIFEST_DIR")).unwrap();
        let position = Position { token: "ab".into(), offset: 7 };
        for (value, expected) in
            [(&br#"{"token":"ab","offset":7}"#[..], Some(position)), (b"{", None)]
        {
            fsetxattr(&file, "user.lifeboat.position.1", value, XattrFlags::empty()).unwrap();
            assert_eq!(Position::take(&file).unwrap(), expected);
            assert_eq!(Position::take(&file).unwrap(), None);
        }
    }
}
