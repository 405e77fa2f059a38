//! Ends the helper QEMU (the *porter*) with which release 0.1.0 copied the disks of a shut-off VM.
//!
//! One may still run after an upgrade, under the VM's name and UUID. It is marked in its own metadata and has no
//! guest, so nothing is lost when it is destroyed.

use std::sync::Arc;

use virt::{domain::Domain, error::Error};

use crate::{
    VmId,
    libvirt::{
        api::{
            calls,
            domain::{definition_of, is_porter, job_side},
            failure::Failure,
        },
        durable,
        host::Host,
    },
};

/// A porter that libvirt refuses early stays in its memory in the VM's place, with the definition set aside.
fn clear_unstarted(domain: &Domain) -> Result<(), Failure> {
    if domain.is_active()? || !is_porter(domain)? {
        return Ok(());
    }
    let (connection, definition) = (domain.connect()?, definition_of(domain)?);
    durable::define(&connection, &definition)?;
    // libvirt takes it, then. What it has set aside would hide every later change, and goes only with the domain.
    durable::undefine(domain, 0)?;
    durable::define(&connection, &definition).map(drop)
}

/// Ends a VM's porter, if it has one that carries nothing.
pub(crate) async fn dismiss(host: Arc<Host>, vm: VmId) {
    let asking = Arc::clone(&host);
    let end = move |domain: &Domain| {
        let may_be_idle =
            || Ok::<_, Error>(is_porter(domain)? && !asking.activity.moves.is_under_way(vm));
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
    if let Err(error) =
        host.client.call_once_about(vm, "close the disks of a shut-off VM", end).await
    {
        tracing::debug!(%vm, %error, "it is tried again with the next list");
    }
}
