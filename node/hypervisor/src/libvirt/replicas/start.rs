//! Boots a VM after a restart migration or a recovery.

use virt::{domain::Domain, sys};

use crate::libvirt::{
    api::{domain::definition_of, failure::Failure, xml},
    durable,
    host::Host,
    needs::rewrite::{self, Rewrite},
};

/// Does nothing to a VM that is active.
pub(crate) fn boot(host: &Host, domain: &Domain) -> Result<(), Failure> {
    if domain.is_active()? {
        return Ok(());
    }
    host.tpm_writes.make_synchronous(&definition_of(domain)?)?;
    match domain.create() {
        Err(_) if move_consoles(domain)? => Ok(domain.create()?),
        started => Ok(started?),
    }
}

/// Does nothing to a VM that is active, or that would continue from its saved memory.
pub(super) fn renew_generation_id(domain: &Domain) -> Result<(), Failure> {
    let text = definition_of(domain)?;
    let renewed = rewrite::renew_generation_id(&text)?;
    if renewed != text && !domain.is_active()? && !domain.has_managed_save(0)? {
        durable::define(&domain.connect()?, &renewed)?;
    }
    Ok(())
}

/// Gives up the console ports that were taken since the VM was checked, as by another VM of the same recovery.
/// Returns whether there were any.
fn move_consoles(domain: &Domain) -> Result<bool, Failure> {
    let (connection, text) = (domain.connect()?, definition_of(domain)?);
    // A guest that is still starting has its ports, but does not listen on them yet.
    let mut reserved = Vec::new();
    for other in connection.list_all_domains(sys::VIR_CONNECT_LIST_DOMAINS_ACTIVE)? {
        if let Ok(live) = other.xml_desc(0) {
            reserved.extend(rewrite::console_ports(xml::parse(&live)?.root_element()));
        }
    }
    let mut changes = Rewrite::default();
    let moved = changes.move_busy_ports(xml::parse(&text)?.root_element(), &reserved);
    if moved.is_empty() {
        return Ok(false);
    }
    durable::define(&connection, &changes.apply(&text)?)?;
    tracing::warn!("VM {}: {}", domain.name()?, moved.join("; "));
    Ok(true)
}
