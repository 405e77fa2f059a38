//! Runs checks on this host's driver, or has the host concerned run them.

use std::{
    collections::BTreeMap,
    sync::{Arc, PoisonError, RwLock},
    time::Duration,
};

use futures::future::join_all;
use lifeboat_hypervisor::{
    HypervisorError, VmId,
    policy::{PolicyChange, StoredPolicy},
    preflight::{Assessment, Finding, PROBE_SECONDS, Preflight, Requirements},
};
use lifeboat_protocol::problem;
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use serde_json::Value;
use tokio::{
    sync::{Semaphore, mpsc::UnboundedSender},
    time::{Instant, sleep, timeout_at},
};

use super::{
    Answers,
    measure::{self, Measurer},
    policies::Policies,
    ports,
    rpc::{Incoming, Rpc},
};
use crate::{
    config::Config,
    drivers::standby::{self, Service},
    legible,
};

/// Checks that run in the driver at once.
const DRIVER_CALLS: usize = 4;
/// VMs of this host that are being checked at once. More would let probe files expire in the queue.
const OPEN_VMS: usize = 16;
/// How long requirements are used: safely less than their probe files stay.
const REQUIREMENTS_LAST: Duration = Duration::from_secs(PROBE_SECONDS * 5 / 6);
/// Pauses before destinations that are comparing checksums are asked again.
const COMPARING_PAUSES_MS: [u64; 5] = [250, 500, 1000, 2000, 4000];
/// How every release begins its response to a request that it does not know.
const VERSIONS_DISAGREE: &str = "the hosts' lifeboat versions disagree about checks";
const UPGRADE_FOR_POLICIES: &str = "upgrade it, or use `virsh metadata` there";

/// What an operator should do about a host that does not answer, and about one that does not know the request.
struct Advice {
    silent: &'static str,
    older: &'static str,
}

/// The parts of this host that requests need.
pub(crate) trait Driver: Send + Sync + 'static {
    fn checks(&self) -> Option<&dyn Preflight>;

    fn policies(&self) -> Option<&Policies> {
        None
    }

    fn measurer(&self) -> Option<&Measurer> {
        None
    }

    fn standby(&self) -> Option<&Arc<Service>> {
        None
    }
}

/// The [`Driver`] of a real daemon.
pub(crate) struct ThisHost {
    pub(crate) policies: Policies,
    pub(crate) measurer: Arc<Measurer>,
    pub(crate) standby: Option<Arc<Service>>,
}

impl Driver for ThisHost {
    fn checks(&self) -> Option<&dyn Preflight> {
        self.policies.hypervisor.preflight()
    }

    fn policies(&self) -> Option<&Policies> {
        Some(&self.policies)
    }

    fn measurer(&self) -> Option<&Measurer> {
        Some(&self.measurer)
    }

    fn standby(&self) -> Option<&Arc<Service>> {
        self.standby.as_ref()
    }
}

/// One VM per request keeps messages small, whatever the size of the host.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Request {
    /// To a source. Response: [`Answers`].
    Vm { vm: VmId, to: Vec<String> },
    /// To a destination. Response: [`Assessment`].
    Assess(Requirements),
    /// To any host, with the peers that it must reach. Response: a list of [`Finding`].
    Host { peers: Vec<String> },
    /// To the VMs' host. Response: a [`StoredPolicy`] for each VM that it has, by id.
    Policies { vms: Vec<VmId> },
    /// To the VM's host. Response: [`StoredPolicy`].
    ChangePolicy { vm: VmId, change: PolicyChange },
    /// From a host that measures a link.
    Link(measure::Request),
    /// About replicas and recovery.
    Standby(standby::Request),
}

pub(crate) struct Checker {
    config: RwLock<Arc<Config>>,
    driver: Box<dyn Driver>,
    rpc: Rpc,
    driver_calls: Semaphore,
    open_vms: Semaphore,
    results: UnboundedSender<(VmId, Answers)>,
}

impl Checker {
    /// `results` gets the outcome of every check of a VM of this host, whoever asked for it.
    pub(crate) fn new(
        config: Arc<Config>,
        driver: impl Driver,
        send: impl Fn(&str, Vec<u8>) + Send + Sync + 'static,
        results: UnboundedSender<(VmId, Answers)>,
    ) -> Arc<Self> {
        Arc::new(Self {
            config: RwLock::new(config),
            driver: Box::new(driver),
            rpc: Rpc::new(send),
            driver_calls: Semaphore::new(DRIVER_CALLS),
            open_vms: Semaphore::new(OPEN_VMS),
            results,
        })
    }

    /// Later checks use the hosts and addresses of `config`.
    pub(crate) fn reconfigure(&self, config: Arc<Config>) {
        *self.config.write().unwrap_or_else(PoisonError::into_inner) = config;
    }

    pub(crate) fn config(&self) -> Arc<Config> {
        Arc::clone(&self.config.read().unwrap_or_else(PoisonError::into_inner))
    }

    /// Checks a VM of `source` against the hosts `to`.
    pub(crate) async fn vm(
        &self,
        source: &str,
        vm: VmId,
        to: &[String],
        deadline: Instant,
    ) -> Answers {
        if source == self.config().name {
            return self.own_vm(vm, to, deadline).await;
        }
        match self.call(source, &Request::Vm { vm, to: to.to_vec() }, deadline).await {
            Ok(answers) => legible_answers(answers),
            Err(why) => unanswered(to, &why),
        }
    }

    /// Checks a host's set-up, and that it reaches the ports of `peers`.
    pub(crate) async fn host(
        &self,
        host: &str,
        peers: Vec<String>,
        deadline: Instant,
    ) -> Result<Vec<Finding>, String> {
        let mut findings = match host == self.config().name {
            true => self.own_host(&peers, deadline).await?,
            false => self.call(host, &Request::Host { peers }, deadline).await?,
        };
        make_legible(&mut findings);
        Ok(findings)
    }

    /// Reads the policies of those of `vms` that `host` has.
    pub(crate) async fn policies(
        &self,
        host: &str,
        vms: Vec<VmId>,
        deadline: Instant,
    ) -> Result<BTreeMap<VmId, StoredPolicy>, String> {
        let advice = Advice { silent: "try again", older: UPGRADE_FOR_POLICIES };
        self.command(host, &Request::Policies { vms }, advice, deadline).await
    }

    /// Changes the policy of a VM of `host`, and returns what is stored then.
    pub(crate) async fn change_policy(
        &self,
        host: &str,
        vm: VmId,
        change: PolicyChange,
        deadline: Instant,
    ) -> Result<StoredPolicy, String> {
        let silent = "run `lifeboat policy` to see whether the change was stored";
        let advice = Advice { silent, older: UPGRADE_FOR_POLICIES };
        self.command(host, &Request::ChangePolicy { vm, change }, advice, deadline).await
    }

    /// One step of a measurement on another host.
    pub(super) async fn link_call<T: DeserializeOwned>(
        &self,
        host: &str,
        request: measure::Request,
        deadline: Instant,
    ) -> Result<T, String> {
        let advice = Advice { silent: "check its daemon and the link", older: "upgrade it" };
        self.command(host, &Request::Link(request), advice, deadline).await
    }

    /// A request about replicas or recovery, to any host.
    pub(in crate::drivers) async fn standby_call<T: DeserializeOwned>(
        &self,
        host: &str,
        request: standby::Request,
        deadline: Instant,
    ) -> Result<T, String> {
        let advice = Advice { silent: "check its daemon and the link", older: "upgrade it" };
        self.command(host, &Request::Standby(request), advice, deadline).await
    }

    /// A call whose failures are worded for the operator, with a problem code.
    async fn command<T: DeserializeOwned>(
        &self,
        host: &str,
        request: &Request,
        Advice { silent, older }: Advice,
        deadline: Instant,
    ) -> Result<T, String> {
        let body = to_json(request)?;
        let response = match host == self.config().name {
            true => Ok(self.serve(host, body, deadline).await.map_err(|why| legible::name(&why))),
            false => self.rpc.exchange(host, body, deadline).await,
        };
        match response {
            Ok(Ok(response)) => from_json(response),
            Ok(Err(why)) if why.starts_with(VERSIONS_DISAGREE) => {
                Err(problem!(VersionIncompatible, "{host} runs an older lifeboat; {older}"))
            }
            Ok(Err(why)) => Err(why),
            Err(_) => Err(problem!(
                HostUnreachable,
                "{host} does not answer: it is unreachable or runs an older lifeboat; {silent}"
            )),
        }
    }

    /// Takes in a peer's message. Requests are served in the background.
    pub(crate) fn receive(self: &Arc<Self>, from: &str, bytes: &[u8]) -> std::io::Result<()> {
        if let Some(Incoming { id, deadline, body }) = self.rpc.receive(from, bytes)? {
            let (this, from) = (Arc::clone(self), from.to_owned());
            tokio::spawn(async move {
                this.rpc.respond(&from, id, this.serve(&from, body, deadline).await)
            });
        }
        Ok(())
    }

    async fn serve(&self, from: &str, body: Value, deadline: Instant) -> Result<Value, String> {
        match from_json(body)? {
            Request::Vm { vm, mut to } => {
                to.retain(|host| self.config().node(host).is_some());
                to_json(&self.own_vm(vm, &to, deadline).await)
            }
            Request::Assess(requirements) => {
                to_json(&self.in_driver(self.preflight()?.assess(requirements), deadline).await?)
            }
            Request::Host { peers } => to_json(&self.own_host(&peers, deadline).await?),
            Request::Policies { vms } => to_json(&self.own_policies()?.read(&vms).await?),
            Request::ChangePolicy { vm, change } => {
                to_json(&self.own_policies()?.change(vm, &change).await?)
            }
            Request::Link(request) => {
                let measurer = self.driver.measurer().ok_or("it measures no links")?;
                measurer.serve(&self.config(), from, request).await
            }
            Request::Standby(request) => {
                let service = self.driver.standby().ok_or_else(standby::unsupported)?;
                service.serve(self, from, request).await
            }
        }
    }

    fn own_policies(&self) -> Result<&Policies, String> {
        self.driver.policies().ok_or_else(|| "its hypervisor stores no policies".to_owned())
    }

    async fn own_host(&self, peers: &[String], deadline: Instant) -> Result<Vec<Finding>, String> {
        let config = self.config();
        let mut findings =
            ports::check(config.other_nodes().filter(|node| peers.contains(&node.name))).await;
        if let Some(preflight) = self.driver.checks() {
            findings.extend(
                self.in_driver(async { Ok(preflight.check_host().await) }, deadline).await?,
            );
        }
        Ok(findings)
    }

    async fn own_vm(&self, vm: VmId, to: &[String], deadline: Instant) -> Answers {
        let mut answers =
            self.round(vm, to, deadline).await.unwrap_or_else(|why| unanswered(to, &why));
        self.learn(vm, &answers);
        for pause in COMPARING_PAUSES_MS.map(Duration::from_millis) {
            let comparing = answers
                .iter()
                .filter(|(_, one)| one.as_ref().is_ok_and(Assessment::is_provisional));
            let comparing: Vec<String> = comparing.map(|(host, _)| host.clone()).collect();
            if comparing.is_empty() || Instant::now() + pause >= deadline {
                break;
            }
            sleep(pause).await;
            let newer = self.round(vm, &comparing, deadline).await.unwrap_or_default();
            answers.extend(newer.into_iter().filter(|(_, answer)| answer.is_ok()));
            self.learn(vm, &answers);
        }
        let answers = legible_answers(answers);
        // Nobody listens once the daemon is stopping.
        let _ = self.results.send((vm, answers.clone()));
        answers
    }

    /// Describes the VM and asks each destination once.
    async fn round(&self, vm: VmId, to: &[String], deadline: Instant) -> Result<Answers, String> {
        let _open = timeout_at(deadline, self.open_vms.acquire()).await.map_err(|_| self.late())?;
        let requirements = self.in_driver(self.preflight()?.requirements(vm), deadline).await?;
        let deadline = deadline.min(Instant::now() + REQUIREMENTS_LAST);
        let request = Request::Assess(requirements);
        let answers = join_all(to.iter().map(|host| self.call(host, &request, deadline))).await;
        Ok(to.iter().cloned().zip(answers).collect())
    }

    async fn call<T: DeserializeOwned>(
        &self,
        host: &str,
        request: &Request,
        deadline: Instant,
    ) -> Result<T, String> {
        from_json(self.rpc.call(host, to_json(request)?, deadline).await?)
    }

    async fn in_driver<T>(
        &self,
        work: impl Future<Output = Result<T, HypervisorError>>,
        deadline: Instant,
    ) -> Result<T, String> {
        let in_turn = async {
            let _turn = self.driver_calls.acquire().await;
            work.await.map_err(|error| format!("on {}, {error}", self.config().name))
        };
        timeout_at(deadline, in_turn).await.map_err(|_| self.late())?
    }

    fn preflight(&self) -> Result<&dyn Preflight, String> {
        self.driver
            .checks()
            .ok_or_else(|| format!("the hypervisor of {} has no checks", self.config().name))
    }

    fn late(&self) -> String {
        format!("{} did not finish the check in time", self.config().name)
    }

    fn learn(&self, vm: VmId, answers: &Answers) {
        let assessments: Vec<Assessment> = answers.values().flatten().cloned().collect();
        if let Some(preflight) = self.driver.checks().filter(|_| !assessments.is_empty()) {
            preflight.learn(vm, &assessments);
        }
    }
}

fn unanswered(hosts: &[String], why: &str) -> Answers {
    hosts.iter().map(|host| (host.clone(), Err(why.to_owned()))).collect()
}

fn to_json(value: &impl Serialize) -> Result<Value, String> {
    serde_json::to_value(value).map_err(|error| error.to_string())
}

fn from_json<T: DeserializeOwned>(value: Value) -> Result<T, String> {
    serde_json::from_value(value)
        .map_err(|error| legible::name(&format!("{VERSIONS_DISAGREE} ({error})")))
}

fn legible_answers(answers: Answers) -> Answers {
    let assessment = |mut assessment: Assessment| {
        make_legible(&mut assessment.findings);
        for file in &mut assessment.files {
            file.source = legible::name(&file.source);
            file.destination = legible::name(&file.destination);
        }
        assessment
    };
    answers
        .into_iter()
        .map(|(host, answer)| {
            (legible::name(&host), answer.map(assessment).map_err(|why| legible::name(&why)))
        })
        .collect()
}

fn make_legible(findings: &mut [Finding]) {
    for finding in findings {
        for text in [&mut finding.code, &mut finding.problem, &mut finding.fix] {
            *text = legible::name(text);
        }
    }
}
