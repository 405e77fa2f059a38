//! This host's orderly shutdown: each guest gets a final recovery point once it has stopped, and other hosts learn of it.
//!
//! A VM that was running when the shutdown began is *interrupted*. A recovery boots it, and so does
//! [this host's next boot](super::interrupted).

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Mutex,
    time::Duration,
};

use futures::future::join_all;
use lifeboat_hypervisor::{RunState, VmId};
use lifeboat_protocol::{Incarnation, NodeId, failover::Shutdown};
use tokio::{
    sync::watch,
    time::{Instant, sleep, timeout},
};
use tracing::{info, warn};

use super::Replication;
use crate::drivers::{
    hypervisor::convert,
    lock,
    requests::{Client, RequestError},
    standby::{Request, Status, ask},
    systemd,
};

const POLL: Duration = Duration::from_millis(200);
/// systemd ends the guests that libvirt-guests has left while it stops the daemon.
const LAST_GUESTS_STOP_WITHIN: Duration = Duration::from_secs(5);
/// A round that keeps failing delays the shutdown for no longer.
const RETRIED_FOR: Duration = Duration::from_secs(10);
const TOLD_WITHIN: Duration = Duration::from_secs(3);

#[derive(Default)]
pub(super) struct HostShutdown {
    /// The VMs that were active in the hypervisor's last list.
    active: watch::Sender<BTreeSet<VmId>>,
    has_begun: watch::Sender<bool>,
    /// `None` until the shutdown has been looked at. Locked until other hosts have been told.
    progress: tokio::sync::Mutex<Option<Progress>>,
    /// All VMs that have been active since the list before the shutdown.
    interrupted: Mutex<BTreeSet<VmId>>,
}

struct Progress {
    incarnation: Incarnation,
    is_reboot: bool,
    /// The hosts that get the promise of a host that switches off.
    promised: BTreeSet<NodeId>,
    /// The interrupted VMs that the next boot knows of, or need not know of.
    noted: BTreeSet<VmId>,
    /// When each interrupted VM was first seen off.
    stopped: BTreeMap<VmId, Instant>,
    told: BTreeMap<String, Shutdown>,
}

impl Replication {
    /// Takes the active VMs of each list of the hypervisor.
    pub(crate) fn set_active(&self, vms: BTreeSet<VmId>) {
        self.shutdown.active.send_if_modified(|known| std::mem::replace(known, vms) != *known);
    }

    /// Can be repeated.
    pub(crate) fn begin_shutdown(&self) {
        lock(&self.shutdown.interrupted).extend(&*self.shutdown.active.borrow());
        self.shutdown.has_begun.send_replace(true);
    }

    pub(crate) fn is_shutting_down(&self) -> bool {
        *self.shutdown.has_begun.borrow()
    }

    /// Never returns. A guest that stops may be the first sign of a shutdown.
    pub(super) async fn follow_shutdown(&self, client: &Client) {
        let mut active = self.shutdown.active.subscribe();
        let (mut has_begun, mut before) = (self.shutdown.has_begun.subscribe(), BTreeSet::new());
        while !*has_begun.borrow_and_update() {
            let now = active.borrow_and_update().clone();
            if !before.is_subset(&now) && systemd::stops_this_host().await {
                lock(&self.shutdown.interrupted).extend(&before);
                self.begin_shutdown();
                self.local.decider.announce();
            }
            before = now;
            // Both senders are a part of `self`.
            tokio::select! {
                _ = active.changed() => {}
                _ = has_begun.changed() => {}
            }
        }
        // The list may have changed in the same moment.
        lock(&self.shutdown.interrupted).extend(before);
        loop {
            self.review_shutdown(client).await;
            sleep(POLL).await;
        }
    }

    /// Returns once the interrupted VMs are stored, and the reachable hosts have been told.
    pub(crate) async fn review_shutdown(&self, client: &Client) {
        let mut progress = self.shutdown.progress.lock().await;
        let progress = match &mut *progress {
            Some(progress) => progress,
            none => {
                let is_reboot = systemd::reboots().await;
                none.insert(Progress {
                    incarnation: self.local.decider.read(|node, _| node.incarnation()).await,
                    is_reboot,
                    promised: if is_reboot {
                        BTreeSet::new()
                    } else {
                        self.promise_absence(client).await
                    },
                    noted: BTreeSet::new(),
                    stopped: BTreeMap::new(),
                    told: BTreeMap::new(),
                })
            }
        };
        let listed = self.local.hypervisor.vms().await.unwrap_or_default();
        let (off, active): (Vec<_>, Vec<_>) =
            listed.iter().partition(|it| it.state == RunState::ShutOff);
        lock(&self.shutdown.interrupted).extend(active.iter().map(|it| it.id));
        let interrupted = lock(&self.shutdown.interrupted).clone();
        let new = &interrupted - &progress.noted;
        if !new.is_empty() {
            progress.noted.extend(self.note_interrupted(client, &new, &listed).await);
        }
        progress.stopped.retain(|vm, _| active.iter().all(|it| it.id != *vm));
        for vm in off.iter().map(|it| it.id).filter(|vm| interrupted.contains(vm)) {
            progress.stopped.entry(vm).or_insert_with(|| {
                self.sessions.request(vm, false);
                self.local.decider.announce();
                Instant::now()
            });
        }
        self.tell_of_shutdown(client, progress).await;
    }

    async fn tell_of_shutdown(&self, client: &Client, progress: &mut Progress) {
        let statuses = self.statuses();
        let loss_at = |host: &String, status: &Status| {
            let vm = status.protected.vm;
            let stopped_at = progress.stopped.get(&vm)?;
            status.protected.terms.as_ref().filter(|it| it.host == *host)?;
            let loss = Duration::from_millis(status.age_ms?).saturating_sub(stopped_at.elapsed());
            let loss_s = if self.sessions.is_requested(vm) { loss.as_secs() + 1 } else { 0 };
            Some((convert::vm_id(vm), Duration::from_secs(loss_s)))
        };
        let news = self.local.reachable().into_iter().filter_map(|host| {
            let stopped = statuses.iter().filter_map(|it| loss_at(&host, it)).collect();
            let mut shutdown = Shutdown::new(progress.incarnation, progress.is_reboot, stopped);
            shutdown.is_promise = progress.promised.contains(&NodeId::of(&host));
            (progress.told.get(&host) != Some(&shutdown)).then_some((host, shutdown))
        });
        let told = news.map(async |(host, shutdown)| {
            match ask(client, &host, Request::Shutdown(shutdown.clone()), TOLD_WITHIN).await {
                Ok(()) | Err(RequestError::Unsupported(_)) => Some((host, shutdown)),
                Err(_) => None,
            }
        });
        let told = join_all(Vec::from_iter(told)).await;
        progress.told.extend(told.into_iter().flatten());
    }

    /// Call it when the daemon is to stop. Returns once no stopped guest lacks its final point, or at the `deadline`.
    pub(crate) async fn finish_shutdown(&self, client: &Client, deadline: Instant) {
        let began = Instant::now();
        let mut failing = BTreeMap::<VmId, Instant>::new();
        loop {
            self.review_shutdown(client).await;
            let stopped = self.stopped_by_shutdown().await;
            let mut statuses = self.statuses();
            statuses.retain(|it| lock(&self.shutdown.interrupted).contains(&it.protected.vm));
            let is_final = |vm| stopped.contains(&vm) && !self.sessions.is_requested(vm);
            statuses.retain(|it| it.protected.terms.is_some() && !is_final(it.protected.vm));
            let mut is_awaited = |status: &Status| {
                let vm = status.protected.vm;
                let has_failed = status.problem.is_some()
                    && failing.entry(vm).or_insert_with(Instant::now).elapsed() >= RETRIED_FOR;
                let terms = status.protected.terms.as_ref();
                terms.is_some_and(|it| !it.is_paused && self.local.is_reachable(&it.host))
                    && status.age_ms.is_some()
                    && !has_failed
                    && (stopped.contains(&vm) || began.elapsed() < LAST_GUESTS_STOP_WITHIN)
            };
            if statuses.iter().filter(|it| is_awaited(it)).count() == 0
                || Instant::now() >= deadline
            {
                for Status { protected, .. } in &statuses {
                    warn!(
                        vm = protected.name,
                        "the replica has no final recovery point, and may lack the guest's last writes"
                    );
                }
                break;
            }
            sleep(POLL).await;
        }
        self.review_shutdown(client).await;
        // A guest may have been listed as off before the shutdown was known.
        let _ =
            timeout(TOLD_WITHIN, self.definitions.store_definitions(client, &mut BTreeMap::new()))
                .await;
        info!("the last replication rounds have ended");
    }

    async fn stopped_by_shutdown(&self) -> BTreeSet<VmId> {
        let progress = self.shutdown.progress.lock().await;
        progress.iter().flat_map(|it| it.stopped.keys().copied()).collect()
    }
}
