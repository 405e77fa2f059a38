//! Driver for libvirt's QEMU driver on this host.
//!
//! Invariants:
//! - *The source keeps its evidence*: no migration undefines the source, and none but a post-copy starts the arrival;
//!   [`forget`](crate::Hypervisor::forget) and [`resume`](crate::Hypervisor::resume) do, later.
//! - *Only a paused, complete copy is resumed*: [`resume`](crate::Hypervisor::resume) refuses what
//!   is still arriving, and what libvirt itself paused for a switchover.
//! - *A hung libvirtd costs threads, never the runtime*: see `pool`.
//! - *A hung QEMU holds up its own VM alone*: whatever waits for a QEMU goes over a connection and a
//!   pool apart, and of a domain whose QEMU libvirt waits for nothing is asked that waits with it.
//! - *What may still take effect is not over*: libvirtd goes on with an order whose deadline has passed. Until it
//!   has, [`look`](crate::Hypervisor::look) does not say what came of it.
//! - *A VM leaves with everything it needs, or not at all*: `needs` describes it, the destination decides in
//!   `admission`, and `transfer` copies what libvirt does not.
//!
//! It reaches the destination only over the sockets that the carrier listens on; libvirtd may also use the address of
//! a direct migration.
//!
//! What an operator should know:
//! - Autostart is off while a VM moves: see `autostart`.
//! - With the carrier, libvirt's own keepalive between the hosts must outlast every outage that
//!   the carrier bridges: set `keepalive_interval` and `keepalive_count` to e.g. 30 and 10 in
//!   `qemu.conf` (source) and `libvirtd.conf` (destination). For direct migrations 1 and 3 suit.
//! - QEMU binds sockets in the directory of the channels at the destination: the driver asks
//!   libvirt which user QEMU runs as, and lets its group create sockets there.
//! - A migration that is given up before the destination's libvirt has answered ends only when
//!   the carrier closes the sockets.
//! - Post-copy needs the carrier, storage that both sites see, and a QEMU at the destination that may handle its
//!   own page faults (`vm.unprivileged_userfaultfd = 1`, or access to `/dev/userfaultfd`).
//! - A direct migration is limited by libvirt in whole MiB per second, rounded down, at least 1;
//!   the limit does not hold for the switchover.

mod admission;
mod arrivals;
mod autostart;
mod calls;
mod compat;
mod config;
mod dirty_rates;
mod domain;
mod domain_xml;
mod events;
mod host_checks;
mod link;
mod list;
mod metadata;
mod migration;
mod moves;
mod needs;
mod obstacles;
mod offline;
mod owner;
mod owner_pause;
mod pool;
mod preflight;
mod process;
mod questions;
mod raw;
mod records;
mod retired;
mod snapshots;
mod sockets;
mod source;
mod standby;
mod state;
mod switchover;
mod teardown;
mod transfer;
mod unresumed;
mod xml;

#[cfg(test)]
mod lab;

use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
    sync::{
        Arc, Mutex, Weak,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
    thread,
    time::{Duration, Instant},
};

use tokio::{runtime::Handle, sync::mpsc};
use virt::{connect::Connect, domain::Domain, sys};

pub use self::config::{LibvirtConfig, Storage};
use self::{
    arrivals::Arrivals,
    calls::{Failure, QUICK, SLOW, refused},
    dirty_rates::DirtyRates,
    domain::{copy_here, end_half, refuse_over_saved_state},
    events::Subscribers,
    link::{Link, LinkChange},
    list::Listed,
    moves::Moves,
    needs::estimates::Estimates,
    pool::Pool,
    raw::DomainEvent,
    transfer::{
        arrival::Absence,
        conclude::{conclude, undefine},
        departure::Departure,
        incoming::Incoming,
        outgoing::Outgoing,
    },
    unresumed::Unresumed,
};
use crate::{
    Channel, Copy, HostCapacity, Hypervisor, HypervisorError, HypervisorEvent, MigrationOrder,
    Progress, Vm, VmId,
    files::{digests::Digests, provenance::Provenance, sharing::Probes, store::Store},
    policy::{PolicyChange, StoredPolicy},
    preflight::{Preflight, Settings},
};

const KIND: &str = "libvirt";
const DEFINE: &str = "define a VM";
const MAKE_READY: &str = "prepare an incoming migration";
const DISCARD: &str = "discard a VM's copy";
/// What changes what a host has of a VM that comes, or may still come.
const ORDERS: [&str; 3] = [DEFINE, MAKE_READY, DISCARD];
/// Calls at a time. libvirtd answers five requests of one client at a time by default; more wait there instead
/// of here.
const PLACES: usize = 8;
/// Guests whose dirty rates are asked for at a time.
const PLACES_FOR_SAMPLES: usize = 4;
/// Looks at disks at a time, one for a VM: those whose storage hangs hold up no others.
const PLACES_FOR_STORAGE: usize = 64;
/// How much later than this driver libvirt may learn that a process has exited.
const LIBVIRT_LAG: Duration = Duration::from_secs(5);
const LIBVIRT_LAG_POLL: Duration = Duration::from_millis(20);
/// A pause after which the guest's clock is corrected.
const LONG_PAUSE: Duration = Duration::from_secs(5);

/// The driver. Reconnects by itself; calls made while libvirtd is away fail at once.
pub struct LibvirtHypervisor(Arc<Inner>);

/// What the driver's threads and tasks share.
struct Inner {
    config: LibvirtConfig,
    settings: Settings,
    link: Arc<Link>,
    pool: Pool,
    /// For calls that wait for a QEMU.
    patient: Pool,
    /// For samples of what guests rewrite.
    samplers: Pool,
    /// For looks at files of disks, which wait for their storage.
    storage: Pool,
    moves: Moves,
    /// A bandwidth for the switchover was refused once: no later move loses time by trying it.
    bandwidth_refused: AtomicBool,
    /// What is being asked of which VM, and not answered yet.
    questions: Mutex<BTreeSet<(VmId, &'static str)>>,
    arrivals: Arrivals,
    incoming: Incoming,
    outgoing: Outgoing,
    departures: Store<Departure>,
    provenance: Provenance,
    digests: Digests,
    probes: Probes,
    estimates: Estimates,
    standby: standby::State,
    unresumed: Unresumed,
    /// How often libvirt has been connected to.
    connections: AtomicU64,
    listed: Listed,
    dirty_rates: DirtyRates,
    subscribers: Subscribers,
    /// Who binds the sockets of arrivals.
    owner: owner::Known,
    runtime: Handle,
}

impl LibvirtHypervisor {
    /// Starts the driver; the connection comes up in the background, and again after every loss.
    ///
    /// # Panics
    ///
    /// Outside of a tokio runtime.
    pub fn connect(config: LibvirtConfig) -> Arc<Self> {
        Self::connect_with(config, Settings::default())
    }

    /// As [`connect`](Self::connect), with the host's directories and name mappings.
    ///
    /// # Panics
    ///
    /// Outside of a tokio runtime.
    pub fn connect_with(config: LibvirtConfig, settings: Settings) -> Arc<Self> {
        let inner = Arc::new(Inner {
            settings,
            incoming: Incoming::open(
                config.definitions.with_file_name("incoming"),
                &config.run_directory,
            ),
            outgoing: Outgoing::default(),
            departures: Store::open(config.definitions.with_file_name("outgoing")),
            provenance: Provenance::new(config.definitions.with_file_name("origins")),
            digests: Digests::default(),
            probes: Probes::default(),
            estimates: Estimates::default(),
            standby: standby::State::open(&config),
            unresumed: Unresumed::new(config.run_directory.join("lifeboat-unresumed")),
            connections: AtomicU64::default(),
            link: Link::new(config.uri.clone()),
            config,
            pool: Pool::new(PLACES),
            patient: Pool::new(PLACES),
            samplers: Pool::new(PLACES_FOR_SAMPLES),
            storage: Pool::new(PLACES_FOR_STORAGE),
            moves: Moves::default(),
            bandwidth_refused: AtomicBool::default(),
            questions: Mutex::default(),
            arrivals: Arrivals::default(),
            listed: Listed::default(),
            dirty_rates: DirtyRates::default(),
            subscribers: Subscribers::default(),
            owner: owner::Known::default(),
            runtime: Handle::current(),
        });
        let (events, changes) = (Arc::downgrade(&inner), Arc::downgrade(&inner));
        inner.link.run(
            Arc::new(move |event| with(&events, |inner| inner.on_event(event))),
            move |change| with(&changes, |inner| inner.on_link_change(change)),
        );
        Arc::new(Self(inner))
    }
}

impl Drop for LibvirtHypervisor {
    fn drop(&mut self) {
        self.0.link.stop();
    }
}

fn with(inner: &Weak<Inner>, act: impl FnOnce(&Arc<Inner>)) {
    if let Some(inner) = inner.upgrade() {
        act(&inner);
    }
}

impl Inner {
    fn on_link_change(self: &Arc<Self>, change: LinkChange) {
        match change {
            LinkChange::Up => {
                self.connections.fetch_add(1, Relaxed);
                self.subscribers.publish(&HypervisorEvent::Connected);
                self.runtime.spawn(source::adopt(Arc::clone(self)));
                owner::learn(self);
            }
            LinkChange::Down(reason) => {
                self.subscribers.publish(&HypervisorEvent::Disconnected(reason));
            }
        }
    }

    fn on_event(self: &Arc<Self>, event: DomainEvent) {
        let vm = match event {
            DomainEvent::Lifecycle { vm, event, detail } => {
                let part = self.moves.lifecycle(vm, event, detail);
                self.standby.definitions.outdate(vm);
                if event == sys::VIR_DOMAIN_EVENT_STARTED {
                    self.outgoing.forget_completion(vm);
                }
                if standby::pause::explains_event(self, vm, event, detail) {
                    return;
                }
                let meaning = events::meaning(vm, event, detail, part);
                if meaning == Some(HypervisorEvent::Arrived(vm)) {
                    self.unresumed.mark(vm);
                } else if (sys::VIR_DOMAIN_EVENT_STARTED..=sys::VIR_DOMAIN_EVENT_STOPPED)
                    .contains(&event)
                {
                    self.unresumed.clear(vm);
                    self.outgoing.state_changed(vm);
                }
                if let Some(meaning) = &meaning {
                    self.subscribers.publish(meaning);
                    if matches!(meaning, HypervisorEvent::GuestPaused(_))
                        && let Some(attempt) = self.moves.not_halted(vm)
                    {
                        let look_into = owner_pause::look_into(Arc::downgrade(self), vm, attempt);
                        self.runtime.spawn(look_into);
                    }
                }
                let followed = (event, detail)
                    == (sys::VIR_DOMAIN_EVENT_RESUMED, sys::VIR_DOMAIN_EVENT_RESUMED_MIGRATED);
                let complete = followed || meaning == Some(HypervisorEvent::Arrived(vm));
                if part.incoming && (complete || event == sys::VIR_DOMAIN_EVENT_STOPPED) {
                    self.arrivals.ends(vm);
                }
                if events::begins_to_arrive(event, detail) {
                    self.arrivals.begins(vm);
                }
                if event == sys::VIR_DOMAIN_EVENT_STOPPED
                    && let Some(attempt) = self.moves.attempt(vm)
                {
                    self.runtime.spawn(source::confirm_stopped(Arc::clone(self), vm, attempt));
                }
                vm
            }
            DomainEvent::Pass(vm) | DomainEvent::JobCompleted(vm) => vm,
        };
        self.subscribers.publish(&HypervisorEvent::Changed(vm));
    }
}

#[async_trait::async_trait]
impl Hypervisor for LibvirtHypervisor {
    fn kind(&self) -> &'static str {
        KIND
    }

    fn preflight(&self) -> Option<&dyn Preflight> {
        Some(self)
    }

    fn standby(&self) -> Option<&dyn crate::standby::Standby> {
        Some(self)
    }

    fn events(&self) -> mpsc::UnboundedReceiver<HypervisorEvent> {
        self.0.subscribers.subscribe()
    }

    async fn capacity(&self) -> Result<HostCapacity, HypervisorError> {
        let answer = self.0.call("report the host's capacity", QUICK, |connection| {
            let node = connection.node_info()?;
            Ok(HostCapacity { memory_total: node.memory * 1024, processors: node.cpus })
        });
        answer.await
    }

    async fn vms(&self) -> Result<Vec<Vm>, HypervisorError> {
        list::vms(&self.0).await
    }

    async fn policies(
        &self,
        vms: &[VmId],
    ) -> Result<BTreeMap<VmId, StoredPolicy>, HypervisorError> {
        metadata::policies(&self.0, vms.to_vec()).await
    }

    async fn change_policy(
        &self,
        vm: VmId,
        change: &PolicyChange,
    ) -> Result<StoredPolicy, HypervisorError> {
        metadata::change(&self.0, vm, change.clone()).await
    }

    async fn look(&self, vm: VmId) -> Result<Copy, HypervisorError> {
        if ORDERS.iter().any(|order| self.0.open_questions().contains(&(vm, *order))) {
            return Err(refused("report a VM's state", "an earlier request may still change it"));
        }
        self.0.look(vm).await
    }

    async fn is_leaving(&self, vm: VmId) -> Result<bool, HypervisorError> {
        self.0.is_leaving(vm).await
    }

    fn source_channels(&self, directory: &Path, vm: VmId, copy_storage: bool) -> Vec<Channel> {
        sockets::at_source(directory, vm, copy_storage)
    }

    fn destination_channels(&self, directory: &Path, vm: VmId, copy_storage: bool) -> Vec<Channel> {
        sockets::at_destination(&self.0.config.socket, directory, vm, copy_storage)
    }

    async fn prepare_arrival(&self, vm: VmId, channels: &[Channel]) -> Result<(), HypervisorError> {
        let what = MAKE_READY;
        match self.0.look(vm).await? {
            Copy::Absent | Copy::ShutOff | Copy::MovedAway => {}
            present => {
                return Err(refused(what, format!("this host has a copy already ({present:?})")));
            }
        }
        self.0.call_about(vm, what, QUICK, refuse_over_saved_state).await?;
        conclude(Arc::clone(&self.0), vm, Absence::Unexplained).await?;
        let sockets = sockets::bound_by_qemu(channels).map(Path::to_path_buf).collect();
        let channels = channels.to_vec();
        let owner = self.0.owner.get().await?;
        let prepare = move |inner: &Arc<Inner>, _: &Connect| {
            let listen = |socket: std::path::PathBuf| {
                inner.incoming.listen(Arc::downgrade(inner), vm, &socket, owner)
            };
            sockets::prepare_for_qemu(&channels, owner)
                .and_then(|()| sockets::files(&channels).map_or(Ok(()), listen))
                .map_err(|error| {
                    Failure::Refused(format!("its sockets cannot be created: {error}"))
                })
        };
        self.0.on_storage_once(vm, what, prepare).await?;
        self.0.arrivals.expect(vm, sockets);
        Ok(())
    }

    async fn begin(&self, order: MigrationOrder) -> Result<(), HypervisorError> {
        self.0.arrivals.forget(order.vm);
        source::begin(Arc::clone(&self.0), order).await
    }

    async fn progress(&self, vm: VmId) -> Result<Option<Progress>, HypervisorError> {
        source::progress(&self.0, vm).await
    }

    async fn limit_rate(&self, vm: VmId, bytes_per_second: u64) -> Result<(), HypervisorError> {
        if self.0.outgoing.before_job(vm).is_some() {
            return Err(refused(
                "limit the rate of a migration",
                "its files are still being copied",
            ));
        }
        let set = self.0.ask_qemu(vm, "limit the rate of a migration", QUICK, move |domain| {
            // In MiB per second.
            domain.migrate_set_max_speed(bytes_per_second.div_ceil(1 << 20).max(1), 0)?;
            Ok(())
        });
        set.await
    }

    async fn set_max_downtime(&self, vm: VmId, milliseconds: u64) -> Result<(), HypervisorError> {
        self.0.moves.allows(vm, milliseconds);
        let set = self.0.ask_qemu(vm, "raise the downtime limit", QUICK, move |domain| {
            Ok(switchover::set_limit(domain, milliseconds)?)
        });
        set.await
    }

    fn has_post_copy(&self) -> bool {
        true
    }

    async fn start_post_copy(&self, vm: VmId) -> Result<(), HypervisorError> {
        source::start_post_copy(&self.0, vm).await
    }

    async fn pause(&self, vm: VmId) -> Result<(), HypervisorError> {
        self.0.moves.halts(vm);
        let pause = |domain: &Domain| Ok(domain.suspend().map(drop)?);
        self.0.ask_qemu(vm, "pause a VM", SLOW, pause).await
    }

    async fn abort(&self, vm: VmId) -> Result<(), HypervisorError> {
        source::abort(&self.0, vm).await
    }

    async fn resume(&self, vm: VmId) -> Result<(), HypervisorError> {
        let part = self.0.moves.part(vm);
        let resume = move |domain: &Domain| match copy_here(domain, part)? {
            Copy::Running => Ok(()),
            Copy::Paused => Ok(domain.resume().map(drop)?),
            other => {
                Err(Failure::Refused(format!("it is not a paused, complete copy ({other:?})")))
            }
        };
        let waited = self.0.unresumed.waited(vm);
        self.0.ask(vm, "resume a VM", SLOW, resume).await?;
        if self.0.incoming.has(vm) {
            self.0.runtime.spawn(conclude(Arc::clone(&self.0), vm, Absence::Unexplained));
        }
        if waited > Some(LONG_PAUSE) {
            let inner = Arc::clone(&self.0);
            // This fails for a guest without an agent.
            self.0.runtime.spawn(async move {
                inner.ask_qemu(vm, "set a guest's clock", SLOW, domain::set_clock).await
            });
        }
        self.0.arrivals.over(vm);
        self.0.runtime.spawn(autostart::give_back(Arc::clone(&self.0), vm));
        Ok(())
    }

    async fn discard(&self, vm: VmId) -> Result<(), HypervisorError> {
        let discard = move |inner: &Arc<Inner>, connection: &Connect| {
            inner.incoming.stop(vm);
            calls::about(connection, vm, |domain| {
                if domain.is_active()? {
                    teardown::destroy(domain, &inner.config.run_directory)?;
                }
                // What was never defined here vanished with its process.
                if domain.is_persistent()? { undefine(inner, vm, domain) } else { Ok(()) }
            })
        };
        self.0.on_storage_once(vm, DISCARD, discard).await?;
        self.0.arrivals.over(vm);
        conclude(Arc::clone(&self.0), vm, self.0.incoming.kept_by_source(vm)).await
    }

    async fn forget(&self, vm: VmId) -> Result<(), HypervisorError> {
        offline::confirm_delivery(&self.0, vm).await?;
        let inner = Arc::clone(&self.0);
        let exited = self.0.moves.part(vm).exited;
        let under_way = self.0.moves.is_under_way(vm);
        let forget = move |domain: &Domain| {
            let (state, reason) = raw::state(domain)?;
            // libvirt keeps the job of one that it calls failed.
            let failed = (sys::VIR_DOMAIN_PAUSED, sys::VIR_DOMAIN_PAUSED_POSTCOPY_FAILED);
            if !under_way || (state, reason) == failed {
                end_half(domain)?;
            }
            let started = Instant::now();
            while domain.is_active()? {
                if !exited || started.elapsed() > LIBVIRT_LAG {
                    return Err(Failure::Refused("a live copy is on this host".into()));
                }
                thread::sleep(LIBVIRT_LAG_POLL);
            }
            let definition = domain::definition_of(domain)?;
            undefine(&inner, vm, domain)?;
            // Started in this moment, it would run on as a transient one, and vanish when it is shut off.
            if domain.is_active().unwrap_or(false) {
                domain.connect()?.define_domain_xml(&definition)?;
                return Err(Failure::Refused("it has just been started on this host".into()));
            }
            Ok(())
        };
        self.0.call_about(vm, "undefine a VM", SLOW, forget).await.map(drop)
    }

    async fn restore(&self, vm: VmId) -> Result<(), HypervisorError> {
        self.0.call_about(vm, "destroy a leftover instance", SLOW, end_half).await?;
        autostart::give_back_shut_off(&self.0, vm).await
    }

    async fn definition(&self, vm: VmId) -> Result<String, HypervisorError> {
        compat::definition::export(&self.0, vm).await
    }

    async fn define(&self, definition: &str) -> Result<(), HypervisorError> {
        compat::definition::import(&self.0, definition.to_owned()).await
    }
}
