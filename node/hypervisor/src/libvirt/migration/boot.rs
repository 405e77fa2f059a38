//! Boots a restarted VM at its destination, and takes it back to its source if that fails.
//!
//! Invariant: both ends keep the records of the migration until the guest runs, so that it can be rolled back.

use std::{fs, sync::Arc};

use virt::{connect::Connect, domain::Domain};

use super::{Migrations, conclude::conclude};
use crate::{
    Copy, HypervisorError, VmId,
    files::at,
    libvirt::{
        api::{calls, failure::Failure},
        durable,
        host::Host,
        records::arrival::Absence,
        replicas::{handover, operations::on_thread, start},
        support::lock,
    },
};

impl Migrations {
    pub(super) async fn boot_arrival(self: &Arc<Self>, vm: VmId) -> Result<(), HypervisorError> {
        let this = Arc::clone(self);
        let booted = on_thread(&self.replication, "start a VM", move |_, connection, _| {
            this.host.activity.incoming.stop(vm);
            this.host.records.check(vm)?;
            calls::about(connection, vm, |domain| this.boot(vm, domain))
        });
        booted.await?.ok_or(HypervisorError::NoSuchVm(vm))?;
        self.arrivals.over(vm);
        self.host.waiting_boots.remove(vm);
        self.secure(vm, Copy::Running).await?;
        // The daemon repeats it once the migration is closed.
        if let Err(error) = conclude(Arc::clone(self), vm, Absence::Unexplained).await {
            tracing::warn!(%vm, %error, "cannot clean up after its restart yet");
        }
        Ok(())
    }

    fn boot(&self, vm: VmId, domain: &Domain) -> Result<(), Failure> {
        let booted = handover::shield_replica(&self.host, vm, domain)
            .and_then(|()| start::boot(&self.host, domain));
        // After a lost connection this fails too, and nobody knows whether the guest has run.
        if let Err(failure) = &booted
            && !domain.is_active()?
        {
            self.host.failed_boots.note(vm, &failure.to_string());
            lock(&self.unbooted).insert(vm);
        }
        booted
    }

    pub(crate) fn can_return(&self, vm: VmId) -> bool {
        lock(&self.unbooted).contains(&vm) && self.host.records.arrivals.contains(vm)
    }

    /// At the source. Can be repeated.
    pub(super) async fn define_again(&self, vm: VmId) -> Result<(), HypervisorError> {
        let define = move |host: &Arc<Host>, connection: &Connect| {
            host.records.check(vm)?;
            let saved = host.config.definitions.join(format!("{vm}.xml"));
            let Some(mut record) = host.records.departures.get(vm) else {
                let advice = format!("check {}, and `virsh define` it", saved.display());
                return Err(Failure::Refused(format!("its migration has no record; {advice}")));
            };
            // Its disks are the VM's again, and must not become a replica.
            host.activity.outgoing.end(vm, false);
            record.is_complete = false;
            record.detached_snapshots.append(&mut record.undefined_snapshots);
            host.records.departures.put(vm, &record)?;
            if calls::find(connection, vm)?.is_none() {
                durable::define(connection, &fs::read_to_string(&saved).map_err(at(&saved))?)?;
            }
            Ok(())
        };
        self.host.client.on_storage_once(&self.host, vm, "define a VM again", define).await
    }
}
