//! Decides how much of this host's memory the carrier's page cache may use, and for how long.
//!
//! Invariants:
//! - the limit leaves out the memory of VMs, reservations, other processes and `memory_reserve`;
//! - the limit is lowered before the migration that needs the memory is accepted;
//! - the cache counts once against the free memory, and never keeps a VM from being placed ([`Budget::free`]).

mod budget;
mod link;

use std::sync::Arc;

use lifeboat_protocol::{
    Instant, Node, NodeId,
    arrivals::memory_needed,
    codes::Code,
    evacuation::{Record, State},
    input::HostSample,
};
use tokio::{sync::watch, task::spawn_blocking};
use tracing::warn;

use crate::{
    config::{CacheSize, Config},
    drivers::{background::Background, carrier::CarrierLink},
};
use budget::Budget;
pub(crate) use link::CacheLink;
use link::Target;

/// The event loop's handle. No method waits.
pub(crate) struct PageCache {
    /// `None` before the first sample.
    budget: Option<Budget>,
    target: watch::Sender<Target>,
    link: CacheLink,
}

impl PageCache {
    /// Reads `[deduplication]` now, and again for each new value of `configs`.
    pub(crate) fn start(
        configs: watch::Receiver<Arc<Config>>,
        carrier: CarrierLink,
        background: &mut Background,
    ) -> Self {
        let size = configs.borrow().cache_size().unwrap_or_else(|error| {
            warn!(code = Code::ConfigInvalid.name(), "deduplication is off: {error}");
            CacheSize::Off
        });
        let (target, targets) = watch::channel(Target { size, budget: None });
        let link = CacheLink::new(carrier, targets);
        background.spawn("page cache", link.clone().maintain());
        background.spawn("page cache settings", reload(configs, target.clone()));
        Self { budget: None, target, link }
    }

    pub(crate) fn link(&self) -> CacheLink {
        self.link.clone()
    }

    /// Deducts the cache from a sample whose free memory includes it.
    pub(crate) fn charge(&mut self, node: &Node, now: Instant, sample: &mut HostSample) {
        // After a restart, the carrier may have the cache of an evacuation that continues.
        let was_receiving = self.budget.is_none_or(|budget| budget.is_receiving);
        let budget = Budget {
            total_bytes: sample.memory_total,
            spare_bytes: sample.memory_free,
            reserved_bytes: node.arrivals().reserved(),
            is_receiving: was_receiving && (has_arrivals(node) || expects_more(node, now)),
        };
        let held_bytes = self.link.held_bytes();
        if held_bytes > 0 {
            sample.memory_free = budget.free(held_bytes, waiting_bytes(node, now));
        }
        self.budget = Some(budget);
    }

    /// Adapts the limit to the last sample and the reservations. Call before performing `node`'s outputs.
    pub(crate) fn follow(&mut self, node: &Node) {
        let Some(budget) = &mut self.budget else { return };
        budget.reserved_bytes = node.arrivals().reserved();
        budget.is_receiving |= has_arrivals(node);
        self.target.send_if_modified(|target| target.budget.replace(*budget) != Some(*budget));
    }
}

fn has_arrivals(node: &Node) -> bool {
    node.arrivals().all().next().is_some()
}

/// The active evacuations to this host's site.
fn inbound(node: &Node) -> Vec<&Record> {
    let site = node.directory().site_of(node.id());
    let comes_here = |record: &Record| site.is_some_and(|site| record.to.contains(&site));
    let active = node.evacuation_records().filter(|record| record.state == State::Active);
    active.filter(|record| comes_here(record)).collect()
}

/// An evacuation that drains hosts stays active after its last VM has arrived, so its progress decides.
fn expects_more(node: &Node, now: Instant) -> bool {
    let inbound = inbound(node);
    let is_inbound = |id| inbound.iter().any(|record| record.id == id);
    !inbound.is_empty()
        && node.evacuations_view(now).iter().any(|view| !view.done && is_inbound(view.id))
}

/// Memory of all VMs that may still come to this site.
fn waiting_bytes(node: &Node, now: Instant) -> u64 {
    let inbound = inbound(node);
    let waiting = node.vms_view(now).into_iter().filter(|one| {
        let (host, vm) = (NodeId::of(&one.host), &one.vm.vm);
        let Some(site) = node.directory().site_of(host) else { return false };
        let moves =
            |record: &&Record| record.covers(host, site) && node.selects(record.id, host, vm);
        !vm.is_pinned() && inbound.iter().any(moves)
    });
    waiting.map(|one| memory_needed(&one.vm.vm)).fold(0, u64::saturating_add)
}

/// Reads the size again for each new configuration, off the event loop.
async fn reload(mut configs: watch::Receiver<Arc<Config>>, target: watch::Sender<Target>) {
    while configs.changed().await.is_ok() {
        let config = Arc::clone(&configs.borrow_and_update());
        match spawn_blocking(move || config.reread_cache_size()).await {
            Ok(Ok(size)) => target.send_modify(|target| target.size = size),
            Ok(Err(error)) => warn!(
                code = Code::ConfigInvalid.name(),
                "[deduplication] keeps its old setting: {error}"
            ),
            Err(_) => return,
        }
    }
}
