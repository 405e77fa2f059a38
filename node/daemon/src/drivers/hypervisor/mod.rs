//! The daemon's side of the hypervisor: runs each VM's tasks in order, and reports VMs, events and progress.

mod act;
mod cleanup;
mod connect;
pub(crate) mod convert;
mod disk_pages;
mod last_pages;
mod progress;
mod queues;
mod watch;

use std::sync::Arc;

use lifeboat_hypervisor::{Hypervisor, HypervisorEvent};
use lifeboat_protocol::{Incarnation, Input, Node, VmId, ownership::Progress, restart::Consent};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};

use super::{
    background::Background, boots::Boots, carrier::CarrierLink, decider::Decider,
    host::page_cache::PageCache, requests::Client,
};
use crate::config::Config;
pub(crate) use act::{Endpoint, Task};
use act::{Means, actor};
use cleanup::Cleanups;
pub use connect::{connect, withdraw};
pub(crate) use progress::{Asked, GRAIN, Pause};
use queues::Queues;

/// No method waits for the hypervisor. Results arrive as protocol inputs.
pub(crate) struct HypervisorDriver {
    hypervisor: Arc<dyn Hypervisor>,
    queues: Queues<Task>,
    cleanups: Cleanups,
    page_cache: PageCache,
    config: tokio::sync::watch::Sender<Arc<Config>>,
    urgency: tokio::sync::watch::Sender<watch::Urgency>,
    progress_wanted: UnboundedSender<Asked>,
}

impl HypervisorDriver {
    /// Starts to watch the hypervisor. Also returns its events.
    pub(crate) fn start(
        hypervisor: Arc<dyn Hypervisor>,
        config: &Arc<Config>,
        incarnation: Incarnation,
        carrier: CarrierLink,
        boots: Option<(Arc<Boots>, Arc<Client>)>,
        (decider, inputs): (Decider, UnboundedSender<Input>),
        background: &mut Background,
    ) -> (Self, UnboundedReceiver<HypervisorEvent>) {
        let (progress_wanted, asked) = unbounded_channel();
        background.spawn(
            "migration progress",
            progress::serve(Arc::clone(&hypervisor), asked, inputs.clone(), incarnation),
        );
        let (sender, events) = unbounded_channel();
        let watched = Arc::clone(&hypervisor);
        let (configure, configs) = tokio::sync::watch::channel(Arc::clone(config));
        let page_cache = PageCache::start(configs.clone(), carrier.clone(), background);
        let (urgency, urgencies) = tokio::sync::watch::channel(watch::Urgency::default());
        background.spawn(
            "inventory",
            watch::inventory(
                watched,
                configs,
                urgencies,
                page_cache.link(),
                inputs.clone(),
                sender,
            ),
        );
        let disk_pages = disk_pages::DiskPages {
            hypervisor: Arc::clone(&hypervisor),
            carrier: carrier.clone(),
            page_cache: page_cache.link(),
            links: super::carrier::broker::images(config),
        };
        background.spawn("image indexes", disk_pages.clone().index_ahead());
        let queues = actor(Means {
            disk_pages,
            hypervisor: Arc::clone(&hypervisor),
            carrier,
            page_cache: page_cache.link(),
            moves_dir: config.moves_dir(),
            copy_storage: config.hypervisor.copy_storage,
            boots,
            decider,
            inputs,
        });
        let cleanups = Cleanups::default();
        let config = configure;
        (
            Self { hypervisor, queues, cleanups, page_cache, config, urgency, progress_wanted },
            events,
        )
    }

    /// Applies a changed `[host]` section and member list to the next sample, and `[deduplication]` at once.
    pub(crate) fn reconfigure(&self, config: &Arc<Config>) {
        self.config.send_replace(Arc::clone(config));
    }

    /// Applies `[storage]`, `[[mapping]]` and `[confine]`.
    pub(crate) fn set_settings(&self, settings: lifeboat_hypervisor::preflight::Settings) {
        if let Some(preflight) = self.hypervisor.preflight() {
            preflight.reconfigure(settings);
        }
    }

    /// The carrier's page cache, which shares the host's memory with the VMs.
    pub(crate) fn page_cache(&mut self) -> &mut PageCache {
        &mut self.page_cache
    }

    /// Whether an incoming VM may write to disks that its source can write to as well.
    pub(crate) fn shares_disks(&self, vm: VmId) -> bool {
        let vm = lifeboat_hypervisor::VmId(vm.0);
        self.hypervisor.preflight().is_some_and(|preflight| preflight.shares_disks(vm))
    }

    /// Whether the hypervisor can check VMs against destinations.
    pub(crate) fn has_preflight(&self) -> bool {
        self.hypervisor.preflight().is_some()
    }

    /// The memory of each guest that is being received.
    pub(crate) fn incoming(&self) -> impl Iterator<Item = (VmId, u64)> {
        self.hypervisor.incoming().into_iter().map(|(vm, memory)| (convert::vm_id(vm), memory))
    }

    /// What the VMs' policies say about restarts.
    pub(crate) fn consents(&self) -> impl Iterator<Item = (VmId, Consent)> {
        let all = self.hypervisor.restarts().map(|it| it.consents()).unwrap_or_default();
        all.into_iter().map(|(vm, consent)| (convert::vm_id(vm), consent))
    }

    /// Each VM with each that its policy boots it after.
    pub(crate) fn boot_order(&self) -> impl Iterator<Item = (VmId, VmId)> {
        let all = self.hypervisor.restarts().map(|it| it.boot_order()).unwrap_or_default();
        all.into_iter().map(|(vm, needed)| (convert::vm_id(vm), convert::vm_id(needed)))
    }

    pub(crate) fn submit(&mut self, vm: VmId, task: Task) {
        self.queues.submit(vm, task);
    }

    pub(crate) fn ask_progress(&self, asked: Asked) {
        // The poller has ended only if the daemon has.
        let _ = self.progress_wanted.send(asked);
    }

    /// In either case, the VMs are looked at more often.
    pub(crate) fn set_urgency(&self, is_evacuating: bool, awaits_guest: bool) {
        self.urgency.send_replace(watch::Urgency { is_evacuating, awaits_guest });
    }

    /// Has the driver clean up after migrations that the protocol has finished with.
    pub(crate) fn clean_up(&mut self, node: &Node) {
        let Some(preflight) = self.hypervisor.preflight() else { return };
        for vm in preflight.unconcluded().into_iter().map(convert::vm_id) {
            // A recovery makes this host the owner before it has any files, and then waits for this.
            let is_awaited = || node.recovery_progress(vm) == Progress::Define;
            if node.departures().get(vm).is_none()
                && node.arrivals().get(vm).is_none()
                && (!node.may_have_diverged(vm) || is_awaited())
                && let Some(ticket) = self.cleanups.admit(vm)
            {
                self.queues.submit(vm, Task::Conclude(ticket));
            }
        }
    }
}
