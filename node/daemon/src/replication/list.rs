//! Joins what sources and replica hosts report into one list.

use std::{collections::BTreeMap, time::Duration};

use futures::future::join_all;
use lifeboat_hypervisor::{
    inheritance::{Key, Source},
    replicas::{Replica, Terms},
};
use lifeboat_protocol::codes::Code;

use crate::{
    api::replicas::{
        Keep, Origin, ProtectKey, ReplicaInfo, ReplicaState, Replicas, RoundInfo, ValueOrigin,
    },
    drivers::{
        requests::{Client, RequestError},
        standby::{
            Report, Request, Status, ask,
            snapshot::{self, Snapshot},
        },
    },
    legible, problem,
    problem::Problem,
};

const LISTED_WITHIN: Duration = Duration::from_secs(3);

/// By host.
pub(crate) type Reports = BTreeMap<String, Report>;

pub(crate) async fn replicas(client: &Client, seen: &Snapshot, local: bool) -> Replicas {
    let asked =
        seen.reachable().map(|host| host.name.as_str()).filter(|it| !local || *it == seen.me);
    let reports = reports(client, asked, LISTED_WITHIN).await;
    let silent = seen.hosts.iter().filter(|host| {
        !reports.contains_key(&host.name) && !seen.switched_off.contains(&host.name)
    });
    let silent =
        silent.filter(|host| !local || host.name == seen.me || !snapshot::is_reachable(host));
    Replicas {
        replicas: join(&reports),
        unreachable: silent.map(|host| host.name.clone()).collect(),
        unprotected: reports
            .values()
            .flat_map(|it| &it.unprotected)
            .map(ToString::to_string)
            .collect(),
        protecting: reports.iter().filter(|it| it.1.protects_all).map(|it| it.0.clone()).collect(),
        older_hosts: reports
            .iter()
            .filter(|(_, it)| it.knows_all_terms && it.rule.is_none())
            .map(|(host, _)| host.clone())
            .collect(),
    }
}

/// A host without replication reports nothing. One that does not answer is left out.
pub(crate) async fn reports(
    client: &Client,
    hosts: impl Iterator<Item = &str>,
    within: Duration,
) -> Reports {
    let answers = hosts.map(|host| async move {
        let report = match ask(client, host, Request::Report, within).await {
            Err(RequestError::Unsupported(_)) => Report::default(),
            answer => answer.ok()?,
        };
        Some((host.to_owned(), report))
    });
    join_all(answers).await.into_iter().flatten().collect()
}

pub(crate) fn join(reports: &Reports) -> Vec<ReplicaInfo> {
    let sources =
        reports.iter().flat_map(|(host, it)| it.protected.iter().map(move |it| (host, it)));
    let mut all: Vec<ReplicaInfo> =
        sources.filter_map(|(host, it)| of_source(host, it, reports)).collect();
    for (host, replica) in
        reports.iter().flat_map(|(host, it)| it.replicas.iter().map(move |it| (host, it)))
    {
        let id = replica.vm.to_string();
        if !all.iter().any(|known| known.id == id && known.replica_host == *host) {
            all.push(detached(host, replica));
        }
    }
    for one in &mut all {
        let holding =
            one.id.parse().ok().and_then(|vm| reports.get(&one.replica_host)?.holding(vm));
        (one.points, one.has_test_copy) =
            (holding.map(|it| it.points), holding.is_some_and(|it| it.copy_bytes.is_some()));
        let report = reports.get(&one.replica_host);
        one.is_final =
            report.zip(one.id.parse().ok()).is_some_and(|(it, vm)| it.finals.contains(&vm));
        one.overdue &= !one.is_final;
        one.test_age_s = holding.and_then(|it| Some(it.test_age_ms? / 1000));
        one.last_test = one
            .id
            .parse()
            .ok()
            .and_then(|vm| reports.get(&one.replica_host)?.tests.get(&vm).cloned());
    }
    all.sort_by(|one, other| (&one.host, &one.name).cmp(&(&other.host, &other.name)));
    all
}

/// `None` for a VM that is no longer protected.
pub(crate) fn of_source(host: &str, status: &Status, reports: &Reports) -> Option<ReplicaInfo> {
    let (protected, terms) = (&status.protected, status.protected.terms.as_ref()?);
    let held =
        reports.get(&terms.host).map(|it| it.replicas.iter().find(|it| it.vm == protected.vm));
    // The replica's host knows best.
    let age_s = held.map_or(status.age_ms, |it| it?.age_ms).map(|age| age / 1000);
    // That host has answered since, and the next round will show whether anything is still wrong.
    let is_retried = held.is_some() && (status.is_due || status.is_running);
    let problem = status
        .problem
        .as_ref()
        .filter(|it| !(is_retried && it.code == Code::HostUnreachable))
        .map(Problem::legible)
        .or_else(|| obstacle(held.flatten()?).filter(|_| !status.is_requested));
    Some(ReplicaInfo {
        id: protected.vm.to_string(),
        name: legible::name(&protected.name),
        host: host.into(),
        replica_host: legible::name(&terms.host),
        every_s: terms.every_s,
        state: match (status.is_running, status.is_due) {
            (true, _) => ReplicaState::Replicating,
            (false, true) => ReplicaState::Waiting,
            (false, false) => ReplicaState::Idle,
        },
        age_s,
        overdue: age_s.map_or(problem.is_some(), |age| is_overdue(age, terms.every_s)),
        quiesced: protected.last.is_some_and(|last| last.quiesced),
        source_missing: protected.is_missing,
        pending_bytes: protected.pending_bytes,
        time_left_s: status.time_left_ms.map(|ms| ms.div_ceil(1000)),
        verified_age_s: status.verified_age_ms.map(|ms| ms / 1000),
        long_job_s: status.long_job_ms.map(|ms| ms.div_ceil(1000)),
        requested: status.is_requested,
        last_round: protected.last.map(|last| RoundInfo {
            sent_bytes: last.sent_bytes,
            duration_ms: last.duration_ms,
            compared: last.compared,
            repaired_bytes: last.repaired_bytes,
        }),
        problem,
        keep: Keep {
            recent: Some(terms.retention.recent),
            hourly: Some(terms.retention.hourly),
            daily: Some(terms.retention.daily),
            space_bytes: terms.retention.space_bytes,
            weekly: Some(terms.retention.weekly),
            monthly: Some(terms.retention.monthly),
        },
        paused: terms.is_paused,
        excluded_disks: terms.excluded.iter().map(|it| legible::name(it)).collect(),
        unbootable: held.flatten().and_then(refusal).is_some(),
        warnings: held.flatten().map(warnings).unwrap_or_default(),
        together: !terms.together.is_empty(),
        origins: origins(host, terms),
        ..ReplicaInfo::default()
    })
}

/// Each value that can follow `[protect]`, as the control socket and the driver name it.
pub(super) fn keys() -> impl Iterator<Item = (ProtectKey, Key)> {
    ProtectKey::ALL.into_iter().map(|it| it.0).zip(Key::ALL)
}

fn origins(host: &str, terms: &Terms) -> BTreeMap<ProtectKey, ValueOrigin> {
    let origin = |source: Source| ValueOrigin {
        brought_from: source.host().filter(|it| *it != host).map(legible::name),
        origin: match source {
            Source::Vm => Origin::Vm,
            Source::File(_) => Origin::File,
            Source::Site(_) => Origin::Site,
            Source::Cluster(_) => Origin::Cluster,
            _ => Origin::Default,
        },
    };
    keys().map(|(name, key)| (name, origin(terms.source(key)))).collect()
}

fn detached(host: &str, replica: &Replica) -> ReplicaInfo {
    let age_s = replica.age_ms.map(|age| age / 1000);
    ReplicaInfo {
        id: replica.vm.to_string(),
        name: legible::name(&replica.name),
        host: legible::name(&replica.source),
        replica_host: host.into(),
        every_s: replica.every_s,
        state: ReplicaState::Detached,
        age_s,
        overdue: age_s.is_some_and(|age| is_overdue(age, replica.every_s)),
        quiesced: replica.quiesced,
        problem: obstacle(replica),
        unbootable: refusal(replica).is_some(),
        warnings: warnings(replica),
        ..ReplicaInfo::default()
    }
}

fn warnings(replica: &Replica) -> Vec<String> {
    replica
        .findings
        .iter()
        .filter(|it| !it.blocks)
        .map(|it| legible::name(&it.to_string()))
        .collect()
}

/// What would keep the VM from being recovered.
fn obstacle(replica: &Replica) -> Option<Problem> {
    damage(replica).or_else(|| refusal(replica))
}

fn refusal(replica: &Replica) -> Option<Problem> {
    let finding = replica.findings.iter().find(|it| it.blocks)?;
    let why = legible::name(&format!("{}; {}", finding.problem, finding.fix));
    Some(problem!(RecoveryFailed, "its data is replicated, but {why}"))
}

fn damage(replica: &Replica) -> Option<Problem> {
    let what = legible::name(replica.damage.as_ref()?);
    Some(problem!(
        ReplicaDamaged,
        "{what}, so there is no recovery point; `lifeboat protect` repairs a changed disk now"
    ))
}

fn is_overdue(age_s: u64, every_s: u64) -> bool {
    age_s > ReplicaInfo::overdue_after_s(every_s)
}
