//! Watching the hypervisor and the host, and telling the protocol.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use lifeboat_hypervisor::{HostCapacity, Hypervisor, HypervisorError, HypervisorEvent, Vm, VmId};
use lifeboat_protocol::{Input, input::HostSample, units::BytesPerSec};
use tokio::sync::{
    mpsc::{UnboundedReceiver, UnboundedSender},
    watch,
};
use tracing::warn;

use super::convert;
use crate::{
    config::{Config, HypervisorKind},
    drivers::host::{
        figures::HostFigures, memory_of_others::memory_of_others, page_cache::CacheLink,
    },
};

/// How often the host is sampled, and the protocol gets a list, although nothing was reported.
const LOOK_EVERY: Duration = Duration::from_secs(2);
/// How long a change of a VM may go unnoticed if the hypervisor has no event for it.
const RECONCILED_WITHIN: Duration = Duration::from_secs(60);
/// The same while this host is being evacuated.
const RECONCILED_IN_EVACUATION: Duration = Duration::from_secs(10);
/// How long news are gathered before the list is read: one switchover brings several.
const GATHER: Duration = Duration::from_millis(60);
/// A slow list is followed by a pause so many times as long, which leaves the hypervisor to the migrations.
const RESTS_PER_LIST: u32 = 3;
/// How long a list may delay events. It doubles with each outdated list, so that one gets through in the end.
const EVENTS_WAIT: Duration = Duration::from_millis(250);

#[derive(Clone, Copy, Default)]
pub(super) struct Urgency {
    pub(super) is_evacuating: bool,
    /// libvirt is migrating a guest here. If no list shows it running before it stops, it stays fenced.
    pub(super) awaits_guest: bool,
}

/// Reads the hypervisor's list after every event and now and then, for ever.
///
/// The samples count the page cache as free memory; the event loop charges for it.
pub(super) async fn inventory(
    hypervisor: Arc<dyn Hypervisor>,
    configs: watch::Receiver<Arc<Config>>,
    urgency: watch::Receiver<Urgency>,
    page_cache: CacheLink,
    inputs: UnboundedSender<Input>,
    own_events: UnboundedSender<HypervisorEvent>,
) {
    let mut events = hypervisor.events();
    let mut config = Arc::clone(&configs.borrow());
    let mut figures = host_figures(&config);
    let mut without_effect = WithoutEffect::default();
    let mut events_wait = EVENTS_WAIT;
    page_cache.adopt(&config.carrier_socket()).await;
    loop {
        let newest = Arc::clone(&configs.borrow());
        if !Arc::ptr_eq(&newest, &config) {
            (figures, config) = (host_figures(&newest), newest);
        }
        let began = tokio::time::Instant::now();
        let max_age = if urgency.borrow().is_evacuating {
            RECONCILED_IN_EVACUATION
        } else {
            RECONCILED_WITHIN
        };
        let Some(found) = list(&*hypervisor, max_age, events_wait, &mut events, &own_events).await
        else {
            events_wait *= 2;
            continue;
        };
        events_wait = EVENTS_WAIT;
        let mut told = look(
            &*hypervisor,
            found,
            &config,
            &page_cache,
            &mut figures,
            &mut without_effect,
            &inputs,
        )
        .await;
        let rest = began.elapsed().saturating_sub(GATHER) * RESTS_PER_LIST;
        let earliest = tokio::time::Instant::now() + rest.min(LOOK_EVERY);
        let pause = tokio::time::sleep(LOOK_EVERY);
        let latest = pause.deadline();
        tokio::pin!(pause);
        loop {
            tokio::select! {
                () = &mut pause => break,
                event = events.recv() => {
                    let Some(event) = event else { return };
                    let quiet = matches!(event, HypervisorEvent::GuestPaused(_));
                    told &= own_events.send(event).is_ok();
                    if !told {
                        return;
                    }
                    if !quiet {
                        let gathered = tokio::time::Instant::now() + GATHER;
                        let due = if urgency.borrow().awaits_guest { gathered } else { gathered.max(earliest) };
                        pause.as_mut().reset(due.min(latest));
                    }
                }
            }
        }
    }
}

fn host_figures(config: &Config) -> HostFigures {
    let site = &config.own_node().site;
    let remote = config.nodes.iter().filter(|node| node.site != *site);
    HostFigures::new(config.host.interfaces.clone())
        .towards(remote.flat_map(|node| node.addresses.clone()))
}

type Listed = Result<(HostCapacity, Vec<Vm>), HypervisorError>;

/// Events normally follow the list that was being read. If that is slow, they go first, since a paused guest may depend
/// on one. The list is then outdated, and the result is `None`.
async fn list(
    hypervisor: &dyn Hypervisor,
    max_age: Duration,
    events_wait: Duration,
    events: &mut UnboundedReceiver<HypervisorEvent>,
    own_events: &UnboundedSender<HypervisorEvent>,
) -> Option<Listed> {
    // The figures are read after the list, so that they hold everything that is listed.
    let listed = async {
        let vms = hypervisor.recent_vms(max_age).await?;
        Ok((hypervisor.capacity().await?, vms))
    };
    tokio::pin!(listed);
    if let Ok(found) = tokio::time::timeout(events_wait, &mut listed).await {
        return Some(found);
    }
    let mut is_outdated = false;
    loop {
        tokio::select! {
            found = &mut listed => return Some(found).filter(|it| it.is_err() || !is_outdated),
            Some(event) = events.recv() => is_outdated |= own_events.send(event).is_ok(),
        }
    }
}

async fn look(
    hypervisor: &dyn Hypervisor,
    found: Listed,
    config: &Config,
    page_cache: &CacheLink,
    figures: &mut HostFigures,
    without_effect: &mut WithoutEffect,
    inputs: &UnboundedSender<Input>,
) -> bool {
    let (capacity, vms) = match found {
        Ok(found) => found,
        Err(error) => return inputs.send(Input::HypervisorDown(error.to_string())).is_ok(),
    };
    let figures = figures.sample();
    let cache_bytes = page_cache.held_bytes();
    // What the embedded hypervisor has to give is set apart from its host's memory.
    let others = match config.hypervisor.kind {
        HypervisorKind::Libvirt { .. } => {
            let (total, available) = (figures.memory_total.0, figures.memory_available.0);
            // It reads a file of every process.
            let others = tokio::task::spawn_blocking(move || memory_of_others(total, available));
            others.await.unwrap_or(0).saturating_sub(cache_bytes)
        }
        HypervisorKind::Embedded { .. } => 0,
    };
    let kept = others.saturating_add(config.host.memory_reserve.0);
    let speed = config.host.nic.or(figures.link_speed);
    let sample = HostSample {
        memory_total: capacity.memory_total,
        memory_free: capacity.memory_free(&vms).saturating_sub(kept),
        processors: capacity.processors,
        cpu_free_permille: 1000 - u16::from(figures.cpu_percent.min(100)) * 10,
        runtime_left_ms: config
            .host
            .runtime
            .map(|runtime| u64::try_from(runtime.as_millis()).unwrap_or(u64::MAX)),
        nic_sent: BytesPerSec(figures.sent.bytes_per_sec()),
        nic_received: BytesPerSec(figures.received.bytes_per_sec()),
        nic_speed: BytesPerSec(speed.map_or(0, |speed| speed.bytes_per_sec())),
    };
    // A driver with preflight checks reports exactly the bytes that travel.
    let copy_storage = config.hypervisor.copy_storage || hypervisor.preflight().is_some();
    let post_copy = hypervisor.has_post_copy();
    for vm in without_effect.news(&vms).into_iter().filter(|_| !post_copy) {
        warn!(
            vm,
            "post-copy=\"yes\" in its policy has no effect without libvirt \
             and shared storage; use max-downtime-escalated-ms or stop-and-copy instead"
        );
    }
    let vms = vms.into_iter().map(|vm| convert::vm(vm, copy_storage, post_copy)).collect();
    inputs.send(Input::Vms(vms)).is_ok() && inputs.send(Input::Host(sample)).is_ok()
}

/// VMs of which it was said that their policy asks for what cannot be done.
#[derive(Default)]
struct WithoutEffect(BTreeSet<VmId>);

impl WithoutEffect {
    /// The names of those of which it has not been said yet.
    fn news<'a>(&mut self, vms: &'a [Vm]) -> Vec<&'a str> {
        // A VM that comes back, or whose policy was mended and spoilt again, is news.
        let now: BTreeSet<VmId> =
            vms.iter().filter(|vm| vm.policy.post_copy).map(|vm| vm.id).collect();
        let before = std::mem::replace(&mut self.0, now);
        vms.iter()
            .filter(|vm| self.0.contains(&vm.id) && !before.contains(&vm.id))
            .map(|vm| vm.name.as_str())
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use lifeboat_hypervisor::{Policy, RunState};

    use super::*;

    fn vm(id: u8, post_copy: bool) -> Vm {
        Vm {
            id: VmId([id; 16]),
            name: format!("vm-{id}"),
            state: RunState::Running,
            memory: 1 << 20,
            processors: 1,
            local_disk: 0,
            dirty_rate: None,
            working_set: None,
            policy: Policy { post_copy, ..Policy::default() },
            obstacles: Vec::new(),
        }
    }

    #[test]
    fn post_copy_is_named_once_where_nobody_can_do_it() {
        let mut without_effect = WithoutEffect::default();
        let both = [vm(1, false), vm(2, true)];
        assert_eq!(without_effect.news(&both), ["vm-2"]);
        assert!(without_effect.news(&both).is_empty());
        assert_eq!(without_effect.news(&[vm(1, true), vm(2, true)]), ["vm-1"]);
        for can in [false, true] {
            assert_eq!(convert::vm(vm(2, true), false, can).policy.post_copy, can);
        }
    }
}
