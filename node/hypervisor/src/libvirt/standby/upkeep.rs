//! Puts protected VMs back as their operators made them, and estimates what their replicas lack.

use std::{
    collections::BTreeMap,
    path::Path,
    sync::{Arc, Mutex},
    thread,
};

use virt::{connect::Connect, domain::Domain};

use super::{
    bitmaps, capture, lock, merge, overlay,
    protection::{self, Protection},
};
use crate::{
    VmId,
    files::{access, image::Qcow2},
    libvirt::{
        Inner,
        calls::{self, Failure},
        link,
        list::refuse_if_it_hangs,
        needs::describe,
        raw, records,
    },
};

/// Ends a backup job, thaws the guest, merges overlays and removes spare bitmaps. The caller has the VM's turn.
pub(super) fn settle(inner: &Inner, vm: VmId, domain: Option<&Domain>) -> Result<(), Failure> {
    domain.map(refuse_if_it_hangs).transpose()?;
    merge::finish_switch(inner, vm, domain)?;
    capture::release(inner, domain, vm)?;
    records::check(inner, vm)?;
    // QEMU has not activated the disks of a guest that arrived paused.
    if inner.unresumed.waited(vm).is_some() {
        return Ok(());
    }
    domain.map(|domain| merge::all(inner, vm, domain)).transpose()?;
    if has_snapshot(inner.standby.protections.get(vm).unwrap_or_default().images(true)) {
        inner.standby.protections.change(vm, Protection::stop_tracking)?;
    }
    let spare = removable(inner, &inner.standby.protections.get(vm).unwrap_or_default());
    if spare.is_empty() {
        return Ok(());
    }
    if let Some(domain) = domain {
        let manifest = describe::manifest(inner, domain, vm)?;
        spare.iter().try_for_each(|lineage| bitmaps::remove(domain, &manifest, *lineage))?;
    }
    Ok(inner.standby.protections.change(vm, |it| it.bitmaps.retain(|one| !spare.contains(one)))?)
}

/// The bitmaps to remove now. That locks the images of a shut-off VM, which could make its start fail. So it waits
/// for that start, unless the bitmaps would stay for good or keep a snapshot from being reverted.
fn removable(inner: &Inner, record: &Protection) -> Vec<u64> {
    let run = protection::run_of(&inner.config.run_directory, &record.name);
    let spare = record.spare_bitmaps(run.as_deref());
    let can_wait =
        || run.is_none() && record.terms.is_some() && !has_snapshot(record.images(false));
    if spare.is_empty() || can_wait() { Vec::new() } else { spare }
}

fn has_snapshot<'a>(mut images: impl Iterator<Item = &'a Path>) -> bool {
    let header = |path| Qcow2::read(&access::open(path).ok()?).ok()?;
    images.any(|path| header(path).is_some_and(|header| header.snapshots > 0))
}

/// Looks at each protected VM that nothing else is working on.
pub(super) fn run(inner: &Arc<Inner>, connection: &Connect) {
    for vm in inner.standby.protections.vms() {
        if super::is_migrating(inner, vm) {
            continue;
        }
        match needs_settling(inner, connection, vm) {
            Ok(true) => settle_soon(inner, vm),
            Ok(false) => {}
            Err(failure) => tracing::debug!(%vm, %failure, "cannot look at a protected VM"),
        }
    }
}

fn needs_settling(inner: &Inner, connection: &Connect, vm: VmId) -> Result<bool, Failure> {
    let record = inner.standby.protections.get(vm).unwrap_or_default();
    let has_work = record.frozen
        || record.pause.is_some()
        || !record.scratch.is_empty()
        || has_snapshot(record.images(true))
        || !removable(inner, &record).is_empty();
    let Some(domain) = calls::find(connection, vm)? else { return Ok(has_work) };
    if raw::busy(&domain)?.is_some() {
        return Ok(false);
    }
    if record.scratch.is_empty() {
        measure(inner, vm, &domain);
    }
    Ok(has_work || overlay::is_on(&domain)?)
}

/// Settles a protected VM on a thread of its own, since a merge takes time.
pub(in crate::libvirt) fn settle_soon(inner: &Arc<Inner>, vm: VmId) {
    let turn = inner
        .standby
        .protections
        .get(vm)
        .and_then(|_| inner.standby.turns.try_take(vm, &Arc::default()));
    let Some(turn) = turn.filter(|_| !super::is_migrating(inner, vm)) else { return };
    let inner = Arc::clone(inner);
    let work = move || {
        let settled = link::open(&inner.config.uri)
            .map_err(Failure::from)
            .and_then(|connection| settle(&inner, vm, calls::find(&connection, vm)?.as_ref()));
        drop(turn);
        let failure = settled.err().map(|failure| failure.to_string());
        let mut complaints = lock(&inner.standby.complaints);
        match failure {
            Some(failure) if complaints.insert(vm, failure.clone()).as_ref() != Some(&failure) => {
                tracing::warn!(%vm, failure, "cannot clean up after replication; retrying");
            }
            Some(_) => {}
            None => drop(complaints.remove(&vm)),
        }
    };
    // The next upkeep tries again.
    let _ = thread::Builder::new().name("replica-upkeep".into()).spawn(work);
}

/// The bytes that a running guest has written to a disk; 0 if that is unknown.
pub(super) fn written(domain: &Domain, target: &str) -> u64 {
    domain.block_stats(target).map_or(0, |stats| stats.wr_bytes.try_into().unwrap_or(0))
}

/// Estimates what each disk's replica lacks, from the guest's write counters.
pub(super) fn measure(inner: &Inner, vm: VmId, domain: &Domain) {
    let record = inner.standby.protections.get(vm).unwrap_or_default();
    let run = protection::run_of(&inner.config.run_directory, &record.name);
    let confirmed = record.baselines.first().filter(|_| record.last.is_some());
    let pending = confirmed.map(|baseline| {
        let since =
            |mark: &protection::Mark| mark.written_since(run.as_deref(), |it| written(domain, it));
        baseline.disks.iter().map(|(name, mark)| (name.clone(), coarse(since(mark)))).collect()
    });
    inner.standby.pending.set(inner, vm, pending);
}

/// Rounds up to three significant bits, and to whole MiB. Each new figure is gossiped to all hosts.
fn coarse(bytes: u64) -> u64 {
    let step = (bytes.checked_ilog2().unwrap_or(0).saturating_sub(2)).max(20);
    bytes.checked_next_multiple_of(1 << step).unwrap_or(bytes)
}

/// What the replicas lack.
#[derive(Default)]
pub(super) struct Pending(Mutex<BTreeMap<VmId, Lacking>>);

#[derive(Default)]
struct Lacking {
    /// `None` without a recovery point.
    by_disk: Option<BTreeMap<String, u64>>,
    /// What the present round has gone through.
    done: u64,
}

impl Pending {
    pub(super) fn set(&self, inner: &Inner, vm: VmId, by_disk: Option<BTreeMap<String, u64>>) {
        inner.estimates.set_pending(vm, by_disk.clone().unwrap_or_default());
        lock(&self.0).insert(vm, Lacking { by_disk, done: 0 });
    }

    pub(super) fn count_down(&self, vm: VmId, bytes: u64) {
        lock(&self.0).entry(vm).or_default().done += bytes;
    }

    pub(super) fn by_disk(&self, vm: VmId) -> BTreeMap<String, u64> {
        lock(&self.0).get(&vm).and_then(|it| it.by_disk.clone()).unwrap_or_default()
    }

    pub(super) fn bytes(&self, inner: &Inner, vm: VmId) -> Option<u64> {
        let done = lock(&self.0).get(&vm).map_or(0, |it| it.done);
        Some(inner.estimates.bytes(vm)?.saturating_sub(done))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_estimate_is_never_below_the_bytes_written() {
        let mib = 1 << 20;
        assert_eq!(
            [0, 1, 7 * mib, 9 * mib, 1000 * mib].map(|it| coarse(it) / mib),
            [0, 1, 7, 10, 1024]
        );
        assert_eq!(coarse(u64::MAX), u64::MAX);
    }
}
