//! Runs the replication rounds that the protocol allows.

mod answer;
mod boot_order;
mod drill;
mod failover;
mod layout;
mod list;
pub(super) mod operations;
mod owners;
mod points;
mod protect;
mod rebalance;
mod recover;
mod snapshot;

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use futures::future::OptionFuture;
use lifeboat_protocol::{
    Node, NodeId, VmId,
    output::Notice,
    replication::Job,
    units::BytesPerSec,
    vm::{RunState, Vm},
};
use tokio::{
    sync::mpsc::UnboundedReceiver,
    task::{AbortHandle, JoinSet},
    time::Instant,
};
use tracing::warn;

use self::operations::Operations;
use crate::{
    api::answer::Refusal,
    config::{Config, replication::Replication},
    drivers::{
        background::{Background, joined},
        clock,
        decider::Calls,
        hypervisor::convert,
        replicas::{self, Route, Service},
        requests::Client,
    },
    problem::Problem,
};

/// Interval at which the service learns which hosts are reachable.
const HOSTS_EVERY: Duration = Duration::from_secs(1);

pub(super) enum Event {
    Notice(Notice),
    /// A round's task, its VM, and whether it completed.
    Ended(tokio::task::Id, VmId, bool),
}

pub(super) struct Standby {
    /// `None` if the hypervisor keeps no replicas.
    service: Option<Arc<Service>>,
    /// The same.
    operations: Option<Arc<Operations>>,
    client: Arc<Client>,
    notices: UnboundedReceiver<Notice>,
    hosts_due: Instant,
    settings: Replication,
    rounds: JoinSet<(VmId, bool)>,
    running: BTreeMap<VmId, (NodeId, AbortHandle)>,
}

impl Standby {
    pub(super) fn start(
        service: Option<Arc<Service>>,
        client: Arc<Client>,
        notices: UnboundedReceiver<Notice>,
        tasks: &mut Background,
    ) -> Self {
        let operations = service.as_ref().map(|service| Operations::open(service, &client));
        if let Some((service, operations)) = service.as_ref().zip(operations.clone()) {
            service.start(&client, tasks);
            tasks.spawn("rebalancing", rebalance::run(Arc::clone(service), Arc::clone(&client)));
            tasks.spawn(
                "failover",
                failover::run(Arc::clone(service), Arc::clone(&client), operations),
            );
        }
        Self {
            operations,
            service,
            client,
            notices,
            hosts_due: Instant::now(),
            settings: Replication::default(),
            rounds: JoinSet::new(),
            running: BTreeMap::new(),
        }
    }

    /// Applies `[replication]` and `[failover]`, at the start and after each change.
    pub(super) fn configure(&mut self, node: &mut Node, calls: &mut Calls, config: &Arc<Config>) {
        match (&self.service, config.failover()) {
            (Some(service), Ok(failover)) => {
                node.set_failover(failover.settings.clone());
                service.failover().configure(config, failover);
            }
            (_, Err(error)) if config.file.is_file() => warn!(%error, "[failover] was not applied"),
            _ => {}
        }
        if let Some((service, settings)) = self.service.as_ref().zip(config.service_settings().ok())
        {
            service.set_protects_all(settings.protect.is_some());
        }
        match config.replication() {
            Ok(it) => {
                calls.change_facts(node, |facts| {
                    facts.starts_without_peers = it.starts_without_peers;
                    facts.trusts_site_fencing = it.trusts_site_fencing;
                });
                self.settings = it;
                self.apply_ceiling(node);
            }
            Err(error) if config.file.is_file() => warn!(%error, "[replication] was not applied"),
            Err(_) => {}
        }
    }

    /// Current problems, for `lifeboat status`.
    pub(super) fn problems(&self) -> Vec<Problem> {
        self.service.iter().flat_map(|it| it.failover().problems().into_values()).collect()
    }

    /// When power may end, the schedule holds nothing back.
    fn apply_ceiling(&self, node: &mut Node) {
        let is_urgent =
            node.power_of(node.id()).on_battery || node.emptied_for(clock::now()).is_some();
        let time = clock::local_time().filter(|_| !is_urgent);
        let ceiling = time.map_or(self.settings.ceiling, |it| self.settings.ceiling_at(it));
        node.set_replication_ceiling(ceiling.map(|it| BytesPerSec(it.bytes_per_sec())));
    }

    /// The next event, for [`Self::apply`]. Cancel safe.
    pub(super) async fn next(&mut self) -> Option<Event> {
        loop {
            tokio::select! {
                Some(notice) = self.notices.recv() => return Some(Event::Notice(notice)),
                Some(ended) = self.rounds.join_next_with_id() => {
                    if let Some((task, (vm, completed))) = joined(ended) {
                        return Some(Event::Ended(task, vm, completed));
                    }
                }
                Some(()) = OptionFuture::from(self.operations.as_ref().map(|it| it.reap())) => {}
                else => return None,
            }
        }
    }

    /// Returns a notice to log.
    pub(super) fn apply(&mut self, node: &mut Node, event: Event) -> Option<Notice> {
        match event {
            Event::Notice(notice) => return Some(notice),
            Event::Ended(task, vm, completed) => {
                if self.running.get(&vm).is_some_and(|(_, running)| running.id() == task) {
                    self.running.remove(&vm);
                    node.round_ended(clock::now(), vm, completed);
                }
            }
        }
        self.schedule(node);
        None
    }

    /// Starts and ends rounds. Returns whether this host has any to come, which only time makes due.
    pub(super) fn schedule(&mut self, node: &mut Node) -> bool {
        let (Some(service), now) = (&self.service, clock::now()) else { return false };
        if Instant::now() >= self.hosts_due {
            self.hosts_due = Instant::now() + HOSTS_EVERY;
            self.apply_ceiling(node);
            let others = node.nodes_view(now).into_iter().filter(|it| it.id != node.id());
            service
                .set_reachable(others.filter(snapshot::is_reachable).map(|it| it.name).collect());
        }
        let due = service.due(&self.client, |vm| node.has_current_copy(convert::vm_id(vm)));
        // When power may end, no round waits for another.
        let is_calm = !node.power_of(node.id()).on_battery
            && node.emptied_for(now).is_none()
            && node.departures().all().next().is_none();
        let job = |it: &replicas::Due| {
            let mut job = Job::new(convert::vm_id(it.vm), NodeId::of(&it.host), it.due_in);
            job.is_grouped = it.is_grouped && is_calm;
            job.is_background = it.is_background;
            job.overdue_by(it.overdue_by)
        };
        node.replicate(now, due.iter().map(job));
        due.iter().filter(|it| it.is_new).for_each(|it| node.retry_round(convert::vm_id(it.vm)));

        let rounds = node.rounds(now);
        self.running.retain(|vm, (to, task)| {
            let goes_on = rounds.iter().any(|round| (round.vm, round.to) == (*vm, *to));
            if !goes_on {
                task.abort();
            }
            goes_on
        });
        for round in rounds {
            self.running.entry(round.vm).or_insert_with(|| {
                let route = Route {
                    host: node.directory().name(round.to),
                    link: node.directory().link_name(round.link),
                    streams: node.streams(now, round.link),
                    weight: node.round_weight(now, round.link),
                    is_grouped: due.iter().map(job).any(|it| it.vm == round.vm && it.is_grouped),
                };
                let (service, client, vm) =
                    (Arc::clone(service), Arc::clone(&self.client), round.vm);
                let task = async move {
                    (vm, service.replicate(&client, convert::hypervisor_id(vm), route).await)
                };
                (round.to, self.rounds.spawn(task))
            });
        }
        !service.driver().protected().is_empty()
    }

    pub(super) fn request_rounds(&self) {
        self.service.iter().for_each(|it| it.request_rounds());
    }

    /// Whether a requested round is outstanding. A VM in a migration cannot have one, and is awaited too.
    pub(super) fn awaits_rounds(&self, node: &Node) -> bool {
        self.service
            .iter()
            .flat_map(|it| it.awaited())
            .any(|vm| node.has_current_copy(convert::vm_id(vm)))
    }

    /// Takes each list of the hypervisor.
    pub(super) fn note_vms(&self, vms: &[Vm]) {
        let active = vms.iter().filter(|it| it.state != RunState::ShutOff);
        let active = active.map(|it| convert::hypervisor_id(it.id));
        self.service.iter().for_each(|it| it.set_active(active.clone().collect()));
    }

    /// Whether systemd is known to shut the host down.
    pub(super) fn is_shutting_down(&self) -> bool {
        self.service.as_ref().is_some_and(|it| it.is_shutting_down())
    }

    /// The future ends once the next boot and the other hosts know of the shutdown.
    pub(super) fn begin_shutdown(&self) -> impl Future<Output = ()> + use<> {
        let (service, client) = (self.service.clone(), Arc::clone(&self.client));
        service.iter().for_each(|it| it.begin_shutdown());
        async move {
            if let Some(service) = service {
                service.review_shutdown(&client).await;
            }
        }
    }

    /// Ends once the guests that the shutdown has stopped have their final recovery points, or at the `deadline`.
    pub(super) fn finish_shutdown(&self, deadline: Instant) -> impl Future<Output = ()> + use<> {
        let service = self.service.clone().filter(|it| it.is_shutting_down());
        let client = Arc::clone(&self.client);
        async move {
            if let Some(service) = service {
                service.finish_shutdown(&client, deadline).await;
            }
        }
    }

    /// Call it before the daemon says that it leaves.
    pub(super) fn suspend_operations(&self) {
        self.operations.iter().for_each(|it| it.suspend());
    }

    /// Ends all rounds, so that no backup job outlives the daemon.
    pub(super) async fn stop(&mut self) {
        self.suspend_operations();
        self.rounds.shutdown().await;
        if let Some(service) = &self.service {
            service.driver().wind_down().await;
        }
    }
}
