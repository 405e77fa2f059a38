//! Makes an earlier point the replica's own, for a recovery. The point that the replica had joins the history.
//!
//! If the point is built on the replica, this is a round whose delta has the point's blocks. The work then follows the
//! changes since that point. Any other point is copied in full, unless it can be [reopened](super::reopen) first or
//! [layered](super::layered) instead.

use std::{
    collections::BTreeSet,
    hash::{BuildHasher, RandomState},
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

use lifeboat_replica::ranges::union;

use super::{
    super::{room, storage},
    drop_dependants, link, prune, save, seal,
};
use crate::{
    VmId,
    files::{
        chain::{self, Layer},
        image, paths,
        status::Stamp,
    },
    libvirt::{
        api::failure::Failure,
        durable,
        host::Host,
        needs::{Backend, Role, rewrite},
        records::{
            history::{Reason, Selected},
            replica::{Held, MARK, Point, Replica, delta_of},
        },
    },
};

/// Whether the replica's own files can become the point's.
pub(super) fn is_in_place(replica: &Replica, Selected { point, base, .. }: &Selected) -> bool {
    let files = |it: &Point| BTreeSet::from_iter(it.disks.iter().map(|held| held.file.clone()));
    base.is_none()
        && !replica.is_promoted()
        && replica
            .sound_point()
            .is_some_and(|it| files(it) == files(point) && it.backings == point.backings)
}

/// The VM's replica, or an empty one if it has only earlier points here.
pub(crate) fn recorded(host: &Host, vm: VmId) -> Replica {
    host.records.replicas.get(vm).unwrap_or_else(|| {
        let history = host.records.histories.get(vm);
        Replica { name: history.name, source: history.source, ..Replica::default() }
    })
}

/// A new replica file for the disk that will be at `path`.
pub(super) fn file_of(path: &Path, key: u64) -> PathBuf {
    paths::sibling(path, ".", &format!("{MARK}{:012x}", key >> 16))
}

/// The replica as [`run`] makes it, but without files.
pub(crate) fn as_replica(host: &Host, vm: VmId, selected: &Selected) -> Result<Replica, Failure> {
    let mut replica = recorded(host, vm);
    let mut point = Point { lineage: RandomState::new().hash_one(vm), ..selected.point.clone() };
    if !is_in_place(&replica, selected) {
        let key = point.lineage;
        describe_as_copy(&mut point, key)?;
    }
    point.disks.iter_mut().for_each(|held| held.stamp = None);
    for (index, held) in point.state.iter_mut().enumerate() {
        (held.file, held.stamp) = (storage::state_file(host, vm, point.lineage, index), None);
    }
    replica.needs.extend(point.loaded.values().cloned());
    Ok(Replica { point: Some(point), is_discarded: false, ..replica })
}

/// Gives its disks new files, which are named by the `key`, without backing images.
pub(super) fn describe_as_copy(point: &mut Point, key: u64) -> Result<(), Failure> {
    let mut text = point.described.text().to_owned();
    let items = &mut point.described.manifest.items;
    for held in &mut point.disks {
        let Some(item) = items.iter_mut().find(|it| it.name == held.name) else { continue };
        (item.backing, item.backing_in_header) = (None, false);
        if let Backend::Local(local) = &mut item.backend
            && let Some(header) = &mut local.header
        {
            (header.backing_file, header.backing_format) = (None, None);
        }
        let target = item.target.clone();
        text = rewrite::drop_backing_images(&text, target.as_deref().unwrap_or_default())?;
        items.retain(|it| it.writable || it.role != Role::Disk || it.target != target);
        held.file = file_of(&held.path, key);
    }
    (point.described.manifest.persistent_xml, point.backings) = (Some(text), Vec::new());
    Ok(())
}

/// The caller has the turn, and has merged the replica's backlogs.
pub(crate) fn run(host: &Arc<Host>, vm: VmId, selected: &Selected) -> Result<(), Failure> {
    let mut replica = as_replica(host, vm, selected)?;
    let is_in_place = host.records.replicas.get(vm).is_some_and(|it| is_in_place(&it, selected));
    if is_in_place {
        // A delta that a crash leaves behind has blocks that no bitmap covers.
        replica.doubted.extend(selected.point.disks.iter().map(|it| it.file.clone()));
        replica.cursors.clear();
    }
    let Some(point) = stage(host, vm, &mut replica, selected)? else { return Ok(()) };
    if !is_in_place {
        copy(host, vm, &replica, &point, selected)?;
    } else if let Err(error) = write_deltas(host, vm, &replica, &point, selected) {
        point.disks.iter().try_for_each(|held| durable::remove(&delta_of(&held.file)))?;
        return Err(error.into());
    }
    replica.point = Some(Point { merging: true, ..point });
    host.records.replicas.put(vm, &replica)?;
    host.records.histories.change(vm, |history| history.fit(replica.point.as_ref()))?;
    replica.merge(host, vm, storage::Next::Disks)?;
    seal::soon(host, vm);
    Ok(())
}

/// Takes the new point out of what [`as_replica`] has given, records its files, and makes those of its device state.
pub(super) fn stage(
    host: &Host,
    vm: VmId,
    replica: &mut Replica,
    selected: &Selected,
) -> io::Result<Option<Point>> {
    let present = host.records.replicas.get(vm).and_then(|it| it.point);
    let Some(mut point) = std::mem::replace(&mut replica.point, present) else { return Ok(None) };
    replica.owned.extend(point.disks.iter().chain(&point.state).map(|it| it.file.clone()));
    host.records.replicas.put(vm, replica)?;
    for (Held { file, stamp, .. }, stored) in point.state.iter_mut().zip(&selected.point.state) {
        link(&stored.file, file)?;
        *stamp = Some(Stamp::read(file)?);
    }
    Ok(Some(point))
}

/// Also saves the blocks that they will overwrite. Every point reads the same at every step.
fn write_deltas(
    host: &Host,
    vm: VmId,
    replica: &Replica,
    point: &Point,
    selected: &Selected,
) -> io::Result<()> {
    let mut files = Vec::new();
    for (held, layers) in point.disks.iter().zip(&selected.chains) {
        let (item, delta) = (point.item(held)?, delta_of(&held.file));
        let undone = layers.iter().rev().skip(1).map(Layer::present);
        let ranges = union(undone.collect::<io::Result<Vec<_>>>()?.concat());
        durable::remove(&delta)?;
        image::create_overlay(
            &delta,
            item.virtual_size().unwrap_or(0),
            &held.file,
            &item.format,
            true,
        )?;
        let chain = [&[Layer::qcow2(&delta)], &layers[..]].concat();
        chain::copy_up(&host.nbd_sockets(), &chain, &ranges)?;
        durable::sync(paths::directory(&delta))?;
        files.push((&*held.file, &*item.format));
    }
    if !room::for_merge(host, &files, true)? {
        return Err(room::no_space(files[0].0, "to keep the later recovery points"));
    }
    prune::bypass(host, vm, point.time_ms())?;
    save(host, vm, replica, point)
}

fn copy(
    host: &Host,
    vm: VmId,
    replica: &Replica,
    point: &Point,
    selected: &Selected,
) -> io::Result<()> {
    for (held, layers) in point.disks.iter().zip(&selected.chains) {
        chain::flatten(layers, &held.file, &point.item(held)?.format)?;
    }
    keep_present(host, vm, replica)
}

/// Call it before other files take the place of the replica's.
pub(crate) fn keep_present(host: &Host, vm: VmId, replica: &Replica) -> io::Result<()> {
    if let Some(damage) = replica.damage(None) {
        drop_dependants(host, vm, Reason::Lost(&damage))?;
    }
    seal::begin(host, vm, replica)
}
