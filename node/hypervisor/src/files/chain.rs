//! A disk as a list of images, from the top. Only the last one's header decides about further backing images.

use std::{
    fs::File,
    io,
    ops::Range,
    os::unix::fs::OpenOptionsExt,
    path::{Path, PathBuf},
};

use lifeboat_replica::ranges::between;
pub(crate) use lifeboat_replica::storage::Layer;
use serde_json::{Value, json};

use super::{
    at,
    chunks::{CHUNK_BYTES, is_zero},
    export::{Export, Mode},
    image,
};

fn options(layer: &Layer) -> Value {
    let file = json!({ "driver": "file", "filename": layer.file, "locking": "off" });
    json!({ "driver": layer.format, "file": file })
}

/// The name by which QEMU opens an image without any backing image.
fn alone(layer: &Layer) -> PathBuf {
    let mut options = options(layer);
    if layer.format == "qcow2" {
        options["backing"] = Value::Null;
    }
    format!("json:{options}").into()
}

/// The ranges in which a qcow2 image hides those below it.
pub(crate) fn present(overlay: &Path) -> io::Result<Vec<Range<u64>>> {
    map(&alone(&Layer::qcow2(overlay)), |it| it.present)
}

/// The most that [`flatten`] writes for an image and its backing images as qcow2.
pub(crate) fn flattened_bytes(image: &Layer) -> io::Result<u64> {
    #[derive(serde::Deserialize)]
    struct Measure {
        required: u64,
    }
    let arguments = ["measure", "-U", "--output=json", "-O", "qcow2"];
    let output = image::run(&arguments, &name(std::slice::from_ref(image)), &[])?;
    Ok(serde_json::from_slice::<Measure>(&output)?.required)
}

#[derive(serde::Deserialize)]
struct Extent {
    start: u64,
    length: u64,
    present: bool,
    data: bool,
    zero: bool,
    #[serde(default)]
    compressed: bool,
}

fn map(name: &Path, filter: impl Fn(&Extent) -> bool) -> io::Result<Vec<Range<u64>>> {
    let all: Vec<Extent> =
        serde_json::from_slice(&image::run(&["map", "-U", "--output=json"], name, &[])?)?;
    Ok(all.into_iter().filter(filter).map(|it| it.start..it.start + it.length).collect())
}

/// The ranges in which an image or its backing images have data. With `in_place`, those that a write to the image
/// needs no new space for.
pub(super) fn data(image: &Layer, in_place: bool) -> io::Result<Vec<Range<u64>>> {
    let name = if in_place { alone(image) } else { name(std::slice::from_ref(image)) };
    map(&name, |it| it.data && !it.zero && !(in_place && it.compressed))
}

/// The name by which QEMU opens a chain.
fn name(chain: &[Layer]) -> PathBuf {
    let nested = chain.iter().rev().map(options).reduce(|below, mut above| {
        above["backing"] = below;
        above
    });
    format!("json:{}", nested.unwrap_or_default()).into()
}

/// Copies what a guest sees of a chain to a new image. Takes no lock, so the caller must find out if the chain changed.
pub(crate) fn flatten(chain: &[Layer], copy: &Path, format: &str) -> io::Result<()> {
    convert(&name(chain), copy, format).inspect_err(|_| drop(std::fs::remove_file(copy)))?;
    File::open(super::paths::directory(copy))?.sync_all()
}

fn convert(name: &Path, copy: &Path, format: &str) -> io::Result<()> {
    let file = create(copy)?;
    image::run(&["convert", "-U", "-O", format], name, &[&copy.to_string_lossy()])?;
    file.sync_all()
}

/// Makes an empty qcow2 image that allocates single blocks of 4 KiB.
pub(crate) fn create_layer(file: &Path, size: u64) -> io::Result<()> {
    create(file)?;
    image::run(
        &["create", "-f", "qcow2", "-o", &format!("size={size},cluster_size=128k,extended_l2=on")],
        file,
        &[],
    )?;
    File::open(super::paths::directory(file))?.sync_all()
}

/// `qemu-img` would make it readable by all.
fn create(file: &Path) -> io::Result<File> {
    File::options().write(true).create(true).truncate(true).mode(0o600).open(file).map_err(at(file))
}

/// Makes the top of a chain independent of the rest in these ranges, durably. It reads the same at every step.
pub(super) fn copy_up(sockets: &Path, chain: &[Layer], ranges: &[Range<u64>]) -> io::Result<()> {
    let mut export = Export::open_chain(sockets, chain, Mode::Write)?;
    let (disk, mut bytes) = (&mut export.nbd, Vec::new());
    let pieces = |range: Range<u64>, step: u64| {
        range.clone().step_by(step as usize).map(move |at| (at, step.min(range.end - at)))
    };
    for range in ranges {
        let range = range.start..range.end.min(disk.size());
        let zeros = if range.end > range.start + CHUNK_BYTES {
            disk.flagged(range.clone())?
        } else {
            Vec::new()
        };
        for (offset, length) in
            between(&zeros, range).into_iter().flat_map(|it| pieces(it, CHUNK_BYTES))
        {
            bytes.resize(length as usize, 0);
            disk.read(offset, &mut bytes)?;
            if is_zero(&bytes) {
                disk.write_zeros(offset, length)
            } else {
                disk.write(offset, &bytes)
            }?;
        }
        zeros
            .into_iter()
            .flat_map(|it| pieces(it, 1 << 30))
            .try_for_each(|(offset, length)| disk.write_zeros(offset, length))?;
    }
    disk.flush()
}
