//! This host's part in standby replicas and recovery: what it stores, and what it does when other hosts ask.
//!
//! Each [request](super::requests) can be repeated. Disk data goes through the
//! carrier, on the link's tokens.

pub(crate) mod claims;
mod export;
mod fencing;
mod files;
pub(crate) mod kept;
mod rounds;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use futures::future::BoxFuture;
use lifeboat_hypervisor::{
    Hypervisor, HypervisorError, VmId,
    standby::{Definition, Prospect, Protected, Replica, Standby, Terms},
};
use lifeboat_protocol::{
    codes::Code,
    output::{Notice, NoticeKind},
};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use serde_json::{Value, json};
use tokio::{
    sync::{mpsc::UnboundedSender, watch},
    task::JoinSet,
    time::{Instant, sleep},
};

pub(crate) use self::rounds::{Due, Route};
use self::{
    claims::{Claim, Claims},
    kept::Kept,
    rounds::Progress,
};
use super::{
    carrier::CarrierLink,
    requests::{Client, RequestError},
};
use crate::{config::Config, gate::Gate, problem::Problem};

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
    DeleteReplica {
        vm: VmId,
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
    /// Response: [`Prospect`].
    CheckRecovery {
        vm: VmId,
        kept: Option<Box<Definition>>,
    },
    /// To every reachable host, before and after a recovery.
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
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Report {
    pub(crate) protected: Vec<Status>,
    pub(crate) replicas: Vec<Replica>,
    /// The hosts whose definitions it keeps.
    pub(crate) keeps: BTreeSet<String>,
}

/// A protected VM, as its host sees it.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Status {
    pub(crate) protected: Protected,
    /// That of its last recovery point.
    pub(crate) age_ms: Option<u64>,
    pub(crate) is_due: bool,
    pub(crate) is_running: bool,
    pub(crate) is_requested: bool,
    pub(crate) problem: Option<String>,
}

/// A VM that is defined at its target.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Recovered {
    /// `None` in the response to a repeated request.
    pub(crate) prospect: Option<Prospect>,
    /// Why it did not boot.
    pub(crate) failure: Option<String>,
}

pub(crate) struct Service {
    hypervisor: Arc<dyn Hypervisor>,
    carrier: CarrierLink,
    gate: Gate,
    kept: Arc<Kept>,
    claims: Arc<Claims>,
    progress: Mutex<BTreeMap<VmId, Progress>>,
    /// The carrier move that each replica last accepted.
    accepted: Mutex<BTreeMap<VmId, (String, tokio::task::AbortHandle)>>,
    reachable: watch::Sender<BTreeSet<String>>,
    /// `None` until this host may speak for its VMs; then those that it may not speak for.
    fenced: watch::Sender<Option<BTreeSet<VmId>>>,
    notices: UnboundedSender<Notice>,
}

impl Service {
    /// `None` if the hypervisor keeps no replicas.
    ///
    /// # Errors
    /// If the record of recoveries cannot be read.
    pub(crate) fn open(
        config: &Config,
        hypervisor: &Arc<dyn Hypervisor>,
        carrier: CarrierLink,
        notices: UnboundedSender<Notice>,
    ) -> anyhow::Result<Option<Arc<Self>>> {
        if hypervisor.standby().is_none() {
            return Ok(None);
        }
        Ok(Some(Arc::new(Self {
            hypervisor: Arc::clone(hypervisor),
            carrier,
            gate: Gate::new(&config.state_dir, &config.run_dir),
            kept: Arc::new(Kept::new(config.state_dir.join("kept"))),
            claims: Arc::new(Claims::open(config.state_dir.join("recoveries.json"))?),
            progress: Mutex::default(),
            accepted: Mutex::default(),
            reachable: watch::Sender::default(),
            fenced: watch::Sender::default(),
            notices,
        })))
    }

    /// The background work, which ends when the set is dropped.
    pub(crate) fn start(self: &Arc<Self>, client: &Arc<Client>) -> JoinSet<()> {
        let mut tasks = JoinSet::new();
        let both = || (Arc::clone(self), Arc::clone(client));
        let ((a, fencing), (b, export), (c, deleting)) = (both(), both(), both());
        tasks.spawn(async move { a.fence(&fencing).await });
        tasks.spawn(async move { b.export(&export).await });
        tasks.spawn(async move {
            loop {
                sleep(UPKEEP).await;
                for protected in c.driver().protected() {
                    c.delete_obsolete(&deleting, &protected).await;
                }
            }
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
        self.reachable.send_if_modified(|known| std::mem::replace(known, hosts) != *known);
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
        let config = client.config();
        Ok(match request {
            Request::Report => json!(Report {
                protected: self.statuses(),
                replicas: self.driver().replicas().await?,
                keeps: files::blocking(move || kept.hosts()).await.map_err(RequestError::failed)?,
            }),
            Request::SetTerms { vm, terms, verify } => {
                json!(self.set_terms(client, vm, terms, verify).await?)
            }
            Request::Accept { vm, id } => {
                json!(self.accept(&config, &from, vm, id).await.map_err(RequestError::failed)?)
            }
            Request::DeleteReplica { vm } => {
                json!(self.driver().delete_replica(vm).await?)
            }
            Request::Index(index) => {
                json!(
                    files::blocking(move || kept.index(&from, &index))
                        .await
                        .map_err(RequestError::failed)?
                )
            }
            Request::Keep(definition) => {
                json!(
                    files::blocking(move || kept.keep(&from, &definition))
                        .await
                        .map_err(RequestError::failed)?
                )
            }
            Request::Listing { host } => {
                json!(
                    files::blocking(move || kept.listing(&host, &claims))
                        .await
                        .map_err(RequestError::failed)?
                )
            }
            Request::Fetch { host, vm } => {
                json!(
                    files::blocking(move || kept.fetch(&host, vm))
                        .await
                        .map_err(RequestError::failed)?
                )
            }
            Request::CheckRecovery { vm, kept } => {
                json!(self.driver().check_recovery(vm, kept.map(|it| *it)).await?)
            }
            Request::Claim(claim) => {
                json!(self.store_claim(claim).await.map_err(RequestError::failed)?)
            }
            Request::Withdraw { id } => json!(
                files::blocking(move || claims.withdraw(id)).await.map_err(RequestError::failed)?
            ),
            Request::Recover { claim, kept } => {
                json!(self.recover(claim, kept.map(|it| *it)).await?)
            }
            Request::Claims { settled } => {
                json!(
                    files::blocking(move || claims.about(&from, &settled))
                        .await
                        .map_err(RequestError::failed)?
                )
            }
        })
    }

    async fn set_terms(
        &self,
        client: &Client,
        vm: VmId,
        terms: Option<Terms>,
        verify: bool,
    ) -> Result<Option<Status>, RequestError> {
        self.driver().set_terms(vm, terms).await?;
        self.request_round(vm, verify);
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
            let request = Request::DeleteReplica { vm: protected.vm };
            let is_gone = client.config().node(host).is_none()
                || self.is_reachable(host)
                    && ask::<()>(client, host, request, WORK_WITHIN).await.is_ok();
            if is_gone {
                // The next upkeep repeats it.
                let _ = self.driver().forget_obsolete(protected.vm, host.clone()).await;
            }
        }
    }

    async fn store_claim(&self, claim: Claim) -> Result<(), String> {
        let (claims, is_heard) = (Arc::clone(&self.claims), self.is_reachable(&claim.source));
        files::blocking(move || claims.store(claim, is_heard)).await
    }

    /// The claim is complete on this host's disk before the VM runs.
    async fn recover(
        &self,
        claim: Claim,
        kept: Option<Definition>,
    ) -> Result<Recovered, RequestError> {
        if self.claims.is_completed(claim.id) {
            return Ok(Recovered { prospect: None, failure: None });
        }
        self.store_claim(claim.clone()).await.map_err(RequestError::failed)?;
        let prospect = self.driver().recover(claim.vm, kept).await?;
        let mut done = self.store_claim(Claim { completed: true, ..claim.clone() }).await;
        if done.is_ok() && prospect.summary.is_active {
            done = self.driver().start(claim.vm).await.map_err(reason);
        }
        self.notify(
            NoticeKind::Vm,
            format!("{} was recovered here from {}", claim.name, claim.source),
        );
        Ok(Recovered { prospect: Some(prospect), failure: done.err() })
    }

    fn is_reachable(&self, host: &str) -> bool {
        self.reachable.borrow().contains(host)
    }

    /// Whether this host's copy of a VM is known to be the current one.
    fn speaks_for(&self, vm: VmId) -> bool {
        self.fenced.borrow().as_ref().is_some_and(|fenced| !fenced.contains(&vm))
    }

    fn notify(&self, kind: NoticeKind, text: String) {
        // Nobody listens once the daemon is stopping.
        let _ = self.notices.send(Notice { kind, vm: None, evacuation: None, text });
    }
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
    let answer = client.call(host, BTreeMap::from([(SERVICE, request)]), Instant::now() + within);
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

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
