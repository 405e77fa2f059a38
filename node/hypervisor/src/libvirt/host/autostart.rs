//! Autostart of VMs that move: off at the source before a migration begins, so that a host that
//! boots again does not start a second copy; and on again wherever the VM runs in the end.
//!
//! That it was on is marked in the domain's own metadata. So the mark travels with the VM, and is
//! found again after a restart of the daemon. It is honoured where the VM runs and no migration of
//! it is under way; a VM that arrives paused or shut off keeps the mark until it runs.
//!
//! A VM that ended while it moved is shut off at its source, and cannot be told there from one whose copy
//! runs elsewhere, or may: its autostart goes on only on the word that its attempt is decided to have left
//! it there.

use std::sync::Arc;

use virt::{domain::Domain, sys};

use super::Host;
use crate::{
    Copy, HypervisorError, VmId,
    libvirt::{
        api::{
            calls::SLOW,
            domain::{copy_here, job_side, refuse_if_it_hangs},
            failure::Failure,
            raw,
        },
        durable,
    },
};

pub(crate) const NAMESPACE: &str = "urn:lifeboat:autostart:1";
const PREFIX: &str = "lifeboat-autostart";
const ELEMENT: &str = "<on/>";

/// Switches it off before the VM leaves.
pub(crate) fn take(domain: &Domain) -> Result<(), Failure> {
    if !domain.autostart()? {
        // It may have been switched off a moment ago, by an administrator or before a crash of the daemon.
        return Ok(durable::sync_autostart()?);
    }
    mark(domain, Some(ELEMENT))?;
    durable::set_autostart(domain, false)
}

/// Switches it on again if it was on, unless the VM is leaving or does not run.
pub(crate) async fn give_back(host: Arc<Host>, vm: VmId) {
    if let Err(error) = give_back_running(&host, vm).await {
        tracing::warn!(%vm, %error, "cannot restore autostart; retrying");
    }
}

/// The same, for a caller that depends on the result.
pub(crate) async fn give_back_running(host: &Host, vm: VmId) -> Result<(), HypervisorError> {
    let runs_on = |domain: &Domain| {
        let (state, _) = raw::state(domain)?;
        Ok(state == sys::VIR_DOMAIN_RUNNING && job_side(domain)?.is_none())
    };
    give_back_if(host, vm, runs_on).await
}

/// The same of a VM that is shut off, once it is decided that its move has left it here.
pub(crate) async fn give_back_shut_off(host: &Host, vm: VmId) -> Result<(), HypervisorError> {
    let part = host.activity.moves.part(vm);
    give_back_if(host, vm, move |domain| Ok(copy_here(domain, part)? == Copy::ShutOff)).await
}

async fn give_back_if(
    host: &Host,
    vm: VmId,
    stays: impl FnOnce(&Domain) -> Result<bool, Failure> + Send + 'static,
) -> Result<(), HypervisorError> {
    let give_back = |domain: &Domain| {
        refuse_if_it_hangs(domain)?;
        let marked = is_marked(&domain.xml_desc(sys::VIR_DOMAIN_XML_INACTIVE)?);
        if marked && domain.is_persistent()? && stays(domain)? {
            durable::set_autostart(domain, true)?;
            mark(domain, None)?;
        }
        Ok(())
    };
    let given = host.client.call_about(vm, "restore a VM's autostart", SLOW, give_back);
    given.await.map(drop)
}

/// Switches it on again if it was on. The caller knows that the VM lives here.
pub(crate) fn restore(domain: &Domain) -> Result<(), Failure> {
    if domain.is_persistent()? && is_marked(&domain.xml_desc(sys::VIR_DOMAIN_XML_INACTIVE)?) {
        durable::set_autostart(domain, true)?;
        mark(domain, None)?;
    }
    Ok(())
}

fn mark(domain: &Domain, element: Option<&str>) -> Result<(), Failure> {
    let flags = sys::VIR_DOMAIN_AFFECT_CONFIG
        | if domain.is_active()? { sys::VIR_DOMAIN_AFFECT_LIVE } else { 0 };
    durable::set_metadata(domain, (PREFIX, NAMESPACE), element, flags)
}

/// Whether a domain's XML bears the mark.
pub(crate) fn is_marked(xml: &str) -> bool {
    xml.contains(NAMESPACE)
}

/// The mark, as a definition has it.
pub(crate) fn element() -> String {
    format!("<{PREFIX}:on xmlns:{PREFIX}=\"{NAMESPACE}\"/>")
}

/// The definition of a VM that is to start with its host, for another host.
pub(crate) fn marked(xml: &str) -> String {
    let element = element();
    if is_marked(xml) {
        xml.to_owned()
    } else if xml.contains("<metadata>") {
        xml.replacen("<metadata>", &format!("<metadata>{element}"), 1)
    } else {
        xml.replacen("</name>", &format!("</name><metadata>{element}</metadata>"), 1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::libvirt::api::domain_xml;

    #[test]
    fn a_definition_is_marked_once() {
        let policy = "<l:policy xmlns:l='urn:lifeboat:domain:1' priority='7'/>";
        for inside in [String::new(), format!("<metadata>{policy}</metadata>")] {
            let xml = format!("<domain><name>web</name>{inside}</domain>");
            assert!(!is_marked(&xml));
            let once = marked(&xml);
            assert!(is_marked(&once), "{once}");
            assert_eq!(marked(&once), once);
            let policy = domain_xml::describe(&once).unwrap().policy;
            assert_eq!(policy, domain_xml::describe(&xml).unwrap().policy, "the rest is as it was");
        }
    }
}
