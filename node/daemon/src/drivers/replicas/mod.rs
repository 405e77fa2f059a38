//! This host's part in standby replicas and recovery: what it stores, and what it does when other hosts ask.
//!
//! Each [request](super::requests) can be repeated. Disk data goes through the
//! carrier, on the link's tokens.

pub(crate) mod boots;
mod comparison;
mod confirmations;
mod decider;
mod export;
mod fencing;
mod files;
mod follow;
mod gatekeeper;
pub(crate) mod kept;
mod managed;
pub(crate) mod notes;
pub(crate) mod points;
mod relay;
mod rounds;
mod sessions;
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
    preflight::Requirements,
    replicas::{Current, Definition, Protected, Replica, Standby, Terms},
};
use lifeboat_protocol::{
    Node,
    codes::Code,
    output::{Notice, NoticeKind},
    ownership::RecoveryOrder,
    time::milliseconds,
};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use serde_json::{Value, json};
use tokio::{
    sync::{mpsc::UnboundedSender, watch},
    task::JoinSet,
    time::{Instant, sleep},
};

use self::{
    boots::Boots, gatekeeper::Gatekeeper, kept::Kept, notes::Notes, sessions::Sessions,
    together::Meetings, witness::Witness,
};
pub(crate) use self::{
    decider::{Call, Decider},
    rounds::Route,
    sessions::Due,
    takeover::Recovered,
};
use super::{
    carrier::CarrierLink,
    requests::{Client, RequestError},
};
use crate::{
    compat::{
        self,
        claims::{Claim, Claims},
    },
    config::Config,
    gate::Gate,
    problem::Problem,
    test_results::LastTest,
};

/// The name that wraps a [`Request`].
pub(super) const SERVICE: &str = "standby";
/// Interval of the driver's upkeep.
const UPKEEP: Duration = Duration::from_secs(3);
/// How long a host may take for a request that does not wait for storage.
pub(crate) const ANSWER_WITHIN: Duration = Duration::from_secs(10);
/// How long it may take for one that does.
pub(crate) const WORK_WITHIN: Duration = Duration::from_secs(90);

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Request {
    /// To any host. Response: [`Report`].
    Report,
    /// To a VM's host. Makes a round due. Response: its [`Status`], unless nothing is left of its protection.
    SetTerms {
        vm: VmId,
        terms: Option<Terms>,
        verify: bool,
    },
    /// To a replica's host: accept this carrier move, and take part in its round.
    Accept {
        vm: VmId,
        id: String,
    },
    /// To a VM's host. Response: what the operator should know about protecting it.
    Warnings {
        vm: VmId,
    },
    DeleteReplica {
        vm: VmId,
        /// Whether the VM has another replica instead.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        is_replaced: bool,
    },
    /// To a keeper: all VMs of the sender, each with its definition's digest if known. Response: those it lacks.
    Index(BTreeMap<VmId, Option<String>>),
    Keep(Box<Definition>),
    /// To a keeper. Response: [`kept::Listing`].
    Listing {
        host: String,
    },
    /// To a keeper. Response: [`Definition`].
    Fetch {
        host: String,
        vm: VmId,
    },
    /// Response: [`lifeboat_hypervisor::replicas::Prospect`].
    CheckRecovery {
        vm: VmId,
        kept: Option<Box<Definition>>,
    },
    /// To the host that is to recover a VM. Response: [`Recovered`].
    TakeOver {
        order: RecoveryOrder,
        kept: Option<Box<Definition>>,
    },
    /// The same from a chosen point. It is a request of its own, since an earlier release would ignore a further key.
    TakeOverAt {
        order: RecoveryOrder,
        kept: Option<Box<Definition>>,
        at_ms: u64,
    },
    /// To the owner of a VM that is to be recovered: stop and undefine it, and keep its disks.
    GiveUp(RecoveryOrder),
    /// Does nothing, but is refused unless the sender may recover the VM here.
    MayRecover {
        vm: VmId,
    },
    /// To a VM's host. Response: its [`Definition`], if that can be read.
    Describe {
        vm: VmId,
    },
    /// To the owner of a stopped VM. Response: the [`crate::gate::Stamp`] of each disk.
    LastWrites {
        vm: VmId,
    },
    /// The same, repeated with one `id` until the response has the contents of each disk, or an error.
    Contents {
        vm: VmId,
        id: u64,
    },
    Points(Box<points::Request>),
    /// Response: a [`boots::Boot`] by VM.
    Boots,
    /// Response: the VMs that the host has shut down in vain, each with the reason.
    FailedRestarts {
        evacuation: lifeboat_protocol::EvacuationId,
    },
    /// Response: [`boots::Readiness`].
    Readiness {
        vm: VmId,
    },
    /// To a VM's host. Response: whether the VM takes its points together with this group.
    Join {
        vm: VmId,
        group: BTreeSet<VmId>,
        invites: bool,
    },
    /// Response: the Unix time at which all members were there, if they were.
    Meet {
        vm: VmId,
        members: BTreeSet<VmId>,
        step: together::Step,
    },
    /// To the owner that an operator has chosen.
    KeepInstance {
        vm: lifeboat_protocol::VmId,
    },
    /// To a VM's new owner, from the host that protected it.
    Inherit {
        vm: VmId,
        terms: Terms,
    },
    /// This and the following serve [`compat::recovery`]. To every reachable host, before and after a recovery.
    Claim(Claim),
    Withdraw {
        id: u64,
    },
    /// To the claim's target. Response: [`Recovered`].
    Recover {
        claim: Claim,
        kept: Option<Box<Definition>>,
    },
    /// From a host that may have been lost, with the claims that it has dealt with. Response: the others about it.
    Claims {
        settled: BTreeSet<u64>,
    },
    /// As [`Self::GiveUp`], but refused for an instance of a later epoch.
    GiveUpOf {
        order: RecoveryOrder,
        epoch: u64,
    },
    /// Response: the operations of that host's daemon, as its control socket lists them.
    Operations,
    /// Response: the milliseconds since each host last became reachable, if that daemon has seen it do so.
    Returns,
    /// Response: whether that host is recovering the VM, or owns it by a recovery.
    IsRecovering {
        vm: VmId,
    },
    /// Response: that host's Unix time in milliseconds.
    Clock,
    /// To a replica's host: these points were current after its clock showed this time. Response: the VMs for which it
    /// accepts that.
    Confirm {
        at_ms: u64,
        points: Vec<Current>,
    },
    /// To a replica's host: a test of it has just ended.
    NoteTest {
        vm: VmId,
        test: LastTest,
    },
    /// To a replica's host. Response: the [`Assessment`](lifeboat_hypervisor::preflight::Assessment) of a copy by `to`.
    CheckRelay {
        vm: VmId,
        to: String,
    },
    /// From that host, which passes the response on.
    AssessRelay(Requirements),
    /// To a replica's host, and repeated: copy it to another host of its site. Response: whether that is complete.
    Relay {
        vm: VmId,
        to: String,
    },
    /// As [`Self::Accept`], for such a copy.
    AcceptRelay {
        vm: VmId,
        id: String,
    },
    /// To a replica's host: its last test says nothing about its next points.
    ForgetTest {
        vm: VmId,
    },
    /// To a host of the sender's site. Response: the policy that it knows of each of these VMs, itself or from the
    /// definitions of the `lost` hosts.
    RememberedPolicies {
        vms: Vec<VmId>,
        lost: Vec<String>,
    },
    /// Response: the [`managed::Names`] of its own VMs, and of those whose definitions it keeps for the `lost` hosts.
    Names {
        lost: Vec<String>,
    },
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Report {
    pub(crate) protected: Vec<Status>,
    pub(crate) replicas: Vec<Replica>,
    /// The hosts whose definitions it keeps.
    pub(crate) keeps: BTreeSet<String>,
    /// `None` from a release that keeps one point.
    pub(crate) holdings: Option<Vec<Holding>>,
    /// False from release 0.2.0, which would ignore a pause, a seed, and weekly and monthly points.
    #[serde(default)]
    pub(crate) knows_all_terms: bool,
    /// The last test of each replica.
    #[serde(default)]
    pub(crate) tests: BTreeMap<VmId, LastTest>,
    /// The VMs for which the operator has run `unprotect`.
    #[serde(default)]
    pub(crate) unprotected: BTreeSet<VmId>,
    /// Whether its configuration protects each of its VMs.
    #[serde(default)]
    pub(crate) protects_all: bool,
}

impl Report {
    pub(crate) fn holdings(&self) -> impl Iterator<Item = &Holding> {
        self.holdings.iter().flatten()
    }

    pub(crate) fn holding(&self, vm: VmId) -> Option<&Holding> {
        self.holdings().find(|it| it.vm == vm)
    }
}

/// A protected VM, as its host sees it.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Status {
    pub(crate) protected: Protected,
    /// That of its replica's data.
    pub(crate) age_ms: Option<u64>,
    pub(crate) is_due: bool,
    pub(crate) is_running: bool,
    pub(crate) is_requested: bool,
    pub(crate) problem: Option<String>,
    /// An estimate of the time until the next recovery point, while rounds work towards it.
    pub(crate) time_left_ms: Option<u64>,
    /// The time since its replica was last verified in full.
    pub(crate) verified_age_ms: Option<u64>,
}

pub(crate) struct Service {
    hypervisor: Arc<dyn Hypervisor>,
    carrier: CarrierLink,
    decider: Decider,
    gatekeeper: Arc<Gatekeeper>,
    boots: Arc<Boots>,
    meetings: Meetings,
    witness: Arc<Witness>,
    kept: Arc<Kept>,
    claims: Arc<Claims>,
    notes: Arc<Notes>,
    readings: comparison::Readings,
    sessions: Sessions,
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
}

impl Service {
    pub(super) fn holdings(&self) -> Option<Vec<Holding>> {
        self.hypervisor.points().map(Points::holdings)
    }

    /// `None` if the hypervisor keeps no replicas.
    ///
    /// # Errors
    /// If the record of recoveries cannot be read, or `run_dir` cannot be written.
    pub(crate) fn open(
        config: &Config,
        hypervisor: &Arc<dyn Hypervisor>,
        carrier: CarrierLink,
        notices: UnboundedSender<Notice>,
        decider: Decider,
        node: &Node,
    ) -> anyhow::Result<Option<Arc<Self>>> {
        let Some(driver) = hypervisor.standby() else { return Ok(None) };
        let gate = Gate::new(&config.state_dir, &config.run_dir);
        let gatekeeper =
            Arc::new(Gatekeeper::open(gate, decider.clone(), node, &driver.protected())?);
        Ok(Some(Arc::new(Self {
            hypervisor: Arc::clone(hypervisor),
            carrier,
            gatekeeper: Arc::clone(&gatekeeper),
            boots: Boots::new(Arc::clone(hypervisor), decider.clone(), notices.clone(), gatekeeper),
            meetings: Meetings::default(),
            decider,
            witness: Arc::default(),
            kept: Arc::new(Kept::new(config.state_dir.join("kept"))),
            claims: Arc::new(Claims::open(config.state_dir.join("recoveries.json"))?),
            notes: Arc::new(Notes::new(&config.state_dir)),
            sessions: Sessions::default(),
            relays: relay::Relays::default(),
            protects_all: AtomicBool::default(),
            accepted: Mutex::default(),
            reachable: watch::Sender::default(),
            reachable_since: Mutex::default(),
            notices,
            readings: comparison::Readings::default(),
            taking_over: Mutex::default(),
            operations: OnceLock::new(),
        })))
    }

    /// The background work, which ends when the set is dropped.
    pub(crate) fn start(self: &Arc<Self>, client: &Arc<Client>) -> JoinSet<()> {
        let mut tasks = JoinSet::new();
        let (this, client) = (Arc::clone(self), Arc::clone(client));
        tasks.spawn(async move {
            let reachable = this.reachable.subscribe();
            tokio::join!(
                this.keep_gate(),
                this.start_held(),
                this.do_duties(&client),
                this.declare_standby(),
                this.export(&client),
                points::give_way(this.hypervisor.points(), &this.decider),
                this.tend_protections(&client),
                this.recall_policies(&client),
                this.tend_disks_and_records(),
                this.delete_superseded_replicas(&client),
                compat::recovery::import(&client, &this.decider, &this.claims, reachable),
            );
        });
        let this = Arc::clone(self);
        tasks.spawn(async move {
            loop {
                this.driver().maintain().await;
                sleep(UPKEEP).await;
            }
        });
        tasks
    }

    /// The other hosts that the protocol hears.
    pub(crate) fn set_reachable(&self, hosts: BTreeSet<String>) {
        let new = hosts.iter().filter(|host| !self.is_reachable(host));
        lock(&self.reachable_since).extend(new.map(|host| (host.clone(), Instant::now())));
        self.reachable.send_if_modified(|known| std::mem::replace(known, hosts) != *known);
    }

    /// Sets [`Report::protects_all`].
    pub(crate) fn set_protects_all(&self, is_on: bool) {
        self.protects_all.store(is_on, Relaxed);
    }

    /// Sets the response to [`Request::Operations`]. Only the first call counts.
    pub(crate) fn list_operations_with(&self, list: impl Fn() -> Value + Send + Sync + 'static) {
        self.operations.get_or_init(|| Box::new(list));
    }

    pub(crate) fn decider(&self) -> &Decider {
        &self.decider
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

    /// Serves a request of the host `from`.
    pub(super) async fn serve(
        self: &Arc<Self>,
        client: &Client,
        from: &str,
        request: Request,
    ) -> Result<Value, RequestError> {
        let (kept, claims, from) =
            (Arc::clone(&self.kept), Arc::clone(&self.claims), from.to_owned());
        let (config, notes) = (client.config(), Arc::clone(&self.notes));
        Ok(match request {
            Request::Report => {
                let (tests, unprotected) =
                    files::blocking(move || Ok((notes.tests(), notes.unprotected()))).await?;
                self.driver().find_missing().await;
                json!(Report {
                    protected: self.statuses(),
                    replicas: self.driver().replicas().await?,
                    keeps: files::blocking(move || kept.hosts()).await?,
                    holdings: self.holdings(),
                    knows_all_terms: true,
                    tests,
                    unprotected,
                    protects_all: self.protects_all.load(Relaxed),
                })
            }
            Request::SetTerms { vm, terms, verify } => {
                let is_on_purpose = terms.is_none();
                let status = self.set_terms(client, vm, terms, verify).await?;
                let noted = files::blocking(move || notes.set_unprotected(vm, is_on_purpose)).await;
                // The note matters only while the VM has no replica.
                json!(if is_on_purpose { noted.map(|()| status)? } else { status })
            }
            Request::NoteTest { vm, test } => {
                json!(files::blocking(move || notes.set_test(vm, Some(test))).await?)
            }
            Request::ForgetTest { vm } => {
                json!(files::blocking(move || notes.set_test(vm, None)).await?)
            }
            Request::Accept { vm, .. } if !self.stand_by(vm, &from).await => {
                return Err(RequestError::failed(format!(
                    "{} cannot confirm that {from} is its only owner; wait a minute if a migration of it has just failed, or see `lifeboat owners`",
                    config.name
                )));
            }
            Request::Accept { vm, id } => {
                json!(
                    self.accept(&config, &from, vm, id, true)
                        .await
                        .map_err(RequestError::failed)?
                )
            }
            Request::CheckRelay { vm, to } => json!(self.check_relay(client, vm, &to).await?),
            Request::AssessRelay(offer) => json!(self.driver().assess_replica(offer).await?),
            Request::Relay { vm, to } => json!(self.relay(client, vm, to).await?),
            Request::AcceptRelay { vm, id } => {
                json!(self.accept_relay(client, &from, vm, id).await?)
            }
            Request::RememberedPolicies { vms, lost } => {
                json!(self.remembered_policies(vms, lost).await?)
            }
            Request::Names { lost } => json!(self.own_names(lost).await?),
            Request::Clock => json!(files::now_ms()),
            Request::Confirm { at_ms, points } => json!(self.confirm(from, at_ms, points).await),
            Request::Warnings { vm } => json!(self.driver().warnings(vm).await?),
            Request::DeleteReplica { vm, is_replaced } => {
                self.witness.withdraw(vm);
                match is_replaced {
                    true => self.driver().delete_replaced_replica(vm).await?,
                    false => self.driver().delete_replica(vm).await?,
                }
                // A file that cannot be read shows no test either.
                let _ = files::blocking(move || notes.set_test(vm, None)).await;
                json!(())
            }
            Request::Index(index) => {
                json!(self.store_sent(from, move |host| kept.index(host, &index)).await?)
            }
            Request::Keep(definition) => {
                if self.shares_storage(&definition).await {
                    self.stand_by(definition.summary.vm, &from).await;
                }
                json!(self.store_sent(from, move |host| kept.keep(host, &definition)).await?)
            }
            Request::Listing { host } => {
                let claims = claims.open_for(&host);
                json!(kept::Listing {
                    claims,
                    ..files::blocking(move || kept.listing(&host)).await?
                })
            }
            Request::Fetch { host, vm } => {
                json!(files::blocking(move || kept.fetch(&host, vm)).await?)
            }
            Request::CheckRecovery { vm, kept } => {
                json!(self.driver().check_recovery(vm, kept.map(|it| *it)).await?)
            }
            Request::TakeOver { order, kept } => {
                json!(self.take_over(order, kept.map(|it| *it), None).await?)
            }
            Request::TakeOverAt { order, kept, at_ms } => {
                json!(self.take_over(order, kept.map(|it| *it), Some(at_ms)).await?)
            }
            Request::MayRecover { .. } => json!(()),
            Request::GiveUp(order) => json!(self.give_up(order, u64::MAX).await?),
            Request::GiveUpOf { order, epoch } => json!(self.give_up(order, epoch).await?),
            Request::Operations => self.operations.get().map_or(json!([]), |list| list()),
            Request::IsRecovering { vm } => {
                json!(self.is_recovering(lifeboat_protocol::VmId(vm.0)).await)
            }
            Request::Returns => {
                let all = lock(&self.reachable_since).clone().into_iter();
                json!(BTreeMap::from_iter(all.map(|(host, at)| (host, milliseconds(at.elapsed())))))
            }
            Request::Points(request) => {
                points::serve(self.points()?, &self.decider, *request).await?
            }
            Request::Describe { vm } => json!(self.driver().definition(vm).await?),
            Request::LastWrites { vm } => json!(self.last_writes(vm).await?),
            Request::Contents { vm, id } => json!(self.contents(vm, id).await?),
            Request::Boots => json!(self.boots.all()),
            Request::FailedRestarts { evacuation } => {
                let list = move |node: &mut lifeboat_protocol::Node, _| {
                    json!(Vec::from_iter(node.failed_restarts(evacuation)))
                };
                self.decider.with(list).await
            }
            Request::Readiness { vm } => json!(self.boots.readiness(vm).await),
            Request::Join { vm, group, invites } => json!(self.join(vm, &group, invites)),
            Request::Meet { vm, members, step } => {
                json!(self.meetings.attend(vm, members, step).await)
            }
            Request::KeepInstance { vm } => json!(self.keep_instance(vm).await?),
            Request::Inherit { vm, terms } => json!(self.inherit(client, &from, vm, terms).await?),
            Request::Claim(claim) => json!(self.store_claim(claim).await?),
            Request::Withdraw { id } => json!(files::blocking(move || claims.withdraw(id)).await?),
            Request::Recover { claim, kept } => {
                json!(self.recover_for_older(claim, kept.map(|it| *it)).await?)
            }
            Request::Claims { settled } => {
                json!(files::blocking(move || claims.about(&from, &settled)).await?)
            }
        })
    }

    /// Stores what a host has sent to its keeper.
    async fn store_sent<T: Send + 'static>(
        &self,
        from: String,
        store: impl FnOnce(&str) -> std::io::Result<T> + Send + 'static,
    ) -> Result<T, RequestError> {
        let witness = Arc::clone(&self.witness);
        files::blocking(move || store(&from).inspect(|_| witness.note_sent(&from))).await
    }

    async fn tend_protections(&self, client: &Client) {
        loop {
            sleep(UPKEEP).await;
            for protected in self.driver().protected() {
                let vm = lifeboat_protocol::VmId(protected.vm.0);
                if !self.decider.with(move |node, _| node.may_have_diverged(vm)).await {
                    self.delete_obsolete(client, &protected).await;
                }
                if let Err(why) = self.follow_owner(client, &protected).await {
                    tracing::debug!(%vm, %why, "cannot pass on the VM's protection yet");
                }
            }
        }
    }

    async fn set_terms(
        &self,
        client: &Client,
        vm: VmId,
        terms: Option<Terms>,
        verify: bool,
    ) -> Result<Option<Status>, RequestError> {
        self.driver().set_terms(vm, terms).await?;
        self.sessions.request(vm, verify);
        if let Some(protected) = self.driver().protected().iter().find(|it| it.vm == vm) {
            self.delete_obsolete(client, protected).await;
        }
        Ok(self.statuses().into_iter().find(|status| status.protected.vm == vm))
    }

    /// An obsolete replica stays until its successor has a recovery point.
    async fn delete_obsolete(&self, client: &Client, protected: &Protected) {
        if protected.terms.is_some() && protected.last.is_none() {
            return;
        }
        for host in &protected.obsolete {
            let request =
                Request::DeleteReplica { vm: protected.vm, is_replaced: protected.terms.is_some() };
            let is_gone = client.config().node(host).is_none()
                || (self.is_reachable(host) || *host == client.config().name)
                    && ask::<()>(client, host, request, WORK_WITHIN).await.is_ok();
            if is_gone {
                // The next upkeep repeats it.
                let _ = self.driver().forget_obsolete(protected.vm, host.clone()).await;
            }
        }
    }

    async fn store_claim(&self, claim: Claim) -> Result<(), RequestError> {
        let (claims, is_heard) = (Arc::clone(&self.claims), self.is_reachable(&claim.source));
        files::blocking(move || claims.store(claim, is_heard)).await
    }

    /// An older host withdraws its claim after any error, so only a refusal is one.
    async fn recover_for_older(
        &self,
        claim: Claim,
        kept: Option<Definition>,
    ) -> Result<Recovered, RequestError> {
        self.store_claim(claim.clone()).await?;
        let prospect = self.driver().check_recovery(claim.vm, kept.clone()).await?;
        let mut order = compat::recovery::order(&claim);
        (order.boots, order.data_age_ms) = (prospect.summary.is_active, prospect.data_age_ms);
        match self.take_over(order, kept, None).await {
            Err(RequestError::OutcomeUnknown(why)) => {
                Ok(Recovered { prospect: None, failure: Some(why.text) })
            }
            result => result,
        }
    }

    fn is_reachable(&self, host: &str) -> bool {
        self.reachable.borrow().contains(host)
    }

    pub(crate) fn notify(&self, kind: NoticeKind, text: String) {
        // Nobody listens once the daemon is stopping.
        let _ = self.notices.send(Notice { kind, vm: None, evacuation: None, text });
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
