//! Keeps a VM's recovery points when their replica is used up or replaced.
//!
//! The history first gives the replica's files a further name, which takes no time, and then copies them in the
//! background. A guest that has taken those files over writes to an overlay until then.

use std::{io, path::Path, sync::Arc, thread, time::Duration};

use virt::domain::Domain;

use super::{describe, image_of, link, prune, sharing, to_keep};
use crate::{
    VmId,
    files::{
        at,
        chain::{self, Layer},
        paths,
        status::{Filesystem, Stamp, allocated_at},
    },
    libvirt::{
        api::failure::Failure,
        disks::overlay,
        durable,
        host::{self, Host},
        needs,
        records::{
            history::{Earlier, Form, Reason},
            replica::Replica,
        },
        support::now_ms,
    },
    preflight::Finding,
};

/// How long after its start a migration waits for the copy.
const AWAITED_FOR_MS: u64 = 20_000;
const POLL: Duration = Duration::from_millis(50);
/// A copy may fail by chance, as when its process is ended with the daemon.
const TRIES: u32 = 3;
pub(super) const SEAL: &str = "copy a VM's recovery points";

/// Call it before the replica's files change or go. They must have no backlog. Can be repeated.
pub(crate) fn begin(host: &Host, vm: VmId, replica: &Replica) -> io::Result<()> {
    if let Some(point) = to_keep(host, vm, replica)? {
        let earlier = describe(host, vm, point, Form::Linked)?;
        earlier.images.iter().try_for_each(|(file, name)| link(file, name))?;
        host.records.histories.change(vm, |history| {
            history.points.retain(|it| it.time_ms != earlier.time_ms);
            history.points.push(earlier);
        })?;
    }
    Ok(())
}

/// The replica goes. If that is because the VM now lives here, `domain` is kept from writing to the files.
pub(crate) fn detach(
    host: &Host,
    vm: VmId,
    replica: &Replica,
    domain: Option<&Domain>,
) -> Result<(), Failure> {
    begin(host, vm, replica)?;
    if !host.records.histories.vms().contains(&vm) {
        return Ok(());
    }
    host.records.histories.change(vm, |it| {
        (it.tested_at_ms, it.detached_at_ms) = (None, Some(now_ms()));
        it.detached_running_ms = Some(host.records.histories.now_ms());
    })?;
    let gets_no_overlay = |it: &Domain| {
        it.is_active().is_ok_and(|is_active| !is_active)
            && (host.records.protections.get(vm).is_none()
                || it.name().is_ok_and(|name| needs::managed_save(&name).exists()))
    };
    if super::minimum::applies(host) && domain.is_some_and(gets_no_overlay) {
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
    let stamps = Vec::from_iter(history.linked_images().filter_map(|file| Stamp::read(file).ok()));
    for item in host::describe::manifest(host, domain, vm)?.items {
        if item.writable && item.local().is_some_and(|local| stamps.contains(&local.stamp)) {
            overlay::create_offline(domain, &item)?;
        }
    }
    Ok(())
}

pub(crate) fn is_pending(host: &Host, vm: VmId) -> bool {
    let history = host.records.histories.get(vm);
    host.records.histories.is_readable(vm)
        && (history.linked().is_some() || !history.shared.is_empty())
}

/// Why a VM of this host cannot migrate, once the copy has gone on for a while. A migration that waited would stop its rounds.
pub(crate) fn obstacle(host: &Host, vm: VmId) -> Option<Finding> {
    let histories = &host.records.histories;
    let is_brief = |since_ms: u64| histories.now_ms().saturating_sub(since_ms) < AWAITED_FOR_MS;
    (is_pending(host, vm) && !histories.get(vm).detached_running_ms.is_some_and(is_brief)).then(
        || {
            Finding::blocker(
                "points-copying",
                "its earlier recovery points are still being copied off its disks",
                "wait until that is complete; its replication goes on meanwhile",
            )
        },
    )
}

/// Starts the copy, if one is due.
pub(crate) fn soon(host: &Arc<Host>, vm: VmId) {
    host.records.histories.guard_shared(vm);
    let Some(Ok(question)) = is_pending(host, vm).then(|| host.client.open_question(vm, SEAL))
    else {
        return;
    };
    let host = Arc::clone(host);
    // The next upkeep tries again.
    let _ = thread::Builder::new().name("seal-points".into()).spawn(move || {
        if let Err(error) = finish(&host, vm) {
            tracing::warn!(%vm, %error, "cannot {SEAL}; retrying");
            thread::sleep(100 * POLL);
        }
        drop(question);
    });
}

/// Returns when no copy is pending, or when `goes_on` fails.
pub(crate) fn wait(
    host: &Arc<Host>,
    vm: VmId,
    goes_on: impl Fn() -> io::Result<()>,
) -> io::Result<()> {
    while is_pending(host, vm) {
        host.records.histories.get(vm).linked().map_or(Ok(()), check_readable)?;
        soon(host, vm);
        goes_on()?;
        thread::sleep(POLL);
    }
    Ok(())
}

/// Fails while a file of the point may come back. A file is gone only if its directory is known to be mounted.
fn check_readable(linked: &Earlier) -> io::Result<()> {
    // The copy reports a lost description.
    let Ok(point) = linked.read() else { return Ok(()) };
    let check = |file: &Path, is_mounted: &dyn Fn() -> bool| match Stamp::read(file) {
        Err(error) if error.kind() != io::ErrorKind::NotFound || !is_mounted() => {
            let advice = "mount or repair that storage, or delete the VM's recovery points with `lifeboat unprotect`";
            Err(io::Error::other(format!("{}; {advice} [replica-missing]", at(file)(error))))
        }
        _ => Ok(()),
    };
    for held in &point.disks {
        check(&linked.images[&held.file], &|| held.path.exists() || held.file.exists())?;
    }
    point.backings.iter().try_for_each(|(file, _)| {
        check(file, &|| paths::directory(file).read_dir().is_ok_and(|mut it| it.next().is_some()))
    })
}

fn finish(host: &Host, vm: VmId) -> io::Result<()> {
    let Some(linked) = host.records.histories.get(vm).linked().cloned() else {
        return sharing::end_one(host, vm);
    };
    let mut whole = Earlier { form: Form::Whole, ..linked.clone() };
    whole
        .images
        .iter_mut()
        .for_each(|(disk, file)| *file = image_of(disk, linked.time_ms, &Form::Whole));
    host.records.histories.change(vm, |history| history.owned.extend(whole.files().cloned()))?;
    let mut tries = 0;
    let copied = loop {
        check_readable(&linked)?;
        tries += 1;
        match copy(host, &linked, &whole) {
            Err(error) if tries < TRIES && error.kind() != io::ErrorKind::InvalidData => {
                thread::sleep(20 * POLL)
            }
            copied => break copied,
        }
    };
    check_readable(&linked)?;
    if super::minimum::applies(host)
        && copied.as_ref().is_err_and(|it| it.kind() == io::ErrorKind::StorageFull)
    {
        return copied;
    }
    let mut is_kept = false;
    let why = copied.as_ref().err().map(|error| format!("its replica cannot be copied ({error})"));
    host.records.histories.remove(vm, Reason::Lost(&why.unwrap_or_default()), |history| {
        let Some(index) = history.points.iter().position(|it| it.time_ms == whole.time_ms) else {
            return;
        };
        if copied.is_err() {
            history.drop_base(index);
        } else {
            let point = &mut history.points[index];
            (point.form, point.images, is_kept) = (Form::Whole, whole.images.clone(), true);
            point.has_disk_formats = true;
        }
    })?;
    whole.images.values().filter(|_| !is_kept).try_for_each(|file| durable::remove(file))
}

fn copy(host: &Host, linked: &Earlier, whole: &Earlier) -> io::Result<()> {
    let point = linked.read()?;
    for held in &point.disks {
        let (file, copy) = (&linked.images[&held.file], &whole.images[&held.file]);
        let layer = Layer { file: file.clone(), format: point.item(held)?.format.clone() };
        let chain = point.backings.iter().map(|(path, _)| path).chain([file]);
        let bytes = layer.flattened_bytes()?.min(chain.map(|it| allocated_at(it)).sum());
        // An earlier attempt may have left it.
        durable::remove(copy)?;
        prune::make_room(host, copy, bytes)?;
        // Filling the disk would stop the guests on it.
        if Filesystem::of(copy)?.free_bytes < bytes {
            return Err(io::ErrorKind::StorageFull.into());
        }
        chain::flatten(std::slice::from_ref(&layer), copy, &layer.format)?;
        let backings = point.backings.iter().map(|(path, stamp)| (path, Some(*stamp)));
        if let Some((changed, _)) = backings
            .chain([(file, held.stamp)])
            .find(|(path, stamp)| Stamp::read(path).ok() != *stamp)
        {
            let text = format!("{} was changed", changed.display());
            return Err(io::Error::new(io::ErrorKind::InvalidData, text));
        }
    }
    Ok(())
}
