//! Three checkers with mock drivers, joined by a network that can lose messages.

use std::{
    collections::BTreeMap,
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use futures::future::BoxFuture;
use lifeboat_hypervisor::{
    Channel, HypervisorError, VmId,
    preflight::{Assessment, Disposition, FileDecision, Finding, Preflight, Requirements},
};
use serde_json::Value;
use tokio::{
    sync::mpsc::{UnboundedReceiver, unbounded_channel},
    time::Instant,
};

use super::{Answers, Checker, check_host, check_vm, checker::Driver, ports, verdicts};
use crate::{
    config::{Config, HypervisorKind},
    drivers::requests::{Client, Handler, RequestError, body, tests::config_of},
};

const HOSTS: [&str; 3] = ["a1", "b1", "b2"];
const VM: VmId = VmId([1; 16]);

/// b1 has the VM's base image and needs its checksum. b2 lacks a bridge.
struct Mock {
    name: &'static str,
    delay: Duration,
    hashed: AtomicBool,
}

impl Driver for Mock {
    fn checks(&self) -> Option<&dyn Preflight> {
        Some(self)
    }
}

#[async_trait::async_trait]
impl Preflight for Mock {
    async fn check_host(&self) -> Vec<Finding> {
        vec![Finding::warning("old", self.name, "upgrade")]
    }

    async fn requirements(&self, vm: VmId) -> Result<Requirements, HypervisorError> {
        (vm == VM)
            .then(|| Requirements::new(self.hashed.load(Relaxed).into()))
            .ok_or(HypervisorError::NoSuchVm(vm))
    }

    async fn assess(&self, requirements: Requirements) -> Result<Assessment, HypervisorError> {
        let mut found = Assessment::default();
        if self.name == "b2" {
            tokio::time::sleep(self.delay).await;
            found.findings.push(Finding::blocker("bridge-missing", "no br\u{1b}0", "add it"));
        } else if requirements.manifest == true {
            found.files.push(FileDecision::new("/base", Disposition::Identical));
        } else {
            found.files.push(FileDecision::new("/base", Disposition::Comparing));
        }
        Ok(found)
    }

    fn learn(&self, _: VmId, assessments: &[Assessment]) {
        self.hashed.fetch_or(assessments.iter().any(Assessment::is_provisional), Relaxed);
    }

    fn confine(&self, _: &mut [Channel], _: VmId, _: &str) -> std::io::Result<()> {
        unreachable!("checks start no migration")
    }

    fn unconcluded(&self) -> Vec<VmId> {
        unreachable!("checks start no migration")
    }

    async fn conclude(&self, _: VmId) -> Result<(), HypervisorError> {
        unreachable!("checks start no migration")
    }
}

/// The checks write probes, so they must not see this machine's own directories.
fn config(directory: &Path, name: &str, hosts: &[&str]) -> Config {
    let mut config = config_of(name, hosts);
    (config.state_dir, config.run_dir) = (directory.into(), directory.into());
    config.hypervisor.kind = HypervisorKind::Libvirt { uri: "test:///default".into() };
    config
}

impl Handler for Checker {
    fn serve<'a>(
        &'a self,
        client: &'a Client,
        _: &'a str,
        request: Value,
        deadline: Instant,
    ) -> BoxFuture<'a, Result<Value, RequestError>> {
        Box::pin(async move { self.serve(client, body::decode("it", &request)?, deadline).await })
    }
}

/// Returns b1's client and what sources pass to their protocol. `loses` gets each message's number and receiver.
fn cluster(
    b2_delay: Duration,
    loses: fn(u32, &str) -> bool,
) -> (Arc<Client>, UnboundedReceiver<(VmId, Answers)>) {
    let (network, mut messages) = unbounded_channel();
    let (results, fed) = unbounded_channel();
    let directory = tempfile::tempdir().unwrap();
    let checkers = BTreeMap::from(HOSTS.map(|name| {
        let network = network.clone();
        let send = move |to: &str, bytes| network.send((name, to.to_owned(), bytes)).unwrap();
        let mock = Mock { name, delay: b2_delay, hashed: AtomicBool::new(false) };
        let config = Arc::new(config(directory.path(), name, &HOSTS));
        (name, Client::new(config, Checker::new(name, mock, results.clone()), send))
    }));
    let b1 = Arc::clone(&checkers["b1"]);
    tokio::spawn(async move {
        let _kept = directory;
        let mut number = 0;
        while let Some((from, to, bytes)) = messages.recv().await {
            number += 1;
            if !loses(number, &to) {
                checkers[to.as_str()].receive(from, &bytes).unwrap();
            }
        }
    });
    (b1, fed)
}

async fn ask(client: &Client, vm: VmId, seconds: u64) -> Answers {
    check_vm(
        client,
        "a1",
        vm,
        &["b1".into(), "b2".into()],
        Instant::now() + Duration::from_secs(seconds),
    )
    .await
}

#[tokio::test]
async fn any_host_gets_final_answers_despite_lost_messages() {
    let (b1, mut fed) = cluster(Duration::ZERO, |number, _| [1, 5].contains(&number));
    let answers = ask(&b1, VM, 60).await;
    assert_eq!(answers["b1"].as_ref().unwrap().files[0].disposition, Disposition::Identical);
    let blockers: Vec<_> = verdicts(&answers).map(|(_, verdict)| verdict.blockers).collect();
    assert_eq!(blockers, [vec![], vec!["no br\\u{1b}0; add it [bridge-missing]"]]);
    assert_eq!(fed.try_recv(), Ok((VM, answers)));
}

#[tokio::test]
async fn a_silent_host_is_unchecked_and_the_others_still_count() {
    let answers = ask(&cluster(Duration::ZERO, |_, to| to == "b2").0, VM, 60).await;
    assert!(answers["b1"].is_ok());
    assert!(answers["b2"].as_ref().unwrap_err().contains("does not answer"));
}

#[tokio::test]
async fn a_slow_host_is_awaited_until_the_deadline() {
    let (b1, _) = cluster(Duration::from_secs(4), |_, _| false);
    let (quick, patient) = tokio::join!(ask(&b1, VM, 2), ask(&b1, VM, 60));
    assert!(quick["b2"].as_ref().unwrap_err().contains("in time"));
    assert!(patient["b2"].is_ok());
}

#[tokio::test]
async fn driver_errors_and_host_findings_reach_the_caller() {
    let (b1, _) = cluster(Duration::ZERO, |_, _| false);
    let answers = ask(&b1, VmId([2; 16]), 60).await;
    assert!(answers["b1"].as_ref().unwrap_err().starts_with("on a1, there is no VM"));
    let findings =
        check_host(&b1, "b2", Vec::new(), Instant::now() + Duration::from_secs(60)).await;
    assert_eq!(findings, Ok(vec![Finding::warning("old", "b2", "upgrade")]));
}

#[tokio::test]
async fn a_changed_host_list_applies_to_the_next_check() {
    let (b1, _) = cluster(Duration::ZERO, |_, _| false);
    let closed = tokio::net::TcpSocket::new_v4().unwrap();
    closed.bind(([127, 0, 0, 1], 0).into()).unwrap();
    let directory = b1.config().state_dir.clone();
    let mut grown = config(&directory, "b1", &["b1", "c1"]);
    grown.nodes[1].addresses = vec![closed.local_addr().unwrap()];
    for (config, checked) in [(grown, true), (config(&directory, "b1", &HOSTS), false)] {
        b1.reconfigure(Arc::new(config));
        let deadline = Instant::now() + Duration::from_secs(60);
        let findings = check_host(&b1, "b1", vec!["c1".into()], deadline).await.unwrap();
        assert_eq!(findings.iter().any(|one| one.code == "port-unreachable"), checked);
    }
}

#[tokio::test]
async fn a_peer_needs_one_open_port() {
    let open = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let closed = tokio::net::TcpSocket::new_v4().unwrap();
    closed.bind(([127, 0, 0, 1], 0).into()).unwrap();
    let mut peer = config_of("b1", &HOSTS).own_node().clone();
    peer.addresses = vec![closed.local_addr().unwrap()];
    assert_eq!(ports::check([&peer].into_iter()).await[0].code, "port-unreachable");
    peer.addresses.push(open.local_addr().unwrap());
    assert_eq!(ports::check([&peer].into_iter()).await, []);
}
