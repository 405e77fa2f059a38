//! Control requests about standby replicas and recovery.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use serde::{Deserialize, Serialize};

use super::{
    operations::Launch,
    points::{LastTest, ServiceInfo},
};
use crate::problem::Problem;

/// Answered by the daemon's standby component.
#[derive(Debug, Serialize, Deserialize)]
#[serde(tag = "op", rename_all = "snake_case")]
pub enum ReplicaRequest {
    /// Answer: [`Changed`], once the settings are stored. A replication round of each VM is then due.
    Protect(Protect),
    /// Answer: [`Changed`], once the replicas are deleted.
    Unprotect(Chosen),
    /// Answer: [`Replicas`], within 4 s.
    Replicas {
        /// Asks no other host: lists the VMs that this host protects, and the replicas that it holds.
        #[serde(default)]
        local: bool,
    },
    /// Answer: [`Recoveries`]. Without a [`Launch`], a confirmed one is answered when its operation has ended or stalled.
    Recover(Recover),
    /// These two are the same under names that an earlier daemon refuses, since it would ignore their newer keys.
    ProtectPoints(Protect),
    RecoverPoint(Recover),
    /// The same for the keys that release 0.2.0 would ignore.
    ProtectTerms(Protect),
    /// The same for [`Protect::follow`], which release 0.3.0 would ignore.
    ProtectFollowing(Protect),
    /// Answer: [`Recoveries`], as if the hosts of `from` had just been lost. Changes nothing.
    RecoveryForecast(Recover),
}

impl ReplicaRequest {
    /// How long the daemon may take to answer.
    pub const WITHIN: Duration = Duration::from_secs(86_400);
}

/// The VMs that match any entry. At least one entry is required.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Chosen {
    /// Names or UUIDs.
    pub vms: Vec<String>,
    pub groups: Vec<String>,
    /// Sites or hosts.
    pub from: Vec<String>,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Protect {
    #[serde(flatten)]
    pub chosen: Chosen,
    /// A site or a host. A VM that is protected already needs none.
    pub to: Option<String>,
    /// The interval between recovery points. Default: as before, or as `[protect]` says.
    pub every_s: Option<u64>,
    /// The next round compares all contents, and repairs what differs.
    pub verify: bool,
    #[serde(skip_serializing_if = "Keep::is_empty")]
    pub keep: Keep,
    /// Whether the chosen VMs get their points at one instant. Default: as before.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub together: Option<bool>,
    /// Whether their rounds stop for now. Default: as before.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub paused: Option<bool>,
    /// The first round takes over the files that are at the paths of their disks on the replica's host.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub seed: bool,
    /// The targets of the disks to leave out. Default: as before.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub excluded_disks: Option<Vec<String>>,
    /// The values that the VMs give up, and take from `[protect]` again.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub follow: Vec<ProtectKey>,
    /// Without `to`, a VM that has no replica gets one at `protect.to`, or at the only other site.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub default_to: bool,
}

/// A value that a VM takes from `[protect]`, unless the operator has given it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ProtectKey {
    Every,
    KeepRecent,
    KeepHourly,
    KeepDaily,
    KeepWeekly,
    KeepMonthly,
}

impl ProtectKey {
    /// Each with its name in `[protect]`.
    pub const ALL: [(Self, &str); 6] = [
        (Self::Every, "every"),
        (Self::KeepRecent, "keep_recent"),
        (Self::KeepHourly, "keep_hourly"),
        (Self::KeepDaily, "keep_daily"),
        (Self::KeepWeekly, "keep_weekly"),
        (Self::KeepMonthly, "keep_monthly"),
    ];
}

/// Where one such value comes from.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ValueOrigin {
    pub origin: Origin,
    /// An earlier host of the VM, if the value is that host's. A move never weakens a VM's protection.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub brought_from: Option<String>,
}

/// In the order of precedence.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Origin {
    Vm,
    File,
    Site,
    Cluster,
    Default,
}

impl Protect {
    /// The request under the oldest name whose daemons ignore none of its keys.
    pub fn into_request(self) -> ReplicaRequest {
        if !self.follow.is_empty() {
            ReplicaRequest::ProtectFollowing(self)
        } else if self.paused.is_some()
            || self.seed
            || self.excluded_disks.is_some()
            || self.keep.weekly.or(self.keep.monthly).is_some()
        {
            ReplicaRequest::ProtectTerms(self)
        } else if self.together.is_some() || !self.keep.is_empty() {
            ReplicaRequest::ProtectPoints(self)
        } else {
            ReplicaRequest::Protect(self)
        }
    }
}

/// The earlier points to keep. In a request, null stands for the value as before, and a space of 0 for no limit.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Keep {
    pub recent: Option<u8>,
    pub hourly: Option<u8>,
    pub daily: Option<u8>,
    pub space_bytes: Option<u64>,
    pub weekly: Option<u8>,
    pub monthly: Option<u8>,
}

impl Keep {
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// The counts that are above zero, each with its kind.
    pub fn counts(&self) -> impl Iterator<Item = (u8, &'static str)> {
        let counts = [self.recent, self.hourly, self.daily, self.weekly, self.monthly];
        let named = counts.into_iter().zip(["recent", "hourly", "daily", "weekly", "monthly"]);
        named.filter_map(|(count, kind)| Some((count.filter(|it| *it > 0)?, kind)))
    }
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Changed {
    /// The VMs that are now protected, or no longer.
    pub replicas: Vec<ReplicaInfo>,
    /// What the operator should know about them.
    #[serde(default)]
    pub warnings: Vec<Problem>,
    /// Their disks that no recovery point holds, and that may fail with their site. Each has a warning.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub disks_at_risk: Vec<super::at_risk::AtRiskInfo>,
    /// Why others were not changed.
    pub failures: Vec<Problem>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Replicas {
    pub replicas: Vec<ReplicaInfo>,
    /// Hosts that were not asked or did not answer, so the list may be incomplete.
    pub unreachable: Vec<String>,
    /// The ids of the VMs for which the operator has run `unprotect`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unprotected: Vec<String>,
    /// The hosts that protect each of their VMs by themselves.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub protecting: Vec<String>,
    /// The hosts that run release 0.3.0.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub older_hosts: Vec<String>,
}

/// One protected VM, or a replica whose source did not report it.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct ReplicaInfo {
    pub id: String,
    pub name: String,
    /// The host that has the VM, or had it at the last round.
    pub host: String,
    pub replica_host: String,
    pub every_s: u64,
    pub state: ReplicaState,
    /// The age of the replica's data; null until there is a recovery point.
    pub age_s: Option<u64>,
    /// Whether the recovery point is older than two intervals and a minute. Without one: whether the first round
    /// has failed.
    pub overdue: bool,
    /// Whether the VM, or one of its disks, is gone from its host.
    #[serde(default)]
    pub source_missing: bool,
    /// Whether the guest agent had frozen the file systems for the recovery point.
    pub quiesced: bool,
    /// An estimate of the bytes that have changed since, or that the first round has still to go through.
    pub pending_bytes: Option<u64>,
    /// Whether the round that the last `protect` asked for is still to complete.
    pub requested: bool,
    /// The last complete round.
    pub last_round: Option<RoundInfo>,
    /// Why the last round failed, or what is wrong with the replica. A `protect` request clears it.
    pub problem: Option<Problem>,
    #[serde(default)]
    pub keep: Keep,
    #[serde(default)]
    pub together: bool,
    /// The recovery points on its host; null if that has not said.
    pub points: Option<usize>,
    /// The time since a test recovery last passed.
    pub test_age_s: Option<u64>,
    /// The last test in which a copy was booted, whatever its outcome.
    pub last_test: Option<LastTest>,
    #[serde(default)]
    pub has_test_copy: bool,
    /// An estimate of the time that `pending_bytes` take, during a first copy or another long round.
    pub time_left_s: Option<u64>,
    /// The time since the replica was last verified in full.
    pub verified_age_s: Option<u64>,
    /// Whether the operator has stopped its rounds.
    #[serde(default)]
    pub paused: bool,
    /// The targets of the disks that are left out.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub excluded_disks: Vec<String>,
    /// Whether the replica's host refuses the definition of the latest point. `problem` says why.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub unbootable: bool,
    /// What would be different in a recovery, and why.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
    /// Whether its host has shut down in order, and the recovery point has all that the guest wrote.
    #[serde(default, rename = "final", skip_serializing_if = "std::ops::Not::not")]
    pub is_final: bool,
    /// The duration of a backup job of the last day that has held up other work on the VM for over 10 s.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub long_job_s: Option<u64>,
    /// Where `every_s` and each count of `keep` come from. Empty if the VM's host has not said.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub origins: BTreeMap<ProtectKey, ValueOrigin>,
}

impl ReplicaInfo {
    /// The interval in seconds, or a count.
    pub fn value(&self, key: ProtectKey) -> u64 {
        let count = match key {
            ProtectKey::Every => return self.every_s,
            ProtectKey::KeepRecent => self.keep.recent,
            ProtectKey::KeepHourly => self.keep.hourly,
            ProtectKey::KeepDaily => self.keep.daily,
            ProtectKey::KeepWeekly => self.keep.weekly,
            ProtectKey::KeepMonthly => self.keep.monthly,
        };
        count.unwrap_or(0).into()
    }
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ReplicaState {
    /// The next round is not due yet.
    #[default]
    Idle,
    /// A round is due, and waits for its turn, a retry, the replica's host or the end of an evacuation.
    Waiting,
    Replicating,
    /// The VM's host was not asked, is unreachable, or no longer protects it.
    Detached,
}

#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
pub struct RoundInfo {
    /// Disk data that differed and was sent, before compression.
    pub sent_bytes: u64,
    pub duration_ms: u64,
    /// Whether some disk was compared in full, because no dirty bitmap could be trusted or `verify` was set.
    pub compared: bool,
    /// Only after `verify`: bytes that differed although no write to them was known. They were repaired.
    pub repaired_bytes: Option<u64>,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Recover {
    /// The lost sites or hosts. With `replace`, the default is the hosts of the VMs.
    pub from: Vec<String>,
    /// Sites or hosts that may start VMs. Default: all reachable hosts.
    pub to: Vec<String>,
    /// Names or UUIDs. Default: all VMs that the lost hosts had.
    pub vms: Vec<String>,
    /// The operator's confirmation. Without it nothing is changed, and the answer is a plan.
    pub source_is_off: bool,
    /// Unreachable sites or hosts. Confirmed: the VMs do not run there, and are not recovered or unfenced there.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub without: Vec<String>,
    /// Confirmed: the VMs will not be started on their lost hosts, even if those would not hold them.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub not_held: bool,
    /// Unix time. Chooses each VM's newest recovery point that is no later.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub at_ms: Option<u64>,
    /// Stops and undefines the named VMs on their hosts, which must be reachable. `source_is_off` then confirms that.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub replace: bool,
    /// The same as `not_held`, for the VMs with these UUIDs.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub not_held_vms: Vec<String>,
    /// The plan precedes a question. The caller's access is checked as for the recovery, and what the operator could
    /// confirm is listed as [`Needs`] instead of blocking VMs.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub for_question: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub launch: Option<Launch>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Recoveries {
    /// The hosts that `from` stands for.
    pub lost_hosts: Vec<String>,
    /// In the order of recovery.
    pub vms: Vec<RecoveryInfo>,
    /// The ID of the operation that recovers them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub operation: Option<String>,
    /// Only in a plan for a question.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub needs: Option<Needs>,
    /// Whether the hosts are only assumed to be lost.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub forecast: bool,
}

/// What the operator must confirm for the planned VMs, beyond the request.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Needs {
    /// All unreachable members.
    pub silent: BTreeSet<String>,
    /// See [`Recover::without`].
    pub without: BTreeSet<String>,
    /// By the UUID of a VM, a host that could start it after a boot without asking.
    pub not_held: BTreeMap<String, String>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct RecoveryInfo {
    pub id: String,
    pub name: String,
    pub from: String,
    pub to: Option<String>,
    pub priority: u8,
    /// The age of the recovery point that its disks come from. Null if they are all on shared storage, or blocked.
    pub data_age_s: Option<u64>,
    pub quiesced: bool,
    /// False for a VM that was shut off: it is only defined.
    pub starts: bool,
    pub outcome: RecoveryOutcome,
    /// Why it is `elsewhere`, `blocked` or `failed`.
    pub reasons: Vec<Problem>,
    /// Null without a readiness check.
    pub service: Option<ServiceInfo>,
    pub warnings: Vec<Problem>,
    /// Only in a forecast: the ids of the VMs that it waits for.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub after: Vec<String>,
    /// The host of its replica, if that is first copied to `to`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub copied_from: Option<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RecoveryOutcome {
    /// It would be recovered.
    Planned,
    Recovered,
    /// A reachable host has it, so there is nothing to recover. A VM that was asked for by name is `blocked` instead.
    Elsewhere,
    Blocked,
    Failed,
}

impl ReplicaInfo {
    /// The age above which a recovery point is overdue: two intervals, and a minute against false alarms.
    pub fn overdue_after_s(every_s: u64) -> u64 {
        every_s.saturating_mul(2).saturating_add(60)
    }
}
