//! What `doctor` says about owners: conflicts, what a boot would hold, and hosts of an earlier release.

use std::fmt::Write as _;

use serde::Serialize;

use super::{Finding, entry, replicas::warning};
use crate::{
    api::owners::Owners,
    legible,
    replicas::owners::{conflicts, hosts},
};

/// What holds only once no host runs a release without ownership records.
const GUARANTEES: [&str; 5] = [
    "two sites cannot both recover a VM",
    "a removed host holds its VMs after a boot",
    "ownership and protection follow a `virsh migrate`",
    "`lifeboat resolve` ends a conflict",
    "every host's report lists recoveries",
];

#[derive(Serialize)]
pub(super) struct Ownership {
    conflicts: Vec<Finding>,
    held_after_boot: Vec<Hold>,
    older_hosts: Vec<String>,
    pending_guarantees: &'static [&'static str],
}

#[derive(PartialEq, Eq, PartialOrd, Ord, Serialize)]
struct Hold {
    host: String,
    name: String,
    awaited: Vec<String>,
}

impl Ownership {
    pub(super) fn of(all: &Owners) -> Self {
        let guarded = all.vms.iter().filter(|vm| !vm.conflict && !vm.awaited.is_empty());
        let holds = guarded.flat_map(|vm| {
            let hold = |host| Hold { host, name: vm.name.clone(), awaited: vm.awaited.clone() };
            vm.hosts().into_iter().map(hold)
        });
        let mut held_after_boot: Vec<Hold> = holds.collect();
        held_after_boot.sort();
        Self {
            conflicts: conflicts(all).map(warning).collect(),
            held_after_boot,
            older_hosts: all.older_hosts.clone(),
            pending_guarantees: if all.older_hosts.is_empty() { &[] } else { &GUARANTEES },
        }
    }

    /// Empty if there is nothing to say.
    pub(super) fn section(&self) -> String {
        let mut out = String::new();
        if !self.conflicts.is_empty() {
            entry(&mut out, "Conflicts", &self.conflicts.len().to_string(), &self.conflicts);
        }
        for Hold { host, name, awaited } in &self.held_after_boot {
            let (name, host, awaited) = (legible::name(name), legible::name(host), hosts(awaited));
            let _ = writeln!(out, "{name} on {host}: after a boot it would wait for {awaited}");
        }
        out += &self.older_releases();
        if out.is_empty() { out } else { format!("\nOWNERSHIP\n{out}") }
    }

    /// Empty if every host keeps ownership records.
    pub(super) fn older_releases(&self) -> String {
        if self.older_hosts.is_empty() {
            return String::new();
        }
        format!(
            "An earlier release runs on {}, and holds and recovers VMs by its own rules.\n\
             These guarantees apply only once the last host is upgraded:\n  - {}\n",
            hosts(&self.older_hosts),
            self.pending_guarantees.join("\n  - ")
        )
    }
}
