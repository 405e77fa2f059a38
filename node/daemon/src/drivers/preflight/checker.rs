//! Runs checks on this host's driver, or has the host concerned run them.

use std::{sync::Arc, time::Duration};

use futures::future::join_all;
use lifeboat_hypervisor::{
    Hypervisor, HypervisorError, VmId,
    preflight::{
        Assessment, DiskAtRisk, DisksAtRisk, Finding, PROBE_SECONDS, Preflight, Requirements,
    },
};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tokio::{
    sync::{Semaphore, mpsc::UnboundedSender, watch},
    time::{Instant, sleep, timeout_at},
};

use super::{Answers, ports};
use crate::{
    config::HypervisorKind,
    drivers::{
        requests::{Client, RequestError, body::response},
        writable,
    },
    gate::{Gate, HOOK},
    legible,
    problem::Problem,
};

/// Checks that run in the driver at once.
const DRIVER_CALLS: usize = 4;
/// VMs of this host that are being checked at once. More would let probe files expire in the queue.
const OPEN_VMS: usize = 16;
/// How long requirements are used: safely less than their probe files stay.
const REQUIREMENTS_LAST: Duration = Duration::from_secs(PROBE_SECONDS * 5 / 6);
/// Pauses before destinations that are comparing checksums are asked again.
const COMPARING_PAUSES_MS: [u64; 5] = [250, 500, 1000, 2000, 4000];

/// The part of the hypervisor that checks need.
pub(crate) trait Driver: Send + Sync + 'static {
    fn checks(&self) -> Option<&dyn Preflight>;
}

impl Driver for Arc<dyn Hypervisor> {
    fn checks(&self) -> Option<&dyn Preflight> {
        self.preflight()
    }
}

/// One VM per request keeps messages small, whatever the size of the host.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Request {
    /// To a source. Response: [`Answers`].
    Vm { vm: VmId, to: Vec<String> },
    /// To a destination. Response: [`Assessment`].
    Assess(Requirements),
    /// To any host, with the peers that it must reach. Response: a list of [`Finding`].
    Host { peers: Vec<String> },
    /// To any host. Response: [`DisksAtRisk`], as a list of pairs.
    DisksAtRisk {},
}

/// Checks a VM of `source` against the hosts `to`.
pub(crate) async fn check_vm(
    client: &Client,
    source: &str,
    vm: VmId,
    to: &[String],
    deadline: Instant,
) -> Answers {
    match client.call(source, Request::Vm { vm, to: to.to_vec() }, deadline).await {
        Ok(answers) => legible_answers(answers),
        Err(why) => unanswered(to, &why),
    }
}

/// Checks a host's set-up, and that it reaches the ports of `peers`.
pub(crate) async fn check_host(
    client: &Client,
    host: &str,
    peers: Vec<String>,
    deadline: Instant,
) -> Result<Vec<Finding>, RequestError> {
    let mut findings: Vec<Finding> = client.call(host, Request::Host { peers }, deadline).await?;
    make_legible(&mut findings);
    Ok(findings)
}

/// What a host's last migrations have left on storage that may fail with their source site.
pub(crate) async fn disks_at_risk(
    client: &Client,
    host: &str,
    deadline: Instant,
) -> Result<DisksAtRisk, RequestError> {
    let pairs: Vec<_> = client.call(host, Request::DisksAtRisk {}, deadline).await?;
    let mut all = DisksAtRisk::from_iter(pairs);
    all.values_mut().flat_map(|it| it.values_mut()).flatten().for_each(make_disk_legible);
    Ok(all)
}

/// Runs the checks that this host is asked for.
pub(crate) struct Checker {
    host: String,
    driver: Box<dyn Driver>,
    driver_calls: Semaphore,
    open_vms: Semaphore,
    results: UnboundedSender<(VmId, Answers)>,
    reported: Vec<watch::Receiver<Vec<Finding>>>,
}

impl Checker {
    /// `results` gets the outcome of every check of a VM of this host, whoever asked for it.
    pub(crate) fn new(
        host: &str,
        driver: impl Driver,
        results: UnboundedSender<(VmId, Answers)>,
    ) -> Self {
        Self {
            host: host.to_owned(),
            driver: Box::new(driver),
            driver_calls: Semaphore::new(DRIVER_CALLS),
            open_vms: Semaphore::new(OPEN_VMS),
            results,
            reported: Vec::new(),
        }
    }

    /// Adds what other parts of the daemon find to this host's findings.
    pub(crate) fn reporting(self, reported: Vec<watch::Receiver<Vec<Finding>>>) -> Self {
        Self { reported, ..self }
    }

    pub(crate) async fn serve(
        &self,
        client: &Client,
        request: Request,
        deadline: Instant,
    ) -> Result<Value, RequestError> {
        match request {
            Request::Vm { vm, mut to } => {
                to.retain(|host| client.config().node(host).is_some());
                response(self.own_vm(client, vm, &to, deadline).await)
            }
            Request::Assess(requirements) => {
                response(self.assess(client, requirements, deadline).await?)
            }
            Request::Host { peers } => response(self.own_host(client, &peers, deadline).await?),
            Request::DisksAtRisk {} => response(Vec::from_iter(
                self.driver.checks().map(Preflight::disks_at_risk).unwrap_or_default(),
            )),
        }
    }

    async fn own_host(
        &self,
        client: &Client,
        peers: &[String],
        deadline: Instant,
    ) -> Result<Vec<Finding>, RequestError> {
        let config = client.config();
        let mut findings =
            ports::check(config.other_nodes().filter(|node| peers.contains(&node.name))).await;
        // That is checked anew, since it may have been repaired just now.
        let reported = self.reported.iter().flat_map(|it| it.borrow().clone());
        findings.extend(reported.filter(|it| it.code != writable::CODE));
        let own = Arc::clone(&config);
        let written = tokio::task::spawn_blocking(move || writable::check(&own));
        let written = timeout_at(deadline, written).await.map_err(|_| self.late())?;
        findings.extend(written.map_err(RequestError::failed)?);
        if matches!(config.hypervisor.kind, HypervisorKind::Libvirt { .. }) {
            let gate = Gate::new(&config.state_dir, &config.run_dir);
            let checked = tokio::task::spawn_blocking(move || gate.check_hook(HOOK.as_ref()));
            findings.extend(checked.await.ok().flatten());
        }
        if let Some(preflight) = self.driver.checks() {
            findings.extend(
                self.in_driver(async { Ok(preflight.check_host().await) }, deadline).await?,
            );
        }
        Ok(findings)
    }

    async fn assess(
        &self,
        client: &Client,
        requirements: Requirements,
        deadline: Instant,
    ) -> Result<Assessment, RequestError> {
        let (preflight, config) = (self.preflight()?, client.config());
        let assess = async {
            let mut assessment = preflight.assess(requirements).await?;
            let probe = tokio::task::spawn_blocking(move || writable::check_definitions(&config));
            if let Ok(Some(finding)) = probe.await {
                assessment.findings.push(finding);
                assessment.allows_restart = false;
            }
            Ok(assessment)
        };
        self.in_driver(assess, deadline).await
    }

    async fn own_vm(&self, client: &Client, vm: VmId, to: &[String], deadline: Instant) -> Answers {
        let mut answers =
            self.round(client, vm, to, deadline).await.unwrap_or_else(|why| unanswered(to, &why));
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
            let newer = self.round(client, vm, &comparing, deadline).await.unwrap_or_default();
            answers.extend(newer.into_iter().filter(|(_, answer)| answer.is_ok()));
            self.learn(vm, &answers);
        }
        let answers = legible_answers(answers);
        // Nobody listens once the daemon is stopping.
        let _ = self.results.send((vm, answers.clone()));
        answers
    }

    /// Describes the VM and asks each destination once.
    async fn round(
        &self,
        client: &Client,
        vm: VmId,
        to: &[String],
        deadline: Instant,
    ) -> Result<Answers, RequestError> {
        let _open = timeout_at(deadline, self.open_vms.acquire()).await.map_err(|_| self.late())?;
        let requirements = self.in_driver(self.preflight()?.requirements(vm), deadline).await?;
        let deadline = deadline.min(Instant::now() + REQUIREMENTS_LAST);
        let request = Request::Assess(requirements);
        let answers = join_all(to.iter().map(|host| client.call(host, &request, deadline))).await;
        let answers = answers.into_iter().map(|it| it.map_err(|why| why.problem().text.clone()));
        Ok(to.iter().cloned().zip(answers).collect())
    }

    async fn in_driver<T>(
        &self,
        work: impl Future<Output = Result<T, HypervisorError>>,
        deadline: Instant,
    ) -> Result<T, RequestError> {
        let in_turn = async {
            let _turn = self.driver_calls.acquire().await;
            work.await.map_err(|error| RequestError::failed(format!("on {}, {error}", self.host)))
        };
        timeout_at(deadline, in_turn).await.map_err(|_| self.late())?
    }

    fn preflight(&self) -> Result<&dyn Preflight, RequestError> {
        self.driver.checks().ok_or_else(|| {
            let text = format!("the hypervisor of {} has no checks", self.host);
            RequestError::Unsupported(Problem::other(text))
        })
    }

    fn late(&self) -> RequestError {
        RequestError::failed(format!("{} did not finish the check in time", self.host))
    }

    fn learn(&self, vm: VmId, answers: &Answers) {
        let assessments: Vec<Assessment> = answers.values().flatten().cloned().collect();
        if let Some(preflight) = self.driver.checks().filter(|_| !assessments.is_empty()) {
            preflight.learn(vm, &assessments);
        }
    }
}

fn unanswered(hosts: &[String], why: &RequestError) -> Answers {
    hosts.iter().map(|host| (host.clone(), Err(why.problem().text.clone()))).collect()
}

fn legible_answers(answers: Answers) -> Answers {
    let assessment = |mut assessment: Assessment| {
        make_legible(&mut assessment.findings);
        make_legible(&mut assessment.way_back);
        make_legible(&mut assessment.unconfined);
        assessment.disks_at_risk.iter_mut().for_each(make_disk_legible);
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

fn make_disk_legible(disk: &mut DiskAtRisk) {
    for text in disk.target.iter_mut().chain([&mut disk.source, &mut disk.site]) {
        *text = legible::name(text);
    }
}

fn make_legible(findings: &mut [Finding]) {
    for finding in findings {
        for text in [&mut finding.code, &mut finding.problem, &mut finding.fix] {
            *text = legible::name(text);
        }
    }
}
