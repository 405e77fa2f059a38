//! Recovers the opted-in VMs of lost hosts, and says what it does and why.
//!
//! Each host that could recover a VM plans that recovery, and declares its intent if it is the target. The first whose
//! evidence is complete starts one operation for all lost VMs, so that they boot in order. Each target checks its own
//! evidence again.

mod fence_agents;
mod forecast;
mod plan;
mod status;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex},
    time::Duration,
};

use lifeboat_protocol::{
    Node, NodeId, VmId,
    failover::{Obstacle, Plan, Stage, View},
    output::NoticeKind,
};
use tokio::time::{Instant, sleep};

pub(crate) use self::status::answer;
use self::{fence_agents::FenceAgents, forecast::Forecast, plan::Loss};
use super::{Recovery, recover};
use crate::{
    api::{answer::Refusal, failover::State},
    drivers::{
        failover::Topic, hypervisor::convert, lock, requests::Client, standby::snapshot::Snapshot,
    },
    legible, problem,
    problem::Problem,
};

const EVERY: Duration = Duration::from_millis(250);
const CALM_EVERY: Duration = Duration::from_secs(1);
/// Well within the life of an intent.
const PLANNED_EVERY: Duration = Duration::from_secs(5);
/// How long each host waits for those before it by name to start the operation.
const TURN: Duration = Duration::from_secs(2);
const RETRIED_AFTER: Duration = Duration::from_secs(20);
const ATTEMPTS: u32 = 5;

/// What this host knows of a lost VM beyond its stage.
#[derive(Default)]
struct Lost {
    plan: Option<Plan>,
    /// How many plans in a row would not recover it.
    refusals: u32,
    /// `None` unless a host is being fenced. An error says why no agent has confirmed.
    fencing: Option<Result<(), String>>,
    /// How often in a row its operation could not be started, and the last reason.
    unstarted: Option<(u32, String)>,
    /// Whether "failover begins" was logged for an operation that has not started yet.
    is_announced: bool,
    ready_since: Option<Instant>,
    attempts: u32,
    attempted_at: Option<Instant>,
    told: BTreeSet<State>,
}

impl Lost {
    /// Why the last plan would not recover it.
    fn refusal(&self) -> Option<&str> {
        if let Some(Plan::Refused(why)) = &self.plan { Some(why) } else { None }
    }
}

#[derive(Default)]
pub(super) struct Losses(Mutex<BTreeMap<VmId, Lost>>);

struct Watch {
    recovery: Arc<Recovery>,
    client: Arc<Client>,
    agents: FenceAgents,
    forecast: Forecast,
    planned_at: Option<Instant>,
    unarmed_since: Option<Instant>,
}

pub(crate) async fn run(recovery: Arc<Recovery>, client: Arc<Client>) {
    let mut watch = Watch {
        recovery,
        client,
        agents: FenceAgents::default(),
        forecast: Forecast::default(),
        planned_at: None,
        unarmed_since: None,
    };
    loop {
        let is_calm = watch.review().await;
        watch.recovery.failover().until(|it| !it.settings.vms.is_empty()).await;
        sleep(if is_calm { CALM_EVERY } else { EVERY }).await;
    }
}

/// Whether its recovery is worth a plan.
fn is_due(view: &View) -> bool {
    !matches!(view.stage, None | Some(Stage::Watching(_) | Stage::Lost(Some(Obstacle::Paused))))
}

impl Watch {
    /// Returns whether no VM is lost.
    async fn review(&mut self) -> bool {
        let views = self.recovery.local.decider.read(|node, now| node.failover_views(now)).await;
        let due = BTreeSet::from_iter(views.iter().filter(|it| is_due(it)).map(|it| it.vm));
        lock(&self.recovery.losses.0).retain(|vm, _| due.contains(vm));
        let is_new = due.iter().any(|vm| !lock(&self.recovery.losses.0).contains_key(vm));
        if is_new
            || !due.is_empty() && self.planned_at.is_none_or(|at| at.elapsed() >= PLANNED_EVERY)
        {
            self.declare_intents(&views, &due).await;
            self.planned_at = Some(Instant::now());
        }
        let mut plans =
            self.forecast.review(&self.recovery, &self.client, &views, due.is_empty()).await;
        plans.extend(
            lock(&self.recovery.losses.0)
                .iter()
                .filter_map(|(vm, it)| Some((*vm, it.plan.clone()?))),
        );
        self.recovery.local.decider.set_failover_plans(plans).await;
        let fencing = self.agents.review(&self.recovery.local, &self.client).await;
        lock(&self.recovery.losses.0).values_mut().for_each(|it| it.fencing.clone_from(&fencing));
        self.act(&views).await;
        self.report().await;
        due.is_empty()
    }

    async fn snapshot(&self) -> Snapshot {
        self.recovery.local.decider.read(|node, _| Snapshot::of(node, true, Vec::new())).await
    }

    async fn declare_intents(&self, views: &[View], due: &BTreeSet<VmId>) {
        let (seen, decider) = (self.snapshot().await, &self.recovery.local.decider);
        let views = Vec::from_iter(views.iter().filter(|it| due.contains(&it.vm)));
        for (vm, mut plan) in plan::make(&self.client, decider, &seen, &views, Loss::Real).await {
            // Without an intent, the arbiter soon lets the owner have its lease again.
            if lock(&self.recovery.losses.0).get(&vm).is_some_and(|it| it.attempts >= ATTEMPTS) {
                plan = Plan::Refused("its recovery has failed several times".into());
            }
            if let Plan::Here(data_age) = plan {
                decider.intend_failover(vm, data_age).await;
            }
            let mut losses = lock(&self.recovery.losses.0);
            let lost = losses.entry(vm).or_default();
            lost.refusals = if matches!(plan, Plan::Refused(_)) { lost.refusals + 1 } else { 0 };
            lost.plan = Some(plan);
        }
    }

    async fn act(&self, views: &[View]) {
        let (driver, me) = (self.recovery.failover(), NodeId::of(&self.client.config().name));
        let setup = driver.setup();
        let name = |host: NodeId| {
            setup.config.nodes.iter().map(|it| &it.name).find(|it| NodeId::of(it) == host)
        };
        let acts =
            |it: &&View| setup.failover.settings.vms.get(&it.vm).is_some_and(|it| !it.reports_only);
        let hosts =
            BTreeSet::from_iter(views.iter().filter(|it| is_due(it)).flat_map(|it| &it.takers));
        let (mut starts, mut reasons) = (BTreeSet::new(), BTreeSet::new());
        for view in views {
            let mut losses = lock(&self.recovery.losses.0);
            let Some(lost) = losses.get_mut(&view.vm) else { continue };
            let Some(Stage::Ready(evidence)) = &view.stage else {
                (lost.ready_since, lost.unstarted, lost.is_announced) = (None, None, false);
                continue;
            };
            let earlier =
                hosts.iter().filter(|it| !evidence.contains_key(it) && name(***it) < name(me));
            let is_turn = lost.ready_since.get_or_insert_with(Instant::now).elapsed()
                >= TURN * earlier.count() as u32;
            let is_rested = lost.attempted_at.is_none_or(|at| at.elapsed() >= RETRIED_AFTER);
            if acts(&view)
                && is_turn
                && is_rested
                && lost.attempts < ATTEMPTS
                && lost.refusal().is_none()
            {
                lost.attempted_at = Some(Instant::now());
                starts.insert(view.vm);
                let reason = |(host, it): (&NodeId, &lifeboat_protocol::failover::Evidence)| {
                    Some(format!("{} is unreachable, and {}", name(*host)?, it.text()))
                };
                reasons.extend(evidence.iter().filter_map(reason));
            }
        }
        if starts.is_empty() {
            return;
        }
        let seen = self.snapshot().await;
        let is_lost = |it: &&View| seen.silent().any(|host| Some(NodeId::of(host)) == it.owner);
        let takers =
            plan::takers(&seen, &Vec::from_iter(views.iter().filter(acts).filter(is_lost)));
        let reasons = Vec::from_iter(reasons).join("; ");
        let announce = || {
            let mut is_new = false;
            for (_, lost) in
                lock(&self.recovery.losses.0).iter_mut().filter(|(vm, _)| starts.contains(vm))
            {
                is_new |= !std::mem::replace(&mut lost.is_announced, true);
            }
            if is_new {
                driver.notify(NoticeKind::Member, None, format!("failover begins: {reasons}"));
            }
        };
        let decider = &self.recovery.local.decider;
        let begun = recover::start_unattended(
            &self.recovery.operations,
            &self.client,
            decider,
            &seen,
            &takers,
            announce,
        );
        let begun = begun.await.map_err(|(Refusal::Wrong(why) | Refusal::NotNow(why))| why.text);
        for (vm, lost) in
            lock(&self.recovery.losses.0).iter_mut().filter(|(vm, _)| starts.contains(vm))
        {
            let failures = lost.unstarted.take().map_or(0, |(count, _)| count);
            lost.unstarted = begun.as_ref().err().map(|why| (failures + 1, why.clone()));
            match begun.as_ref().is_ok_and(|it| it.contains(&convert::hypervisor_id(*vm))) {
                true => (lost.attempts, lost.is_announced) = (lost.attempts + 1, false),
                false => lost.attempted_at = Instant::now().checked_sub(RETRIED_AFTER - TURN),
            }
        }
    }

    /// Keeps the problems of `status` true, and logs each new state of a lost VM.
    async fn report(&mut self) {
        let (driver, vms) = (self.recovery.failover(), status::own_vms(&self.recovery).await);
        let ready = |node: &Node, now| node.failover_views(now);
        let views = self.recovery.local.decider.read(ready).await;
        for (vm, it) in &vms {
            let is_ready =
                views.iter().any(|it| it.vm == *vm && matches!(it.stage, Some(Stage::Ready(_))));
            let (name, host) = (legible::name(&it.name), it.host.as_deref().unwrap_or("its host"));
            let event = match (&it.problem, it.report_only) {
                (Some(why), false) if it.state == State::Blocked => {
                    (NoticeKind::Alarm, why.about(name).into())
                }
                (Some(why), true) if it.state == State::Blocked => (
                    NoticeKind::Vm,
                    format!("report only: {name} would have waited for an operator: {}", why.text),
                ),
                (_, true) if is_ready => {
                    let fenced = if it.fence_only { "fenced, " } else { "" };
                    (
                        NoticeKind::Vm,
                        format!(
                            "report only: {host} would have been {fenced}declared lost, and {name} recovered here"
                        ),
                    )
                }
                _ => continue,
            };
            if lock(&self.recovery.losses.0)
                .get_mut(vm)
                .is_some_and(|lost| lost.told.insert(it.state))
            {
                driver.notify(event.0, Some(*vm), event.1);
            }
        }
        let first = |state: State| {
            let mut all =
                vms.iter().map(|(_, it)| it).filter(|it| it.state == state && !it.report_only);
            let (first, more) = (all.next()?, all.count());
            let more = if more > 0 { format!(" (and {more} more)") } else { String::new() };
            Some(first.problem.as_ref()?.about(format_args!("{}{more}", first.name)))
        };
        driver.show(Topic::Blocked, first(State::Blocked));
        let unarmed = first(State::Unarmed);
        self.unarmed_since =
            unarmed.as_ref().map(|_| self.unarmed_since.unwrap_or_else(Instant::now));
        // Each change of owner or of the replica's host disarms it for a moment. An unreachable host may stay so.
        let setup = driver.setup();
        let is_lasting =
            self.unarmed_since.is_some_and(|at| at.elapsed() >= setup.failover.settings.lease);
        let is_urgent = views.iter().any(|it| it.awaits_host);
        driver.show(Topic::Unarmed, unarmed.filter(|_| is_lasting || is_urgent));
    }
}

fn blocked(host: &str, why: impl std::fmt::Display) -> Problem {
    problem!(
        FailoverBlocked,
        "it is not recovered unattended: {why}; if {host} is off, run `lifeboat recover --from {host}`"
    )
}
