//! Has a guest agent freeze and thaw the guest's file systems, in a bounded time.
//!
//! Invariant: the record says `frozen` from before a freeze is requested until a thaw has succeeded. A freeze that has
//! timed out may still take effect, also after a migration.

use std::{fs, sync::Arc};

use virt::{domain::Domain, error::Error, sys};

use crate::{
    VmId,
    libvirt::{
        api::{
            calls,
            domain::has_agent,
            failure::Failure,
            jobs, link, raw,
            xml::{self, Query},
        },
        host::Host,
        needs,
    },
};

const ANSWERS_WITHIN_S: i32 = 15;

/// False if the guest has no agent, or that does not do it in time.
pub(super) fn freeze(host: &Host, domain: &Domain, vm: VmId) -> Result<bool, Failure> {
    if may_be_frozen(host, vm) || !is_connected(domain)? {
        return Ok(false);
    }
    host.records.protections.change(vm, |record| record.frozen = true)?;
    let Err(error) = bounded(host, domain, jobs::freeze) else { return Ok(true) };
    tracing::info!(%vm, reason = error.message(), "the guest was not quiesced");
    // Another tool's freeze is not ours to end.
    if calls::is_declined(&error) {
        host.records.protections.change(vm, |record| record.frozen = false)?;
    }
    Ok(false)
}

/// An agent that does not answer is asked again by [`thaw_soon`].
pub(super) fn thaw(host: &Host, domain: Option<&Domain>, vm: VmId) -> Result<(), Failure> {
    if let Some(domain) = domain {
        // A managed save keeps the guest frozen.
        let is_saved = || needs::managed_save(&domain.name().unwrap_or_default()).exists();
        if let Err(error) = bounded(host, domain, jobs::thaw)
            && (domain.is_active()? || is_saved())
        {
            crate::retries::failed(thawing(vm), error.message());
            return Ok(());
        }
    }
    Ok(host.records.protections.change(vm, |record| record.frozen = false)?)
}

/// Ends a freeze that its round has left behind. Needs no turn, so a silent agent delays no other work.
pub(super) fn thaw_soon(host: &Arc<Host>, vm: VmId) {
    if !may_be_frozen(host, vm) {
        return;
    }
    let Ok(question) = host.client.open_question(vm, FREEZE) else { return };
    let host = Arc::clone(host);
    let work = move || {
        let (_question, connection) = (question, link::open(&host.config.uri)?);
        thaw(&host, calls::find(&connection, vm)?.as_ref(), vm)
    };
    super::upkeep::attempt("thaw", thawing(vm), work);
}

fn thawing(vm: VmId) -> String {
    format!("thaw the file systems of VM {vm}")
}

/// Open from a round's freeze to its thaw, and during a later thaw.
pub(super) const FREEZE: &str = "freeze or thaw a guest";

pub(super) fn may_be_frozen(host: &Host, vm: VmId) -> bool {
    host.records.protections.get(vm).is_some_and(|record| record.frozen)
}

/// libvirt has one time limit for all clients of an agent, and shows it only in its status file.
fn bounded(
    host: &Host,
    domain: &Domain,
    call: fn(&Domain) -> Result<(), Error>,
) -> Result<(), Error> {
    let status = host.config.run_directory.join(format!("{}.xml", domain.name()?));
    let status = fs::read_to_string(status).unwrap_or_default();
    let before = xml::parse(&status)
        .ok()
        .and_then(|it| it.root_element().text_at("agentTimeout")?.parse().ok());
    jobs::set_agent_timeout(domain, ANSWERS_WITHIN_S)?;
    let result = call(domain);
    // It fails only if libvirt or the VM is gone.
    let _ = jobs::set_agent_timeout(
        domain,
        before.unwrap_or(sys::VIR_DOMAIN_AGENT_RESPONSE_TIMEOUT_BLOCK),
    );
    result
}

fn is_connected(domain: &Domain) -> Result<bool, Failure> {
    Ok(has_agent(&domain.xml_desc(0)?)? && raw::state(domain)?.0 == sys::VIR_DOMAIN_RUNNING)
}
