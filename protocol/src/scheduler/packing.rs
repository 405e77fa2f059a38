//! Bin packing of VMs onto hosts when memory is scarce: which VMs get a host, and which host leaves enough for the
//! others.
//!
//! Invariants:
//! - no host gets more than its free memory;
//! - an earlier VM is placed in preference to all later ones;
//! - the same inputs give the same placement on every node.

use alloc::vec::Vec;

use crate::{
    ids::{NodeId, VmId},
    sorted::Map,
};

/// Hosts looked at, beyond one for each VM, before a way to place all of them counts as not found. Bin packing is
/// hard, and the last MiB is not worth more than a moment.
const TRIES: usize = 500;

/// Whether `total` bytes of VMs, none of them above `largest`, fit whichever host each one takes.
///
/// A VM fails to fit only if each host has less left than it needs. Then the other VMs have taken more than the sum of
/// all hosts' free memory, each less `largest`.
pub(crate) fn is_plenty(total: u64, largest: u64, rooms: impl Iterator<Item = u64>) -> bool {
    let sure = rooms.map(|free| free.saturating_sub(largest)).fold(0, u64::saturating_add);
    total <= sure
}

/// A host for as many VMs as fit; `None` if memory is so plentiful that any host will do for all VMs that fit anywhere.
/// `vms` is what each VM needs, in order of precedence; `rooms` is each host's free memory; both in bytes.
pub(crate) fn places(vms: &[(VmId, u64)], rooms: &[(NodeId, u64)]) -> Option<Map<VmId, NodeId>> {
    let widest = rooms.iter().map(|(_, free)| *free).max().unwrap_or(0);
    let vms: Vec<(VmId, u64)> =
        vms.iter().copied().filter(|(_, needed)| *needed <= widest).collect();
    let needed = vms.iter().map(|(_, needed)| *needed);
    let total = needed.clone().fold(0, u64::saturating_add);
    let largest = needed.max().unwrap_or(0);
    if is_plenty(total, largest, rooms.iter().map(|(_, free)| *free)) {
        return None;
    }
    let mut sure: Vec<(usize, usize)> = Vec::new();
    let (mut fit, mut too_many) = (0, vms.len() + 1);
    while fit + 1 < too_many {
        // All of them, if they fit.
        let count = if too_many > vms.len() { vms.len() } else { fit.midpoint(too_many) };
        match pack(&vms[..count], rooms) {
            Some(places) => (fit, sure) = (count, places),
            None => too_many = count,
        }
    }
    let mut free: Vec<u64> = rooms.iter().map(|(_, free)| *free).collect();
    for (vm, room) in &sure {
        free[*room] -= vms[*vm].1;
    }
    // Of the VMs after the first that does not fit, those that still do.
    for (vm, (_, needed)) in vms.iter().enumerate().skip(fit) {
        let tightest =
            (0..free.len()).filter(|room| free[*room] >= *needed).min_by_key(|room| free[*room]);
        if let Some(room) = tightest {
            free[room] -= needed;
            sure.push((vm, room));
        }
    }
    Some(sure.into_iter().map(|(vm, room)| (vms[vm].0, rooms[room].0)).collect())
}

/// A host index for each of these VMs, if a packing is found. This is best-fit decreasing with backtracking.
fn pack(vms: &[(VmId, u64)], rooms: &[(NodeId, u64)]) -> Option<Vec<(usize, usize)>> {
    let mut order: Vec<usize> = (0..vms.len()).collect();
    order.sort_by_key(|vm| core::cmp::Reverse((vms[*vm].1, vms[*vm].0)));
    let mut free: Vec<u64> = rooms.iter().map(|(_, free)| *free).collect();
    let total = vms.iter().map(|(_, needed)| *needed).fold(0, u64::saturating_add);
    if total > free.iter().copied().fold(0, u64::saturating_add) {
        return None;
    }
    let mut taken: Vec<usize> = Vec::with_capacity(vms.len());
    // The free memory of the host last tried for the current VM. Hosts with the same amount give the same result.
    let mut tried = None;
    for _ in 0..vms.len() + TRIES {
        let Some(vm) = order.get(taken.len()) else { break };
        let needed = vms[*vm].1;
        let open =
            (0..free.len()).filter(|room| free[*room] >= needed && Some(free[*room]) > tried);
        if let Some(room) = open.min_by_key(|room| free[*room]) {
            free[room] -= needed;
            taken.push(room);
            tried = None;
        } else {
            let room = taken.pop()?;
            free[room] += vms[order[taken.len()]].1;
            tried = Some(free[room]);
        }
    }
    (taken.len() == vms.len()).then(|| order.into_iter().zip(taken).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn placed(needs: &[u64], free: &[u64]) -> Vec<Option<u64>> {
        let vms: Vec<(VmId, u64)> =
            (0..).zip(needs).map(|(id, need)| (VmId([id; 16]), *need)).collect();
        let rooms: Vec<(NodeId, u64)> =
            (0..).zip(free).map(|(id, free)| (NodeId(id), *free)).collect();
        let places = places(&vms, &rooms).expect("room is scarce");
        let mut left = free.to_vec();
        for (vm, needed) in &vms {
            if let Some(node) = places.get(vm) {
                left[node.0 as usize] -= needed;
            }
        }
        vms.iter().map(|(vm, _)| places.get(vm).map(|node| node.0)).collect()
    }

    #[test]
    fn the_largest_gets_the_room_that_only_it_needs() {
        assert_eq!(placed(&[32, 32, 48, 48, 96], &[99, 166]), [1, 1, 1, 1, 0].map(Some));
    }

    #[test]
    fn what_fits_in_one_way_only_is_found() {
        assert_eq!(placed(&[30, 30, 50, 50], &[100, 60]), [1, 1, 0, 0].map(Some));
    }

    #[test]
    fn what_fits_nowhere_leaves_the_others_their_places() {
        let places = placed(&[200, 32, 32, 48, 48, 96], &[99, 166]);
        assert_eq!(places, [None, Some(1), Some(1), Some(1), Some(1), Some(0)]);
    }

    #[test]
    fn who_comes_first_has_its_place_before_the_others() {
        assert_eq!(placed(&[80, 30, 30, 20], &[100]), [Some(0), None, None, Some(0)]);
        assert_eq!(placed(&[30, 30, 80, 20], &[100]), [Some(0), Some(0), None, Some(0)]);
    }

    #[test]
    fn with_plenty_of_room_all_fit_however_they_choose() {
        assert!(is_plenty(100, 30, [90, 70].into_iter()));
        assert!(!is_plenty(101, 30, [90, 70].into_iter()));
        assert!(is_plenty(0, 0, [].into_iter()));
    }
}
