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
//! - *A definition never takes with it what it does not carry*: [`definition`](crate::Hypervisor::definition)
//!   is refused for whatever `obstacles` names, and libvirt is not allowed to delete a saved state,
//!   snapshots or checkpoints with one.
//!
//! It never talks to another host: reaching the destination is libvirtd's work, over the sockets
//! that the carrier listens on, or at the address of a direct migration.
//!
//! What an operator should know:
//! - Autostart is off while a VM moves: see `autostart`.
//! - While the disks of a shut-off VM travel, libvirt shows it as paused: see `porter`.
//! - With the carrier, libvirt's own keepalive between the hosts must outlast every outage that
//!   the carrier bridges: set `keepalive_interval` and `keepalive_count` to e.g. 30 and 10 in
//!   `qemu.conf` (source) and `libvirtd.conf` (destination). For direct migrations 1 and 3 suit.
//! - QEMU binds sockets in the directory of the channels at the destination: the driver asks
//!   libvirt which user QEMU runs as, and gives the directory to that user.
//! - A migration that is given up before the destination's libvirt has answered ends only when
//!   the carrier closes the sockets.
//! - Post-copy needs the carrier, storage that both sites see, and a QEMU at the destination that may handle its
//!   own page faults (`vm.unprivileged_userfaultfd = 1`, or access to `/dev/userfaultfd`).
//! - A direct migration is limited by libvirt in whole MiB per second, rounded down, at least 1;
//!   the limit does not hold for the switchover.

mod arrivals;
mod autostart;
mod calls;
mod config;
mod dirty_rates;
mod disk_files;
mod domain;
mod domain_xml;
mod events;
mod link;
mod list;
mod migration;
mod moves;
mod obstacles;
mod occupied;
mod owner;
mod owner_pause;
mod pool;
mod porter;
mod porter_xml;
mod process;
mod questions;
mod raw;
mod source;
mod state;
mod switchover;

#[cfg(test)]
mod lab;

use std::{
    collections::BTreeSet,
    fs, io,
    os::unix::fs::{DirBuilderExt, FileTypeExt, chown},
    path::Path,
    sync::{Arc, Mutex, Weak, atomic::AtomicBool},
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
    disk_files::DiskFile,
    domain::{copy_here, end_half, job_side, progress_of, refuse_over_saved_state, undefine},
    events::Subscribers,
    link::{Link, LinkChange},
    list::Listed,
    moves::Moves,
    owner::Owner,
    pool::Pool,
    raw::DomainEvent,
    state::Side,
};
use crate::{
    Channel, Copy, HostCapacity, Hypervisor, HypervisorError, HypervisorEvent, MigrationOrder,
    Progress, Vm, VmId, preflight::Settings,
};

const KIND: &str = "libvirt";
const DEFINE: &str = "define a VM";
const GIVE_DEFINITION: &str = "give a VM's definition";
const MAKE_READY: &str = "make ready for an arrival";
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
                let meaning = events::meaning(vm, event, detail, part);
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
                    self.runtime.spawn(arrivals::note_images(Arc::clone(self), vm));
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

/// Makes the directories in which QEMU will bind its sockets, writable for it.
fn prepare_directories(channels: &[Channel], owner: Option<Owner>) -> io::Result<()> {
    for path in migration::bound_by_qemu(channels) {
        if let Some(directory) = path.parent() {
            fs::DirBuilder::new().recursive(true).mode(0o700).create(directory)?;
            if let Some(Owner { user, group }) = owner {
                chown(directory, Some(user), Some(group))?;
            }
        }
        // What an earlier attempt left would make QEMU fail to bind.
        match fs::symlink_metadata(path) {
            Ok(left) if left.file_type().is_socket() => fs::remove_file(path)?,
            _ => {}
        }
    }
    Ok(())
}

#[async_trait::async_trait]
impl Hypervisor for LibvirtHypervisor {
    fn kind(&self) -> &'static str {
        KIND
    }

    fn events(&self) -> mpsc::UnboundedReceiver<HypervisorEvent> {
        self.0.subscribers.subscribe()
    }

    async fn capacity(&self) -> Result<HostCapacity, HypervisorError> {
        let answer = self.0.call("tell the host's capacity", QUICK, |connection| {
            let node = connection.node_info()?;
            Ok(HostCapacity { memory_total: node.memory * 1024, processors: node.cpus })
        });
        answer.await
    }

    async fn vms(&self) -> Result<Vec<Vm>, HypervisorError> {
        list::vms(&self.0).await
    }

    async fn look(&self, vm: VmId) -> Result<Copy, HypervisorError> {
        if ORDERS.iter().any(|order| self.0.open_questions().contains(&(vm, *order))) {
            return Err(refused("tell a VM's state", "an earlier order may still change it"));
        }
        self.0.look(vm).await
    }

    async fn is_leaving(&self, vm: VmId) -> Result<bool, HypervisorError> {
        self.0.is_leaving(vm).await
    }

    fn source_channels(&self, directory: &Path, vm: VmId, copy_storage: bool) -> Vec<Channel> {
        let libvirt = migration::source_libvirt_socket(directory, vm);
        migration::channels(libvirt, directory, vm, copy_storage)
    }

    fn destination_channels(&self, directory: &Path, vm: VmId, copy_storage: bool) -> Vec<Channel> {
        migration::channels(self.0.config.socket.clone(), directory, vm, copy_storage)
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
        let sockets = migration::bound_by_qemu(channels).map(Path::to_path_buf).collect();
        let disks_travel = migration::disks_travel(channels);
        let channels = channels.to_vec();
        let owner = self.0.owner.get().await?;
        let question = self.0.open_question(vm, what)?;
        let prepare = move |_: &Connect| {
            let _question = question;
            prepare_directories(&channels, owner).map_err(|error| {
                Failure::Refused(format!("its sockets' directory cannot be made ready: {error}"))
            })
        };
        self.0.call(what, QUICK, prepare).await?;
        self.0.arrivals.expect(vm, sockets, disks_travel);
        Ok(())
    }

    async fn begin(&self, order: MigrationOrder) -> Result<(), HypervisorError> {
        self.0.arrivals.forget(order.vm);
        source::begin(Arc::clone(&self.0), order).await
    }

    async fn progress(&self, vm: VmId) -> Result<Option<Progress>, HypervisorError> {
        let progress = self.0.call_once_about(vm, "tell a migration's progress", |domain| {
            Ok(match job_side(domain)? {
                Some(Side::Source) => {
                    Some(progress_of(&raw::job(domain)?, switchover::bandwidth(domain)?))
                }
                _ => None,
            })
        });
        let progress = progress.await?.flatten();
        if progress.is_some_and(|progress| progress.sent > 0) {
            self.0.moves.set_tentative(vm, false);
        }
        Ok(progress)
    }

    async fn limit_rate(&self, vm: VmId, bytes_per_second: u64) -> Result<(), HypervisorError> {
        let set = self.0.ask_qemu(vm, "limit the rate of a migration", QUICK, move |domain| {
            // In MiB per second.
            domain.migrate_set_max_speed(bytes_per_second.div_ceil(1 << 20).max(1), 0)?;
            Ok(())
        });
        set.await
    }

    async fn set_max_downtime(&self, vm: VmId, milliseconds: u64) -> Result<(), HypervisorError> {
        self.0.moves.allows(vm, milliseconds);
        let set = self.0.ask_qemu(vm, "allow a longer pause", QUICK, move |domain| {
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
        // Between two calls there is no job to end: the second one is not made.
        self.0.moves.set_tentative(vm, false);
        let abort = |domain: &Domain| Ok(raw::abort_job(domain)?);
        self.0.ask_qemu(vm, "give a migration up", SLOW, abort).await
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
        self.0.ask(vm, "resume a VM", SLOW, resume).await?;
        self.0.arrivals.over(vm);
        self.0.runtime.spawn(autostart::give_back(Arc::clone(&self.0), vm));
        Ok(())
    }

    async fn discard(&self, vm: VmId) -> Result<(), HypervisorError> {
        let question = self.0.open_question(vm, DISCARD)?;
        let discard = move |domain: &Domain| {
            let _question = question;
            if domain.is_active()? {
                match domain.destroy() {
                    Err(error) if !calls::is_wrong_state(&error) => return Err(error.into()),
                    _ => {}
                }
            }
            // What was never defined here vanished with its process.
            if domain.is_persistent()? {
                undefine(domain)?;
            }
            Ok(())
        };
        self.0.call_about(vm, DISCARD, SLOW, discard).await?;
        if let Some(arrival) = self.0.arrivals.over(vm) {
            let clear = move |connection: &Connect| {
                arrivals::clear(connection, &arrival);
                Ok(())
            };
            self.0.call(DISCARD, SLOW, clear).await?;
        }
        Ok(())
    }

    async fn forget(&self, vm: VmId) -> Result<(), HypervisorError> {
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
            undefine(domain)?;
            // Started in this moment, it would run on as a transient one, and vanish when it is shut off.
            if domain.is_active().unwrap_or(false) {
                domain.connect()?.define_domain_xml(&definition)?;
                return Err(Failure::Refused("it has just been started on this host".into()));
            }
            Ok(())
        };
        self.0.call_about(vm, "forget a VM", SLOW, forget).await.map(drop)
    }

    async fn restore(&self, vm: VmId) -> Result<(), HypervisorError> {
        self.0.call_about(vm, "end what is left of a VM", SLOW, end_half).await?;
        autostart::give_back_shut_off(&self.0, vm).await
    }

    async fn definition(&self, vm: VmId) -> Result<String, HypervisorError> {
        let storage = self.0.config.storage;
        let definition = move |domain: &Domain| {
            let (xml, described) = obstacles::free_definition(domain, storage)?;
            if storage == Storage::Local && described.disks.iter().any(porter_xml::is_carried) {
                return Err(Failure::Refused("its disks would be left behind".into()));
            }
            let xml = if domain.autostart()? { autostart::marked(&xml) } else { xml };
            Ok((xml, described))
        };
        let (xml, described) = self.0.ask(vm, GIVE_DEFINITION, QUICK, definition).await?;
        let noted = move |files: &[DiskFile]| disk_files::noted(&xml, files);
        self.0.look_at_disks(Some(vm), described, noted).await
    }

    async fn define(&self, definition: &str) -> Result<(), HypervisorError> {
        let definition = definition.to_owned();
        let described =
            domain_xml::describe(&definition).map_err(|problem| refused(DEFINE, problem))?;
        let id = described.id;
        let noted = definition.clone();
        let missing = move |files: &[DiskFile]| disk_files::missing_here(&noted, files);
        if let Some(missing) = self.0.look_at_disks(id, described, missing).await? {
            return Err(refused(DEFINE, missing));
        }
        let question = id.map(|vm| self.0.open_question(vm, DEFINE)).transpose()?;
        let define = move |connection: &Connect| {
            let _question = question;
            // libvirt would take it as the definition from the next start of the live one on.
            let present = id.map(|vm| calls::find(connection, vm)).transpose()?.flatten();
            if let Some(domain) = present {
                if domain.is_active()? {
                    return Err(Failure::Refused("a live copy is on this host".into()));
                }
                refuse_over_saved_state(&domain)?;
            }
            connection.define_domain_xml(&definition)?;
            Ok(())
        };
        self.0.call(DEFINE, QUICK, define).await
    }
}
