//! The temporary overlay that a disk has while it migrates onto its replica.
//!
//! It takes the guest's writes, so that the image below is unchanged and libvirt mirrors the overlay alone. Wherever
//! the VM ends up, it is merged again. An overlay is known by its name, so merging needs no record and can be
//! repeated after any crash. The persistent definition names it before the guest writes to it, so a boot after a
//! crash finds those writes.

use std::{
    fs, io,
    path::{Path, PathBuf},
    thread,
    time::Duration,
};

use quick_xml::escape::escape;
use roxmltree::Node;
use virt::{domain::Domain, sys};

use super::{apparmor, monitor, raw};
use crate::{
    files::{
        access::{self, Access},
        at, if_present, image, paths, status,
    },
    libvirt::{
        admission::rewrite,
        calls::Failure,
        domain::definition_of,
        needs::{self, Item},
        transfer::arrival::dated,
        xml::{self, Query},
    },
};

/// AppArmor's helper reads images outside libvirt's directories only if their names end like images'.
pub(in crate::libvirt) const SUFFIX: &str = ".lifeboat-overlay.qcow2";
const READY_POLL: Duration = Duration::from_millis(50);

pub(in crate::libvirt) fn path(image: &Path) -> PathBuf {
    paths::sibling(image, "", SUFFIX)
}

/// The overlay that is a `<disk>`'s top image, if it is one.
pub(in crate::libvirt) fn of_disk<'a>(disk: Node<'a, 'a>) -> Option<&'a str> {
    disk.attribute_at("source", "file").filter(|file| file.ends_with(SUFFIX))
}

/// Puts an overlay on each of a running guest's `disks`, at one instant.
pub(super) fn create(domain: &Domain, disks: &[&Item]) -> Result<(), Failure> {
    let live = domain.xml_desc(0)?;
    let document = xml::parse(&live)?;
    let mut entries = String::new();
    for disk in document.root_element().all("devices/disk") {
        let target = disk.attribute_at("target", "dev");
        let name = escape(target.unwrap_or_default());
        entries += &match disks.iter().find(|item| item.target.as_deref() == target) {
            Some(item) => {
                let file = path(item.path());
                create_file(item, &file).map_err(at(&file))?;
                add_to_definition(domain, disk, &file)?;
                format!(
                    "<disk name='{name}' snapshot='external' type='file'><driver type='qcow2'/><source file='{}'/></disk>",
                    escape(file.to_string_lossy())
                )
            }
            None => format!("<disk name='{name}' snapshot='no'/>"),
        };
    }
    let flags = sys::VIR_DOMAIN_SNAPSHOT_CREATE_DISK_ONLY
        | sys::VIR_DOMAIN_SNAPSHOT_CREATE_NO_METADATA
        | sys::VIR_DOMAIN_SNAPSHOT_CREATE_REUSE_EXT
        | sys::VIR_DOMAIN_SNAPSHOT_CREATE_ATOMIC;
    let snapshot = format!("<domainsnapshot><disks>{entries}</disks></domainsnapshot>");
    Ok(domain.create_snapshot_xml(&snapshot, flags).map(drop)?)
}

fn create_file(item: &Item, file: &Path) -> io::Result<()> {
    set_aside(file)?;
    let size = item.virtual_size().unwrap_or(0);
    image::create_overlay(file, size, item.path(), &item.format, false)?;
    let open = fs::File::open(file)?;
    Access::of(&access::open(item.path())?.metadata()?).apply(&open, None)?;
    open.sync_all()?;
    fs::File::open(paths::directory(file))?.sync_all()
}

/// libvirt would do that only after QEMU has switched.
fn add_to_definition<'a>(domain: &Domain, live: Node<'a, 'a>, file: &Path) -> Result<(), Failure> {
    let before = definition_of(domain)?;
    let after = rewrite::add_top_image(&before, live, file)?;
    if after != before && domain.is_persistent()? {
        domain.connect()?.define_domain_xml(&after)?;
    }
    Ok(())
}

/// Frees an overlay's name. A file that has it may hold writes that are nowhere else, so it is kept.
pub(in crate::libvirt) fn set_aside(file: &Path) -> io::Result<()> {
    match if_present(access::open(file))? {
        None => Ok(()),
        Some(open) if status::has_user(&open) => Err(at(file)(io::Error::other("it is in use"))),
        Some(_) => paths::rename_new(file, &dated(file, "kept")),
    }
}

/// Whether a domain has an overlay.
pub(super) fn is_on(domain: &Domain) -> Result<bool, Failure> {
    Ok(!overlays(&domain.xml_desc(0)?)?.is_empty() || !unconfirmed(domain)?.is_empty())
}

/// Fails if the guest may be writing to an overlay that libvirt would not migrate.
pub(super) fn refuse_if_unconfirmed(domain: &Domain) -> Result<(), Failure> {
    match unconfirmed(domain)?.first() {
        None => Ok(()),
        Some((_, file)) => Err(Failure::Refused(format!(
            "libvirt has lost track of {}; if this lasts, shut the VM down and start it again",
            file.display()
        ))),
    }
}

/// The overlays that the persistent definition has and the live one lacks.
fn unconfirmed(domain: &Domain) -> Result<Vec<(String, PathBuf)>, Failure> {
    let mut defined = overlays(&definition_of(domain)?)?;
    if !defined.is_empty() {
        let live = overlays(&domain.xml_desc(0)?)?;
        defined.retain(|overlay| !live.contains(overlay));
    }
    Ok(defined)
}

/// Merges all of a domain's overlays, and gives it its own chains back.
pub(super) fn merge(domain: &Domain) -> Result<(), Failure> {
    for overlay in unconfirmed(domain)? {
        // libvirt answers this only after a snapshot that it is still taking.
        domain.block_stats(&overlay.0)?;
        if unconfirmed(domain)?.contains(&overlay) {
            merge_unconfirmed(domain, &overlay.0, &overlay.1)?;
        }
    }
    for (target, file) in overlays(&domain.xml_desc(0)?)? {
        if domain.is_active()? {
            merge_running(domain, &target, &file)?;
        } else {
            merge_shut_off(domain, &target, &file)?;
        }
        let definitions = [domain.xml_desc(0)?, definition_of(domain)?];
        if definitions.iter().any(|text| text.contains(&*escape(file.to_string_lossy()))) {
            return Err(Failure::Refused(format!("its definition still names {}", file.display())));
        }
        if_present(fs::remove_file(&file)).map_err(at(&file))?;
    }
    Ok(())
}

/// Merges the overlay of an image whose VM has left.
pub(super) fn merge_file(image: &Path) -> io::Result<()> {
    let file = path(image);
    if file.try_exists()? {
        image::commit(&file)?;
        fs::remove_file(&file).map_err(at(&file))?;
    }
    Ok(())
}

fn merge_unconfirmed(domain: &Domain, target: &str, file: &Path) -> Result<(), Failure> {
    let is_open =
        || if_present(access::open(file)).map(|it| it.is_some_and(|it| status::has_user(&it)));
    let was_open = is_open()?;
    if was_open {
        monitor::merge_and_close(domain, file, &image_below(file))?;
        if is_open()? {
            return Err(Failure::Refused(format!("{} is in use", file.display())));
        }
    } else if !unconfirmed(domain)?.iter().any(|(other, _)| other == target) {
        // The guest has stopped meanwhile, and may have left writes in it.
        return Ok(());
    }
    let definition = rewrite::drop_top_image(&definition_of(domain)?, target)?;
    domain.connect()?.define_domain_xml(&definition)?;
    Ok(if was_open { fs::remove_file(file).map_err(at(file)) } else { set_aside(file) }?)
}

fn image_below(file: &Path) -> PathBuf {
    let file = file.to_string_lossy();
    file.strip_suffix(SUFFIX).unwrap_or(&file).into()
}

fn merge_running(domain: &Domain, target: &str, file: &Path) -> Result<(), Failure> {
    // `None` without a job.
    let is_ready = || -> Result<Option<bool>, Failure> {
        let live = domain.xml_desc(0)?;
        let document = xml::parse(&live)?;
        let disks = document.root_element().all("devices/disk");
        let disk =
            disks.into_iter().find(|disk| disk.attribute_at("target", "dev") == Some(target));
        match disk.and_then(|disk| disk.first("mirror")) {
            Some(job) if job.attribute("job") != Some("active-commit") => {
                Err(Failure::Refused("another block job is running".into()))
            }
            job => Ok(job.map(|job| job.attribute("ready") == Some("yes"))),
        }
    };
    if is_ready()?.is_none() {
        apparmor::allow_commit(&apparmor::rules_of(&domain.uuid_string()?), &image_below(file))?;
        raw::commit_top(domain, target)?;
    }
    loop {
        match is_ready()? {
            Some(true) => return Ok(raw::pivot(domain, target)?),
            Some(false) => thread::sleep(READY_POLL),
            None => return Err(Failure::Refused("its block job ended early".into())),
        }
    }
}

fn merge_shut_off(domain: &Domain, target: &str, file: &Path) -> Result<(), Failure> {
    if needs::managed_save(&domain.name()?).try_exists()? {
        return Err(Failure::Refused("its managed save needs the overlay".into()));
    }
    let before = definition_of(domain)?;
    let after = rewrite::drop_top_image(&before, target)?;
    image::commit(file)?;
    let connection = domain.connect()?;
    connection.define_domain_xml(&after)?;
    // Started in between, it writes to the overlay.
    if overlays(&domain.xml_desc(0)?)?.iter().any(|(other, _)| other == target) {
        connection.define_domain_xml(&before)?;
        return Err(Failure::Refused("it was started meanwhile".into()));
    }
    Ok(())
}

/// Each overlay's target and file.
fn overlays(definition: &str) -> Result<Vec<(String, PathBuf)>, Failure> {
    let document = xml::parse(definition)?;
    let overlay = |disk| {
        let file = of_disk(disk)?;
        Some((disk.attribute_at("target", "dev")?.to_owned(), file.into()))
    };
    Ok(document.root_element().all("devices/disk").into_iter().filter_map(overlay).collect())
}
