//! Removes earlier recovery points: those that the retention does not keep, and the oldest when space is short.

use std::{collections::BTreeSet, io, os::unix::fs::MetadataExt, path::Path};

use super::{
    minimum,
    retention::{self, Taken},
};
use crate::{
    VmId,
    files::{
        chain::{self, Layer},
        paths, removal,
        status::Filesystem,
    },
    libvirt::{
        activity::phase::Work,
        disks::overlay::is_open,
        drill,
        host::Host,
        records::history::{Earlier, Form, History, Reason},
    },
};

/// Points leave a twentieth of their file system free for guests, up to this.
const LARGEST_RESERVE: u64 = 10 << 30;

/// The caller has the VM's turn.
pub(crate) fn by_retention(host: &Host, vm: VmId) -> io::Result<()> {
    let histories = &host.records.histories;
    drop_deleted(host, vm)?;
    let history = histories.get(vm);
    if history.linked().is_some() || history.points.iter().any(is_read) {
        return Ok(());
    }
    let retention = history.retention();
    let kept = &selected(&history, histories.now_ms()) | &minimum::held(host, vm);
    let mut older: Option<&Earlier> = None;
    for point in &history.points {
        let dependant = older.filter(|it| it.form == Form::Undo);
        // It may be the replica's own, after a round that did not commit.
        let is_latest = || {
            host.records
                .replicas
                .get(vm)
                .and_then(|it| it.point)
                .is_some_and(|it| it.time_ms() == point.time_ms)
        };
        if kept.contains(&point.time_ms)
            || !point.has_images()
            || dependant.is_some() && (point.form != Form::Undo || is_latest())
        {
            older = Some(point);
            continue;
        }
        dependant.map(|it| absorb(host, it, point)).transpose()?;
        remove(host, vm, point, Reason::Retention)?;
    }
    while may_drop_oldest(host, vm)
        && retention.space_bytes.is_some_and(|most| {
            histories.get(vm).points.iter().map(Earlier::bytes).sum::<u64>() > most
        })
    {
        drop_oldest(host, vm, Reason::KeepSpace)?;
    }
    histories.sweep(vm)
}

/// Makes the point before an undo image read the same without that.
pub(super) fn bypass(host: &Host, vm: VmId, time_ms: u64) -> io::Result<()> {
    let points = host.records.histories.get(vm).points;
    let pair = points.windows(2).find(|it| it[0].form == Form::Undo && it[1].time_ms == time_ms);
    pair.map_or(Ok(()), |it| absorb(host, &it[0], &it[1]))
}

fn absorb(host: &Host, dependant: &Earlier, point: &Earlier) -> io::Result<()> {
    for (disk, undo) in &dependant.images {
        let image =
            point.images.get(disk).ok_or_else(|| io::Error::other("its history lacks a disk"))?;
        let layer = Layer::qcow2(image);
        chain::copy_up(
            &host.nbd_sockets(),
            &[Layer::qcow2(undo), layer.clone()],
            &layer.present()?,
        )?;
    }
    Ok(())
}

fn selected(history: &History, now_ms: u64) -> BTreeSet<u64> {
    let taken = |it: &Earlier| Taken { time_ms: it.time_ms, running_ms: it.running_ms };
    let points = Vec::from_iter(history.points.iter().map(taken));
    let since_ms = history.first_seen_ms.unwrap_or(now_ms);
    let kept = retention::select(history.retention(), &points, since_ms, now_ms);
    kept.into_iter().map(|index| points[index].time_ms).collect()
}

fn remove(host: &Host, vm: VmId, point: &Earlier, reason: Reason<'_>) -> io::Result<()> {
    let change = |history: &mut History| history.points.retain(|it| it.time_ms != point.time_ms);
    host.records.histories.remove(vm, reason, change)
}

/// Forgets the oldest points while their images are gone from a directory that still has the replica.
fn drop_deleted(host: &Host, vm: VmId) -> io::Result<()> {
    let replica = host.records.replicas.get(vm).unwrap_or_default();
    let is_deleted = |file: &Path| {
        let is_beside = |it: &Path| paths::directory(it) == paths::directory(file) && it.exists();
        file.try_exists().is_ok_and(|exists| !exists)
            && replica.disk_files().any(|it| is_beside(it))
    };
    for point in host.records.histories.get(vm).points {
        let Some(file) = point.images.values().find(|it| is_deleted(it)) else { break };
        remove(host, vm, &point, Reason::Lost(&format!("{} was deleted", file.display())))?;
    }
    Ok(())
}

fn may_drop_oldest(host: &Host, vm: VmId) -> bool {
    let oldest = host.records.histories.get(vm).points.into_iter().next();
    oldest.is_some_and(|it| it.has_images() && !minimum::held(host, vm).contains(&it.time_ms))
}

fn is_read(point: &Earlier) -> bool {
    point.images.values().any(|file| is_open(file).unwrap_or(false))
}

fn drop_oldest(host: &Host, vm: VmId, reason: Reason<'_>) -> io::Result<()> {
    let Some(oldest) = host.records.histories.get(vm).points.into_iter().next() else {
        return Ok(());
    };
    remove(host, vm, &oldest, reason).or_else(|error| {
        // The images may be what leaves no room for the record. A point without them is not listed.
        let device = |file: &Path| file.metadata().ok().map(|it| it.dev());
        let state = Filesystem::of(&oldest.description)?;
        if state.free_bytes > 1 << 20
            || oldest.images.values().all(|it| device(it) != Some(state.id))
        {
            return Err(error);
        }
        removal::remove_all(oldest.images.values())?;
        remove(host, vm, &oldest, reason)
    })
}

/// What points leave free on the file system of `path`.
pub(crate) fn reserve(path: &Path) -> io::Result<u64> {
    let space = rustix::fs::statvfs(path.ancestors().find(|it| it.exists()).unwrap_or(path))?;
    Ok((space.f_blocks.saturating_mul(space.f_frsize) / 20).min(LARGEST_RESERVE))
}

/// Ends test copies, and then removes the oldest points of any VM, until so many `bytes` fit at `path`. Removes nothing
/// if they cannot fit. A replica's own point always stays. The bytes must be measured, not estimated.
pub(crate) fn make_room(host: &Host, path: &Path, bytes: u64) -> io::Result<()> {
    let (records, Filesystem { id, free_bytes, .. }) = (&host.records, Filesystem::of(path)?);
    let wanted = bytes.saturating_add(reserve(path)?);
    if free_bytes >= wanted || free_bytes.saturating_add(records.reclaimable(id)) < bytes {
        return Ok(());
    }
    let is_here = |file: &Path| file.metadata().is_ok_and(|it| it.dev() == id);
    let is_short = || Filesystem::of(path).map(|it| it.free_bytes < wanted);
    for vm in records.copies.vms().into_iter().filter(|vm| {
        records.copies.get(*vm).is_some_and(|it| it.files.iter().any(|it| is_here(it)))
    }) {
        tracing::warn!(%vm, "a test copy is removed, because its file system is almost full [no-space]");
        drill::end(host, vm).map_err(io::Error::other)?;
    }
    while is_short()? {
        let oldest = records.histories.vms().into_iter().filter_map(|vm| {
            let history = records.histories.get(vm);
            let first =
                history.points.first().filter(|it| it.form != Form::Linked && !is_read(it))?;
            let frees =
                history.points.iter().flat_map(|it| it.images.values()).any(|it| is_here(it));
            (frees && may_drop_oldest(host, vm)).then_some((first.running_ms, first.time_ms, vm))
        });
        let Some((_, _, vm)) = oldest.min() else { break };
        drop_oldest(host, vm, Reason::NoSpace)?;
    }
    Ok(())
}

/// Removes the points whose replica has been gone for as long as their retention reaches back, in running time.
pub(crate) fn expire(host: &Host, vm: VmId) -> io::Result<()> {
    let histories = &host.records.histories;
    let is_over = || {
        let history = histories.get(vm);
        let since =
            history.detached_running_ms.or(history.detached_at_ms.and(history.first_seen_ms));
        let has_expired = since.is_some_and(|at| {
            histories.now_ms().saturating_sub(at) > history.retention().span_ms()
        });
        // Their storage may not be mounted. Without points, a power cut has interrupted their deletion.
        (has_expired && history.points.iter().all(Earlier::has_images) || history.points.is_empty())
            && !history.owned.is_empty()
            && minimum::held(host, vm).is_empty()
            && !host.records.replicas.contains(vm)
    };
    let is_unseen = || histories.vms().contains(&vm) && histories.get(vm).first_seen_ms.is_none();
    if !is_over() && !is_unseen() {
        return Ok(());
    }
    let Ok(_turn) = host.activity.begin(vm, Work::CleanUp) else { return Ok(()) };
    if is_unseen() {
        histories.change(vm, |_| {})?;
    }
    if is_over() { all(host, vm, Reason::Expired) } else { Ok(()) }
}

/// The caller has the VM's turn.
pub(crate) fn all(host: &Host, vm: VmId, reason: Reason<'_>) -> io::Result<()> {
    if !minimum::held(host, vm).is_empty() {
        return Err(io::Error::other(format!(
            "{} keeps its recovery points until they are older than its [confine] min_retention, and then deletes them",
            host.settings().host
        )));
    }
    drill::end(host, vm).map_err(io::Error::other)?;
    host.records.histories.remove(vm, reason, |history| {
        (history.points, history.tested_at_ms) = (Vec::new(), None)
    })?;
    host.records.histories.sweep(vm)
}
