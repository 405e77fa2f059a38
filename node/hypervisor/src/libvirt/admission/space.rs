//! Checks that a VM's copies fit beside those that other arrivals have reserved.

use std::{collections::BTreeMap, path::Path};

use crate::{
    files::{
        paths, sharing,
        status::{self, Filesystem},
    },
    libvirt::{
        needs::placement::{Action, Placement},
        records::arrival::Arrival,
    },
    preflight::Finding,
};

/// Returns the bytes available to this VM on each file system concerned.
pub(super) fn check(
    actions: &mut [Action],
    arrivals: &[Arrival],
    findings: &mut Vec<Finding>,
) -> BTreeMap<u64, u64> {
    let mut groups: BTreeMap<u64, (Filesystem, Vec<&mut Placement>)> = BTreeMap::new();
    for action in actions {
        if let Action::Copy(placement) = action
            && let Some(filesystem) = placement.filesystem
        {
            groups.entry(filesystem.id).or_insert((filesystem, Vec::new())).1.push(placement);
        }
    }
    let mut available = BTreeMap::new();
    for (id, (filesystem, mut placements)) in groups {
        // By path, so that a base image counts once.
        let mut reserved: BTreeMap<_, _> =
            arrivals.iter().flat_map(|arrival| arrival.outstanding(id)).collect();
        reserved.retain(|path, _| placements.iter().all(|own| own.path != *path));
        let resumed =
            sum(placements.iter().map(|own| status::allocated_at(&paths::partial(&own.path))));
        let free = filesystem
            .spare_bytes
            .saturating_add(resumed)
            .saturating_sub(sum(reserved.into_values()));
        let needed = sum(placements.iter().map(|own| own.bytes));
        let mut reclaimable = free;
        for occupant in placements
            .iter_mut()
            .filter(|own| own.replica.is_none())
            .filter_map(|own| own.occupant.as_mut())
            .filter(|occupant| occupant.own)
        {
            occupant.delete_first = with_headroom(needed) > reclaimable;
            reclaimable = reclaimable.saturating_add(occupant.bytes);
        }
        findings.extend(blocker(&placements[0].path, filesystem, needed, reclaimable));
        available.insert(id, reclaimable);
    }
    available
}

/// Checks only that a replica can be written to, and exempts its changes from [`check`] and from all reservations.
/// Their size is an estimate, which is good for a plan's times alone. They are counted as they arrive.
pub(super) fn check_delta(to: &mut Placement, reclaimable: impl Fn(u64) -> u64) -> Option<Finding> {
    let filesystem = to.filesystem.take()?;
    blocker(&to.path, filesystem, 0, filesystem.spare_bytes + reclaimable(filesystem.id))
}

fn blocker(path: &Path, filesystem: Filesystem, needed: u64, free: u64) -> Option<Finding> {
    let directory = paths::directory(path).display();
    if filesystem.read_only || filesystem.networked && !sharing::can_own_file_at(path) {
        return Some(Finding::blocker(
            "storage-read-only",
            format!("root cannot write to {directory} at the destination"),
            "mount it read-write, and export NFS with no_root_squash",
        ));
    }
    (with_headroom(needed) > free).then(|| {
        Finding::blocker(
            "no-space",
            format!(
                "not enough disk space in {directory}: {} MiB needed, {} MiB free and unreserved",
                with_headroom(needed).div_ceil(1 << 20),
                free >> 20
            ),
            "free space at the destination, or map the directory with [[mapping]]",
        )
    })
}

/// Adds the space that can be made on each file system.
pub(super) fn count_as_free(actions: &mut [Action], reclaimable: impl Fn(u64) -> u64) {
    for action in actions {
        if let Action::Copy(placement) = action
            && let Some(filesystem) = &mut placement.filesystem
        {
            filesystem.spare_bytes += reclaimable(filesystem.id);
        }
    }
}

/// Image and file system metadata take space too.
fn with_headroom(bytes: u64) -> u64 {
    bytes.saturating_add(bytes / 100 + (1 << 20))
}

fn sum(bytes: impl Iterator<Item = u64>) -> u64 {
    bytes.fold(0, u64::saturating_add)
}
