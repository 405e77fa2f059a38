//! Runs the copies that make a VM's recovery points independent of its disks, and keeps its guest on overlays until then.

use std::{io, sync::Arc, thread, time::Duration};

use lifeboat_replica::target::ReplicaHost;
use virt::domain::Domain;

use crate::{
    VmId,
    files::status::stamp_at,
    libvirt::{
        activity::phase::Work,
        api::failure::Failure,
        disks::overlay,
        host::{self, Host},
        needs,
        records::replica::Replica,
        support::lock,
    },
    preflight::Finding,
};

/// How long after its start a migration waits for the copy.
const AWAITED_FOR_MS: u64 = 20_000;
const POLL: Duration = Duration::from_millis(50);
const SEAL: &str = "copy a VM's recovery points";
const CONVERT: &str = "convert a VM's recovery points";
const CONVERSION_RETRIED_AFTER: Duration = Duration::from_secs(600);

/// The replica goes. If that is because the VM now lives here, `domain` is kept from writing to the files.
pub(super) fn detach(
    host: &Host,
    vm: VmId,
    replica: &Replica,
    domain: Option<&Domain>,
) -> Result<(), Failure> {
    host.target(vm).detach(replica)?;
    let gets_no_overlay = |it: &Domain| {
        it.is_active().is_ok_and(|is_active| !is_active)
            && (host.records.protections.get(vm).is_none()
                || it.name().is_ok_and(|name| needs::managed_save(&name).exists()))
    };
    if host.target(vm).has_minimum() && domain.is_some_and(gets_no_overlay) {
        while is_pending(host, vm) {
            match host.client.open_question(vm, SEAL) {
                Ok(_question) => finish(host, vm)?,
                Err(_) => thread::sleep(POLL),
            }
        }
    }
    // Only a protected VM has its overlays merged.
    let Some(domain) =
        domain.filter(|_| is_pending(host, vm) && host.records.protections.get(vm).is_some())
    else {
        return Ok(());
    };
    if domain.is_active()? || needs::managed_save(&domain.name()?).exists() {
        return Ok(());
    }
    let history = host.records.histories.get(vm);
    let stamps = Vec::from_iter(history.linked_images().filter_map(|file| stamp_at(file).ok()));
    for item in host::describe::manifest(host, domain, vm)?.items {
        if item.writable && item.local().is_some_and(|local| stamps.contains(&local.stamp)) {
            overlay::create_offline(domain, &item)?;
        }
    }
    Ok(())
}

pub(super) fn is_pending(host: &Host, vm: VmId) -> bool {
    host.target(vm).is_copy_pending()
}

/// Why a VM of this host cannot migrate, once the copy has gone on for a while. A migration that waited would stop its rounds.
pub(super) fn obstacle(host: &Host, vm: VmId) -> Option<Finding> {
    let is_brief = |since_ms: u64| host.running_ms().saturating_sub(since_ms) < AWAITED_FOR_MS;
    if !is_pending(host, vm) || host.target(vm).history().detached_running_ms.is_some_and(is_brief)
    {
        return None;
    }
    Some(match lock(&host.failed_copies).get(&vm) {
        None => Finding::blocker(
            "points-copying",
            "its earlier recovery points are still being copied off its disks",
            "wait until that is complete; its replication goes on meanwhile",
        ),
        Some(why) => Finding::blocker(
            "points-copying",
            format!("its earlier recovery points cannot be copied off its disks: {why}"),
            "correct that, and the copy continues by itself; its replication goes on meanwhile",
        ),
    })
}

/// Starts the copy, if one is due.
pub(super) fn soon(host: &Arc<Host>, vm: VmId) {
    host.records.histories.guard_shared(vm);
    let Some(Ok(question)) = is_pending(host, vm).then(|| host.client.open_question(vm, SEAL))
    else {
        return;
    };
    let host = Arc::clone(host);
    // The next upkeep tries again.
    let _ = thread::Builder::new().name("seal-points".into()).spawn(move || {
        if let Err(error) = finish(&host, vm) {
            let why = error.to_string();
            if lock(&host.failed_copies).insert(vm, why.clone()) != Some(why) {
                tracing::warn!(%vm, %error, "cannot {SEAL}; retrying");
            }
            thread::sleep(100 * POLL);
        } else {
            lock(&host.failed_copies).remove(&vm);
        }
        drop(question);
    });
}

/// Returns when no copy is pending, or when `goes_on` fails.
pub(super) fn wait(
    host: &Arc<Host>,
    vm: VmId,
    goes_on: impl Fn() -> io::Result<()>,
) -> io::Result<()> {
    while is_pending(host, vm) {
        host.target(vm).check_copy()?;
        soon(host, vm);
        goes_on()?;
        thread::sleep(POLL);
    }
    Ok(())
}

fn finish(host: &Host, vm: VmId) -> io::Result<()> {
    host.target(vm).copy_next(|| thread::sleep(20 * POLL))
}

/// Starts to convert a point of release 0.2.0, if one is due and no other is being converted. Nothing waits for that.
pub(super) fn convert_soon(host: &Arc<Host>, vm: VmId) {
    let Some(old) = host.target(vm).unconverted() else { return };
    let Ok(alone) = host.client.open_question(super::storage::NO_VM, CONVERT) else { return };
    let Ok(question) = host.client.open_question(vm, CONVERT) else { return };
    let host = Arc::clone(host);
    // The next upkeep tries again.
    let _ = thread::Builder::new().name("convert-points".into()).spawn(move || {
        let converted = host.target(vm).convert(&old).and_then(|new| {
            loop {
                match host.activity.begin(vm, Work::CleanUp) {
                    Ok(_turn) => return host.target(vm).finish_conversion(&old, new),
                    Err(_) => thread::sleep(POLL),
                }
            }
        });
        drop(alone);
        if let Err(error) = converted {
            tracing::warn!(%vm, %error, "cannot {CONVERT}, so one may be copied before it boots; retrying");
            thread::sleep(CONVERSION_RETRIED_AFTER);
        }
        drop(question);
    });
}
