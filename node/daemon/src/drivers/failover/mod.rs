//! This host's part in unattended failover, apart from the recovery itself: its lease guard, the leases that it grants,
//! the arbiter, and its fence agents.

pub(crate) mod absence;
mod agent;
mod arbiter;
mod fencing;
mod grants;
mod leases;
mod relayed;
mod shutdowns;

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
};

use lifeboat_protocol::{
    NodeId,
    failover::Shutdown,
    output::{Notice, NoticeKind},
};
use tokio::sync::{mpsc::UnboundedSender, watch};

use super::{decider::Decider, lock, membership::Endpoint};
use crate::{
    config::{Config, failover::Failover, members::Member},
    identity::NodeIdentity,
    problem::Problem,
};

/// All that the tasks need of the configuration.
#[derive(Clone)]
pub(crate) struct Setup {
    pub(crate) config: Arc<Config>,
    pub(crate) failover: Arc<Failover>,
    former: Vec<Member>,
}

/// There is at most one current problem of each topic.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Topic {
    Guard,
    Lease,
    Arbiter,
    Unarmed,
    Blocked,
    /// The fence agent for this host.
    Agent(String),
}

pub(crate) struct Driver {
    decider: Decider,
    identity: NodeIdentity,
    endpoint: Endpoint,
    setup: watch::Sender<Setup>,
    notices: UnboundedSender<Notice>,
    problems: Mutex<BTreeMap<Topic, Problem>>,
    /// Why this host can make no promise. `None` until its guard has been asked.
    obstacle: Mutex<Option<Option<String>>>,
    /// Held from a grant until it is stored.
    granting: tokio::sync::Mutex<()>,
    fencing: fencing::Switched,
    /// What its file says.
    shutdowns: Mutex<BTreeMap<NodeId, Shutdown>>,
    opened_at: tokio::time::Instant,
}

impl Driver {
    /// Gives the protocol what it needs before its first facts.
    pub(crate) fn open(
        config: &Arc<Config>,
        decider: Decider,
        notices: UnboundedSender<Notice>,
        node: &mut lifeboat_protocol::Node,
    ) -> anyhow::Result<Arc<Self>> {
        let failover = if config.file.is_file() { config.failover()? } else { Failover::default() };
        node.set_failover(failover.settings.clone());
        node.restore_grants(grants::stored(config));
        let shutdowns = shutdowns::stored(config);
        shutdowns.iter().for_each(|(host, it)| node.note_shutdown(*host, it.clone()));
        node.restore_absence(absence::stored(config, node));
        node.set_lease_report(super::clock::now(), leases::stored(config)?, false);
        let setup =
            Setup { config: Arc::clone(config), failover: Arc::new(failover), former: Vec::new() };
        let identity = NodeIdentity::load(&config.key_file)?;
        Ok(Arc::new(Self {
            decider,
            endpoint: Endpoint::new(identity.keypair().clone())?,
            identity,
            setup: watch::Sender::new(setup),
            notices,
            problems: Mutex::default(),
            obstacle: Mutex::default(),
            granting: tokio::sync::Mutex::default(),
            fencing: fencing::Switched::default(),
            shutdowns: Mutex::new(shutdowns),
            opened_at: tokio::time::Instant::now(),
        }))
    }

    pub(crate) async fn run(&self) {
        tokio::select! {
            () = self.tend_guard() => {}
            () = self.inquire() => {}
            () = self.monitor_agents() => {}
        }
    }

    pub(crate) fn configure(&self, config: &Arc<Config>, failover: Failover) {
        self.setup
            .send_modify(|it| (it.config, it.failover) = (Arc::clone(config), Arc::new(failover)));
    }

    pub(crate) fn set_former(&self, former: Vec<Member>) {
        self.setup.send_modify(|it| it.former = former);
    }

    pub(crate) fn setup(&self) -> Setup {
        self.setup.borrow().clone()
    }

    /// Returns once the configuration meets a condition.
    pub(crate) async fn until(&self, holds: impl Fn(&Failover) -> bool) {
        // The sender is a part of `self`.
        let _ = self.setup.subscribe().wait_for(|it| holds(&it.failover)).await;
    }

    /// An event about a VM also reaches the event hook, if it is a failure or an alarm.
    pub(crate) fn notify(
        &self,
        kind: NoticeKind,
        vm: Option<lifeboat_protocol::VmId>,
        text: impl Into<String>,
    ) {
        // Nobody listens once the daemon is stopping.
        let _ = self.notices.send(Notice { kind, vm, evacuation: None, text: text.into() });
    }

    /// Sets or clears a problem for `status`, and logs it if the topic had none.
    pub(crate) fn show(&self, topic: Topic, problem: Option<Problem>) {
        let Some(problem) = problem.map(|it| it.legible()) else {
            return drop(lock(&self.problems).remove(&topic));
        };
        // Each blocked VM has an event of its own.
        if lock(&self.problems).insert(topic.clone(), problem.clone()).is_none()
            && topic != Topic::Blocked
        {
            self.notify(NoticeKind::Failed, None, problem);
        }
    }

    pub(crate) fn problems(&self) -> BTreeMap<Topic, Problem> {
        lock(&self.problems).clone()
    }

    /// Why this host can make no promise.
    pub(crate) fn obstacle(&self) -> Option<String> {
        lock(&self.obstacle)
            .clone()
            .unwrap_or_else(|| Some("its watchdog has not been tested yet".into()))
    }
}
