//! Versions this host's inventory for replication.

use alloc::{boxed::Box, vec::Vec};

use super::Report;
use crate::{
    cluster::replication::Replicated,
    inventory::INVENTORY_PART,
    local::Local,
    message::{
        InventoryVm,
        frame::{Fact, InventoryPart},
    },
    planted::Bug,
    texts::Blocker,
    time::Instant,
    wire,
};

/// Most facts in one message: outcomes with the longest names take half of it.
const FACTS_PER_PART: usize = 40;

/// Most reasons sent for one VM. There is one for each host that cannot take it.
const REASONS_TOLD: usize = 8;

/// A larger inventory is not published in every round. Its readers would never finish a version, and the statuses
/// behind it would never reach them.
const BYTES_PER_ROUND: usize = 8 * 1024;

/// The inventory in parts that each fit a message, at least one.
fn parts_of(vms: &[InventoryVm]) -> Vec<Vec<InventoryVm>> {
    let mut parts: Vec<Vec<InventoryVm>> = alloc::vec![Vec::new()];
    let mut bytes = 0;
    for vm in vms {
        let mut vm = vm.clone();
        if vm.reasons.len() > REASONS_TOLD {
            let more = vm.reasons.len() - REASONS_TOLD;
            vm.reasons.truncate(REASONS_TOLD);
            vm.reasons.push(Blocker::More { more }.text());
        }
        let length = wire::encode(&vm).len();
        bytes += length;
        match parts.last_mut() {
            Some(part) if part.len() < INVENTORY_PART && bytes <= wire::LIMIT / 2 => part.push(vm),
            _ => {
                bytes = length;
                parts.push(alloc::vec![vm]);
            }
        }
    }
    parts
}

#[derive(Debug, Clone, Default, Hash)]
pub(crate) struct Publisher {
    version: u64,
    vms: Vec<InventoryVm>,
    facts: Vec<Fact>,
    next_round: u64,
    /// Whether the queue was empty, the host on battery, and the daemon stopping. A change does not wait.
    outline: [bool; 3],
}

impl Publisher {
    /// This host's records for a round. The inventory comes first, if it has changed: a status that says "empty" must
    /// not overtake the outcomes.
    pub(crate) fn records(&mut self, now: Instant, round: u64, report: &Report) -> Vec<Replicated> {
        let facts = report.facts_to_publish(now);
        let mut records = Vec::new();
        let status = Box::new(report.status(now, round));
        let outline = [
            status.heartbeat.queue.vms == 0,
            report.host.power().on_battery,
            report.host.is_stopping(),
        ];
        let is_due = core::mem::replace(&mut self.outline, outline) != outline
            || round >= self.next_round
            || outline[0] && report.requests.is_source() && facts != self.facts;
        let has_changed =
            self.version == 0 || report.differs_from(now, &self.vms) || facts != self.facts;
        if has_changed && is_due {
            let mut vms = report.own_inventory(now);
            if report.local.config.planted(Bug::EndlessInventory) {
                vms.extend(self.vms.iter().chain(&self.vms).cloned());
            }
            (self.version, self.vms, self.facts) = (self.version + 1, vms, facts);
            records.extend(self.parts(report.local).map(Replicated::Inventory));
            let bytes: usize = records.iter().map(|it| wire::encode(it).len()).sum();
            self.next_round = round + (bytes / BYTES_PER_ROUND) as u64;
        }
        // It must not confirm an outdated version.
        let version = self.version + u64::from(has_changed && !is_due);
        let round_trips = report.bandwidth.own_round_trips(now);
        records.push(match report.host.supply() {
            Some(supply) => Replicated::Supplied(status, version, round_trips, supply),
            None => Replicated::Status(status, version, round_trips),
        });
        records
    }

    fn parts(&self, local: &Local) -> impl Iterator<Item = InventoryPart> {
        let mut parts = match local.config.planted(Bug::EndlessInventory) {
            true => alloc::vec![self.vms.clone()],
            false => parts_of(&self.vms),
        };
        let mut facts = self.facts.chunks(FACTS_PER_PART);
        parts.resize(parts.len().max(facts.len()), Vec::new());
        let count = u16::try_from(parts.len()).unwrap_or(u16::MAX);
        (0..count).zip(parts).map(move |(part, vms)| InventoryPart {
            incarnation: local.incarnation,
            version: self.version,
            part,
            parts: count,
            vms,
            facts: facts.next().unwrap_or_default().to_vec(),
        })
    }
}
