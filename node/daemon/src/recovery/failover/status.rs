//! Says whether each VM's failover is armed. Only the hosts that could recover a VM know that, so all are asked.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use futures::future::join_all;
use lifeboat_protocol::{
    Node, NodeId, VmId,
    failover::{Obstacle, Stage, View},
    leases::OptIn,
    ownership::Progress,
};
use serde::{Deserialize, Serialize};

use super::{super::Recovery, Lost, blocked};
use crate::{
    api::failover::{FailoverHost, FailoverRequest, FailoverVm, Failovers, State},
    drivers::{
        failover::Topic,
        lock,
        requests::Client,
        standby::{Request, WORK_WITHIN, ask, snapshot::Snapshot},
    },
    problem,
    problem::Problem,
};

const LISTED_WITHIN: Duration = Duration::from_secs(3);
const NO_OWNER: &str =
    "no host has it at the moment; only if it was deleted, run `lifeboat failover disable` for it";

/// The response to [`Request::Failover`].
#[derive(Serialize, Deserialize)]
pub(super) struct Report {
    pub(super) host: FailoverHost,
    vms: Vec<FailoverVm>,
}

fn unarmed(why: impl std::fmt::Display) -> (State, Option<Problem>) {
    (State::Unarmed, Some(problem!(FailoverUnarmed, "its failover is not armed: {why}")))
}

/// For a VM that no host has reported on. Such a host may be beyond a cut, and recovering the VM right now.
fn unconfirmed(node: &Node, failover: &View, choice: &OptIn) -> (State, Option<Problem>) {
    let hosts =
        Vec::from_iter(failover.takers.iter().map(|it| node.directory().name(*it))).join(", ");
    if hosts.is_empty() {
        return unarmed("no other host could recover it; see `lifeboat replicas`");
    }
    let may_be_leased = match failover.owner == Some(node.id()) {
        true => node.lease_report().promises.iter().any(|it| it.vm == failover.vm),
        false => choice.uses_leases && !choice.reports_only,
    };
    let warning = match may_be_leased {
        true => ", and may recover it unattended if only the links are down",
        false => "",
    };
    let problem = problem!(
        FailoverUnarmed,
        "its failover cannot be confirmed: its recovering host ({hosts}) does not answer{warning}; run `lifeboat \
         failover` there, or check its daemon and the link to it"
    );
    (State::Unarmed, Some(problem))
}

fn describe(node: &Node, failover: &View) -> FailoverVm {
    let (vm, choice) = (failover.vm, &node.failover_settings().vms[&failover.vm]);
    let view = node.owner_view(vm);
    let host = view.as_ref().and_then(|it| Some(it.owners.first()?.0.clone()));
    let is_being_defined =
        matches!(node.recovery_progress(vm), Progress::Waiting | Progress::Define);
    let (state, problem) = match node.failover_settings().is_paused {
        true => (State::Paused, None),
        false if host.is_none() && is_being_defined => (State::Recovering, None),
        false if host.is_none() => unarmed(NO_OWNER),
        false => unconfirmed(node, failover, choice),
    };
    FailoverVm {
        id: vm.to_string(),
        name: view.as_ref().map_or_else(|| vm.to_string(), |it| it.name.clone()),
        host,
        to: None,
        max_data_loss_s: choice.max_data_loss.as_secs(),
        fence_only: !choice.uses_leases,
        report_only: choice.reports_only,
        state,
        problem,
    }
}

/// Puts the protocol's stage into words. For a lost VM, it adds how far this host has got.
fn state(vm: &FailoverVm, stage: Stage, lost: Option<&Lost>) -> (State, Option<Problem>) {
    let waits = |why: &dyn std::fmt::Display| {
        (State::Blocked, Some(blocked(vm.host.as_deref().unwrap_or_default(), why)))
    };
    let works = |why: Option<String>| (State::Recovering, why.map(Problem::other));
    let (refusal, fencing) = lost.map(|it| (it.refusal(), it.fencing.as_ref())).unwrap_or_default();
    match stage {
        Stage::Watching(Some(Obstacle::Paused)) | Stage::Lost(Some(Obstacle::Paused)) => {
            (State::Paused, None)
        }
        _ if vm.host.is_none() => unarmed(NO_OWNER),
        Stage::Watching(Some(why)) => unarmed(why),
        Stage::Watching(None) if vm.report_only => (State::Reporting, None),
        Stage::Watching(None) => (State::Armed, None),
        // The first plan can fail because a further host is lost, and still counts as reachable.
        _ if let Some(why) = refusal.filter(|_| lost.is_some_and(|it| it.refusals < 2)) => {
            works(Some(why.to_owned()))
        }
        _ if let Some(why) = refusal => waits(&why),
        // A single failure may only mean that another host was faster.
        _ if let Some((2.., why)) = lost.and_then(|it| it.unstarted.as_ref()) => waits(why),
        Stage::Lost(Some(why @ Obstacle::Waiting(_))) => works(Some(why.to_string())),
        Stage::Lost(Some(why)) if let Some(Err(failure)) = fencing => {
            waits(&format_args!("{why}; {failure}"))
        }
        Stage::Lost(Some(_)) if fencing.is_some() => works(None),
        Stage::Lost(Some(Obstacle::NoPromise(host))) => waits(&format_args!(
            "{host} was not bound to a lease for it, as after a time without an armed failover, so it may still run there"
        )),
        Stage::Lost(Some(why)) => waits(&why),
        _ => works(None),
    }
}

/// The VMs that no other host would recover in place of this one, and those of its own that no reachable host could.
pub(super) async fn own_vms(recovery: &Recovery) -> Vec<(VmId, FailoverVm)> {
    let reachable = BTreeSet::from_iter(recovery.local.reachable().iter().map(|it| NodeId::of(it)));
    let list = move |node: &Node, now| {
        let own = node.failover_views(now).into_iter().filter(|it| match &it.stage {
            Some(Stage::Watching(why) | Stage::Lost(why)) => {
                !matches!(why, Some(Obstacle::Elsewhere(_)))
            }
            Some(_) => true,
            None => it.owner == Some(node.id()) && it.takers.is_disjoint(&reachable),
        });
        Vec::from_iter(own.map(|it| {
            let mut vm = describe(node, &it);
            vm.to = it.stage.as_ref().map(|_| node.directory().name(node.id()));
            (it.vm, vm, it.stage)
        }))
    };
    let all = recovery.local.decider.read(list).await;
    let losses = lock(&recovery.losses.0);
    let described = all.into_iter().map(|(id, mut vm, stage)| {
        if let Some(stage) = stage {
            (vm.state, vm.problem) = state(&vm, stage, losses.get(&id));
        }
        (id, vm)
    });
    described.collect()
}

impl Recovery {
    pub(crate) async fn failover_report(&self, tests_agents: bool) -> impl Serialize {
        own_report(self, tests_agents).await
    }
}

async fn own_report(recovery: &Recovery, tests_agents: bool) -> Report {
    let (driver, setup) = (recovery.failover(), recovery.failover().setup());
    let (name, site) = (setup.config.name.clone(), setup.config.own_node().site.clone());
    if tests_agents {
        driver.test_agents(&recovery.local.reachable()).await;
    }
    let mut problems = driver.problems();
    let works = |host: &&String| !problems.contains_key(&Topic::Agent((*host).clone()));
    let fences = setup.failover.fences.keys().filter(works).cloned().collect();
    problems.retain(|topic, _| !matches!(topic, Topic::Unarmed | Topic::Blocked | Topic::Guard));
    let (mut problems, obstacle) = (Vec::from_iter(problems.into_values()), driver.obstacle());
    let unavailable = obstacle.as_ref().filter(|_| setup.failover.arbiter.is_some());
    problems.extend(
        unavailable.map(|why| problem!(WatchdogUnavailable, "{name} cannot hold leases: {why}")),
    );
    let leased = |node: &Node, _| {
        Vec::from_iter(node.lease_report().promises.iter().map(|it| it.vm.to_string()))
    };
    let mut leased_vms = recovery.local.decider.read(leased).await;
    leased_vms.dedup();
    let watchdog = obstacle.is_none().then(|| setup.failover.watchdog.to_string());
    let host = FailoverHost { name, site, watchdog, leased_vms, fences, problems };
    Report { host, vms: own_vms(recovery).await.into_iter().map(|(_, it)| it).collect() }
}

/// Those of the hosts that answer.
pub(super) async fn reports(client: &Client, seen: &Snapshot, tests_agents: bool) -> Vec<Report> {
    let within = if tests_agents { WORK_WITHIN } else { LISTED_WITHIN };
    let reports = seen
        .reachable()
        .map(|it| ask::<Report>(client, &it.name, Request::Failover { tests_agents }, within));
    join_all(reports).await.into_iter().flatten().collect()
}

pub(crate) async fn answer(
    recovery: &Recovery,
    client: &Client,
    seen: &Snapshot,
    FailoverRequest::Failover { tests_agents, always }: FailoverRequest,
) -> Failovers {
    let failover = recovery.failover().setup().failover;
    let list = |node: &Node, now| {
        Vec::from_iter(node.failover_views(now).iter().map(|it| describe(node, it)))
    };
    let mut all = Failovers {
        arbiter: failover.arbiter.map(|it| it.address.to_string()),
        paused: failover.settings.is_paused,
        lease_s: failover.settings.lease.as_secs(),
        vms: recovery.local.decider.read(list).await,
        ..Failovers::default()
    };
    if all.vms.is_empty() && !always && !tests_agents {
        return all;
    }
    let (hosts, vms): (Vec<_>, Vec<_>) =
        reports(client, seen, tests_agents).await.into_iter().map(|it| (it.host, it.vms)).unzip();
    let names = seen.hosts.iter().map(|it| it.name.clone());
    all.unreachable = names.filter(|name| hosts.iter().all(|it| it.name != *name)).collect();
    let site_of = |host: &Option<String>| Some(&seen.host(host.as_ref()?)?.site);
    let rank = |it: &FailoverVm| (it.state, site_of(&it.to) == site_of(&it.host));
    let mut best = BTreeMap::<String, FailoverVm>::new();
    for vm in vms.into_iter().flatten() {
        if best.get(&vm.id).is_none_or(|it| rank(&vm) < rank(it)) {
            best.insert(vm.id.clone(), vm);
        }
    }
    for vm in &mut all.vms {
        // A host that has yet to learn of a change reports on the earlier choice.
        let is_current =
            |it: &FailoverVm| (it.fence_only, it.report_only) == (vm.fence_only, vm.report_only);
        if let Some(it) = best.remove(&vm.id).filter(|it| !all.paused && is_current(it)) {
            (vm.state, vm.problem, vm.to) = (it.state, it.problem, it.to);
        }
    }
    all.vms.sort_by(|one, other| one.name.cmp(&other.name));
    Failovers { hosts, ..all }
}
