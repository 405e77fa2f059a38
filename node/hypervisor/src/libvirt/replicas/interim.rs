//! Keeps a recovery point current during a live migration, in which libvirt allows no round.
//!
//! The source sends [copies](crate::files::instant) of the guest's overlays, as a crash would leave them. If the VM does
//! not arrive, the last ones are merged into the replica. The lineage stays, because the source's bitmap covers all of
//! these writes. libvirt's mirror cannot serve: it reorders writes, and ending a synchronous one can crash QEMU.

use std::{
    collections::BTreeSet,
    fs, io,
    os::unix::fs::{MetadataExt, OpenOptionsExt},
    path::Path,
    sync::Arc,
    thread,
    time::{Duration, Instant},
};

use super::{backup, history::prune, room, storage};
use crate::{
    VmId,
    files::{
        at,
        channel::FileChannel,
        freeze, if_present,
        image::{self, Qcow2},
        instant::{Copy, Follower, Patch},
        paths,
        status::Filesystem,
    },
    libvirt::{
        activity::{incoming::Interim, outgoing::Transfer},
        api::process,
        disks::overlay,
        durable,
        host::Host,
        records::{
            arrival::Arrival,
            replica::{self, Held, Point},
        },
        support::now_ms,
    },
};

const EVERY: Duration = Duration::from_secs(5);
const TRY_FOR: Duration = Duration::from_secs(1);
/// The pause after a point is at least this multiple of the time that its capture took, and as long as it took to send.
const PAUSE_FACTOR: u32 = 4;
const POLL: Duration = Duration::from_millis(100);

/// Source: returns when the migration has ended.
pub(crate) fn send(
    host: &Host,
    vm: VmId,
    disks: &BTreeSet<String>,
    transfer: &Transfer,
    channel: &FileChannel,
) -> io::Result<()> {
    let overlays = disks.iter().map(|it| overlay::path(Path::new(it)));
    let mut follower = Follower::open(overlays, backup::SPARE_BYTES)?;
    let terms = host.records.protections.get(vm).and_then(|it| it.terms);
    let interval = terms.map_or(EVERY, |it| Duration::from_secs(it.every_s));
    let (mut last, mut due) = (Instant::now(), Instant::now() + EVERY);
    while host.activity.outgoing.get(vm).is_some_and(|it| std::ptr::eq(&*it, transfer)) {
        thread::sleep(POLL);
        let began = Instant::now();
        if began < due {
            continue;
        }
        let mut captured = follower.capture(TRY_FOR)?;
        if captured.is_none() && last.elapsed() + EVERY >= interval {
            (captured, last) = (capture_frozen(host, vm, &mut follower)?, began);
        }
        let capture_time = began.elapsed();
        if let Some(patch) = captured {
            channel.send(&patch)?;
            follower.send(&patch, |bytes| channel.send_bytes(bytes))?;
            channel.receive::<()>()?;
            last = began;
        }
        let send_time = began.elapsed() - capture_time;
        due = Instant::now() + EVERY.max(capture_time * PAUSE_FACTOR).max(send_time);
    }
    Ok(())
}

/// Makes a gap in the guest's writes, within its downtime limit. libvirt could pause it now, but not resume it.
fn capture_frozen(host: &Host, vm: VmId, follower: &mut Follower) -> io::Result<Option<Patch>> {
    let Some(listed) = host.listed.vm(vm) else { return Ok(None) };
    let longest = Duration::from_millis(listed.policy.max_downtime_ms).min(TRY_FOR);
    if !follower.captures_within(longest) {
        return Ok(None);
    }
    let (qemu, _) = process::open(&host.config.run_directory, &listed.name, vm)?;
    freeze::during(qemu, longest, || follower.capture(longest))?
}

/// Destination: returns when the channel is closed.
pub(crate) fn receive(host: &Host, vm: VmId, channel: &FileChannel) -> io::Result<()> {
    let Ok(mut patch) = channel.receive::<Patch>() else { return Ok(()) };
    let point = host.records.replicas.get(vm).and_then(|it| it.point);
    let disks = point.as_ref().map(in_order).unwrap_or_default();
    let copies = disks.iter().map(|held| Copy::beside(&held.file));
    let overlays = copies.collect::<io::Result<Arc<[Copy]>>>()?;
    loop {
        let (at_ms, bytes) = (now_ms(), patch.check(overlays.len())?);
        disks.iter().try_for_each(|held| check_room(host, &held.file, bytes))?;
        patch.receive(&overlays, |bytes| channel.receive_bytes(bytes))?;
        patch.apply(&overlays).inspect_err(|_| drop(host.activity.incoming.take_interim(vm)))?;
        host.activity.incoming.set_interim(vm, Interim { at_ms, overlays: Arc::clone(&overlays) });
        channel.send(&())?;
        let Ok(next) = channel.receive() else { return Ok(()) };
        patch = next;
    }
}

/// As the source lists them.
fn in_order(point: &Point) -> Vec<&Held> {
    let mut disks = Vec::from_iter(&point.disks);
    disks.sort_by_key(|held| &held.name);
    disks
}

/// A patch is stored twice for a moment, and the migration itself writes the same blocks. Migrations go first.
fn check_room(host: &Host, replica: &Path, patch_bytes: u64) -> io::Result<()> {
    let Filesystem { id, free_bytes, .. } = Filesystem::of(replica)?;
    let needed =
        3 * patch_bytes + room::reserved(host, storage::NO_VM, id) + prune::reserve(replica)?;
    match free_bytes >= needed {
        true => Ok(()),
        false => Err(room::no_space(replica, "for a recovery point beside the migration")),
    }
}

/// Destination, after the rollback of an arrival: makes this the replica's recovery point.
pub(crate) fn commit(
    host: &Host,
    vm: VmId,
    arrival: &Arrival,
    interim: &Interim,
) -> io::Result<()> {
    let lineage = arrival.inherited.as_ref().and_then(|it| it.lineage);
    let mut replica =
        host.records.replicas.get(vm).filter(|it| it.damage(None).is_none()).unwrap_or_default();
    // A rollback that keeps the files of an arrival leaves the replica their base.
    let is_alone = |held: &Held| held.file.metadata().is_ok_and(|it| it.nlink() == 1);
    let fits = |it: &Point| {
        Some(it.lineage) == lineage
            && it.disks.len() == interim.overlays.len()
            && it.disks.iter().all(is_alone)
    };
    let mut point = replica
        .point
        .clone()
        .filter(fits)
        .ok_or_else(|| io::Error::other("the replica has changed or is in use"))?;
    for (held, overlay) in in_order(&point).into_iter().zip(interim.overlays.iter()) {
        let partial = paths::partial(&held.file);
        write_overlay(&partial, overlay, held, &point.item(held)?.format)
            .inspect_err(|_| drop(fs::remove_file(&partial)))
            .map_err(at(&partial))?;
        fs::rename(&partial, replica::delta_of(&held.file))?;
        fs::File::open(paths::directory(&held.file))?.sync_all()?;
    }
    let files = point.disks.iter().map(|held| Ok((&*held.file, &*point.item(held)?.format)));
    let files = files.collect::<io::Result<Vec<_>>>()?;
    if let Err(error) = room::for_merge(host, &files, super::history::is_wanted(host, vm, &replica))
    {
        files.iter().try_for_each(|(file, _)| durable::remove(&replica::delta_of(file)))?;
        return Err(error);
    }
    (point.captured_at_ms, point.quiesced, point.merging) = (interim.at_ms, false, true);
    (point.instant_ms, point.confirmed_at_ms) = (None, None);
    super::history::number(host, vm, &replica, &mut point, 0);
    point.disks.iter_mut().for_each(|held| held.stamp = None);
    if let Err(error) = super::history::save(host, vm, &replica, &point) {
        if super::history::minimum::applies(host) {
            return Err(error);
        }
        tracing::warn!(%vm, %error, "cannot keep the earlier recovery points");
    }
    (replica.point, replica.cursors) = (Some(point), Default::default());
    host.records.replicas.put(vm, &replica)?;
    replica.merge(host, vm, storage::Next::Replica)
}

fn write_overlay(file: &Path, content: &Copy, base: &Held, format: &str) -> io::Result<()> {
    let unsound = || io::Error::other("it is no sound overlay");
    if_present(fs::remove_file(file))?;
    let open =
        fs::File::options().read(true).write(true).create_new(true).mode(0o600).open(file)?;
    content.write_to(&open)?;
    Qcow2::read(&open)?.filter(|it| it.data_file.is_none()).ok_or_else(unsound)?;
    image::set_backing(file, &base.file.to_string_lossy(), format)?;
    if image::is_sound(file, "qcow2") { open.sync_all() } else { Err(unsound()) }
}
