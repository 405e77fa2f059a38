//! Ends this host's part in a VM that lives elsewhere. Never deletes a disk or lets it be reused.

use std::{fs, io};

use virt::{connect::Connect, domain::Domain};

use super::{
    capture, promotion, protection::Protection, recovery::TURN_WITHIN, replica, turns::Turn, upkeep,
};
use crate::{
    VmId,
    files::provenance::Origin,
    libvirt::{
        Inner,
        calls::{self, Failure},
        domain::{self, definition_of},
        needs::{pools::Pool, references},
        retired, teardown,
        transfer::{arrival::dated, conclude},
        xml,
    },
};

pub(super) fn stop(inner: &Inner, vm: VmId, domain: &Domain) -> Result<(), Failure> {
    if !domain.is_active()? {
        return Ok(());
    }
    if !domain.is_persistent()? {
        retired::save(&inner.config.definitions, vm, domain)?;
    }
    teardown::destroy(domain, &inner.config.run_directory)
}

pub(super) fn release(inner: &Inner, connection: &Connect, vm: VmId) -> Result<(), Failure> {
    if inner.standby.protections.get(vm).is_none() {
        return Ok(());
    }
    let (_turn, _) = take_inactive(inner, connection, vm)?;
    forget_protection(inner, vm)
}

/// Undefines a VM that has been recovered elsewhere. Its files stay, and count as unknown from now on.
pub(super) fn retire(inner: &Inner, connection: &Connect, vm: VmId) -> Result<bool, Failure> {
    // Its thread holds the turn.
    inner.incoming.stop(vm);
    let (_turn, domain) = take_inactive(inner, connection, vm)?;
    if inner.incoming.has(vm) && inner.standby.replicas.get(vm).is_some_and(|it| it.is_promoted()) {
        // The disks keep their other names, and no round changes them below their overlays.
        replica::delete(inner, vm, None)?;
    }
    conclude::abandon(inner, vm)?;
    promotion::settle(inner, connection, vm)?;
    if let Some(domain) = &domain {
        if inner.standby.protections.get(vm).is_some() {
            inner.standby.protections.change(vm, |record| record.baselines.clear())?;
            // The saved definition names whatever could not be merged.
            if let Err(failure) = upkeep::settle(inner, vm, Some(domain)) {
                tracing::warn!(%vm, %failure, "cannot clean up after replication");
            }
        }
        forget_origins(inner, vm, domain)?;
        retired::save(&inner.config.definitions, vm, domain)?;
        let managed = crate::libvirt::needs::managed_save(&domain.name()?);
        if managed.try_exists()? {
            fs::hard_link(&managed, dated(&managed, "kept"))?;
        }
        domain::undefine(
            domain,
            virt::sys::VIR_DOMAIN_UNDEFINE_SNAPSHOTS_METADATA
                | virt::sys::VIR_DOMAIN_UNDEFINE_CHECKPOINTS_METADATA
                | virt::sys::VIR_DOMAIN_UNDEFINE_MANAGED_SAVE,
        )?;
        domain::sync_definitions()?;
    }
    forget_protection(inner, vm)?;
    Ok(domain.is_some())
}

fn take_inactive(
    inner: &Inner,
    connection: &Connect,
    vm: VmId,
) -> Result<(Turn, Option<Domain>), Failure> {
    let turn = inner
        .standby
        .turns
        .take(vm, "the VM now lives elsewhere", TURN_WITHIN)
        .ok_or_else(super::busy)?;
    let domain = calls::find(connection, vm)?;
    if domain.as_ref().map(Domain::is_active).transpose()? == Some(true) {
        return Err(Failure::Refused("it is active here too; stop one of the two".into()));
    }
    Ok((turn, domain))
}

/// A disk that is unchanged since the VM left and returned would still count as its earlier copy.
fn forget_origins(inner: &Inner, vm: VmId, domain: &Domain) -> Result<(), Failure> {
    let text = definition_of(domain)?;
    let pools = Pool::if_named(&domain.connect()?, [text.as_str()].into_iter())?;
    let named = references::of_domain(xml::parse(&text)?.root_element(), &pools);
    for path in named.iter().filter_map(|it| it.written_path()).filter(|it| it.is_file()) {
        if inner.provenance.get(path).map_err(io::Error::from)? == Some(Origin::LeftBy(vm)) {
            inner.provenance.clear(path)?;
        }
    }
    Ok(())
}

fn forget_protection(inner: &Inner, vm: VmId) -> Result<(), Failure> {
    if inner.standby.protections.get(vm).is_some() {
        capture::release(inner, None, vm)?;
        inner.standby.protections.change(vm, |record| *record = Protection::default())?;
        inner.standby.pending.set(inner, vm, None);
    }
    Ok(())
}
