//! Removes earlier recovery points: those that the retention does not keep, and the oldest when space is short.

use std::{fs, io, os::unix::fs::MetadataExt, path::Path};

use super::minimum;
use crate::{
    VmId,
    files::{
        chain::{self, Layer},
        if_present,
        status::Filesystem,
    },
    libvirt::{
        activity::phase::Work,
        disks::overlay::is_open,
        drill,
        host::Host,
        records::history::{Earlier, Form},
        support::now_ms,
    },
};

/// Points leave a twentieth of their file system free for guests, up to this.
const LARGEST_RESERVE: u64 = 10 << 30;

/// The caller has the VM's turn.
pub(crate) fn by_retention(host: &Host, vm: VmId) -> io::Result<()> {
    let histories = &host.records.histories;
    let history = histories.get(vm);
    if history.linked().is_some() || history.points.iter().any(is_read) {
        return Ok(());
    }
    let retention = history.retention();
    let kept = &retention.select(&history.points.iter().map(|it| it.time_ms).collect())
        | &minimum::held(host, vm);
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
            || dependant.is_some() && (point.form != Form::Undo || is_latest())
        {
            older = Some(point);
            continue;
        }
        for (disk, undo) in dependant.iter().flat_map(|it| &it.images) {
            let layer = Layer::qcow2(
                point
                    .images
                    .get(disk)
                    .ok_or_else(|| io::Error::other("its history lacks a disk"))?,
            );
            chain::copy_up(
                &host.nbd_sockets(),
                &[Layer::qcow2(undo), layer.clone()],
                &layer.present()?,
            )?;
        }
        histories.change(vm, |history| history.points.retain(|it| it.time_ms != point.time_ms))?;
    }
    while may_drop_oldest(host, vm)
        && retention.space_bytes.is_some_and(|most| {
            histories.get(vm).points.iter().map(Earlier::bytes).sum::<u64>() > most
        })
    {
        drop_oldest(host, vm)?;
    }
    histories.sweep(vm)
}

fn may_drop_oldest(host: &Host, vm: VmId) -> bool {
    host.records
        .histories
        .get(vm)
        .points
        .first()
        .is_some_and(|it| !minimum::held(host, vm).contains(&it.time_ms))
}

fn is_read(point: &Earlier) -> bool {
    point.images.values().any(|file| is_open(file).unwrap_or(false))
}

/// Its images go first, since a full disk may have no room for the record.
fn drop_oldest(host: &Host, vm: VmId) -> io::Result<()> {
    let Some(oldest) = host.records.histories.get(vm).points.into_iter().next() else {
        return Ok(());
    };
    oldest.images.values().try_for_each(|file| if_present(fs::remove_file(file)).map(drop))?;
    host.records
        .histories
        .change(vm, |history| history.points.retain(|it| it.time_ms != oldest.time_ms))
}

/// Ends test copies, and then removes the oldest points of any VM, until so many `bytes` fit at `path`. Removes nothing
/// if they cannot fit. A replica's own point always stays.
pub(crate) fn make_room(host: &Host, path: &Path, bytes: u64) -> io::Result<()> {
    let (records, Filesystem { id, free_bytes, .. }) = (&host.records, Filesystem::of(path)?);
    let space = rustix::fs::statvfs(path.ancestors().find(|it| it.exists()).unwrap_or(path))?;
    let wanted = bytes
        .saturating_add((space.f_blocks.saturating_mul(space.f_frsize) / 20).min(LARGEST_RESERVE));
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
            (frees && may_drop_oldest(host, vm)).then_some((first.time_ms, vm, history.name))
        });
        let Some((_, vm, name)) = oldest.min() else { break };
        tracing::warn!(
            "the oldest recovery point of {name} is removed, because its file system is almost full [no-space]"
        );
        drop_oldest(host, vm)?;
    }
    Ok(())
}

/// Removes the points whose replica has been gone for as long as their retention reaches back.
pub(crate) fn expire(host: &Host, vm: VmId) -> io::Result<()> {
    let history = host.records.histories.get(vm);
    let is_over = history
        .detached_at_ms
        .is_some_and(|at| now_ms().saturating_sub(at) > history.retention().span_ms());
    match (is_over && minimum::held(host, vm).is_empty() && !host.records.replicas.contains(vm))
        .then(|| host.activity.begin(vm, Work::CleanUp))
    {
        Some(Ok(_turn)) => all(host, vm),
        _ => Ok(()),
    }
}

/// The caller has the VM's turn.
pub(crate) fn all(host: &Host, vm: VmId) -> io::Result<()> {
    if !minimum::held(host, vm).is_empty() {
        return Err(io::Error::other(format!(
            "{} keeps its recovery points until they are older than its [confine] min_retention, and then deletes them",
            host.settings().host
        )));
    }
    drill::end(host, vm).map_err(io::Error::other)?;
    host.records
        .histories
        .change(vm, |history| (history.points, history.tested_at_ms) = (Vec::new(), None))?;
    host.records.histories.sweep(vm)
}
