//! The source's end of a shut-off VM's migration, which is a file transfer and nothing else.
//!
//! The VM shows as switching during the transfer and as moved away after it. Neither survives a restart of the
//! daemon or a change to the VM, so a VM that is still defined here can always be kept.

use std::sync::Arc;

use virt::domain::Domain;

use super::{Migrations, send, source::BEGIN};
use crate::{
    Copy, HypervisorError, HypervisorEvent, MigrationOrder, VmId,
    libvirt::{
        activity::outgoing::Stage,
        api::{
            calls::{SLOW, refused},
            failure::Failure,
            sockets,
        },
        host::{Host, autostart},
    },
};

pub(super) async fn begin(
    migrations: Arc<Migrations>,
    order: MigrationOrder,
) -> Result<(), HypervisorError> {
    let vm = order.vm;
    let socket = sockets::files(&order.channels)
        .ok_or_else(|| refused(BEGIN, "the order has no channel for files"))?;
    let prepare = |domain: &Domain| match domain.is_active()? {
        true => Err(Failure::Refused("it is not shut off".into())),
        false => autostart::take(domain),
    };
    migrations.host.client.ask(vm, BEGIN, SLOW, prepare).await?;
    let transfer = migrations
        .host
        .activity
        .outgoing
        .start(vm, true)
        .ok_or_else(|| refused(BEGIN, "it is being migrated already"))?;
    migrations.host.client.runtime.clone().spawn(async move {
        let result = send::run(&migrations, &order, socket, &transfer)
            .await
            .map(|(sent, _)| transfer.set_delivered(sent));
        if result.is_err() {
            migrations.host.activity.outgoing.end(vm, false);
        }
        migrations.host.subscribers.publish(&HypervisorEvent::JobEnded(vm, result));
    });
    Ok(())
}

/// What this host has of a VM, given what libvirt shows.
pub(super) fn copy(host: &Host, vm: VmId, shown: Copy) -> Copy {
    match (
        shown,
        host.activity
            .outgoing
            .get(vm)
            .filter(|transfer| transfer.shut_off)
            .map(|transfer| transfer.stage()),
    ) {
        (Copy::ShutOff, Some(Stage::Delivered)) => Copy::MovedAway,
        (Copy::ShutOff, Some(_)) => Copy::Switching,
        (_, Some(Stage::Delivered)) => {
            host.activity.outgoing.end(vm, false);
            shown
        }
        _ => shown,
    }
}

/// Called before a VM is undefined. Takes its delivery back if the destination's copy is outdated by now.
pub(super) async fn confirm_delivery(host: &Arc<Host>, vm: VmId) -> Result<(), HypervisorError> {
    let what = "confirm that a VM's copy is current";
    let Some(transfer) = host.activity.outgoing.get(vm).filter(|transfer| transfer.shut_off) else {
        return Ok(());
    };
    let sent =
        transfer.delivered().ok_or_else(|| refused(what, "its files are still being copied"))?;
    let confirmed = host.client.on_storage_once(host, vm, what, move |host, connection| {
        transfer.check()?;
        sent.check_current(host, connection)
    });
    confirmed.await.inspect_err(|_| host.activity.outgoing.end(vm, false))
}
