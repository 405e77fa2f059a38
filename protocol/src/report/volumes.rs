//! Forecasts the bytes that VMs will put on the wire. Plans, warnings and the choice of restarts use this. The order and
//! the reservations go by the full sizes.

use alloc::vec::Vec;
use core::time::Duration;

use super::{
    Report,
    ratio::{Ratio, Sample},
};
use crate::{
    ids::{EvacuationId, NodeId, VmId},
    message::{InventoryVm, VmState},
    savings::{self, Transfer},
    sorted::{Map, Set},
    units::BytesPerSec,
};

/// How fast a hypervisor passes over memory that it need not send.
const SKIPS: BytesPerSec = BytesPerSec(2 << 30);

/// What is left of one VM.
#[derive(Debug, Clone, Copy)]
pub(super) struct Volume {
    /// Bytes that it will put on the wire.
    pub(super) wire: u64,
    /// Its least duration on any link: bytes that are saved must still be read.
    pub(super) at_least: Duration,
}

/// Samples for the two kinds of VM. Zero pages that were skipped in a guest that counts in full say nothing about a
/// guest whose untouched memory is left out already.
#[derive(Default)]
struct Evidence {
    for_full: Vec<Sample>,
    for_trimmed: Vec<Sample>,
}

impl Evidence {
    /// `sent` is `raw` without the zero pages.
    fn add(&mut self, is_trimmed: bool, raw: u64, sent: u64, wire: u64) {
        self.for_full.push(Sample { raw, wire });
        self.for_trimmed.push(Sample { raw: if is_trimmed { raw } else { sent }, wire });
    }
}

impl Report<'_> {
    /// The volume of each of `vms`, which are given with their hosts. `sources` are all hosts that they leave with, and
    /// `evacuations` those whose completed migrations count as evidence.
    pub(super) fn volumes(
        &self,
        sources: &[NodeId],
        evacuations: &Set<EvacuationId>,
        vms: &[(NodeId, &InventoryVm)],
    ) -> Map<VmId, Volume> {
        let running = sources.iter().flat_map(|source| self.transfers_of(*source));
        let running: Map<VmId, Transfer> = running.map(|one| (one.vm, one)).collect();
        let mut evidence = self.completed(evacuations);
        let mut rests = Vec::with_capacity(vms.len());
        for &(source, one) in vms {
            let content = savings::content(&one.vm, self.touched(source, one.vm.id));
            let is_trimmed = content < one.vm.bytes();
            // An inventory may be newer than the status that has the transfer.
            let transfer = running.get(&one.vm.id).filter(|_| !waits(one));
            let left = match transfer {
                Some(transfer) => {
                    evidence.add(is_trimmed, transfer.raw, transfer.sent, transfer.wire);
                    transfer.left
                }
                None if waits(one) => content,
                None if is_trimmed => one.remaining.min(content),
                None => one.remaining,
            };
            rests.push((one, is_trimmed, transfer, left));
        }
        let [full, trimmed] = [evidence.for_full, evidence.for_trimmed]
            .map(|samples| Ratio::learn(&samples, rests.iter().map(|(.., left)| *left)));
        let volumes = rests.into_iter().map(|(one, is_trimmed, transfer, left)| {
            let ratio = if is_trimmed { trimmed } else { full };
            let whole = if waits(one) { one.vm.bytes() } else { one.remaining };
            let wire = match transfer {
                Some(transfer) => ratio.for_rest_of(transfer).apply(left),
                None if whole == one.vm.bytes() => ratio.apply(left),
                // An older host, which has allowed for compression already.
                None => left,
            };
            (one.vm.id, Volume { wire, at_least: SKIPS.time_for(whole.saturating_sub(wire)) })
        });
        volumes.collect()
    }

    fn completed(&self, evacuations: &Set<EvacuationId>) -> Evidence {
        let mut evidence = Evidence::default();
        for (&(by, vm), outcome) in self.requests.outcomes().iter() {
            // An outcome without bytes was not counted.
            if !evacuations.contains(&by)
                || outcome.bytes_sent == 0
                || self.requests.restarted(by, vm).is_some()
            {
                continue;
            }
            let measured = self.requests.measured(by, vm);
            let deduplicated = measured.and_then(|it| it.savings).map(|it| it.deduplicated_bytes);
            let saved = outcome.bytes_saved.saturating_add(deduplicated.unwrap_or(0));
            let sent = outcome.bytes_sent.saturating_add(saved);
            let content = measured.map_or(0, |it| it.content);
            let is_trimmed = content < outcome.bytes_needed;
            evidence.add(is_trimmed, sent.max(content), sent, outcome.bytes_sent);
        }
        evidence
    }

    /// The running migrations of a host.
    pub(super) fn transfers_of(&self, node: NodeId) -> Vec<Transfer> {
        if node == self.local.me {
            let all = self.migration.departures().all().filter(|one| one.stage().is_some());
            return all.filter_map(|one| one.transfer(self.host.touched(one.id.vm))).collect();
        }
        self.cluster.activities().get(&node).map_or(Vec::new(), |it| it.transfers.clone())
    }

    fn touched(&self, node: NodeId, vm: VmId) -> Option<u64> {
        if node == self.local.me {
            return self.host.touched(vm);
        }
        self.inventory.hosts().get(&node)?.touched.get(&vm).copied()
    }
}

/// Whether all of a VM has yet to be sent.
fn waits(one: &InventoryVm) -> bool {
    matches!(one.state, VmState::Resting | VmState::Queued | VmState::Reserved | VmState::Failed)
}
