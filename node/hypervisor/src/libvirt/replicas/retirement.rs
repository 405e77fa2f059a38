//! Ends this host's part in a VM that lives elsewhere. Never deletes a disk or lets it be reused.

use std::{fs, io};

use virt::{connect::Connect, domain::Domain};

use super::{Replication, capture, promotion, storage, unmerged, upkeep};
use crate::{
    VmId,
    files::{paths::dated, provenance::Origin},
    libvirt::{
        activity::{Turn, phase::Work},
        api::{calls, domain::definition_of, failure::Failure, xml},
        disks::{retired, teardown},
        durable,
        host::Host,
        needs::{pools::Pool, references},
        records::protection::Protection,
    },
};

pub(super) fn stop(host: &Host, vm: VmId, domain: &Domain) -> Result<(), Failure> {
    if !domain.is_active()? {
        return Ok(());
    }
    if !domain.is_persistent()? {
        retired::save(&host.config.definitions, vm, domain)?;
    }
    teardown::destroy(domain, &host.config.run_directory)
}

pub(super) fn release(host: &Host, connection: &Connect, vm: VmId) -> Result<(), Failure> {
    if host.records.protections.get(vm).is_none() {
        return Ok(());
    }
    // It is repeated, and must not interrupt the new owner's first round to this host.
    let (_turn, _) = take_inactive(host, connection, vm, Work::CleanUp)?;
    forget_protection(host, vm)
}

/// Undefines a VM that has been recovered elsewhere. Its files stay, and count as unknown from now on.
pub(super) fn retire(
    replication: &Replication,
    connection: &Connect,
    vm: VmId,
) -> Result<bool, Failure> {
    // Its thread holds the turn.
    replication.host.activity.incoming.stop(vm);
    let (_turn, domain) = take_inactive(&replication.host, connection, vm, Work::Retirement)?;
    if replication.host.records.arrivals.contains(vm)
        && replication
            .host
            .records
            .replicas
            .get(vm)
            .is_some_and(|it| it.is_promoted(&crate::files::local::LocalFiles))
    {
        // The disks keep their other names, and no round changes them below their overlays.
        storage::keep_points(&replication.host, vm, None);
        storage::delete(&replication.host, vm, None)?;
    }
    replication.host.records.abandon(vm)?;
    promotion::settle(&replication.host, connection, vm)?;
    if let Some(domain) = &domain {
        if replication.host.records.protections.get(vm).is_some() {
            replication.host.records.protections.change(vm, |record| record.baselines.clear())?;
            // The saved definition names whatever could not be merged.
            if let Err(failure) = upkeep::settle(replication, vm, Some(domain)) {
                tracing::warn!(%vm, %failure, "cannot clean up after replication");
            }
        }
        forget_origins(&replication.host, vm, domain)?;
        retired::save(&replication.host.config.definitions, vm, domain)?;
        let managed = crate::libvirt::needs::managed_save(&domain.name()?);
        if managed.try_exists()? {
            fs::hard_link(&managed, dated(&managed, "kept"))?;
        }
        durable::undefine(
            domain,
            virt::sys::VIR_DOMAIN_UNDEFINE_SNAPSHOTS_METADATA
                | virt::sys::VIR_DOMAIN_UNDEFINE_CHECKPOINTS_METADATA
                | virt::sys::VIR_DOMAIN_UNDEFINE_MANAGED_SAVE,
        )?;
    }
    forget_protection(&replication.host, vm)?;
    Ok(domain.is_some())
}

fn take_inactive(
    host: &Host,
    connection: &Connect,
    vm: VmId,
    work: Work,
) -> Result<(Turn, Option<Domain>), Failure> {
    let turn = host.activity.begin(vm, work)?;
    let domain = calls::find(connection, vm)?;
    if domain.as_ref().map(Domain::is_active).transpose()? == Some(true) {
        return Err(Failure::Refused("it is active here too; stop one of the two".into()));
    }
    Ok((turn, domain))
}

/// A disk that is unchanged since the VM left and returned would still count as its earlier copy.
fn forget_origins(host: &Host, vm: VmId, domain: &Domain) -> Result<(), Failure> {
    let text = definition_of(domain)?;
    let pools = Pool::if_named(&domain.connect()?, [text.as_str()].into_iter())?;
    let named = references::of_domain(xml::parse(&text)?.root_element(), &pools);
    for path in named.iter().filter_map(|it| it.written_path()).filter(|it| it.is_file()) {
        if host.records.provenance.get(path).map_err(io::Error::from)? == Some(Origin::LeftBy(vm)) {
            host.records.provenance.clear(path)?;
        }
    }
    Ok(())
}

fn forget_protection(host: &Host, vm: VmId) -> Result<(), Failure> {
    if host.records.protections.get(vm).is_some() {
        capture::release(host, None, vm)?;
        unmerged::give_up(host, vm)?;
        host.records.protections.change(vm, |record| *record = Protection::default())?;
        host.estimates.set_pending(vm, None);
    }
    Ok(())
}
