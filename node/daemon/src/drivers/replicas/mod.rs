//! This host's part in standby replicas and recovery: what it stores, and what it does when other hosts ask.
//!
//! Disk data goes through the carrier, on the link's tokens.

pub(crate) mod boots;
mod comparison;
mod confirmations;
mod device_state;
mod export;
mod fencing;
mod files;
mod follow;
mod gatekeeper;
pub(crate) mod interrupted;
pub(crate) mod kept;
mod managed;
pub(crate) mod notes;
pub(crate) mod points;
mod relay;
mod request;
mod rounds;
mod serve;
mod sessions;
mod shutdown;
mod starts;
mod takeover;
pub(crate) mod together;
mod unseen_runs;
mod witness;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc, Mutex, MutexGuard, OnceLock, PoisonError,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use futures::future::BoxFuture;
use lifeboat_hypervisor::{
    Hypervisor, HypervisorError, VmId,
    points::{Holding, Points},
    replicas::Standby,
};
use lifeboat_protocol::{
    Node,
    codes::Code,
    output::{Notice, NoticeKind},
    ownership::Facts,
};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use tokio::{
    sync::{mpsc::UnboundedSender, watch},
    time::{Instant, sleep},
};

use self::{
    boots::Boots, gatekeeper::Gatekeeper, kept::Kept, notes::Notes, sessions::Sessions,
    together::Meetings, witness::Witness,
};
pub(crate) use self::{
    request::{Report, Request, Status},
    rounds::Route,
    sessions::Due,
    takeover::Recovered,
};
use super::{
    background::Background,
    carrier::CarrierLink,
    decider::Decider,
    failover,
    requests::{Client, RequestError},
};
use crate::{compat::claims, config::Config, gate::Gate, problem::Problem};

/// The name that wraps a [`Request`].
pub(super) const SERVICE: &str = "standby";
/// Interval of the driver's upkeep.
const UPKEEP: Duration = Duration::from_secs(3);
/// How long a host may take for a request that does not wait for storage.
pub(crate) const ANSWER_WITHIN: Duration = Duration::from_secs(10);
/// How long it may take for one that does.
pub(crate) const WORK_WITHIN: Duration = Duration::from_secs(90);

pub(crate) struct Service {
    hypervisor: Arc<dyn Hypervisor>,
    carrier: CarrierLink,
    decider: Decider,
    gatekeeper: Arc<Gatekeeper>,
    boots: Arc<Boots>,
    meetings: Meetings,
    witness: Arc<Witness>,
    kept: Arc<Kept>,
    notes: Arc<Notes>,
    readings: comparison::Readings,
    sessions: Sessions,
    shutdown: shutdown::HostShutdown,
    relays: relay::Relays,
    protects_all: AtomicBool,
    /// The carrier move that each replica last accepted.
    accepted: Mutex<BTreeMap<VmId, (String, tokio::task::AbortHandle)>>,
    reachable: watch::Sender<BTreeSet<String>>,
    /// When each host last became reachable. It may no longer be.
    reachable_since: Mutex<BTreeMap<String, Instant>>,
    notices: UnboundedSender<Notice>,
    /// The VMs that a request is recovering onto this host.
    taking_over: Mutex<BTreeSet<lifeboat_protocol::VmId>>,
    operations: OnceLock<Box<dyn Fn() -> Value + Send + Sync>>,
    failover: Arc<failover::Driver>,
    failover_report: OnceLock<Box<dyn Fn(bool) -> BoxFuture<'static, Value> + Send + Sync>>,
}

impl Service {
    pub(super) fn holdings(&self) -> Option<Vec<Holding>> {
        self.hypervisor.points().map(Points::holdings)
    }

    /// Also returns what the protocol must know of the gate. `None` if the hypervisor keeps no replicas.
    ///
    /// # Errors
    /// If the record of recoveries cannot be read, or `run_dir` cannot be written.
    pub(crate) fn open(
        config: &Arc<Config>,
        hypervisor: &Arc<dyn Hypervisor>,
        carrier: CarrierLink,
        notices: UnboundedSender<Notice>,
        decider: Decider,
        node: &mut Node,
    ) -> anyhow::Result<Option<(Arc<Self>, Facts)>> {
        let Some(driver) = hypervisor.standby() else { return Ok(None) };
        let gate = Gate::new(&config.state_dir, &config.run_dir);
        let (gatekeeper, mut facts) =
            Gatekeeper::open(gate, decider.clone(), node, &driver.protected())?;
        facts.unannounced = claims::unannounced(&config.state_dir)?;
        let gatekeeper = Arc::new(gatekeeper);
        let service = Self {
            failover: failover::Driver::open(config, decider.clone(), notices.clone(), node)?,
            hypervisor: Arc::clone(hypervisor),
            carrier,
            gatekeeper: Arc::clone(&gatekeeper),
            boots: Boots::new(Arc::clone(hypervisor), decider.clone(), notices.clone(), gatekeeper),
            meetings: Meetings::default(),
            decider,
            witness: Arc::default(),
            kept: Arc::new(Kept::new(config.state_dir.join("kept"))),
            notes: Arc::new(Notes::new(&config.state_dir)),
            sessions: Sessions::default(),
            shutdown: shutdown::HostShutdown::default(),
            relays: relay::Relays::default(),
            protects_all: AtomicBool::default(),
            accepted: Mutex::default(),
            reachable: watch::Sender::default(),
            reachable_since: Mutex::default(),
            notices,
            readings: comparison::Readings::default(),
            taking_over: Mutex::default(),
            operations: OnceLock::new(),
            failover_report: OnceLock::new(),
        };
        Ok(Some((Arc::new(service), facts)))
    }

    pub(crate) fn start(self: &Arc<Self>, client: &Arc<Client>, tasks: &mut Background) {
        let (this, client) = (Arc::clone(self), Arc::clone(client));
        tasks.spawn("replicas and gate", async move {
            let ended = tokio::select! {
                () = this.gatekeeper.watch() => "marks",
                () = this.failover.run() => "failover",
                () = this.keep_gate() => "gate",
                () = this.start_held() => "held starts",
                () = async {
                    tokio::join!(this.start_interrupted(&client), this.follow_shutdown(&client));
                } => "shutdown",
                () = this.do_duties(&client) => "duties",
                () = this.declare_standby() => "standby",
                () = this.export(&client) => "definitions",
                () = points::give_way(this.hypervisor.points(), &this.decider) => "test copies",
                () = this.tend_protections(&client) => "protections",
                () = this.recall_policies(&client) => "policies",
                () = this.tend_disks_and_records() => "disks and records",
                () = this.delete_superseded_replicas(&client) => "superseded replicas",
            };
            tracing::error!("the loop for the {ended} has ended");
        });
        let this = Arc::clone(self);
        tasks.spawn("replica upkeep", async move {
            loop {
                this.driver().maintain().await;
                sleep(UPKEEP).await;
            }
        });
    }

    /// The other hosts that the protocol hears.
    pub(crate) fn set_reachable(&self, hosts: BTreeSet<String>) {
        self.failover.note_reachable(&hosts);
        let new = hosts.iter().filter(|host| !self.is_reachable(host));
        lock(&self.reachable_since).extend(new.map(|host| (host.clone(), Instant::now())));
        if self.reachable.send_if_modified(|known| std::mem::replace(known, hosts) != *known) {
            self.decider.announce();
        }
    }

    /// Sets [`Report::protects_all`].
    pub(crate) fn set_protects_all(&self, is_on: bool) {
        self.protects_all.store(is_on, Relaxed);
    }

    /// Sets the response to [`Request::Operations`]. Only the first call counts.
    pub(crate) fn list_operations_with(&self, list: impl Fn() -> Value + Send + Sync + 'static) {
        self.operations.get_or_init(|| Box::new(list));
    }

    /// Sets the response to [`Request::Failover`]. Only the first call counts.
    pub(crate) fn report_failover_with(
        &self,
        report: impl Fn(bool) -> BoxFuture<'static, Value> + Send + Sync + 'static,
    ) {
        self.failover_report.get_or_init(|| Box::new(report));
    }

    async fn failover_report(&self, tests_agents: bool) -> Value {
        match self.failover_report.get() {
            Some(report) => report(tests_agents).await,
            None => Value::Null,
        }
    }

    pub(crate) fn reachable(&self) -> BTreeSet<String> {
        self.reachable.borrow().clone()
    }

    pub(crate) fn decider(&self) -> &Decider {
        &self.decider
    }

    pub(crate) fn failover(&self) -> &Arc<failover::Driver> {
        &self.failover
    }

    pub(crate) fn boots(&self) -> Arc<Boots> {
        Arc::clone(&self.boots)
    }

    fn points(&self) -> Result<&dyn Points, RequestError> {
        self.hypervisor.points().ok_or_else(unsupported)
    }

    pub(crate) fn gatekeeper(&self) -> &Gatekeeper {
        &self.gatekeeper
    }

    pub(crate) fn driver(&self) -> &dyn Standby {
        self.hypervisor.standby().expect("it was opened with one")
    }

    fn is_reachable(&self, host: &str) -> bool {
        self.reachable.borrow().contains(host)
    }

    pub(crate) fn notify(&self, kind: NoticeKind, text: impl Into<String>) {
        // Nobody listens once the daemon is stopping.
        let _ = self.notices.send(Notice { kind, vm: None, evacuation: None, text: text.into() });
    }
}

/// A request as it is sent and signed.
pub(crate) fn wrapped(request: Request) -> Value {
    json!({ SERVICE: request })
}

/// Asks a host, which may be this one.
///
/// The future is boxed because serving a request may ask in turn.
pub(crate) fn ask<'a, T: DeserializeOwned + 'a>(
    client: &'a Client,
    host: &'a str,
    request: Request,
    within: Duration,
) -> BoxFuture<'a, Result<T, RequestError>> {
    let answer = client.call(host, wrapped(request), Instant::now() + within);
    Box::pin(async { answer.await.map_err(RequestError::with_default_advice) })
}

/// The refusal of a host whose hypervisor keeps no replicas.
pub(crate) fn unsupported() -> RequestError {
    let text = "replicas and recovery need the libvirt hypervisor";
    RequestError::Unsupported(Problem::new(Code::RequestRefused, text))
}

/// Without the words that blame the hypervisor for the driver's own refusals.
fn reason(error: HypervisorError) -> String {
    match error {
        HypervisorError::Refused { reason, .. } => reason,
        other => other.to_string(),
    }
}

pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
