//! The *porter*: a QEMU that carries the disks of a shut-off VM, since libvirt copies only those of a domain that has one.
//!
//! It is started paused under the VM's name and id, with nothing of the VM but its disks (see `porter_xml`), and
//! migrated. libvirt keeps the VM's own definition beside it, and takes that to the destination.
//!
//! Invariants:
//! - *the mark lives as long as the process*: it stands in the porter's XML, never in the VM's definition. So no
//!   guest is taken for a porter, and no porter for a guest, whoever has died meanwhile;
//! - *no porter without a migration*: one that has none is ended wherever it is found, at either end. Nothing is
//!   lost with it.

use std::{
    fs::{self, File},
    io,
    os::unix::fs::DirBuilderExt,
    path::Path,
    sync::Arc,
};

use virt::{
    domain::Domain,
    error::{Error, ErrorNumber},
    sys,
};

use super::{
    Inner, autostart,
    calls::{self, Failure, SLOW},
    domain::{definition_of, job_side, undefine},
    obstacles, porter_xml,
};
use crate::{HypervisorError, VmId};

const START: &str = "open the disks of a shut-off VM";

/// Starts the porter of a shut-off VM. Returns the definition for the destination: left to itself, libvirt would
/// define the porter there if the VM were undefined here meanwhile.
pub(super) async fn start(inner: &Inner, vm: VmId) -> Result<String, HypervisorError> {
    let (storage, directory) = (inner.config.storage, inner.config.definitions.clone());
    let start = move |domain: &Domain| {
        let (xml, _) = obstacles::free_definition(domain, storage)?;
        let porter = porter_xml::of(&xml).map_err(Failure::Refused)?;
        let xml = if domain.autostart()? { autostart::marked(&xml) } else { xml };
        save(&directory, vm, &xml).map_err(|error| {
            Failure::Refused(format!(
                "its definition cannot be saved in {}: {error}",
                directory.display()
            ))
        })?;
        autostart::take(domain)?;
        // Refused if somebody has started the VM since.
        if let Err(error) =
            domain.connect()?.create_domain_xml(&porter, sys::VIR_DOMAIN_START_PAUSED)
        {
            clear_unstarted(domain)?;
            return Err(error.into());
        }
        Ok(xml)
    };
    inner.ask_qemu(vm, START, SLOW, start).await
}

/// Keeps a definition for a person: the only host that has it after the commit may be dead by then.
fn save(directory: &Path, vm: VmId, definition: &str) -> io::Result<()> {
    // It may hold passwords.
    fs::DirBuilder::new().recursive(true).mode(0o700).create(directory)?;
    let fresh = directory.join(format!("{vm}.new"));
    fs::write(&fresh, definition)?;
    File::open(&fresh)?.sync_all()?;
    fs::rename(&fresh, fresh.with_extension("xml"))?;
    File::open(directory)?.sync_all()?;
    File::open(directory.join(".."))?.sync_all()
}

/// A porter that libvirt refuses early stays in its memory in the VM's place, with the definition set aside.
fn clear_unstarted(domain: &Domain) -> Result<(), Failure> {
    if domain.is_active()? || !is_one(domain)? {
        return Ok(());
    }
    let (connection, definition) = (domain.connect()?, definition_of(domain)?);
    connection.define_domain_xml(&definition)?;
    // libvirt takes it, then. What it has set aside would hide every later change, and goes only with the domain.
    undefine(domain)?;
    connection.define_domain_xml(&definition)?;
    Ok(())
}

/// Whether a domain's process is a porter. libvirt answers that without the process.
pub(super) fn is_one(domain: &Domain) -> Result<bool, Error> {
    let kind = i32::try_from(sys::VIR_DOMAIN_METADATA_ELEMENT).expect("a small number");
    match domain.metadata(kind, Some(porter_xml::NAMESPACE), sys::VIR_DOMAIN_AFFECT_CURRENT) {
        Ok(_) => Ok(true),
        Err(error) if error.code() == ErrorNumber::NoDomainMetadata.into() => Ok(false),
        Err(error) => Err(error),
    }
}

/// Ends a VM's porter, if it has one that carries nothing.
pub(super) async fn dismiss(inner: Arc<Inner>, vm: VmId) {
    let asking = Arc::clone(&inner);
    let end = move |domain: &Domain| {
        let may_be_idle = || Ok::<_, Error>(is_one(domain)? && !asking.moves.is_under_way(vm));
        // Twice: the answer about its job may take long.
        if !(may_be_idle()? && job_side(domain)?.is_none() && may_be_idle()?) {
            return Ok(());
        }
        match domain.destroy() {
            Err(error) if !calls::is_wrong_state(&error) => Err(error.into()),
            Err(_) => clear_unstarted(domain),
            Ok(()) => Ok(()),
        }
    };
    if let Err(error) = inner.call_once_about(vm, "close the disks of a shut-off VM", end).await {
        tracing::debug!(%vm, %error, "it is tried again with the next list");
    }
}
