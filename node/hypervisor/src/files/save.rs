//! Reads the definition inside a saved guest. The layout is that of libvirt's `qemu_saveimage.h`.

use std::{
    io::{self, BufRead, BufReader, Read},
    path::Path,
};

use super::{access, at};

const MAGIC: &[u8] = b"LibvirtQemudSave";
const HEADER_BYTES: usize = 92;
const LONGEST_BYTES: u64 = 16 << 20;

pub(crate) fn definition(path: &Path) -> io::Result<String> {
    access::open(path).and_then(read).map_err(at(path))
}

pub(crate) fn read(file: impl Read) -> io::Result<String> {
    let (mut file, mut header, mut text) =
        (BufReader::new(file.take(LONGEST_BYTES)), [0; HEADER_BYTES], Vec::new());
    file.read_exact(&mut header)?;
    file.read_until(0, &mut text)?;
    let is_whole =
        header.starts_with(MAGIC) && text.starts_with(b"<domain") && text.pop() == Some(0);
    String::from_utf8(text)
        .ok()
        .filter(|_| is_whole)
        .ok_or_else(|| io::Error::other("it is not a guest that libvirt has saved"))
}
