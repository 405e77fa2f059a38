//! Ends a transfer at either host, once it is decided where the VM lives.

use std::{fs, sync::Arc};

use virt::{connect::Connect, domain::Domain, sys};

use super::arrival::Absence;
use crate::{
    Copy, HypervisorError, VmId,
    files::{if_present, paths, provenance::Origin, status::Stamp},
    libvirt::{
        Inner,
        calls::{self, Failure, refused},
        domain::{self, copy_here},
        needs, raw, records, retired, snapshots,
        standby::{handover, upkeep},
    },
};

/// Keeps or rolls back the files of a VM's last migration, by whether the VM is here now.
pub(in crate::libvirt) async fn conclude(
    inner: Arc<Inner>,
    vm: VmId,
    absence: Absence,
) -> Result<(), HypervisorError> {
    let what = "clean up after a migration";
    if !inner.departures.contains(vm) && !inner.incoming.vms().contains(&vm) {
        return records::check(&inner, vm).map_err(|failure| refused(what, failure.to_string()));
    }
    let work = move |inner: &Arc<Inner>, connection: &Connect| {
        inner.incoming.stop(vm);
        records::check(inner, vm)?;
        let domain = calls::find(connection, vm)?;
        let domain = match domain
            .as_ref()
            .map(|domain| copy_here(domain, inner.moves.part(vm)))
            .transpose()?
        {
            Some(Copy::Incoming | Copy::Switching | Copy::Ahead) => {
                return Err(Failure::Refused("it is still migrating".into()));
            }
            // The departure's record is needed to undefine it.
            Some(Copy::MovedAway) => return arrival(inner, vm, None, absence),
            _ => domain.as_ref(),
        };
        departure(inner, vm, domain)?;
        arrival(inner, vm, domain, absence)?;
        upkeep::settle_soon(inner, vm);
        Ok(())
    };
    inner.on_storage_once(vm, what, work).await
}

/// Drops the records of a VM's migrations. All their files stay, and count as unknown.
pub(in crate::libvirt) fn abandon(inner: &Inner, vm: VmId) -> Result<(), Failure> {
    if inner.departures.contains(vm) {
        inner.departures.remove(vm)?;
    }
    if let Some(record) = inner.incoming.records.get(vm) {
        record.abandon(&inner.provenance)?;
        inner.incoming.records.remove(vm)?;
    }
    Ok(())
}

fn arrival(
    inner: &Inner,
    vm: VmId,
    domain: Option<&Domain>,
    absence: Absence,
) -> Result<(), Failure> {
    let Some(record) = inner.incoming.records.get(vm) else { return Ok(()) };
    match domain {
        Some(domain) => {
            snapshots::attach(domain, &record.snapshots)?;
            record.commit(&inner.provenance)?;
            retired::follow_renames(&inner.config.definitions, vm, record.kept_files().collect());
            handover::arrived(inner, vm, domain, record.inherited.as_ref())?;
        }
        None => record.roll_back(&inner.provenance, absence)?,
    }
    Ok(inner.incoming.records.remove(vm)?)
}

fn departure(inner: &Inner, vm: VmId, domain: Option<&Domain>) -> Result<(), Failure> {
    let is_over = inner.outgoing.get(vm).is_none() && !inner.moves.is_under_way(vm);
    let Some(mut record) = inner.departures.get(vm).filter(|_| is_over) else { return Ok(()) };
    // A transient VM vanishes without being undefined.
    if domain.is_none() && !record.is_complete && inner.outgoing.has_completed(vm) {
        record.set_complete(true);
        inner.departures.put(vm, &record)?;
    }
    match domain {
        Some(domain) => snapshots::attach(domain, &record.detached_snapshots)?,
        None if !record.is_complete => handover::departed(inner, vm, None)?,
        None => {
            handover::departed(inner, vm, record.handover.as_ref())?;
            for path in record.files.iter().filter(|path| path.exists()) {
                let noted = Stamp::read(path)
                    .and_then(|stamp| inner.provenance.set(path, stamp, Origin::LeftBy(vm)));
                if let Err(error) = noted {
                    tracing::info!(%error, "{} will count as unknown if its VM returns", path.display());
                }
            }
        }
    }
    Ok(inner.departures.remove(vm)?)
}

/// Undefines a domain. Snapshot metadata and a managed save stand in the way, unless a transfer has accounted for
/// them. The save is then kept as `NAME.save.lifeboat-moved`, where libvirt will not restore from it.
pub(in crate::libvirt) fn undefine(
    inner: &Inner,
    vm: VmId,
    domain: &Domain,
) -> Result<(), Failure> {
    let keep_save = match inner.departures.get(vm) {
        Some(mut record) => {
            let migrated = (sys::VIR_DOMAIN_SHUTOFF, sys::VIR_DOMAIN_SHUTOFF_MIGRATED);
            let is_complete = raw::state(domain)? == migrated || inner.outgoing.has_completed(vm);
            if is_complete != record.is_complete && inner.departures.check(vm).is_ok() {
                record.set_complete(is_complete);
                // A full disk must not hold up a handover. The files then count as unknown.
                inner
                    .departures
                    .put(vm, &record)
                    .or_else(|error| if is_complete { Ok(()) } else { Err(error) })?;
            }
            record.shares_save
        }
        // The rollback removes it, if it is a copy.
        None if inner.incoming.has(vm) => true,
        None => return domain::undefine(domain, 0),
    };
    let save = needs::managed_save(&domain.name()?);
    let (kept, has_save) = (paths::sibling(&save, "", ".lifeboat-moved"), save.try_exists()?);
    let mut flags =
        sys::VIR_DOMAIN_UNDEFINE_SNAPSHOTS_METADATA | sys::VIR_DOMAIN_UNDEFINE_CHECKPOINTS_METADATA;
    if has_save {
        if_present(fs::remove_file(&kept))?;
        fs::hard_link(&save, &kept)?;
        flags |= sys::VIR_DOMAIN_UNDEFINE_MANAGED_SAVE;
    }
    let undefined = domain::undefine(domain, flags);
    if has_save && (keep_save || undefined.is_err()) {
        fs::rename(&kept, &save)?;
    }
    undefined
}
