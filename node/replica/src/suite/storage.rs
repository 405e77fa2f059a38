//! The checks of [`Files`] and [`Images`].

use std::{
    io,
    ops::Range,
    path::{Path, PathBuf},
};

use super::{MIB, word};
use crate::{
    memory::Image,
    ranges::{length, union},
    storage::{Files, Images, Layer},
};

/// An implementation, with what its checks need besides.
pub trait Bench {
    /// Under test.
    fn files(&self) -> &impl Files;

    /// Under test.
    fn images(&self) -> &impl Images;

    /// An empty directory.
    fn directory(&self) -> PathBuf;

    /// Makes an image of zeros.
    fn create_blank(&self, image: &Layer, size: u64) -> io::Result<()>;

    /// Fills a range of an image with a byte. A zero trims it.
    fn write(&self, image: &Layer, range: Range<u64>, byte: u8) -> io::Result<()>;

    /// What a guest sees of a chain.
    fn read(&self, chain: &[Layer]) -> io::Result<Image>;
}

/// Names, stamps and layered images behave as a replica's host expects.
pub fn check_storage(bench: &impl Bench) -> io::Result<()> {
    check_files(bench)?;
    ["raw", "qcow2"].into_iter().try_for_each(|format| check_images(bench, format))
}

/// An image of so many MiB, in which each of the first has this byte.
fn expected(mib: u64, bytes: &[u8]) -> Image {
    let mut image = Image::new(mib * MIB);
    (0..).zip(bytes).for_each(|(at, byte)| image.fill(at * MIB..(at + 1) * MIB, word(*byte)));
    image
}

fn check_files(bench: &impl Bench) -> io::Result<()> {
    let (files, directory) = (bench.files(), bench.directory());
    let [one, link, copy, kept] = ["a.raw", "b.raw", "c.raw", "d.raw"].map(|it| directory.join(it));
    let read = |file: &Path| bench.read(&[Layer::new(file, "raw")]);
    assert_eq!(files.stamp(&one).map_err(|it| it.kind()), Err(io::ErrorKind::NotFound));
    assert!(files.status(&one)?.is_none() && !files.is_open(&one)? && files.exists(&directory));
    bench.create_blank(&Layer::new(&one, "raw"), 4 * MIB)?;
    let blank = files.sync(&one)?;
    bench.write(&Layer::new(&one, "raw"), 0..MIB, 1)?;
    let written = files.sync(&one)?;
    assert!(written != blank && written.inode == blank.inode && files.allocated(&one) == MIB);

    files.copy(&one, &copy)?;
    let copied = files.stamp(&copy)?;
    assert!(copied != written && copied.is_version(written) && read(&copy)? == expected(4, &[1]));
    assert!(files.copy(&one, &copy).is_err() && files.rename(&one, &copy).is_err());
    files.link(&copy, &link).and_then(|()| files.link(&one, &link))?;
    assert_eq!((files.stamp(&link)?, files.status(&one)?.map(|it| it.names)), (written, Some(2)));
    files.replace(&copy, &link)?;
    assert_eq!((files.stamp(&link)?, files.status(&one)?.map(|it| it.names)), (copied, Some(1)));

    for (at, byte) in [(1, 2), (1, 3), (0, 4)] {
        files.keep_block(&kept, at * MIB, &vec![byte; MIB as usize])?;
    }
    assert_eq!(read(&kept)?, expected(2, &[4, 2]));
    files.remove([&one, &copy, &kept])?;
    assert_eq!(files.list(&directory)?, [link]);
    Ok(())
}

fn check_images(bench: &impl Bench, format: &str) -> io::Result<()> {
    let (images, path) =
        (bench.images(), |name| bench.directory().join(format!("{name}.{format}")));
    let (base, copy) = (Layer::new(&path("base"), format), Layer::new(&path("copy"), format));
    let [delta, undo] = ["delta", "undo"].map(|it| Layer::qcow2(&path(it)));
    let read = |image: &Layer| bench.read(std::slice::from_ref(image));
    let mib = |ranges: Vec<Range<u64>>| {
        Vec::from_iter(union(ranges).iter().map(|it| (it.start / MIB, it.end / MIB)))
    };
    bench.create_blank(&base, 4 * MIB)?;
    bench.write(&base, 0..3 * MIB, 1)?;

    // A round that trims, overwrites and grows the disk.
    images.create(&delta.file, 6 * MIB, Some(&base))?;
    for (at, byte) in [(0, 0), (1, 2), (5, 3)] {
        bench.write(&delta, at * MIB..(at + 1) * MIB, byte)?;
    }
    let (old, new) = (expected(4, &[1, 1, 1]), expected(6, &[0, 2, 1, 0, 0, 3]));
    assert_eq!(
        (read(&base)?, read(&delta)?, images.size(&delta)?),
        (old.clone(), new.clone(), 6 * MIB)
    );
    assert_eq!(mib(images.present(&delta.file)?), [(0, 2), (5, 6)]);
    assert_eq!(mib(images.data(&delta, true)?), [(1, 2), (5, 6)]);
    assert_eq!(mib(images.data(&delta, false)?), [(1, 3), (5, 6)]);
    assert!(images.flattened_bytes(&delta)? >= length(&images.data(&delta, false)?));

    images.create(&undo.file, 4 * MIB, None)?;
    let undone = [undo.clone(), base.clone()];
    images.copy_up(&undone, &images.present(&delta.file)?)?;
    for _ in 0..2 {
        images.commit(&delta.file)?;
        assert_eq!((read(&base)?, read(&delta)?), (new.clone(), new.clone()));
    }
    images.flatten(&undone, &copy)?;
    assert_eq!((bench.read(&undone)?, read(&copy)?), (old.clone(), old.clone()));

    // A smaller overlay leaves the rest of its base alone.
    images.attach(&undo.file, &base)?;
    images.commit(&undo.file)?;
    assert_eq!(read(&base)?, expected(6, &[1, 1, 1, 0, 0, 3]));
    images.resize(&base, 4 * MIB)?;
    assert_eq!(read(&base)?, old);
    let as_qcow2 = Layer::qcow2(&base.file);
    assert!(!images.is_corrupt(&base) && images.is_corrupt(&as_qcow2) == (format == "raw"));
    assert_eq!(images.size(&as_qcow2).is_err(), format == "raw");
    Ok(())
}
