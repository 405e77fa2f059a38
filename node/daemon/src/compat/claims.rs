//! The *claims* with which releases up to 0.3.0 announced a recovery to hosts without ownership records.
//!
//! None is stored any more. One that its lost host has never fetched may be the only trace of that recovery.

use std::{collections::BTreeSet, path::Path};

use anyhow::Context;
use lifeboat_hypervisor::VmId;
use lifeboat_protocol::NodeId;
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Claim {
    id: u64,
    vm: VmId,
    name: String,
    /// The lost host that had the VM.
    source: String,
    target: String,
    /// The hosts that were unreachable, and have not fetched it since.
    fences: BTreeSet<String>,
    /// Whether the VM has been defined at the target.
    completed: bool,
}

#[derive(Default, Serialize, Deserialize)]
struct Record {
    claims: Vec<Claim>,
    /// The claims about this host that it has dealt with.
    settled: Vec<u64>,
}

impl lifeboat_store::Format for Record {
    const KIND: &'static str = "recoveries";
    const VERSION: u32 = 1;
}

/// The recovered VMs, each with a host that has not learnt of it.
pub(crate) fn unannounced(
    state_dir: &Path,
) -> anyhow::Result<BTreeSet<(lifeboat_protocol::VmId, NodeId)>> {
    let record: Option<Record> = lifeboat_store::read(&state_dir.join("recoveries.json")).context(
        "cannot read the record of recovered VMs; make sure that no lost host starts them, then move the file away",
    )?;
    let pairs = record.unwrap_or_default().claims.into_iter().flat_map(|claim| {
        let vm = lifeboat_protocol::VmId(claim.vm.0);
        claim.fences.into_iter().map(move |host| (vm, NodeId::of(&host)))
    });
    Ok(pairs.collect())
}

#[cfg(test)]
mod tests {
    use lifeboat_store::testing::{check, released};

    use super::*;

    #[test]
    fn stored_claims_open_whole() {
        let [settled, open] =
            ["a1", "b1"].map(|host| check::<Record>(&format!("{host}/recoveries.json")).remove(0));
        assert!(open.claims[0].completed);
        assert_eq!(settled.settled, [open.claims[0].id]);

        let pair = (lifeboat_protocol::VmId(open.claims[0].vm.0), NodeId::of("a1"));
        assert_eq!(unannounced(&released("b1")).unwrap(), [pair].into());
        assert_eq!(unannounced(&released("a1")).unwrap(), [].into());
    }
}
