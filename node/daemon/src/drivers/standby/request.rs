//! What hosts ask each other about replicas and recovery. Each request can be repeated.

use std::collections::{BTreeMap, BTreeSet};

use lifeboat_hypervisor::{
    VmId,
    inheritance::Rule,
    points::Holding,
    preflight::Requirements,
    replicas::{Current, Definition, Protected, Replica, Terms},
};
use lifeboat_protocol::ownership::RecoveryOrder;
use serde::{Deserialize, Serialize};

use crate::{problem::Problem, test_results::LastTest};

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Request {
    /// To any host. Response: [`Report`].
    Report,
    /// To a VM's host. Makes a round due. Response: its [`Status`], unless nothing is left of its protection.
    SetTerms {
        vm: VmId,
        terms: Option<Terms>,
        verify: bool,
    },
    /// To a replica's host: accept this carrier move, and take part in its round.
    Accept {
        vm: VmId,
        id: String,
    },
    /// To a VM's host. Response: what the operator should know about protecting it.
    Warnings {
        vm: VmId,
    },
    DeleteReplica {
        vm: VmId,
        /// Whether the VM has another replica instead.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        is_replaced: bool,
    },
    /// To a keeper: all VMs of the sender, each with its definition's digest if known. Response: those it lacks.
    Index(BTreeMap<VmId, Option<String>>),
    Keep(Box<Definition>),
    /// To a keeper. Response: [`Listing`](crate::definitions::kept::Listing).
    Listing {
        host: String,
    },
    /// To a keeper. Response: [`Definition`].
    Fetch {
        host: String,
        vm: VmId,
    },
    /// Response: [`lifeboat_hypervisor::replicas::Prospect`].
    CheckRecovery {
        vm: VmId,
        kept: Option<Box<Definition>>,
    },
    /// To the host that is to recover a VM. Response: the VM's prospect, and why it did not boot.
    TakeOver {
        order: RecoveryOrder,
        kept: Option<Box<Definition>>,
    },
    /// The same from a chosen point. It is a request of its own, since an earlier release would ignore a further key.
    TakeOverAt {
        order: RecoveryOrder,
        kept: Option<Box<Definition>>,
        at_ms: u64,
    },
    /// Does nothing, but is refused unless the sender may recover the VM here.
    MayRecover {
        vm: VmId,
    },
    /// To a VM's host. Response: its [`Definition`], if that can be read.
    Describe {
        vm: VmId,
    },
    /// To the owner of a stopped VM. Response: the [`crate::gate::Stamp`] of each disk.
    LastWrites {
        vm: VmId,
    },
    /// The same, repeated with one `id` until the response has the contents of each disk, or an error.
    Contents {
        vm: VmId,
        id: u64,
    },
    /// The firmware variables and TPM state of a replica, or only their names.
    DeviceState {
        vm: VmId,
        has_contents: bool,
    },
    Points(Box<PointRequest>),
    /// Response: a [`Boot`](crate::drivers::boots::Boot) by VM.
    Boots,
    /// Response: the VMs that the host has shut down in vain, each with the reason.
    FailedRestarts {
        evacuation: lifeboat_protocol::EvacuationId,
    },
    /// Response: [`Readiness`](crate::drivers::boots::Readiness).
    Readiness {
        vm: VmId,
    },
    /// To a VM's host. Response: whether the VM takes its points together with this group.
    Join {
        vm: VmId,
        group: BTreeSet<VmId>,
        invites: bool,
    },
    /// Response: the Unix time at which all members were there, if they were.
    Meet {
        vm: VmId,
        members: BTreeSet<VmId>,
        step: MeetingStep,
    },
    /// To the owner that an operator has chosen.
    KeepInstance {
        vm: lifeboat_protocol::VmId,
    },
    /// To a VM's new owner, from the host that protected it.
    Inherit {
        vm: VmId,
        terms: Terms,
    },
    /// Release 0.3.0 sends these three for the sake of hosts without ownership records. Their keys are ignored.
    Claim {},
    Withdraw {},
    /// Response: an empty list.
    Claims {},
    /// To the owner of a VM that is to be recovered: stop and undefine it, and keep its disks. Refused for an
    /// instance of a later epoch.
    GiveUpOf {
        order: RecoveryOrder,
        epoch: u64,
    },
    /// Response: the operations of that host's daemon, as its control socket lists them.
    Operations,
    /// Response: the VM's consoles in the newest test that this host has carried out, if any.
    LastScreen {
        vm: VmId,
    },
    /// Response: the milliseconds since each host last became reachable, if that daemon has seen it do so.
    Returns,
    /// Response: whether that host is recovering the VM, or owns it by a recovery.
    IsRecovering {
        vm: VmId,
    },
    /// Response: that host's Unix time in milliseconds.
    Clock,
    /// To a replica's host: these points were current after its clock showed this time. Response: the VMs for which it
    /// accepts that.
    Confirm {
        at_ms: u64,
        points: Vec<Current>,
    },
    /// To a replica's host: a test of it has just ended.
    NoteTest {
        vm: VmId,
        test: LastTest,
    },
    /// To a replica's host. Response: the [`Assessment`](lifeboat_hypervisor::preflight::Assessment) of a copy by `to`.
    CheckRelay {
        vm: VmId,
        to: String,
    },
    /// From that host, which passes the response on.
    AssessRelay(Requirements),
    /// To a replica's host, and repeated: copy it to another host of its site. Response: whether that is complete.
    Relay {
        vm: VmId,
        to: String,
    },
    /// As [`Self::Accept`], for such a copy.
    AcceptRelay {
        vm: VmId,
        id: String,
    },
    /// To a replica's host: its last test says nothing about its next points.
    ForgetTest {
        vm: VmId,
    },
    /// To a host of the sender's site. Response: the policy that it knows of each of these VMs, itself or from the
    /// definitions of the `lost` hosts.
    RememberedPolicies {
        vms: Vec<VmId>,
        lost: Vec<String>,
    },
    /// Response: the ID, name and manager's name of each of its own VMs, and of those whose definitions it keeps for the `lost` hosts.
    Names {
        lost: Vec<String>,
    },
    /// Response: that host's part of `lifeboat failover`.
    Failover {
        tests_agents: bool,
    },
    /// To a host of the same site: power this one off. Response: the milliseconds until that was confirmed.
    Fence {
        host: String,
    },
    /// As [`Self::TakeOver`], but the target's own evidence takes the place of the order's confirmations.
    TakeOverUnattended {
        order: RecoveryOrder,
        kept: Option<Box<Definition>>,
    },
    /// To every host, and again after each change: the sender shuts down.
    Shutdown(lifeboat_protocol::failover::Shutdown),
    /// To each host that has got its promise: the sender had switched off, and is back with this daemon.
    Returned {
        incarnation: lifeboat_protocol::Incarnation,
    },
    /// Response: [`KeptDisks`](lifeboat_hypervisor::kept::KeptDisks).
    KeptDisks,
    /// From a host that has seen that the VM has all of its disks elsewhere.
    RemoveKeptDisk {
        vm: VmId,
        file: std::path::PathBuf,
    },
}

/// Each stands for a call of [`lifeboat_hypervisor::points::Points`].
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum PointRequest {
    List {
        vm: VmId,
    },
    Delete {
        vm: VmId,
    },
    Export {
        vm: VmId,
        at_ms: u64,
    },
    CheckRecovery {
        vm: VmId,
        kept: Option<Definition>,
        at_ms: u64,
        replaces: bool,
    },
    PlanTest {
        vm: VmId,
        kept: Option<Definition>,
        at_ms: u64,
    },
    StartTest {
        run: u64,
        vm: VmId,
        kept: Option<Definition>,
        at_ms: u64,
        keep: bool,
    },
    RenewTest {
        run: u64,
    },
    CheckTest {
        vm: VmId,
        /// Always true. Release 0.3.0 reads it.
        knows_unverified: bool,
    },
    TestConsole {
        vm: VmId,
    },
    EndTest {
        vm: VmId,
        run: Option<u64>,
    },
}

/// Where the rounds of a group are when they meet.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum MeetingStep {
    Ready,
    Paused,
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Report {
    pub(crate) protected: Vec<Status>,
    pub(crate) replicas: Vec<Replica>,
    /// The hosts whose definitions it keeps.
    pub(crate) keeps: BTreeSet<String>,
    /// `None` if its hypervisor keeps no earlier points.
    pub(crate) holdings: Option<Vec<Holding>>,
    /// Always true. Release 0.3.0 reads it.
    pub(crate) knows_all_terms: bool,
    /// The last test of each replica.
    #[serde(default)]
    pub(crate) tests: BTreeMap<VmId, LastTest>,
    /// The VMs for which the operator has run `unprotect`.
    #[serde(default)]
    pub(crate) unprotected: BTreeSet<VmId>,
    /// Whether its configuration protects each of its VMs.
    #[serde(default)]
    pub(crate) protects_all: bool,
    /// The replicas whose point follows their guest's stop in an orderly shutdown of its host.
    #[serde(default)]
    pub(crate) finals: BTreeSet<VmId>,
    /// Its `[protect]`. Release 0.3.0 does not say.
    #[serde(default)]
    pub(crate) rule: Option<Rule>,
}

impl Report {
    pub(crate) fn holdings(&self) -> impl Iterator<Item = &Holding> {
        self.holdings.iter().flatten()
    }

    pub(crate) fn holding(&self, vm: VmId) -> Option<&Holding> {
        self.holdings().find(|it| it.vm == vm)
    }
}

/// A protected VM, as its host sees it.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Status {
    pub(crate) protected: Protected,
    /// That of its replica's data.
    pub(crate) age_ms: Option<u64>,
    pub(crate) is_due: bool,
    pub(crate) is_running: bool,
    pub(crate) is_requested: bool,
    pub(crate) problem: Option<Problem>,
    /// An estimate of the time until the next recovery point, while rounds work towards it.
    pub(crate) time_left_ms: Option<u64>,
    /// The time since its replica was last verified in full.
    pub(crate) verified_age_ms: Option<u64>,
    /// The duration of a recent backup job that has held up other work on the VM for too long.
    pub(crate) long_job_ms: Option<u64>,
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn the_claims_of_the_previous_release_decode() {
        let claim = json!({"claim": {
            "id": 7, "vm": "00000000-0000-4000-8000-000000000003", "name": "web", "source": "a1", "target": "b1",
            "fences": ["a1"], "completed": false,
        }});
        assert!(matches!(from_value(claim), Ok(Request::Claim {})));
        assert!(matches!(from_value(json!({"withdraw": {"id": 7}})), Ok(Request::Withdraw {})));
        assert!(matches!(from_value(json!({"claims": {"settled": [7]}})), Ok(Request::Claims {})));
    }
}
