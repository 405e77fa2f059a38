//! Ends a transfer at either host, once it is decided where the VM lives.

use std::{fs, sync::Arc};

use virt::{connect::Connect, domain::Domain, sys};

use super::{Migrations, trial};
use crate::{
    Copy, HypervisorError, VmId,
    files::{if_present, paths, provenance::Origin, status::stamp_at},
    libvirt::{
        api::{
            calls::{self, refused},
            domain::copy_here,
            failure::Failure,
            raw,
        },
        disks::retired,
        durable, hold,
        host::{Host, homes},
        needs,
        records::arrival::Absence,
        replicas::{handover, interim, unmerged, upkeep},
    },
};

/// Keeps or rolls back the files of a VM's last migration, by whether the VM is here now.
pub(crate) async fn conclude(
    migrations: Arc<Migrations>,
    vm: VmId,
    absence: Absence,
) -> Result<(), HypervisorError> {
    let what = "clean up after a migration";
    if !migrations.host.records.departures.contains(vm)
        && !migrations.host.activity.arriving().contains(&vm)
    {
        return migrations
            .host
            .records
            .check(vm)
            .map_err(|failure| refused(what, failure.to_string()));
    }
    let work = move |migrations: &Arc<Migrations>, connection: &Connect| {
        hold::at("conclude");
        migrations.host.activity.incoming.stop(vm);
        migrations.host.records.check(vm)?;
        if let Some(record) =
            migrations.host.records.arrivals.get(vm).filter(|it| it.was_active() == Some(false))
        {
            trial::clean_up(connection, vm, record.uses().map(|it| it.path))?;
        }
        let domain = calls::find(connection, vm)?;
        let domain = match domain
            .as_ref()
            .map(|domain| copy_here(domain, migrations.host.activity.moves.part(vm)))
            .transpose()?
        {
            Some(Copy::Incoming | Copy::Switching | Copy::Ahead) => {
                return Err(Failure::Refused("it is still migrating".into()));
            }
            // The departure's record is needed to undefine it.
            Some(Copy::MovedAway) => return arrival(&migrations.host, vm, None, absence),
            _ => domain.as_ref(),
        };
        // What follows relies on what libvirt shows, which a crash of the daemon may have left unsynced.
        durable::sync_autostart()?;
        departure(&migrations.host, connection, vm, domain)?;
        arrival(&migrations.host, vm, domain, absence)?;
        migrations.secured.forget(vm);
        migrations.host.estimates.outdate(vm);
        upkeep::settle_soon(&migrations.replication, vm);
        Ok(())
    };
    migrations.host.client.on_storage_once(&migrations, vm, what, work).await
}

fn arrival(
    host: &Host,
    vm: VmId,
    domain: Option<&Domain>,
    absence: Absence,
) -> Result<(), Failure> {
    let interim = host.activity.incoming.take_interim(vm);
    let Some(record) = host.records.arrivals.get(vm) else { return Ok(()) };
    match domain {
        Some(domain) => {
            durable::attach_snapshots(domain, &record.snapshots)?;
            record.commit(&host.records.provenance)?;
            let (definitions, kept) = (&host.config.definitions, record.kept_files().collect());
            retired::follow_renames(definitions, vm, Clone::clone(&kept));
            retired::rebase_snapshots(definitions, vm, &kept, domain)?;
            homes::note_arrival(host, vm, record.comes_home)?;
            if let Err(failure) = homes::keep_policy(host, vm, domain) {
                tracing::debug!(%vm, %failure, "cannot record its policy yet");
            }
            if record.comes_home {
                homes::attach_ports(host, vm);
                record.kept_files().for_each(|(_, file)| homes::guard_kept_file(host, vm, &file));
            }
            handover::arrived(host, vm, domain, &record)?;
            if !record.lost_checkpoints.is_empty() {
                let (name, lost) = (domain.name()?, record.lost_checkpoints);
                host.records
                    .protections
                    .change(vm, |it| (it.name, it.lost_checkpoints) = (name, lost))?;
            }
        }
        None => {
            record.roll_back(&host.records.provenance, absence)?;
            if let Some(Err(error)) = interim.map(|it| interim::commit(host, vm, &record, &it)) {
                tracing::warn!(%vm, %error, "the replica stays as it was when the migration began");
            }
        }
    }
    Ok(host.records.arrivals.remove(vm)?)
}

fn departure(
    host: &Host,
    connection: &Connect,
    vm: VmId,
    domain: Option<&Domain>,
) -> Result<(), Failure> {
    let is_over = host.activity.outgoing.get(vm).is_none() && !host.activity.moves.is_under_way(vm);
    let Some(mut record) = host.records.departures.get(vm).filter(|_| is_over) else {
        return Ok(());
    };
    // A transient VM vanishes without being undefined.
    if domain.is_none() && !record.is_complete && host.activity.outgoing.has_completed(vm) {
        record.set_complete(true);
        host.records.departures.put(vm, &record)?;
    }
    match domain {
        Some(domain) => durable::attach_snapshots(domain, &record.detached_snapshots)?,
        None if !record.is_complete => handover::departed(host, connection, vm, None)?,
        None => {
            unmerged::departed(host, connection, vm, record.is_on_files)?;
            handover::departed(host, connection, vm, record.handover.as_ref())?;
            for path in record.files.iter().filter(|path| path.exists()) {
                let noted = stamp_at(path)
                    .and_then(|stamp| host.records.provenance.set(path, stamp, Origin::LeftBy(vm)));
                if let Err(error) = noted {
                    tracing::info!(%error, "{} will count as unknown if its VM returns", path.display());
                }
            }
        }
    }
    Ok(host.records.departures.remove(vm)?)
}

/// Undefines a domain. Snapshot metadata and a managed save stand in the way, unless a transfer has accounted for
/// them. The save is then kept as `NAME.save.lifeboat-moved`, where libvirt will not restore from it.
pub(crate) fn undefine(host: &Host, vm: VmId, domain: &Domain) -> Result<(), Failure> {
    let keep_save = match host.records.departures.get(vm) {
        Some(mut record) => {
            let migrated = (sys::VIR_DOMAIN_SHUTOFF, sys::VIR_DOMAIN_SHUTOFF_MIGRATED);
            let is_complete =
                raw::state(domain)? == migrated || host.activity.outgoing.has_completed(vm);
            if is_complete != record.is_complete && host.records.departures.check(vm).is_ok() {
                record.set_complete(is_complete);
                // A full disk must not hold up a handover. The files then count as unknown.
                host.records
                    .departures
                    .put(vm, &record)
                    .or_else(|error| if is_complete { Ok(()) } else { Err(error) })?;
            }
            record.shares_save
        }
        // The rollback removes it, if it is a copy.
        None if host.records.arrivals.contains(vm) => true,
        None => return durable::undefine(domain, 0),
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
    let undefined = durable::undefine(domain, flags);
    if has_save && (keep_save || undefined.is_err()) {
        fs::rename(&kept, &save)?;
        durable::sync(paths::directory(&save))?;
    }
    undefined
}
