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

use std::sync::Arc;

use virt::{
    domain::Domain,
    error::{Error, ErrorNumber},
    sys,
};

use super::{
    Inner, autostart,
    calls::{self, Failure, SLOW},
    domain::job_side,
    obstacles, porter_xml,
};
use crate::{HypervisorError, VmId};

const START: &str = "open the disks of a shut-off VM";

/// Starts the porter of a shut-off VM. Returns the definition for the destination, if that is not the one here.
pub(super) async fn start(inner: &Inner, vm: VmId) -> Result<Option<String>, HypervisorError> {
    let storage = inner.config.storage;
    let start = move |domain: &Domain| {
        let (xml, _) = obstacles::free_definition(domain, storage)?;
        let porter = porter_xml::of(&xml).map_err(Failure::Refused)?;
        // Refused if somebody has started the VM since.
        domain.connect()?.create_domain_xml(&porter, sys::VIR_DOMAIN_START_PAUSED)?;
        Ok(domain.autostart()?.then(|| autostart::marked(&xml)))
    };
    inner.ask_qemu(vm, START, SLOW, start).await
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
            _ => Ok(()),
        }
    };
    if let Err(error) = inner.call_once_about(vm, "close the disks of a shut-off VM", end).await {
        tracing::debug!(%vm, %error, "it is tried again with the next list");
    }
}
