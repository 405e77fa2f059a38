//! What follows when a guest has begun to run on this host, after a migration or a recovery.

use std::sync::Arc;

use virt::connect::Connect;

use super::{Host, autostart};
use crate::{
    HypervisorError, VmId,
    libvirt::{api::calls, durable},
};

/// Restores the VM's autostart, and syncs the device state that its start has written.
pub(crate) async fn secure(host: &Arc<Host>, vm: VmId) -> Result<(), HypervisorError> {
    let sync = move |host: &Arc<Host>, connection: &Connect| {
        let synced = calls::about(connection, vm, |domain| {
            let live = domain.xml_desc(0)?;
            durable::sync_device_state(&live)?;
            host.tpm_writes.relax_later(&host.client.runtime, &live)
        });
        synced.map(drop)
    };
    host.client.on_storage(host, "sync a VM's device state", sync).await?;
    autostart::give_back_running(host, vm).await
}
