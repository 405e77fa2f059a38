//! Keeps a recovery point current during a live migration, in which libvirt allows no round.
//!
//! The source sends [copies](crate::files::instant) of the guest's overlays, as a crash would leave them. If the VM does
//! not arrive, the last ones are merged into the replica. The lineage stays, because the source's bitmap covers all of
//! these writes. libvirt's mirror cannot serve: it reorders writes, and ending a synchronous one can crash QEMU.

use std::{
    collections::BTreeSet,
    fs, io,
    os::unix::fs::MetadataExt,
    path::Path,
    thread,
    time::{Duration, Instant},
};

use crate::{
    VmId,
    files::{
        at,
        channel::FileChannel,
        freeze,
        image::{self, Qcow2},
        instant::{Follower, Patch},
        paths, store,
    },
    libvirt::{
        activity::{incoming::Interim, outgoing::Transfer},
        api::process,
        disks::overlay,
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
/// The pause after a point is at least this multiple of the time that it took.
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
    let mut follower = Follower::open(disks.iter().map(|it| overlay::path(Path::new(it))))?;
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
        if let Some((patch, data)) = captured {
            channel.send(&patch)?;
            channel.send_bytes(&data)?;
            channel.receive::<()>()?;
            last = began;
        }
        due = Instant::now() + EVERY.max(began.elapsed() * PAUSE_FACTOR);
    }
    Ok(())
}

/// Makes a gap in the guest's writes, within its downtime limit. libvirt could pause it now, but not resume it.
fn capture_frozen(
    host: &Host,
    vm: VmId,
    follower: &mut Follower,
) -> io::Result<Option<(Patch, Vec<u8>)>> {
    let Some(listed) = host.listed.vm(vm) else { return Ok(None) };
    let longest = Duration::from_millis(listed.policy.max_downtime_ms).min(TRY_FOR);
    let (qemu, _) = process::open(&host.config.run_directory, &listed.name, vm)?;
    freeze::during(qemu, longest, || follower.capture(longest))?
}

/// Destination: returns when the channel is closed.
pub(crate) fn receive(host: &Host, vm: VmId, channel: &FileChannel) -> io::Result<()> {
    while let Ok(patch) = channel.receive::<Patch>() {
        let (at_ms, mut data) = (now_ms(), vec![0; patch.check()?]);
        channel.receive_bytes(&mut data)?;
        host.activity.incoming.change_interim(vm, |interim| {
            interim.at_ms = at_ms;
            patch.apply(&data, &mut interim.overlays);
        });
        channel.send(&())?;
    }
    Ok(())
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
    let mut disks = Vec::from_iter(&point.disks);
    disks.sort_by_key(|held| &held.name);
    for (held, overlay) in disks.into_iter().zip(&interim.overlays) {
        let partial = paths::partial(&held.file);
        write_overlay(&partial, overlay, held, &point.item(held)?.format)
            .inspect_err(|_| drop(fs::remove_file(&partial)))
            .map_err(at(&partial))?;
        fs::rename(&partial, replica::delta_of(&held.file))?;
        fs::File::open(paths::directory(&held.file))?.sync_all()?;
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
    replica.merge(host, vm, super::storage::Next::Replica)
}

fn write_overlay(file: &Path, content: &[u8], base: &Held, format: &str) -> io::Result<()> {
    let unsound = || io::Error::other("it is no sound overlay");
    store::write_private(file, content)?;
    let open = fs::File::open(file)?;
    Qcow2::read(&open)?.filter(|it| it.data_file.is_none()).ok_or_else(unsound)?;
    image::set_backing(file, &base.file.to_string_lossy(), format)?;
    if image::is_sound(file, "qcow2") { open.sync_all() } else { Err(unsound()) }
}
