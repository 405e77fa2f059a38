//! Keeps a recovery point current during a long live migration, in which no round can run.
//!
//! Once a synchronous mirror has caught up, the overlay at the destination has every write that the guest saw complete.
//! The source reports that for as long as it holds. If the VM then does not arrive, the overlay is merged into the
//! replica. The lineage stays, because the source's bitmap covers all of these writes.

use std::{
    fs, io, thread,
    time::{Duration, Instant},
};

use crate::{
    VmId,
    files::{at, channel::FileChannel, image, paths},
    libvirt::{
        activity::outgoing::Transfer,
        disks::overlay,
        host::Host,
        needs::Manifest,
        records::{arrival::Arrival, replica},
        support::now_ms,
    },
};

const REPORT_EVERY: Duration = Duration::from_millis(500);
/// A source that ends a migration closes the channel sooner after its last report.
const LOST_AFTER: Duration = Duration::from_secs(3);

/// Whether a migration would take longer than the VM's replication interval. `rate` is in bytes per second.
pub(crate) fn outlasts_interval(manifest: &Manifest, bytes: u64, rate: Option<u64>) -> bool {
    let terms = manifest.protection.as_ref().and_then(|it| it.terms.as_ref());
    terms.zip(rate).is_some_and(|(terms, rate)| bytes > rate.saturating_mul(terms.every_s))
}

/// Source: returns when the migration has ended.
pub(crate) fn report(host: &Host, vm: VmId, transfer: &Transfer, channel: &FileChannel) {
    while host.activity.outgoing.get(vm).is_some_and(|it| std::ptr::eq(&*it, transfer)) {
        if transfer.take_caught_up() && channel.send(&()).is_err() {
            return;
        }
        thread::sleep(REPORT_EVERY);
    }
}

/// Destination: returns when the channel is closed.
pub(crate) fn follow(host: &Host, vm: VmId, channel: &FileChannel) {
    let mut heard = Instant::now();
    while channel.receive::<()>().is_ok() {
        heard = Instant::now();
        host.activity.incoming.set_mirrored(vm, Some(now_ms()));
    }
    // libvirt cancels mirrors one after the other, so the disks would be of different moments.
    let point = host.records.replicas.get(vm).and_then(|it| it.point);
    if point.is_some_and(|it| it.disks.len() > 1) && heard.elapsed() < LOST_AFTER {
        host.activity.incoming.set_mirrored(vm, None);
    }
}

/// Destination, before a rollback: makes the overlays the replica's deltas. False unless they are a recovery point.
pub(crate) fn take_overlays(host: &Host, vm: VmId, arrival: &Arrival) -> io::Result<bool> {
    let lineage = arrival.inherited.as_ref().and_then(|it| it.lineage);
    let sound = host.records.replicas.get(vm).filter(|it| it.damage(Some(arrival)).is_none());
    let Some(point) = sound.and_then(|it| it.point).filter(|it| Some(it.lineage) == lineage) else {
        return Ok(false);
    };
    let disks = Vec::from_iter(point.disks.iter().map(|held| (held, overlay::path(&held.path))));
    for (_, file) in &disks {
        let is_ours = host.records.provenance.get(file)? == Some(arrival.pending());
        if !is_ours || overlay::is_open(file)? || image::was_left_open(file)? {
            return Ok(false);
        }
    }
    for (held, file) in &disks {
        image::set_backing(file, &held.file.to_string_lossy(), &point.item(held)?.format)?;
        fs::File::open(file)?.sync_all()?;
        fs::rename(file, replica::delta_of(&held.file)).map_err(at(file))?;
        fs::File::open(paths::directory(file))?.sync_all()?;
        host.records.provenance.clear(file)?;
    }
    Ok(true)
}

/// After that rollback: records the deltas as the recovery point of this Unix time, and merges them.
pub(crate) fn commit(host: &Host, vm: VmId, at_ms: u64) -> io::Result<()> {
    let mut replica = host.records.replicas.get(vm).unwrap_or_default();
    let Some(point) = &mut replica.point else { return Ok(()) };
    (point.captured_at_ms, point.quiesced, point.merging) = (at_ms, false, true);
    point.disks.iter_mut().for_each(|held| held.stamp = None);
    host.records.replicas.put(vm, &replica)?;
    replica.merge(host, vm, false)
}
