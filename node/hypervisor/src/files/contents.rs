//! The checksum of a disk as its guest sees it, which a copy keeps even in another format or at a larger size.

use std::{io, path::Path};

use lifeboat_replica::ranges::between;

use super::{
    chunks::CHUNK_BYTES,
    export::{Export, Mode},
    nbd::Context,
};
use crate::replicas::{Contents, LocalDisk};

/// Reads all data of a disk. `check` is called before each chunk, and ends the work with its error.
pub(crate) fn read(
    sockets: &Path,
    disk: &LocalDisk,
    check: impl Fn() -> io::Result<()>,
) -> io::Result<Contents> {
    let mut export = Export::open(sockets, &disk.path, &disk.format, Mode::Read(Context::Zeros))?;
    let (size, mut hasher) = (export.nbd.size(), blake3::Hasher::new());
    let (mut buffer, mut next) = (vec![0; CHUNK_BYTES as usize], 0);
    for data in between(&export.nbd.flagged(0..size)?, 0..size) {
        let (first, end) = (next.max(data.start / CHUNK_BYTES), data.end.div_ceil(CHUNK_BYTES));
        for start in (first..end).map(|index| index * CHUNK_BYTES) {
            check()?;
            let chunk = &mut buffer[..CHUNK_BYTES.min(size - start) as usize];
            export.nbd.read(start, chunk)?;
            if let Some(last) = chunk.iter().rposition(|byte| *byte != 0) {
                hasher
                    .update(&start.to_le_bytes())
                    .update(blake3::hash(&chunk[..=last]).as_bytes());
            }
        }
        next = end;
    }
    Ok(Contents { bytes: size, checksum: hasher.finalize().to_string() })
}

#[cfg(test)]
mod tests {
    use std::{fs::File, os::unix::fs::FileExt};

    use super::*;
    use crate::files::{chain, image};

    #[test]
    fn only_a_copy_of_the_last_data_has_the_same_contents() {
        if !image::has_qemu_img() {
            return eprintln!("skipped: qemu-img is missing");
        }
        let directory = tempfile::tempdir().unwrap();
        let path = |name: &str| directory.path().join(name);
        let of = |name: &str, format: &str| {
            let disk = LocalDisk { path: path(name), format: format.into() };
            read(&path("sockets"), &disk, || Ok(())).unwrap()
        };
        let file = File::create(path("disk")).unwrap();
        file.set_len((5 << 20) + 1024).unwrap();
        for offset in [0, 8192, (3 << 20) - 2, 5 << 20] {
            file.write_all_at(b"data", offset).unwrap();
        }
        let original = of("disk", "raw");

        let raw = chain::Layer::new(&path("disk"), "raw");
        chain::flatten(&[raw], &path("copy"), "qcow2").unwrap();
        assert_eq!(of("copy", "qcow2"), original);
        image::resize(&path("copy"), "qcow2", 9 << 20).unwrap();
        assert!(of("copy", "qcow2").is_copy_of(&original));
        assert!(!original.is_copy_of(&of("copy", "qcow2")), "it is smaller");

        file.write_all_at(&[0; 4096], 4 << 20).unwrap();
        assert_eq!(of("disk", "raw"), original);
        file.write_all_at(b"t", 8193).unwrap();
        assert!(!of("copy", "qcow2").is_copy_of(&of("disk", "raw")));
    }
}
