//! Answers whether each VM would survive, from the planners of `evacuate` and `recover`.
//!
//! Their checks involve every host and VM, so they run only on request, and are reused while the cluster stays as it is.
//!
//! Invariant: no check starts during an evacuation.

mod judge;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use futures::future::join_all;
use lifeboat_protocol::time::milliseconds;
use tokio::{
    sync::{Mutex, watch},
    time::{Instant, sleep_until, timeout_at},
};

use self::judge::Checked;
pub(super) use self::judge::Cluster;
use super::{
    client::{Client, View},
    context::Context,
};
use crate::api::compat;
use crate::api::{
    Request, Terms,
    answer::Refusal,
    checks::CheckRequest,
    failover::{FailoverRequest, Failovers},
    replicas::{Recover, ReplicaRequest},
    survival::{Survival, SurvivalRequest},
};

const REPEATED_AFTER: Duration = Duration::from_secs(20);
/// Checks that take long last four times as long as they took, so that the next ones end before that.
const EXPIRE_AFTER: Duration = Duration::from_secs(50);
/// Checks that nobody insists on are at least so far apart, and twice as far as they take.
const PAUSE: Duration = Duration::from_secs(2);
const LONGEST: Duration = Duration::from_secs(300);

struct Checks {
    began: Instant,
    ended: Instant,
    /// The [`Cluster::outline`] when they began.
    outline: u64,
    sites: BTreeMap<String, Checked>,
}

#[derive(Default)]
pub(super) struct Verdicts {
    last: watch::Sender<Option<Arc<Checks>>>,
    checking: Arc<Mutex<()>>,
}

pub(super) struct Question {
    pub(super) wait: Duration,
    pub(super) is_fresh: bool,
}

pub(super) async fn answer(
    context: Arc<Context>,
    SurvivalRequest::Survival { wait_ms, fresh }: SurvivalRequest,
) -> Result<Survival, Refusal> {
    let question = Question { wait: Duration::from_millis(wait_ms), is_fresh: fresh };
    verdict(&context, question).await.map_err(Refusal::not_now)
}

pub(super) async fn verdict(
    context: &Arc<Context>,
    question: Question,
) -> anyhow::Result<Survival> {
    let asked = Instant::now();
    let (view, daemon) = (context.daemon.view().await?, &context.daemon);
    if is_evacuating(&view) {
        return Ok(Survival { evacuating: true, ..Survival::default() });
    }
    let failovers = FailoverRequest::Failover { tests_agents: false, always: false };
    let (vms, replicas, Failovers { vms: failovers, .. }) = tokio::try_join!(
        daemon.ask(&Request::Vms),
        daemon.ask_within(&ReplicaRequest::Replicas { local: false }, LONGEST),
        daemon.ask_within(&failovers, LONGEST),
    )?;
    let cluster = Cluster { hosts: view.status.hosts, vms, replicas, failovers };
    Ok(of_cluster(context, &cluster, asked, question).await)
}

/// The verdict on a cluster that was listed since `asked`.
pub(super) async fn of_cluster(
    context: &Arc<Context>,
    cluster: &Cluster,
    asked: Instant,
    Question { wait, is_fresh }: Question,
) -> Survival {
    let (outline, mut results) = (cluster.outline(), context.verdicts.last.subscribe());
    let counts = |it: &Arc<Checks>| {
        it.outline == outline
            && it.ended.elapsed() < EXPIRE_AFTER.max((it.ended - it.began) * 4)
            && (!is_fresh || it.began >= asked)
    };
    let checks = loop {
        let last = results.borrow_and_update().clone().filter(counts);
        if last.as_ref().is_none_or(|it| it.ended.elapsed() > REPEATED_AFTER) {
            start(context, cluster, is_fresh);
        }
        if last.is_some() || timeout_at(asked + wait.min(LONGEST), results.changed()).await.is_err()
        {
            break last;
        }
    };
    let age_s = checks.as_ref().map_or(0, |it| milliseconds(it.began.elapsed()) / 1000);
    cluster.judge(checks.as_ref().map_or(&BTreeMap::new(), |it| &it.sites), age_s)
}

fn is_evacuating(view: &View) -> bool {
    view.status.evacuations.iter().any(|it| it.state == "active")
}

/// Does nothing while checks are under way.
fn start(context: &Arc<Context>, cluster: &Cluster, is_urgent: bool) {
    let Ok(alone) = Arc::clone(&context.verdicts.checking).try_lock_owned() else { return };
    let (context, outline, sites) = (Arc::clone(context), cluster.outline(), cluster.sites());
    tokio::spawn(async move {
        let last = context.verdicts.last.borrow().clone().filter(|_| !is_urgent);
        if let Some(last) = last {
            sleep_until(last.ended + PAUSE.max((last.ended - last.began) * 2)).await;
        }
        let began = Instant::now();
        let sites = check(&context.daemon, sites).await;
        drop(alone);
        let checks = Checks { began, ended: Instant::now(), outline, sites };
        context.verdicts.last.send_replace(Some(Arc::new(checks)));
    });
}

async fn check(daemon: &Client, sites: BTreeSet<String>) -> BTreeMap<String, Checked> {
    if daemon.view().await.map_or(true, |it| is_evacuating(&it)) {
        return BTreeMap::new();
    }
    let checks = sites.into_iter().map(async |site| {
        let from = vec![site.clone()];
        let escapes = CheckRequest::Escapes(Terms { from: from.clone(), ..Terms::default() });
        let recover = ReplicaRequest::RecoveryForecast(Recover { from, ..Recover::default() });
        let (escapes, recoveries) = tokio::join!(
            daemon.ask_within(&escapes, LONGEST),
            daemon.ask_within(&recover, LONGEST)
        );
        let why = |error: anyhow::Error| compat::problem(&error.to_string());
        (site, Checked { escapes: escapes.map_err(why), recoveries: recoveries.map_err(why) })
    });
    join_all(checks).await.into_iter().collect()
}
