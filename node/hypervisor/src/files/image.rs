//! Reads qcow2 headers, and has `qemu-img` change images.
//!
//! Headers are read directly because a check walks the chains of all VMs of a host. The layout is that of QEMU's
//! `docs/interop/qcow2.rst`.

use std::{
    fs::File,
    io,
    os::unix::fs::{FileExt, FileTypeExt, OpenOptionsExt},
    path::{Path, PathBuf},
    process::Command,
};

use serde::{Deserialize, Serialize};

use super::paths;

const MAGIC: u64 = 0x5146_49fb;
const BACKING_FORMAT: u64 = 0xe279_2aca;
const DATA_FILE: u64 = 0x4441_5441;
const EXTENDED_L2: u64 = 1 << 4;
const HAS_BITMAPS: u64 = 1;
const TABLE_OFFSET: u64 = 0x00ff_ffff_ffff_fe00;
const COMPRESSED: u8 = 1 << 6;
/// How much of an image is searched for compressed clusters. Cloud images are smaller.
const SEARCHED_BYTES: u64 = 32 << 30;
const LONGEST_NAME: u64 = 4096;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Qcow2 {
    pub(crate) virtual_size: u64,
    pub(crate) backing_file: Option<String>,
    pub(crate) backing_format: Option<String>,
    pub(crate) data_file: Option<String>,
    pub(crate) encrypted: bool,
    pub(crate) snapshots: u64,
    pub(crate) cluster_size: u64,
    extended_l2: bool,
}

impl Qcow2 {
    /// `None` if the file has another format.
    pub(crate) fn read(file: &File) -> io::Result<Option<Self>> {
        let damaged = || io::Error::new(io::ErrorKind::InvalidData, "the qcow2 header is damaged");
        let number = |offset, width| number(file, offset, width);
        let text = |offset: u64, length: u64| {
            if length > LONGEST_NAME {
                return Err(damaged());
            }
            let mut bytes = vec![0; length as usize];
            file.read_exact_at(&mut bytes, offset)?;
            let text = String::from_utf8(bytes).map_err(|_| damaged())?;
            Ok((offset > 0 && !text.is_empty()).then_some(text))
        };
        match number(0, 4) {
            Ok(MAGIC) => {}
            Err(error) if error.kind() != io::ErrorKind::UnexpectedEof => return Err(error),
            _ => return Ok(None),
        }
        let (version, backing_offset, cluster_bits) =
            (number(4, 4)?, number(8, 8)?, number(20, 4)?);
        if !(2..=3).contains(&version) || !(9..=21).contains(&cluster_bits) {
            return Err(damaged());
        }
        let mut header = Self {
            virtual_size: number(24, 8)?,
            backing_file: text(backing_offset, number(16, 4)?)?,
            encrypted: number(32, 4)? != 0,
            snapshots: number(60, 4)?,
            cluster_size: 1 << cluster_bits,
            extended_l2: version == 3 && number(72, 8)? & EXTENDED_L2 != 0,
            ..Self::default()
        };
        let mut extension = if version == 3 { number(100, 4)? } else { 72 };
        while extension < header.cluster_size && extension != backing_offset {
            let length = number(extension + 4, 4)?;
            match number(extension, 4)? {
                0 => break,
                BACKING_FORMAT => header.backing_format = text(extension + 8, length)?,
                DATA_FILE => header.data_file = text(extension + 8, length)?,
                _ => {}
            }
            extension += 8 + length.next_multiple_of(8);
        }
        Ok(Some(header))
    }

    /// The size that the compressed clusters near the start of the image have when uncompressed.
    pub(crate) fn compressed_bytes(&self, file: &File) -> io::Result<u64> {
        let entry_bytes = if self.extended_l2 { 16 } else { 8 };
        let bytes_per_table = self.cluster_size / entry_bytes * self.cluster_size;
        let (tables, first) = (number(file, 36, 4)?, number(file, 40, 8)? & TABLE_OFFSET);
        let (mut table, mut clusters) = (vec![0; self.cluster_size as usize], 0);
        for index in 0..tables.min(SEARCHED_BYTES.div_ceil(bytes_per_table)) {
            let offset = number(file, first + 8 * index, 8)? & TABLE_OFFSET;
            if offset > 0 {
                file.read_exact_at(&mut table, offset)?;
                clusters += table
                    .iter()
                    .step_by(entry_bytes as usize)
                    .filter(|flags| *flags & COMPRESSED != 0)
                    .count() as u64;
            }
        }
        Ok(clusters * self.cluster_size)
    }

    /// The backing file of an image at `path` with this header; `None` also if it is a URL.
    pub(crate) fn backing_path(&self, path: &Path) -> Option<PathBuf> {
        let name = self.backing_file.as_deref()?;
        let is_url = name.split('/').next().is_some_and(|start| start.contains(':'));
        (!is_url).then(|| paths::normalize(&paths::directory(path).join(name)))
    }

    /// Whether this is what [`Self::create_empty`] makes of another header, whichever backing file it names.
    pub(crate) fn is_copy_of(&self, other: &Self) -> bool {
        let geometry = |it: &Self| (it.virtual_size, it.cluster_size, it.extended_l2);
        geometry(self) == geometry(other) && self.data_file.is_none() && !self.encrypted
    }

    /// Makes `path` an empty image of the same geometry, without a backing file.
    pub(crate) fn create_empty(&self, path: &Path) -> io::Result<()> {
        let extended = if self.extended_l2 { ",extended_l2=on" } else { "" };
        let options =
            format!("size={},cluster_size={}{extended}", self.virtual_size, self.cluster_size);
        qemu_img(&["create", "-f", "qcow2", "-o", &options], path)
    }
}

fn number(file: &File, offset: u64, width: usize) -> io::Result<u64> {
    let mut bytes = [0; 8];
    file.read_exact_at(&mut bytes[8 - width..], offset).map(|()| u64::from_be_bytes(bytes))
}

/// Changes the backing file that an image's header names, and none of its data.
pub(crate) fn set_backing(path: &Path, name: &str, format: &str) -> io::Result<()> {
    qemu_img(&["rebase", "-u", "-f", "qcow2", "-b", name, "-F", format], path)
}

/// Makes an image's header name no backing file.
pub(crate) fn clear_backing(path: &Path) -> io::Result<()> {
    match Qcow2::read(&File::open(path)?)?.and_then(|header| header.backing_file) {
        Some(_) => qemu_img(&["rebase", "-u", "-f", "qcow2", "-b", ""], path),
        None => Ok(()),
    }
}

/// Makes `path` an empty image on top of another. `fine` lets it allocate single blocks of 4 KiB.
pub(crate) fn create_overlay(
    path: &Path,
    size: u64,
    backing: &Path,
    format: &str,
    fine: bool,
) -> io::Result<()> {
    // `qemu-img` would make it readable by all.
    File::options().write(true).create(true).truncate(true).mode(0o600).open(path)?;
    let clusters = if fine { ",cluster_size=128k,extended_l2=on" } else { "" };
    let (options, backing) = (format!("size={size}{clusters}"), backing.to_string_lossy());
    qemu_img(&["create", "-f", "qcow2", "-u", "-b", &backing, "-F", format, "-o", &options], path)
}

/// Makes `path` an empty image whose header names no backing file.
pub(crate) fn create_alone(path: &Path, size: u64) -> io::Result<()> {
    File::options().write(true).create(true).truncate(true).mode(0o600).open(path)?;
    qemu_img(&["create", "-f", "qcow2", "-o", &format!("size={size}")], path)
}

/// Writes an overlay's data to its backing image, durably. The overlay stays as it is.
pub(crate) fn commit(overlay: &Path) -> io::Result<()> {
    qemu_img(&["commit", "-f", "qcow2", "-t", "writeback", "-d"], overlay)
}

/// Sets the size that a guest sees.
pub(crate) fn resize(path: &Path, format: &str, size: u64) -> io::Result<()> {
    let file = File::options().read(true).write(true).open(path)?;
    match format {
        "qcow2" if Qcow2::read(&file)?.is_some_and(|header| header.virtual_size == size) => Ok(()),
        "qcow2" => {
            run(&["resize", "-f", "qcow2", "--shrink"], path, &[&size.to_string()]).map(drop)
        }
        _ if file.metadata()?.len() == size => Ok(()),
        _ => file.set_len(size),
    }
}

/// Whether an image's metadata is consistent. Leaked clusters do no harm.
pub(crate) fn is_sound(path: &Path, format: &str) -> bool {
    format != "qcow2" || qemu_img(&["check", "-f", "qcow2", "-r", "leaks"], path).is_ok()
}

/// Whether a qcow2 image is proven to have a broken header or tables. An error that may pass does not count.
pub(crate) fn is_corrupt(path: &Path) -> bool {
    /// The exit code of `qemu-img check`.
    const CORRUPT: i32 = 2;
    match File::open(path).and_then(|file| Qcow2::read(&file)) {
        Ok(Some(_)) => {
            let check = ["check", "-U", "-f", "qcow2", "--"];
            let output = Command::new("qemu-img").args(check).arg(path).output();
            output.is_ok_and(|it| it.status.code() == Some(CORRUPT))
        }
        Ok(None) => true,
        Err(error) => error.kind() == io::ErrorKind::InvalidData,
    }
}

/// Removes all dirty bitmaps of a qcow2 image, and adds an empty one that records writes from now on.
pub(crate) fn reset_bitmaps(path: &Path, new: Option<&str>) -> io::Result<()> {
    remove_bitmaps(path, |_| true)?;
    new.map_or(Ok(()), |name| change_bitmap(path, "--add", name))
}

/// Removes the bitmaps with these names from an image that no QEMU has open.
pub(crate) fn remove_bitmaps(path: &Path, is_named: impl Fn(&str) -> bool) -> io::Result<()> {
    stored_bitmaps(path)?
        .iter()
        .filter(|name| is_named(name))
        .try_for_each(|name| change_bitmap(path, "--remove", name))
}

/// The bitmaps that an image's file has. A QEMU stores new ones when it closes the image.
pub(crate) fn stored_bitmaps(path: &Path) -> io::Result<Vec<String>> {
    bitmaps(path, |_| true)
}

/// Those of them that have recorded all writes, and that their QEMU has closed in order.
pub(crate) fn complete_bitmaps(path: &Path) -> io::Result<Vec<String>> {
    bitmaps(path, |flags| *flags == serde_json::json!(["auto"]))
}

/// Adds a bitmap that is empty, or a copy of that in an `other` image. It is not complete unless this succeeds.
pub(crate) fn add_bitmap(path: &Path, name: &str, other: Option<&Path>) -> io::Result<()> {
    let Some(other) = other.map(Path::to_string_lossy) else {
        return change_bitmap(path, "--add", name);
    };
    let steps = ["--add", "--disable", "--merge", name, "--enable"];
    let options = ["bitmap", "-f", "qcow2", "-b", &other, "-F", "qcow2"];
    run(&[&options[..], &steps].concat(), path, &[name]).map(drop)
}

fn bitmaps(path: &Path, has_flags: fn(&serde_json::Value) -> bool) -> io::Result<Vec<String>> {
    let file = File::open(path)?;
    // Saves starting `qemu-img` for most images.
    if Qcow2::read(&file)?.is_none()
        || number(&file, 4, 4)? < 3
        || number(&file, 88, 8)? & HAS_BITMAPS == 0
    {
        return Ok(Vec::new());
    }
    let info = run(&["info", "-f", "qcow2", "-U", "--output=json"], path, &[])?;
    let info: serde_json::Value = serde_json::from_slice(&info)?;
    let all = info["format-specific"]["data"]["bitmaps"].as_array().into_iter().flatten();
    let chosen = all.filter(|bitmap| has_flags(&bitmap["flags"]));
    Ok(chosen.filter_map(|bitmap| bitmap["name"].as_str().map(String::from)).collect())
}

/// Copies what a guest sees of an image to a new one that needs no backing file.
pub(crate) fn flatten(path: &Path, format: &str, copy: &Path) -> io::Result<()> {
    let file = File::options().write(true).create(true).truncate(true).mode(0o600).open(copy)?;
    run(&["convert", "-f", format, "-O", format], path, &[&copy.to_string_lossy()])?;
    file.sync_all()
}

/// Has an image read on `backing` as it does on the `earlier` chain, whose files are given from the top with their formats.
pub(crate) fn rebase(path: &Path, earlier: &[(&Path, &str)], backing: &Path) -> io::Result<()> {
    let mut chain = serde_json::Value::Null;
    for (file, format) in earlier.iter().rev() {
        let mut layer = serde_json::json!({ "driver": format, "file": { "driver": protocol(file), "filename": file } });
        if !chain.is_null() {
            layer["backing"] = chain;
        }
        chain = layer;
    }
    let format = earlier.first().map_or("raw", |(_, format)| format);
    set_backing(path, &format!("json:{chain}"), format)?;
    qemu_img(
        &[
            "rebase",
            "-f",
            "qcow2",
            "-t",
            "writeback",
            "-F",
            format,
            "-b",
            &backing.to_string_lossy(),
        ],
        path,
    )
}

/// The QEMU driver that opens a path.
pub(crate) fn protocol(path: &Path) -> &'static str {
    if path.metadata().is_ok_and(|it| it.file_type().is_block_device()) {
        "host_device"
    } else {
        "file"
    }
}

fn change_bitmap(path: &Path, operation: &str, name: &str) -> io::Result<()> {
    run(&["bitmap", "-f", "qcow2", operation], path, &[name]).map(drop)
}

pub(crate) fn has_qemu_img() -> bool {
    super::has_program("qemu-img")
}

fn qemu_img(arguments: &[&str], path: &Path) -> io::Result<()> {
    run(arguments, path, &[]).map(drop)
}

/// Returns what it prints.
pub(crate) fn run(arguments: &[&str], path: &Path, operands: &[&str]) -> io::Result<Vec<u8>> {
    let mut command = Command::new("qemu-img");
    let output = command.args(arguments).arg("--").arg(path).args(operands).output();
    let output = output.map_err(super::at(Path::new("qemu-img")))?;
    if output.status.success() {
        return Ok(output.stdout);
    }
    Err(io::Error::other(String::from_utf8_lossy(&output.stderr).trim()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn compressed_clusters_count_at_their_full_size() {
        let directory = tempfile::tempdir().unwrap();
        let (raw, image) = (directory.path().join("raw"), directory.path().join("image"));
        std::fs::write(&raw, vec![1; 1 << 20]).unwrap();
        for (option, expected) in [("-c", 1 << 20), ("-q", 0)] {
            qemu_img(&["convert", option, "-O", "qcow2", raw.to_str().unwrap()], &image).unwrap();
            let file = File::open(&image).unwrap();
            assert_eq!(
                Qcow2::read(&file).unwrap().unwrap().compressed_bytes(&file).unwrap(),
                expected
            );
        }
    }

    #[test]
    fn a_header_reads_as_qemu_img_wrote_it() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("a,b: c.qcow2");
        let header = Qcow2 {
            virtual_size: 5 << 30,
            cluster_size: 128 << 10,
            extended_l2: true,
            backing_file: Some("../base,1.raw".into()),
            backing_format: Some("raw".into()),
            ..Qcow2::default()
        };
        header.create_empty(&path).unwrap();
        set_backing(&path, "../base,1.raw", "raw").unwrap();
        let read = || Qcow2::read(&File::open(&path).unwrap());
        assert_eq!(read().unwrap().as_ref(), Some(&header));
        assert_eq!(header.backing_path(Path::new("/i/vm/disk")), Some("/i/base,1.raw".into()));

        std::fs::write(&path, b"QFI\xfb\0\0\0\x03").unwrap();
        assert!(read().is_err(), "a truncated header must not pass for one without a backing file");
        std::fs::write(&path, b"").unwrap();
        assert_eq!(read().unwrap(), None);
    }
}
