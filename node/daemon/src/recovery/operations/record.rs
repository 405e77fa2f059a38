//! What is stored of an operation: `operations/ID.json`, and `operations/ID.inputs` until it has ended.
//!
//! Invariants:
//! - A VM's [`Stage`] is stored before the step that it names begins, and never goes back.
//! - Neither file has an operator's key.

use std::collections::{BTreeMap, BTreeSet};

use lifeboat_hypervisor::{VmId, guests::Service, replicas::Definition};
use serde::{Deserialize, Serialize};

use crate::{
    api::{
        operations::{Kind, Results},
        points::{Test, TestInfo, Tests},
        replicas::{Recoveries, RecoveryInfo},
    },
    drivers::requests::signed::Signatures,
    problem::Problem,
};

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Record {
    pub(crate) id: String,
    pub(crate) command: String,
    /// Unix time.
    pub(crate) started_ms: u64,
    /// Whether it was started with an operator's key.
    pub(crate) is_signed: bool,
    pub(crate) is_cancelled: bool,
    pub(crate) has_ended: bool,
    /// Why it has ended without all of its job.
    pub(crate) failure: Option<Problem>,
    pub(crate) work: Work,
}

impl lifeboat_store::Format for Record {
    const KIND: &'static str = "operation";
    const VERSION: u32 = 1;
}

/// What is large or secret, and never changes.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Inputs {
    /// A replaced VM's host cannot describe it again.
    pub(crate) definitions: BTreeMap<VmId, Definition>,
    /// Those of the planned requests, for a daemon that no longer has the key.
    pub(crate) signatures: Signatures,
}

impl lifeboat_store::Format for Inputs {
    const KIND: &'static str = "operation-inputs";
    const VERSION: u32 = 1;
}

#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Work {
    Recovery(Recovery),
    Test(Drill),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Stage {
    Waiting,
    /// Its host may have been asked to power it off and undefine it.
    Stopping,
    Stopped,
    /// Its new host may have been asked to boot it, or its test copy.
    Booting,
    /// Its check is awaited.
    Booted,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Recovery {
    /// The sites and hosts as the operator has named them.
    pub(crate) from: Vec<String>,
    pub(crate) replace: bool,
    /// See [`Recoveries::lost_hosts`].
    pub(crate) lost_hosts: Vec<String>,
    pub(crate) confirmed: Confirmed,
    /// Only from release 0.3.0: the hosts that store a [`Claim`].
    pub(crate) witnesses: Vec<String>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_unattended: bool,
    /// In the order of recovery.
    pub(crate) vms: Vec<Entry>,
}

/// What the operator has confirmed about hosts.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct Confirmed {
    /// They are off. A host is removed when it returns.
    pub(crate) lost: BTreeSet<String>,
    /// They have no part in the VMs. A host is removed when it returns.
    pub(crate) without: BTreeSet<String>,
    /// Those of both that were unreachable, and have not been heard since.
    pub(crate) silent: BTreeSet<String>,
    pub(crate) returned: BTreeSet<String>,
}

impl Confirmed {
    /// What was confirmed about a host does not hold again if it falls silent again.
    pub(crate) fn note_return(&mut self, host: &str) {
        if self.silent.remove(host) {
            self.lost.remove(host);
            self.without.remove(host);
            self.returned.insert(host.to_owned());
        }
    }
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Entry {
    /// Its outcome is `planned` until it has booted or failed.
    pub(crate) info: RecoveryInfo,
    /// `None` if nothing is to be done for it.
    pub(crate) step: Option<Step>,
    pub(crate) stage: Stage,
    pub(crate) is_finished: bool,
    /// The later operation that recovers it instead.
    pub(crate) superseded_by: Option<String>,
    /// Its state at the end of the operation.
    pub(crate) left: Option<String>,
}

impl Entry {
    pub(crate) fn new(info: RecoveryInfo, step: Option<Step>) -> Self {
        let is_finished = step.is_none();
        Self { info, step, stage: Stage::Waiting, is_finished, superseded_by: None, left: None }
    }
}

/// What is to be done for one VM.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Step {
    pub(crate) vm: VmId,
    pub(crate) target: String,
    /// The VM's epoch when it was planned. A later instance is not the one that the operator meant.
    pub(crate) epoch: u64,
    /// Whether its host has to give it up first.
    pub(crate) replaces: bool,
    pub(crate) boots: bool,
    pub(crate) is_not_held: bool,
    /// When it was planned.
    pub(crate) data_age_ms: Option<u64>,
    /// The exact time of the recovery point, if the operator has chosen one.
    pub(crate) at_ms: Option<u64>,
    pub(crate) service: Service,
    pub(crate) claim: Option<Claim>,
}

/// How release 0.3.0 announced a recovery to hosts without ownership records. It is kept, and has no effect.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Claim {
    pub(crate) id: u64,
    pub(crate) fences: BTreeSet<String>,
    /// Whether no earlier recovery has announced it.
    pub(crate) is_new: bool,
    pub(crate) is_target_older: bool,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Drill {
    pub(crate) request: Test,
    /// Marks its copies.
    pub(crate) run: u64,
    pub(crate) unreachable: Vec<String>,
    pub(crate) vms: BTreeMap<VmId, Trial>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Trial {
    pub(crate) info: TestInfo,
    /// The host and the time of its recovery point, once that is found.
    pub(crate) point: Option<(String, u64)>,
    pub(crate) stage: Stage,
    pub(crate) is_finished: bool,
}

impl Trial {
    pub(crate) fn new(vm: VmId, name: &str) -> Self {
        let info = TestInfo { id: vm.to_string(), name: name.to_owned(), ..TestInfo::default() };
        Self { info, point: None, stage: Stage::Waiting, is_finished: false }
    }
}

impl Record {
    pub(crate) fn kind(&self) -> Kind {
        match &self.work {
            Work::Recovery(it) if it.replace => Kind::Replace,
            Work::Recovery(_) => Kind::Recover,
            Work::Test(_) => Kind::Test,
        }
    }

    pub(crate) fn results(&self) -> Results {
        match &self.work {
            Work::Recovery(it) => Results::Recovery(Recoveries {
                lost_hosts: it.lost_hosts.clone(),
                vms: it.vms.iter().map(|vm| vm.info.clone()).collect(),
                operation: Some(self.id.clone()),
                ..Recoveries::default()
            }),
            Work::Test(it) => {
                let finished = it.vms.values().filter(|vm| vm.is_finished);
                let mut vms = Vec::from_iter(finished.map(|vm| vm.info.clone()));
                vms.sort_by_key(|vm| (vm.started_after_ms, vm.name.clone()));
                let (unreachable, operation) = (it.unreachable.clone(), Some(self.id.clone()));
                Results::Test(Tests { vms, unreachable, operation })
            }
        }
    }

    /// # Panics
    /// If it is a test.
    pub(crate) fn recovery(&mut self) -> &mut Recovery {
        let Work::Recovery(recovery) = &mut self.work else { panic!("{} is a test", self.id) };
        recovery
    }

    /// # Panics
    /// Unless it is a test.
    pub(crate) fn drill(&mut self) -> &mut Drill {
        let Work::Test(drill) = &mut self.work else { panic!("{} is no test", self.id) };
        drill
    }
}

#[cfg(test)]
mod tests {
    use lifeboat_store::testing::check_unreleased;

    use super::*;

    #[test]
    fn stored_operations_open_whole() {
        check_unreleased::<Record>();
        check_unreleased::<Inputs>();
        let test =
            include_str!("../../../../../tests/compat/stores-v1/optional/operation-test.json");
        let record: Record = serde_json::from_str(test).unwrap();
        let stored: serde_json::Value = serde_json::from_str(test).unwrap();
        assert_eq!((record.kind(), &serde_json::json!(record.work)), (Kind::Test, &stored["work"]));
    }
}
