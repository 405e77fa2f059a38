//! Connects [replication](crate::replication), [recovery](crate::recovery) and the [kept definitions](crate::definitions)
//! to the event loop, the commands and the other hosts.

mod answer;
pub(super) mod authority;
mod serve;

use std::{sync::Arc, time::Duration};

use futures::future::OptionFuture;
use lifeboat_hypervisor::Hypervisor;
use lifeboat_protocol::{
    Node,
    output::Notice,
    ownership::Facts,
    vm::{RunState, Vm},
};
use lifeboat_recovery::Output;
use tokio::{
    sync::mpsc::{UnboundedReceiver, unbounded_channel},
    time::Instant,
};
use tracing::warn;

use crate::{
    compat::claims,
    config::Config,
    definitions::{Definitions, ExposedVms},
    drivers::{
        background::Background,
        carrier::CarrierLink,
        clock,
        decider::{Calls, Decider},
        failover,
        hypervisor::convert,
        requests::Client,
        standby::{Local, snapshot},
    },
    gate::Gate,
    problem::Problem,
    recovery::{self, Recovery},
    replication::{Ended, Replication, Schedule},
};

/// Interval at which the components learn which hosts are reachable.
const HOSTS_EVERY: Duration = Duration::from_secs(1);

/// A host whose hypervisor keeps no replicas has none of these.
#[derive(Clone)]
pub(super) struct Components {
    local: Arc<Local>,
    definitions: Arc<Definitions>,
    replication: Arc<Replication>,
    pub(super) recovery: Arc<Recovery>,
}

/// The components before their tasks run.
pub(super) struct Opened {
    pub(super) components: Components,
    notices: UnboundedReceiver<Notice>,
    jobs: UnboundedReceiver<Output>,
}

impl Opened {
    /// # Errors
    /// If the record of recoveries cannot be read, or `run_dir` cannot be written.
    pub(super) fn new(
        config: &Arc<Config>,
        hypervisor: &Arc<dyn Hypervisor>,
        carrier: CarrierLink,
        (decider, calls): (&Decider, &mut Calls),
        node: &mut Node,
    ) -> anyhow::Result<Option<Self>> {
        let (notify, notices) = unbounded_channel();
        let Some(local) = Local::new(hypervisor, decider.clone(), notify.clone()) else {
            return Ok(None);
        };
        let (gate, mut facts) = (Gate::new(&config.state_dir, &config.run_dir), Facts::default());
        (facts.boot, facts.converts) = (gate.boot()?, true);
        let (list, exposed) = ExposedVms::open(gate, node, &local.driver().protected());
        (facts.exposed, facts.unannounced) = (exposed, claims::unannounced(&config.state_dir)?);
        let failover = failover::Driver::open(config, decider.clone(), notify, node)?;
        let definitions = Definitions::new(config, local.clone(), list);
        let replication = Replication::new(config, local.clone(), definitions.clone(), carrier);
        let recovery = Recovery::new(
            config,
            local.clone(),
            definitions.clone(),
            replication.clone(),
            failover,
        );
        let components = Components { local, definitions, replication, recovery };
        Ok(Some(Self { components, notices, jobs: calls.start_recovery(facts) }))
    }

    fn start(
        self,
        client: &Arc<Client>,
        tasks: &mut Background,
    ) -> (Components, UnboundedReceiver<Notice>) {
        let parts = || (self.components.clone(), Arc::clone(client));
        let ((it, client), jobs) = (parts(), self.jobs);
        tasks.spawn("gate", async move { it.recovery.run_gate(&client, jobs).await });
        let (it, client) = parts();
        tasks.spawn("definitions", async move { it.definitions.run(&client).await });
        let (it, client) = parts();
        tasks.spawn("replication", async move { it.replication.run(&client).await });
        let (it, _) = parts();
        tasks.spawn("leases", async move { it.recovery.failover().run().await });
        let (it, client) = parts();
        it.recovery.operations().resume(&client);
        tasks.spawn("failover", recovery::failover::run(it.recovery, client));
        (self.components, self.notices)
    }
}

pub(super) enum Event {
    Notice(Notice),
    Ended(Ended),
}

pub(super) struct Standby {
    components: Option<Components>,
    notices: Option<UnboundedReceiver<Notice>>,
    client: Arc<Client>,
    schedule: Schedule,
    hosts_due: Instant,
}

impl Standby {
    pub(super) fn start(
        opened: Option<Opened>,
        client: Arc<Client>,
        tasks: &mut Background,
    ) -> Self {
        let (components, notices) = opened.map(|it| it.start(&client, tasks)).unzip();
        Self {
            components,
            notices,
            client,
            schedule: Schedule::default(),
            hosts_due: Instant::now(),
        }
    }

    fn replication(&self) -> Option<&Arc<Replication>> {
        self.components.as_ref().map(|it| &it.replication)
    }

    pub(crate) fn store_shutdowns(&self, node: &Node) {
        self.components.iter().for_each(|it| it.recovery.failover().store_shutdowns(node));
    }

    /// Applies `[replication]` and `[failover]`, at the start and after each change.
    pub(super) fn configure(&mut self, node: &mut Node, calls: &mut Calls, config: &Arc<Config>) {
        match (&self.components, config.failover()) {
            (Some(it), Ok(failover)) => {
                node.set_failover(failover.settings.clone());
                it.recovery.failover().configure(config, failover);
            }
            (_, Err(error)) if config.file.is_file() => warn!(%error, "[failover] was not applied"),
            _ => {}
        }
        if let Some((it, settings)) = self.replication().zip(config.service_settings().ok()) {
            it.set_rule(settings.protect);
        }
        match config.replication() {
            Ok(it) => {
                calls.change_facts(node, |facts| {
                    facts.starts_without_peers = it.starts_without_peers;
                    facts.trusts_site_fencing = it.trusts_site_fencing;
                });
                self.schedule.configure(node, it);
            }
            Err(error) if config.file.is_file() => warn!(%error, "[replication] was not applied"),
            Err(_) => {}
        }
    }

    /// Current problems, for `lifeboat status`.
    pub(super) fn problems(&self) -> Vec<Problem> {
        self.components
            .iter()
            .flat_map(|it| it.recovery.failover().problems().into_values())
            .collect()
    }

    /// The next event, for [`Self::apply`]. Cancel safe.
    pub(super) async fn next(&mut self) -> Option<Event> {
        let (components, notices) = self.components.as_ref().zip(self.notices.as_mut())?;
        loop {
            tokio::select! {
                Some(notice) = notices.recv() => return Some(Event::Notice(notice)),
                Some(ended) = self.schedule.next() => return Some(Event::Ended(ended)),
                () = components.recovery.operations().reap() => {}
            }
        }
    }

    /// Returns a notice to log.
    pub(super) fn apply(&mut self, node: &mut Node, event: Event) -> Option<Notice> {
        match event {
            Event::Notice(notice) => return Some(notice),
            Event::Ended(ended) => self.schedule.note_end(node, ended),
        }
        self.schedule(node);
        None
    }

    /// Starts and ends rounds. Returns whether this host has any to come, which only time makes due.
    pub(super) fn schedule(&mut self, node: &mut Node) -> bool {
        let Some(Components { local, replication, recovery, .. }) = &self.components else {
            return false;
        };
        if Instant::now() >= self.hosts_due {
            self.hosts_due = Instant::now() + HOSTS_EVERY;
            self.schedule.apply_ceiling(node);
            let others = node.nodes_view(clock::now()).into_iter().filter(|it| it.id != node.id());
            let hosts = others.filter(snapshot::is_reachable).map(|it| it.name).collect();
            recovery.failover().note_reachable(&hosts);
            let off = node.directory().nodes().filter(|(id, _)| node.is_absent(clock::now(), *id));
            local.set_switched_off(off.map(|(_, it)| it.name.clone()).collect());
            local.set_reachable(hosts);
        }
        self.schedule.review(node, replication, &self.client)
    }

    pub(super) fn request_rounds(&self) {
        self.replication().inspect(|it| it.request_rounds());
    }

    /// Whether a requested round is outstanding. A VM in a migration cannot have one, and is awaited too.
    pub(super) fn awaits_rounds(&self, node: &Node) -> bool {
        let mut awaited =
            self.replication().into_iter().flat_map(|it| it.awaited()).map(convert::vm_id);
        // A migration allows no round, and keeps the recovery point current by itself.
        let migrates = |vm| node.departures().get(vm).is_some_and(|it| it.holds_guest());
        awaited.any(|vm| node.has_current_copy(vm) && !migrates(vm))
    }

    /// Takes each list of the hypervisor.
    pub(super) fn note_vms(&self, vms: &[Vm]) {
        let active = vms.iter().filter(|it| it.state != RunState::ShutOff);
        let active = active.map(|it| convert::hypervisor_id(it.id));
        self.replication().inspect(|it| it.set_active(active.collect()));
    }

    /// Whether systemd is known to shut the host down.
    pub(super) fn is_shutting_down(&self) -> bool {
        self.replication().is_some_and(|it| it.is_shutting_down())
    }

    /// The future ends once the next boot and the other hosts know of the shutdown.
    pub(super) fn begin_shutdown(&self) -> impl Future<Output = ()> + use<> {
        let (replication, client) = (self.replication().cloned(), Arc::clone(&self.client));
        replication.iter().for_each(|it| it.begin_shutdown());
        async move {
            if let Some(replication) = replication {
                replication.review_shutdown(&client).await;
            }
        }
    }

    /// Ends once the guests that the shutdown has stopped have their final recovery points, or at the `deadline`.
    pub(super) fn finish_shutdown(&self, deadline: Instant) -> impl Future<Output = ()> + use<> {
        let replication = self.replication().filter(|it| it.is_shutting_down()).cloned();
        let client = Arc::clone(&self.client);
        async move {
            if let Some(replication) = replication {
                replication.finish_shutdown(&client, deadline).await;
            }
        }
    }

    /// Call it before the daemon says that it leaves.
    pub(super) fn suspend_operations(&self) {
        self.components.iter().for_each(|it| it.recovery.operations().suspend());
    }

    /// Ends all rounds, so that no backup job outlives the daemon.
    pub(super) async fn stop(&mut self) {
        self.suspend_operations();
        self.schedule.stop().await;
        OptionFuture::from(self.components.as_ref().map(|it| it.local.driver().wind_down())).await;
    }
}
