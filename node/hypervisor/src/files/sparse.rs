//! Copies a file within this host.

use std::{
    fs::File,
    io::{self, Read},
};

use rustix::{
    fs::{SeekFrom, seek},
    io::Errno,
};

/// `to` must be empty. Holes stay holes, and a file system that can share blocks does so.
pub(crate) fn copy(from: &File, mut to: &File) -> io::Result<()> {
    let mut end = 0;
    loop {
        let start = match seek(from, SeekFrom::Data(end)) {
            Err(Errno::NXIO) => return to.set_len(from.metadata()?.len()),
            start => start?,
        };
        end = seek(from, SeekFrom::Hole(start))?;
        seek(from, SeekFrom::Start(start))?;
        seek(to, SeekFrom::Start(start))?;
        io::copy(&mut from.take(end - start), &mut to)?;
    }
}
