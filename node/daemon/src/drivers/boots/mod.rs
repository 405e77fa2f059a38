//! Watches the guests that this host boots in a recovery or a restart until their services answer, and has a restarted
//! one wait for those that it needs. Every wait is bounded by a policy's timeout.

mod unseen_runs;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex},
    time::Duration,
};

use futures::future::join_all;
use lifeboat_hypervisor::{
    Copy, HypervisorError, VmId,
    guests::{Check, Service},
};
use lifeboat_protocol::{MoveId, output::NoticeKind, time::milliseconds};
use serde::{Deserialize, Serialize};
use tokio::{
    sync::watch,
    task::AbortHandle,
    time::{Instant, sleep, timeout},
};

use self::unseen_runs::UnseenRuns;
use super::{
    hypervisor::convert,
    lock,
    requests::Client,
    standby::{ANSWER_WITHIN, Local, Request, ask, files},
};
use crate::{gate::Gate, legible, problem, units::format_duration};

const POLL: Duration = Duration::from_millis(500);
/// Less than the time after which the protocol repeats its order to boot.
const DECIDED_WITHIN: Duration = Duration::from_secs(4);
/// Longer than no host lists a VM during its handover.
const ABSENT_AFTER: Duration = Duration::from_secs(8);

/// The last boot of a guest that has a check.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Boot {
    pub(crate) name: String,
    pub(crate) check: Check,
    /// Unix time.
    pub(crate) at_ms: u64,
    /// The time until it answered, or why it did not. `None` until then.
    pub(crate) result: Option<Result<u64, String>>,
}

/// What a host says to those who wait for one of its VMs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Readiness {
    /// Waiting would not help.
    Absent,
    Pending,
    Ready,
}

pub(crate) struct Boots {
    local: Arc<Local>,
    watched: Mutex<BTreeMap<VmId, (Boot, AbortHandle)>>,
    /// Each is closed when its VM may boot.
    waiting: Mutex<BTreeMap<VmId, (MoveId, watch::Receiver<()>)>>,
    unseen_runs: UnseenRuns,
}

impl Boots {
    pub(crate) fn new(local: Arc<Local>, gate: Gate) -> Arc<Self> {
        let unseen_runs = UnseenRuns::new(gate, local.decider.clone());
        Arc::new(Self { local, watched: Mutex::default(), waiting: Mutex::default(), unseen_runs })
    }

    pub(crate) fn unseen_runs(&self) -> &UnseenRuns {
        &self.unseen_runs
    }

    pub(crate) fn all(&self) -> BTreeMap<VmId, Boot> {
        lock(&self.watched).iter().map(|(vm, (boot, _))| (*vm, boot.clone())).collect()
    }

    async fn service(&self, vm: VmId) -> Result<Service, HypervisorError> {
        Ok(self.local.hypervisor.policies(&[vm]).await?.remove(&vm).unwrap_or_default().service)
    }

    /// A policy that cannot be read must not keep a VM from booting. `loss`: what follows for the VM.
    async fn service_or_none(&self, vm: VmId, loss: &str) -> Service {
        let why = match self.service(vm).await {
            Ok(service) => return service,
            Err(why) => why,
        };
        let name = self.name(vm).await;
        let text = problem!(ServiceNotReady, "{name} {loss}: {why}; check its console");
        self.local.notify(NoticeKind::Failed, text);
        Service::default()
    }

    async fn name(&self, vm: VmId) -> String {
        let id = convert::vm_id(vm);
        let listed = self.local.decider.read(move |node, now| {
            node.vms_view(now).into_iter().find(|it| it.vm.vm.id == id).map(|it| it.vm.vm.name)
        });
        listed.await.map_or(vm.to_string(), |name| legible::name(&name))
    }

    async fn check(&self, vm: VmId, check: Check) -> Result<(), String> {
        self.local.hypervisor.guests().ok_or("its driver has no checks")?.check(vm, check).await
    }

    /// Call it when a guest has begun to boot.
    pub(crate) async fn watch(self: &Arc<Self>, vm: VmId) {
        let (at_ms, began) = (files::now_ms(), Instant::now());
        let service = self.service_or_none(vm, "is not checked after its boot").await;
        lock(&self.watched).remove(&vm).inspect(|(_, earlier)| earlier.abort());
        let Some(check) = service.ready else { return };
        let (this, name) = (Arc::clone(self), self.name(vm).await);
        let boot = Boot { name: name.clone(), check, at_ms, result: None };
        let task = async move {
            let result = loop {
                match this.check(vm, check).await {
                    Err(_) if began.elapsed() < service.timeout() => sleep(POLL).await,
                    result => break result.map(|()| milliseconds(began.elapsed())),
                }
            };
            let time = format_duration(Duration::from_secs(began.elapsed().as_secs()));
            match &result {
                Ok(_) => this.local.notify(NoticeKind::Vm, format!("{name} answered ({check}) {time} after its boot")),
                Err(why) => this.local.notify(NoticeKind::Failed, problem!(ServiceNotReady, "{name} has not answered {time} after its boot ({why}); check its console and its network")),
            }
            lock(&this.watched).entry(vm).and_modify(|(boot, _)| boot.result = Some(result));
        };
        lock(&self.watched).insert(vm, (boot, tokio::spawn(task).abort_handle()));
    }

    pub(crate) async fn readiness(&self, vm: VmId) -> Readiness {
        let id = convert::vm_id(vm);
        let is_due = self.local.decider.read(move |node, now| {
            node.arrivals().get(id).is_some()
                || node.is_withheld(now, id)
                || node.interrupted_vms().any(|it| it == id)
        });
        if is_due.await {
            return Readiness::Pending;
        }
        match (self.local.hypervisor.look(vm).await, self.service(vm).await.map(|it| it.ready)) {
            // Whoever asks has a time limit.
            (Err(_), _) | (Ok(Copy::Running), Err(_)) => Readiness::Pending,
            (Ok(Copy::Running), Ok(Some(check))) if self.check(vm, check).await.is_err() => {
                Readiness::Pending
            }
            (Ok(Copy::Running), _) => Readiness::Ready,
            _ => Readiness::Absent,
        }
    }

    /// Whether a restarted VM has waited long enough for those that it needs.
    pub(crate) async fn may_boot(self: &Arc<Self>, client: &Arc<Client>, id: MoveId) -> bool {
        let vm = convert::hypervisor_id(id.vm);
        let known =
            lock(&self.waiting).get(&vm).filter(|(of, _)| *of == id).map(|(_, it)| it.clone());
        let mut waiting = known.unwrap_or_else(|| {
            let ((open, waiting), this, client) =
                (watch::channel(()), Arc::clone(self), Arc::clone(client));
            lock(&self.waiting).insert(vm, (id, waiting.clone()));
            tokio::spawn(async move {
                this.await_needed(&client, vm).await;
                drop(open);
            });
            waiting
        });
        timeout(DECIDED_WITHIN, waiting.changed()).await.is_ok()
    }

    async fn await_needed(&self, client: &Client, vm: VmId) {
        let service =
            self.service_or_none(vm, "boots without waiting for the VMs that it needs").await;
        let limit = service.timeout();
        // A VM in between that migrates live is ready all the time, although what it needs may restart.
        let (own, direct) = (convert::vm_id(vm), service.after.clone());
        let indirect = self.local.decider.read(move |node, _| {
            let all = direct.iter().flat_map(|it| node.needed_by(convert::vm_id(*it)));
            let all = all.filter(|it| *it != own && !node.needed_by(*it).contains(&own));
            BTreeSet::from_iter(all.map(convert::hypervisor_id))
        });
        let all = &indirect.await | &service.after;
        let each = all.iter().map(|needed| async move {
            let (name, other) = (self.name(vm).await, self.name(*needed).await);
            self.local.notify(
                NoticeKind::Vm,
                format!("{name} boots when {other} is ready, or in {}", format_duration(limit)),
            );
            if timeout(limit, self.becomes_ready(client, *needed)).await != Ok(true) {
                self.local.notify(
                    NoticeKind::Failed,
                    problem!(
                        ServiceNotReady,
                        "{name} boots although {other} is not ready; check both"
                    ),
                );
            }
        });
        join_all(each).await;
    }

    async fn becomes_ready(&self, client: &Client, vm: VmId) -> bool {
        let (id, mut seen) = (convert::vm_id(vm), Instant::now());
        while seen.elapsed() < ABSENT_AFTER {
            let hosts = self
                .local
                .decider
                .read(move |node, now| {
                    Vec::from_iter(
                        node.vms_view(now)
                            .into_iter()
                            .filter(|it| it.heard && it.vm.vm.id == id)
                            .map(|it| it.host),
                    )
                })
                .await;
            let answers = join_all(
                hosts
                    .iter()
                    .map(|host| ask(client, host, Request::Readiness { vm }, ANSWER_WITHIN)),
            )
            .await;
            match answers.into_iter().flatten().max() {
                Some(Readiness::Ready) => return true,
                Some(Readiness::Pending) => seen = Instant::now(),
                _ => {}
            }
            sleep(POLL).await;
        }
        false
    }
}
