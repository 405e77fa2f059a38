//! Plans the recovery of opted-in VMs whose hosts still run, as if those were lost. The protocol decides from these
//! plans whether each VM is armed.

use std::{
    collections::{BTreeMap, BTreeSet},
    mem::discriminant,
    sync::Arc,
    time::Duration,
};

use futures::future::join_all;
use lifeboat_hypervisor::replicas::Replica;
use lifeboat_protocol::{
    Node, NodeId, VmId,
    failover::{Obstacle, Plan, Stage, View},
    time::milliseconds,
    vm::RunState,
};
use tokio::{task::JoinHandle, time::Instant};

use super::{super::Recovery, plan, status};
use crate::drivers::{
    background::joined, hypervisor::convert, requests::Client, standby::snapshot::Snapshot,
};

/// A pause lasts so many times as long as the plans before it. That doubles while nothing changes.
const SHORTEST_PAUSE: u32 = 1;
const LONGEST_PAUSE: u32 = 20;

/// What a VM's plan depends on, as far as that is cheap to watch.
#[derive(Clone, PartialEq)]
struct Basis {
    owner: Option<NodeId>,
    takers: BTreeSet<NodeId>,
    lost: BTreeSet<NodeId>,
    uses_leases: bool,
    reachable: BTreeSet<String>,
    /// Whether its guest runs, and whether the replica here has a recovery point that nothing blocks.
    runs: bool,
    has_point: bool,
}

struct Round {
    bases: BTreeMap<VmId, Basis>,
    plans: BTreeMap<VmId, Plan>,
    began: Instant,
    took: Duration,
    pause: u32,
}

#[derive(Default)]
pub(super) struct Forecast {
    last: Option<Round>,
    next: Option<JoinHandle<Round>>,
}

impl Forecast {
    /// The current plans of the VMs that are not lost. `may_plan`: whether it may begin new ones.
    pub(super) async fn review(
        &mut self,
        recovery: &Arc<Recovery>,
        client: &Arc<Client>,
        views: &[View],
        may_plan: bool,
    ) -> BTreeMap<VmId, Plan> {
        if let Some(task) = self.next.take_if(|it| it.is_finished()) {
            self.last = joined(task.await).map(|it| it.after(self.last.as_ref()));
        }
        let is_watched = |it: &&View| matches!(&it.stage, Some(Stage::Watching(why)) if *why != Some(Obstacle::Paused));
        let views = Vec::from_iter(views.iter().filter(is_watched).cloned());
        if views.is_empty() {
            return BTreeMap::new();
        }
        let replicas = match recovery.local.driver().replicas().await {
            Ok(all) => BTreeMap::from_iter(all.into_iter().map(|it| (convert::vm_id(it.vm), it))),
            Err(why) => {
                let refused = Plan::Refused(format!("its replica cannot be checked: {why}"));
                return views.iter().map(|it| (it.vm, refused.clone())).collect();
            }
        };
        let bases = bases(recovery, &views, &replicas).await;
        let lease = recovery.failover().setup().failover.settings.lease;
        if may_plan
            && self.next.is_none()
            && self.last.as_ref().is_none_or(|it| it.is_due(&bases, lease))
        {
            let round = Round::make(Arc::clone(recovery), Arc::clone(client), views, bases.clone());
            self.next = Some(tokio::spawn(round));
        }
        self.last.as_ref().map(|it| it.current(&bases, &replicas)).unwrap_or_default()
    }
}

async fn bases(
    recovery: &Recovery,
    views: &[View],
    replicas: &BTreeMap<VmId, Replica>,
) -> BTreeMap<VmId, Basis> {
    let running = |node: &Node, now| {
        let all = node.vms_view(now).into_iter().map(|it| it.vm.vm);
        BTreeSet::from_iter(all.filter(|it| it.state != RunState::ShutOff).map(|it| it.id))
    };
    let (running, reachable) =
        (recovery.local.decider.read(running).await, recovery.local.reachable());
    let settings = &recovery.failover().setup().failover.settings;
    let is_usable = |it: &Replica| it.age_ms.is_some() && it.findings.iter().all(|it| !it.blocks);
    let basis = |view: &View| Basis {
        owner: view.owner,
        takers: view.takers.clone(),
        lost: view.assumed_lost.clone(),
        uses_leases: settings.vms.get(&view.vm).is_some_and(|it| it.uses_leases),
        reachable: reachable.clone(),
        runs: running.contains(&view.vm),
        has_point: replicas.get(&view.vm).is_some_and(is_usable),
    };
    views.iter().map(|it| (it.vm, basis(it))).collect()
}

impl Round {
    async fn make(
        recovery: Arc<Recovery>,
        client: Arc<Client>,
        views: Vec<View>,
        bases: BTreeMap<VmId, Basis>,
    ) -> Self {
        let (began, decider) = (Instant::now(), &recovery.local.decider);
        let seen = decider.read(|node, _| Snapshot::of(node, true, Vec::new())).await;
        if bases.values().any(|it| !it.uses_leases) {
            decider.set_fence_agents(fence_agents(&recovery, &client, &seen).await).await;
        }
        let mut plans = BTreeMap::new();
        for lost in BTreeSet::from_iter(views.iter().map(|it| &it.assumed_lost)) {
            let names = seen.hosts.iter().filter(|it| lost.contains(&it.id)).map(|it| &*it.name);
            let views = Vec::from_iter(views.iter().filter(|it| it.assumed_lost == *lost));
            let after = seen.without(&names.collect());
            plans.extend(plan::make(&client, decider, &after, &views, plan::Loss::Assumed).await);
        }
        Self { bases, plans, began, took: began.elapsed(), pause: SHORTEST_PAUSE }
    }

    fn after(self, last: Option<&Self>) -> Self {
        let kinds = |it: &Self| Vec::from_iter(it.plans.values().map(discriminant));
        let last = last.filter(|it| it.bases == self.bases && kinds(it) == kinds(&self));
        Self { pause: last.map_or(SHORTEST_PAUSE, |it| LONGEST_PAUSE.min(2 * it.pause)), ..self }
    }

    fn is_due(&self, bases: &BTreeMap<VmId, Basis>, lease: Duration) -> bool {
        let is_refused = self.plans.values().any(|it| matches!(it, Plan::Refused(_)));
        let pause = match self.bases == *bases {
            true => (self.took * self.pause).max(lease / if is_refused { 10 } else { 3 }),
            false => self.took * SHORTEST_PAUSE,
        };
        self.began.elapsed() >= self.took + pause
    }

    /// Its plans for the VMs that still have the same owner, with the present age of their data.
    fn current(
        &self,
        bases: &BTreeMap<VmId, Basis>,
        replicas: &BTreeMap<VmId, Replica>,
    ) -> BTreeMap<VmId, Plan> {
        let owner = |all: &BTreeMap<VmId, Basis>, vm| all.get(vm).map(|it| it.owner);
        let plans = self.plans.iter().filter(|(vm, _)| owner(bases, vm) == owner(&self.bases, vm));
        let aged = |(vm, plan): (&VmId, &Plan)| match plan {
            Plan::Here(Some(age)) => {
                let planned_ms = milliseconds(*age + self.began.elapsed());
                let age_ms = replicas.get(vm).and_then(|it| it.age_ms).unwrap_or(planned_ms);
                (*vm, Plan::Here(Some(Duration::from_millis(age_ms))))
            }
            _ => (*vm, plan.clone()),
        };
        plans.map(aged).collect()
    }
}

/// For each host, those whose agent for it works. None powers off an unreachable host whose kernel answers.
async fn fence_agents(
    recovery: &Recovery,
    client: &Client,
    seen: &Snapshot,
) -> BTreeMap<NodeId, BTreeSet<NodeId>> {
    let answers = async |host| (host, recovery.failover().has_kernel(host).await);
    let (reports, kernels) = tokio::join!(
        status::reports(client, seen, false),
        join_all(seen.silent().map(|it| answers(it.as_str())))
    );
    let mut all = BTreeMap::<NodeId, BTreeSet<NodeId>>::new();
    for by in reports.iter().map(|it| &it.host) {
        for host in by.fences.iter().filter(|it| !kernels.contains(&(it.as_str(), true))) {
            all.entry(NodeId::of(host)).or_default().insert(NodeId::of(&by.name));
        }
    }
    all
}
