//! The temporary overlay that a disk has when it arrives on its replica.
//!
//! It takes the guest's writes, so that the replica stays a recovery point until the overlay is merged. An overlay is
//! known by its name. The persistent definition names it before the guest writes to it, so a boot after a crash finds
//! those writes. Release 0.4.0 also put overlays on the disks of a source, which are merged in the same way.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use quick_xml::escape::escape;
use roxmltree::Node;
use serde::{Deserialize, Serialize};
use virt::domain::Domain;

use crate::{
    files::{
        access::{self, Access},
        at, if_present,
        image::{self, Qcow2},
        paths::{self, dated},
        status,
    },
    libvirt::{
        api::{
            domain::definition_of,
            failure::Failure,
            snapshots::{self, Snapshot},
            xml::{self, Query},
        },
        durable,
        needs::{Item, rewrite, wiring},
    },
};

pub(crate) const SUFFIX: &str = wiring::OVERLAY;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Overlay {
    /// The disk, such as `vda`.
    pub(crate) target: String,
    pub(crate) file: PathBuf,
}

impl Overlay {
    /// The image below.
    pub(crate) fn image(&self) -> PathBuf {
        image_below(&self.file)
    }
}

pub(crate) fn image_below(overlay: &Path) -> PathBuf {
    let file = overlay.to_string_lossy();
    file.strip_suffix(SUFFIX).unwrap_or(&file).into()
}

pub(crate) fn path(image: &Path) -> PathBuf {
    paths::sibling(image, "", SUFFIX)
}

/// The overlay that is a `<disk>`'s top image, if it is one.
pub(crate) fn of_disk<'a>(disk: Node<'a, 'a>) -> Option<&'a str> {
    disk.attribute_at("source", "file").filter(|file| file.ends_with(SUFFIX))
}

/// Puts an overlay on a disk of a VM that is shut off.
pub(crate) fn create_offline(domain: &Domain, item: &Item) -> Result<(), Failure> {
    let text = with_backing_images(&definition_of(domain)?, item, item.path())?;
    let file = path(item.path());
    let document = xml::parse(&text)?;
    let mut disks = document.root_element().all("devices/disk").into_iter();
    let Some(disk) = disks.find(|it| it.attribute_at("target", "dev") == item.target.as_deref())
    else {
        return Ok(());
    };
    set_aside(&file).and_then(|()| create_image(item, &file)).map_err(at(&file))?;
    add_to_definition(domain, disk, &file)
}

/// A definition that names all images below a disk, whose top `image` is on this host. See [`rewrite::add_top_image`].
pub(crate) fn with_backing_images(
    text: &str,
    disk: &Item,
    image: &Path,
) -> Result<String, Failure> {
    let Some(target) = disk.target.as_ref().filter(|_| disk.backing.is_some()) else {
        return Ok(text.into());
    };
    rewrite::name_backing_images(text, target, &backing_stores(image, &disk.format, DEEPEST_CHAIN)?)
}

/// libvirt's limit.
const DEEPEST_CHAIN: usize = 200;

/// The `<backingStore>` elements of the files and devices that the headers name below an image.
fn backing_stores(image: &Path, format: &str, depth: usize) -> io::Result<String> {
    if format != "qcow2" || depth == 0 {
        return Ok(String::new());
    }
    let header = Qcow2::read(&access::open(image).map_err(at(image))?)?;
    let named = header.and_then(|it| it.backing_path(image).zip(it.backing_format));
    let Some((below, format)) = named else { return Ok(String::new()) };
    let (kind, key) = if below.is_file() { ("file", "file") } else { ("block", "dev") };
    Ok(format!(
        "<backingStore type='{kind}'><format type='{}'/><source {key}='{}'/>{}</backingStore>",
        escape(&format),
        escape(below.to_string_lossy()),
        backing_stores(&below, &format, depth - 1)?
    ))
}

/// Makes `file` an empty image on top of an item, with the same owner.
pub(crate) fn create_image(item: &Item, file: &Path) -> io::Result<()> {
    let (size, below) = (item.virtual_size().unwrap_or(0), item.top());
    // libvirt tells QEMU what lies below.
    let access = if item.volume.is_some() {
        image::create_alone(file, size).map(|()| Access::of_qemu())?
    } else {
        image::create_overlay(file, size, &below.file, &below.format, false)?;
        Access::of(&access::open(item.path())?.metadata()?)
    };
    let open = fs::File::open(file)?;
    access.apply(&open, None)?;
    open.sync_all()?;
    fs::File::open(paths::directory(file))?.sync_all()
}

fn add_to_definition<'a>(domain: &Domain, live: Node<'a, 'a>, file: &Path) -> Result<(), Failure> {
    let before = definition_of(domain)?;
    let after = rewrite::add_top_image(&before, live, file)?;
    if after != before && domain.is_persistent()? {
        durable::define(&domain.connect()?, &after)?;
    }
    Ok(())
}

/// Frees an overlay's name. A file that has it may hold writes that are nowhere else, so it is kept.
pub(crate) fn set_aside(file: &Path) -> io::Result<()> {
    match if_present(access::open(file))? {
        None => Ok(()),
        Some(open) if status::has_user(&open) => Err(at(file)(io::Error::other("it is in use"))),
        Some(_) => paths::rename_new(file, &dated(file, "kept")),
    }
}

/// Whether `file` is an image's temporary overlay, or one that was being created or has been set aside.
pub(crate) fn is_leftover(file: &Path, image: &Path) -> bool {
    let temporary = path(image);
    file.to_string_lossy().starts_with(&*temporary.to_string_lossy())
        || file == paths::partial(&temporary)
}

/// Whether an image was written after the overlay on it, which is what `virsh blockcommit` leaves.
pub(crate) fn is_outdated(overlay: &Path, image: &Path) -> bool {
    let modified = |file: &Path| file.metadata().and_then(|it| it.modified()).ok();
    modified(overlay).is_some_and(|then| Some(then) < modified(image))
}

/// Call it before another file takes an image's name. Backs its unmerged overlay, and the outdated ones among
/// `others`, by a further name of the image, so that they stay readable at every step. Sets the former aside.
///
/// Modification times do not prove that an overlay is outdated: the image may only have been touched.
pub(crate) fn keep_with_image(
    image: &Path,
    others: impl Iterator<Item = PathBuf>,
) -> io::Result<()> {
    let header_of = |file: &Path| image::Qcow2::read(&access::open(file).ok()?).ok()?;
    let (unmerged, base) = (path(image), dated(image, "base"));
    let others = others.filter(|it| !is_leftover(it, image) && is_outdated(it, image));
    let backed = Vec::from_iter(others.chain([unmerged.clone()]).filter_map(|file| {
        let header = header_of(&file)?;
        (header.backing_path(&file)?.canonicalize().ok()? == image).then_some((file, header))
    }));
    if !backed.is_empty() {
        fs::hard_link(image, &base).map_err(at(&base))?;
        fs::File::open(paths::directory(&base))?.sync_all()?;
    }
    for (file, header) in backed {
        let format = header.backing_format.as_deref().unwrap_or("raw");
        image::set_backing(&file, &base.to_string_lossy(), format).map_err(at(&file))?;
        fs::File::open(&file)?.sync_all()?;
        let (name, base) = (file.display(), base.display());
        match file == unmerged {
            true => tracing::warn!(
                "{name} may hold a VM's last writes; it is kept as {name}.lifeboat-kept-TIME, backed by {base}"
            ),
            false => tracing::warn!("the unused overlay {name} is now backed by {base}"),
        }
    }
    match header_of(&unmerged).is_some() && image.exists() {
        true => set_aside(&unmerged),
        false => Ok(()),
    }
}

/// Makes an overlay that is backed by `from` name `to` instead. Leaves any other file alone.
pub(crate) fn follow_rename(file: &Path, from: &Path, to: &Path) -> io::Result<()> {
    let header = if_present(access::open(file))?.and_then(|it| image::Qcow2::read(&it).ok()?);
    let is_on_it = |it: &image::Qcow2| {
        let named = it.backing_path(file);
        named.is_some_and(|it| it == from || it.canonicalize().is_ok_and(|it| it == from))
    };
    let Some(header) = header.filter(is_on_it) else { return Ok(()) };
    let format = header.backing_format.as_deref().unwrap_or("raw");
    image::set_backing(file, &to.to_string_lossy(), format).map_err(at(file))?;
    fs::File::open(file)?.sync_all()
}

/// Whether a process, such as QEMU, has the file open as an image.
pub(crate) fn is_open(file: &Path) -> io::Result<bool> {
    lifeboat_replica::storage::Files::is_open(&crate::files::local::LocalFiles, file)
}

/// An overlay that a snapshot needs. It is not merged until that snapshot is deleted.
pub(crate) fn in_snapshot(domain: &Domain) -> Result<Option<PathBuf>, Failure> {
    let overlays = named_in(&domain.xml_desc(0)?)?;
    let snapshots = if overlays.is_empty() { Vec::new() } else { snapshots::read(domain)? };
    for Overlay { file, .. } in overlays {
        let header = if_present(access::open(&file))?.map(|it| image::Qcow2::read(&it));
        let has_internal = header.transpose()?.flatten().is_some_and(|it| it.snapshots > 0);
        let is_named = |it: &Snapshot| it.xml.contains(&*escape(file.to_string_lossy()));
        if has_internal || snapshots.iter().any(is_named) {
            return Ok(Some(file));
        }
    }
    Ok(None)
}

/// Whether a domain has an overlay.
pub(crate) fn is_on(domain: &Domain) -> Result<bool, Failure> {
    Ok(!named_in(&domain.xml_desc(0)?)?.is_empty() || !unconfirmed(domain)?.is_empty())
}

/// Fails if libvirt may be wrong about the image that the guest writes to, and so would migrate another.
pub(crate) fn refuse_if_lost(domain: &Domain) -> Result<(), Failure> {
    let unconfirmed = unconfirmed(domain)?.first().map(lost_track_of);
    match unconfirmed.or(obstacle(domain, &domain.xml_desc(0)?)?) {
        None => Ok(()),
        Some(reason) => Err(Failure::Refused(reason)),
    }
}

/// Says so if a domain's `live` definition names an overlay that QEMU has left. Only a new QEMU process ends that.
pub(crate) fn obstacle(domain: &Domain, live: &str) -> Result<Option<String>, Failure> {
    for overlay in named_in(live)? {
        // The last question rules out a merge that has just ended.
        if !named_in(&definition_of(domain)?)?.contains(&overlay)
            && !overlay.file.try_exists().unwrap_or(true)
            && named_in(&domain.xml_desc(0)?)?.contains(&overlay)
        {
            return Ok(Some(lost_track_of(&overlay)));
        }
    }
    Ok(None)
}

fn lost_track_of(overlay: &Overlay) -> String {
    let file = overlay.file.display();
    format!("libvirt has lost track of {file}; if this lasts, shut the VM down and start it again")
}

/// The overlays that the persistent definition has and the live one lacks.
pub(crate) fn unconfirmed(domain: &Domain) -> Result<Vec<Overlay>, Failure> {
    let mut defined = named_in(&definition_of(domain)?)?;
    if !defined.is_empty() {
        let live = named_in(&domain.xml_desc(0)?)?;
        defined.retain(|overlay| !live.contains(overlay));
    }
    Ok(defined)
}

pub(crate) fn named_in(definition: &str) -> Result<Vec<Overlay>, Failure> {
    let document = xml::parse(definition)?;
    let overlay = |disk| {
        let file = of_disk(disk)?.into();
        Some(Overlay { target: disk.attribute_at("target", "dev")?.to_owned(), file })
    };
    Ok(document.root_element().all("devices/disk").into_iter().filter_map(overlay).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unmerged_overlay_keeps_its_image_when_that_is_replaced() {
        let top = tempfile::tempdir().unwrap();
        let disk = top.path().join("disk");
        fs::write(&disk, [7; 512]).unwrap();
        image::create_overlay(&path(&disk), 512, &disk, "raw", false).unwrap();
        for _ in 0..2 {
            keep_with_image(&disk, [path(&disk)].into_iter()).unwrap();
        }
        fs::remove_file(&disk).unwrap();
        let mut files = fs::read_dir(&top).unwrap().map(|entry| entry.unwrap().path());
        let kept = files.find(|file| is_leftover(file, &disk)).unwrap();
        assert_ne!(kept, path(&disk));
        let header = image::Qcow2::read(&fs::File::open(&kept).unwrap()).unwrap().unwrap();
        assert_eq!(fs::read(header.backing_path(&kept).unwrap()).unwrap(), [7; 512]);
    }
}
