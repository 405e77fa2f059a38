//! Ends the helper QEMU (the *porter*) with which release 0.1.0 copied the disks of a shut-off VM.
//!
//! One may still run after an upgrade, under the VM's name and UUID. It is marked in its own metadata and has no
//! guest, so nothing is lost when it is destroyed.

use std::sync::Arc;

use virt::{
    domain::Domain,
    error::{Error, ErrorNumber},
    sys,
};

use crate::{
    VmId,
    libvirt::{
        Inner,
        calls::{self, Failure},
        domain::{definition_of, job_side, undefine},
    },
};

const NAMESPACE: &str = "urn:lifeboat:porter:1";

/// A porter that libvirt refuses early stays in its memory in the VM's place, with the definition set aside.
fn clear_unstarted(domain: &Domain) -> Result<(), Failure> {
    if domain.is_active()? || !is_one(domain)? {
        return Ok(());
    }
    let (connection, definition) = (domain.connect()?, definition_of(domain)?);
    connection.define_domain_xml(&definition)?;
    // libvirt takes it, then. What it has set aside would hide every later change, and goes only with the domain.
    undefine(domain, 0)?;
    connection.define_domain_xml(&definition)?;
    Ok(())
}

/// Whether a domain's process is a porter. libvirt answers that without the process.
pub(in crate::libvirt) fn is_one(domain: &Domain) -> Result<bool, Error> {
    let kind = i32::try_from(sys::VIR_DOMAIN_METADATA_ELEMENT).expect("a small number");
    match domain.metadata(kind, Some(NAMESPACE), sys::VIR_DOMAIN_AFFECT_CURRENT) {
        Ok(_) => Ok(true),
        Err(error) if error.code() == ErrorNumber::NoDomainMetadata.into() => Ok(false),
        Err(error) => Err(error),
    }
}

/// Ends a VM's porter, if it has one that carries nothing.
pub(in crate::libvirt) async fn dismiss(inner: Arc<Inner>, vm: VmId) {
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
