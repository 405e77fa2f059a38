//! The driver's [`Standby`] calls.
//!
//! At the source, `protection` is the record, `capture` holds a VM still and `round` sends it. At the destination,
//! `admit` decides, `update` receives and `replica` stores. `handover` ties both to a migration.

pub(super) mod admit;
mod apparmor;
mod backup;
pub(super) mod bitmaps;
mod capture;
mod definitions;
mod evidence;
pub(super) mod handover;
mod merge;
mod monitor;
pub(super) mod overlay;
pub(super) mod pause;
mod promotion;
pub(super) mod protection;
mod raw;
mod recovery;
pub(super) mod replica;
mod retirement;
pub(super) mod round;
pub(super) mod turns;
pub(super) mod update;
pub(super) mod upkeep;

use std::{
    collections::{BTreeMap, BTreeSet},
    os::unix::net::UnixStream,
    path::PathBuf,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    thread,
    time::{Duration, Instant, UNIX_EPOCH},
};

use tokio::sync::oneshot;
use virt::connect::Connect;

use self::{
    definitions::Definitions, pause::Pauses, protection::Protections, turns::Turns, upkeep::Pending,
};
use super::{
    Inner, LibvirtConfig, LibvirtHypervisor,
    calls::{self, Failure, refused},
    link, records,
    transfer::{interrupt::Interrupt, receive},
};
use crate::{
    HypervisorError, VmId,
    files::{
        channel::FileChannel,
        store::{Fault, Store},
    },
    standby::{Definition, Prospect, Protected, Replica, Round, Standby, Terms},
};

/// How long a request waits for a round to end.
const TURN_WITHIN: Duration = Duration::from_secs(25);
const WINDS_DOWN_WITHIN: Duration = Duration::from_secs(5);
const WIND_DOWN_POLL: Duration = Duration::from_millis(20);

pub(super) struct State {
    protections: Protections,
    replicas: Store<replica::Replica>,
    pub(super) turns: Turns,
    pub(super) definitions: Definitions,
    pending: Pending,
    pauses: Pauses,
    /// VMs whose last migration failed while it updated the replica.
    failed: Mutex<BTreeSet<VmId>>,
    /// What was last logged about a VM's upkeep.
    complaints: Mutex<BTreeMap<VmId, String>>,
}

impl State {
    pub(super) fn open(config: &LibvirtConfig) -> Self {
        Self {
            protections: Protections::open(config.definitions.with_file_name("protected")),
            replicas: Store::open(config.definitions.with_file_name("replicas")),
            turns: Turns::default(),
            definitions: Definitions::default(),
            pending: Pending::default(),
            pauses: Pauses::default(),
            failed: Mutex::default(),
            complaints: Mutex::default(),
        }
    }

    /// The VM's protection, then its replica.
    pub(super) fn check_records(&self, vm: VmId) -> [Result<(), lifeboat_store::Error>; 2] {
        [self.protections.check(vm), self.replicas.check(vm)]
    }

    /// The protections, then the replicas.
    pub(super) fn refresh_records(&self) -> [Vec<Fault>; 2] {
        [self.protections.refresh(), self.replicas.refresh()]
    }

    pub(super) fn has_unreadable_replica(&self) -> bool {
        !self.replicas.faults().is_empty()
    }

    fn failed(&self) -> MutexGuard<'_, BTreeSet<VmId>> {
        lock(&self.failed)
    }
}

#[async_trait::async_trait]
impl Standby for LibvirtHypervisor {
    fn protected(&self) -> Vec<Protected> {
        let standby = &self.0.standby;
        let protected = |vm| {
            let protection::Protection { name, terms, obsolete, last, .. } =
                standby.protections.get(vm)?;
            let pending_bytes = standby.pending.bytes(&self.0, vm);
            Some(Protected { vm, name, terms, obsolete, last, pending_bytes })
        };
        standby.protections.vms().into_iter().filter_map(protected).collect()
    }

    async fn set_terms(&self, vm: VmId, terms: Option<Terms>) -> Result<(), HypervisorError> {
        let work = move |inner: &Arc<Inner>, connection: &Connect, _: &Arc<Interrupt>| {
            records::check(inner, vm)?;
            let protections = &inner.standby.protections;
            let before = protections.get(vm).and_then(|record| record.terms);
            let same_host =
                before.zip(terms.as_ref()).is_some_and(|(old, new)| old.host == new.host);
            let turn = (!same_host)
                .then(|| inner.standby.turns.take(vm, "its protection was changed", TURN_WITHIN));
            if matches!(turn, Some(None)) || is_migrating(inner, vm) {
                return Err(busy());
            }
            let domain = calls::find(connection, vm)?;
            let name = domain.as_ref().map(virt::domain::Domain::name).transpose()?;
            if terms.is_none() {
                // An overlay is looked for only while the VM has a record.
                upkeep::settle(inner, vm, domain.as_ref())?;
                if domain.as_ref().map(overlay::is_on).transpose()? == Some(true) {
                    return Err(Failure::Refused(
                        "it has a temporary overlay until it is resumed".into(),
                    ));
                }
            } else if name.is_none() {
                return Err(Failure::Refused("the VM is not on this host".into()));
            }
            protections.change(vm, |record| {
                record.name = name.unwrap_or_else(|| record.name.clone());
                record.set_terms(terms);
            })?;
            if !same_host {
                inner.standby.pending.set(inner, vm, None);
                upkeep::settle(inner, vm, domain.as_ref())?;
            }
            Ok(())
        };
        on_thread(&self.0, "change a VM's protection", work).await
    }

    async fn forget_obsolete(&self, vm: VmId, host: String) -> Result<(), HypervisorError> {
        let work = move |inner: &Arc<Inner>, _: &Connect| {
            Ok(inner
                .standby
                .protections
                .change(vm, |record| record.obsolete.retain(|it| *it != host))?)
        };
        self.0.on_storage("change a VM's protection", work).await
    }

    async fn maintain(&self) {
        if !self.0.standby.protections.vms().is_empty()
            || !promotion::candidates(&self.0).is_empty()
        {
            let work = |inner: &Arc<Inner>, connection: &Connect, _: &Arc<Interrupt>| {
                promotion::maintain(inner, connection);
                upkeep::run(inner, connection);
                Ok(())
            };
            // The loss of libvirt is reported elsewhere.
            let _ = on_thread(&self.0, "look at protected VMs", work).await;
        }
    }

    async fn replicate(
        &self,
        vm: VmId,
        stream: UnixStream,
        verify: bool,
    ) -> Result<Round, HypervisorError> {
        let work = move |inner: &Arc<Inner>, connection: &Connect, interrupt: &Arc<Interrupt>| {
            round::run(inner, connection, vm, stream, interrupt, verify)
        };
        on_thread(&self.0, "replicate a VM", work).await
    }

    async fn wind_down(&self) {
        let asked = Instant::now();
        while self.0.standby.turns.any_winds_down() && asked.elapsed() < WINDS_DOWN_WITHIN {
            tokio::time::sleep(WIND_DOWN_POLL).await;
        }
    }

    async fn receive(&self, vm: VmId, stream: UnixStream) -> Result<(), HypervisorError> {
        let qemu = self.0.owner.get().await?;
        let work = move |inner: &Arc<Inner>, connection: &Connect, interrupt: &Arc<Interrupt>| {
            interrupt.watch(&stream)?;
            let channel = FileChannel::new(stream);
            let waits = || interrupt.check().is_ok() && !is_migrating(inner, vm);
            let turn = waits().then(|| {
                inner.standby.turns.take_while(vm, "another round has begun", interrupt, waits)
            });
            let received = match turn.flatten() {
                Some(_turn) if waits() => promotion::settle(inner, connection, vm)
                    .and_then(|()| receive::run_round(inner, vm, &channel, qemu)),
                _ => Err(busy()),
            };
            received.inspect_err(|failure| channel.fail_and_drain(&failure.to_string()))
        };
        on_thread(&self.0, "update a replica", work).await
    }

    async fn replicas(&self) -> Result<Vec<Replica>, HypervisorError> {
        let (inner, what) = (Arc::clone(&self.0), "list the replicas");
        if inner.standby.replicas.vms().is_empty() && !inner.standby.has_unreadable_replica() {
            return Ok(Vec::new());
        }
        let list = self.0.storage.run(calls::QUICK, move || {
            let replicas = &inner.standby.replicas;
            let mut vms = BTreeSet::from_iter(replicas.vms());
            vms.extend(replicas.faults().into_iter().filter_map(|(vm, _)| vm));
            // Its files are then the VM's own.
            vms.retain(|vm| {
                inner.listed.vm(*vm).is_none()
                    || is_migrating(&inner, *vm)
                    || !replicas.get(*vm).is_some_and(|it| it.is_promoted())
            });
            let report = |vm| match replicas.check(vm) {
                Ok(()) => Some(replicas.get(vm)?.report(vm)),
                Err(error) => Some(replica::report_unreadable(&inner, vm, &error)),
            };
            vms.into_iter().filter_map(report).collect()
        });
        list.await.map_err(|_| refused(what, "their storage does not answer"))
    }

    async fn delete_replica(&self, vm: VmId) -> Result<(), HypervisorError> {
        let work = move |inner: &Arc<Inner>, connection: &Connect, _: &Arc<Interrupt>| {
            records::check(inner, vm)?;
            if inner.standby.replicas.get(vm).is_none() {
                return Ok(());
            }
            let turn = (!is_migrating(inner, vm))
                .then(|| inner.standby.turns.take(vm, "the replica is being deleted", TURN_WITHIN));
            let _turn = turn.flatten().filter(|_| !is_migrating(inner, vm)).ok_or_else(busy)?;
            promotion::settle(inner, connection, vm)?;
            inner.standby.replicas.get(vm).unwrap_or_default().refuse_if_used(inner, connection)?;
            // A VM that lives here needs the read-only files.
            replica::delete(inner, vm, calls::find(connection, vm)?.is_none().then_some(connection))
        };
        on_thread(&self.0, "delete a replica", work).await
    }

    async fn definitions(&self) -> Result<Vec<(VmId, Option<Definition>)>, HypervisorError> {
        definitions::all(&self.0).await
    }

    async fn check_recovery(
        &self,
        vm: VmId,
        kept: Option<Definition>,
    ) -> Result<Prospect, HypervisorError> {
        let work = move |inner: &Arc<Inner>, connection: &Connect| {
            records::check(inner, vm)?;
            recovery::check(inner, connection, vm, kept)
        };
        self.0.on_storage_once(vm, "check a VM's recovery", work).await
    }

    async fn recover(
        &self,
        vm: VmId,
        kept: Option<Definition>,
    ) -> Result<Prospect, HypervisorError> {
        let qemu = self.0.owner.get().await?.map(|owner| (owner.user, owner.group));
        let work = move |inner: &Arc<Inner>, connection: &Connect, _: &Arc<Interrupt>| {
            records::check(inner, vm)?;
            recovery::recover(inner, connection, vm, kept, qemu)
        };
        on_thread(&self.0, "recover a VM", work).await
    }

    async fn start(&self, vm: VmId) -> Result<(), HypervisorError> {
        let work = move |inner: &Arc<Inner>, connection: &Connect, _: &Arc<Interrupt>| {
            // An unreadable record may be that of an unfinished migration.
            if inner.incoming.records.check(vm).and(inner.departures.check(vm)).is_err() {
                records::check(inner, vm)?;
            }
            // A merge locks its images.
            let turn = inner.standby.turns.take(vm, "the VM is starting", TURN_WITHIN);
            if is_migrating(inner, vm) {
                return Err(busy());
            }
            if turn.is_some() {
                promotion::try_settle(inner, connection, vm);
            }
            calls::about(connection, vm, |domain| {
                if domain.is_active()? { Ok(()) } else { Ok(domain.create()?) }
            })
        };
        on_thread(&self.0, "start a VM", work).await?.ok_or(HypervisorError::NoSuchVm(vm))
    }

    async fn retire(&self, vm: VmId) -> Result<bool, HypervisorError> {
        let work = move |inner: &Arc<Inner>, connection: &Connect, _: &Arc<Interrupt>| {
            records::check(inner, vm)?;
            retirement::retire(inner, connection, vm)
        };
        on_thread(&self.0, "undefine a recovered VM", work).await
    }

    async fn shares_storage(&self, kept: Definition) -> Result<bool, HypervisorError> {
        let vm = kept.summary.vm;
        let work = move |inner: &Arc<Inner>, connection: &Connect| {
            recovery::shares_storage(inner, connection, kept)
        };
        self.0.on_storage_once(vm, "look for a VM's shared disks", work).await
    }

    async fn stop(&self, vm: VmId) -> Result<(), HypervisorError> {
        let work = move |inner: &Arc<Inner>, connection: &Connect, _: &Arc<Interrupt>| {
            calls::about(connection, vm, |domain| retirement::stop(inner, vm, domain)).map(drop)
        };
        on_thread(&self.0, "power off a VM", work).await
    }

    async fn release(&self, vm: VmId) -> Result<(), HypervisorError> {
        let work = move |inner: &Arc<Inner>, connection: &Connect, _: &Arc<Interrupt>| {
            retirement::release(inner, connection, vm)
        };
        on_thread(&self.0, "forget a VM's protection", work).await
    }

    fn is_migrating(&self, vm: VmId) -> bool {
        is_migrating(&self.0, vm)
    }
}

/// Runs work without a deadline, on a thread and a connection of its own. Dropping the future interrupts it.
async fn on_thread<T: Send + 'static>(
    inner: &Arc<Inner>,
    what: &'static str,
    work: impl FnOnce(&Arc<Inner>, &Connect, &Arc<Interrupt>) -> Result<T, Failure> + Send + 'static,
) -> Result<T, HypervisorError> {
    struct Guard(Arc<Interrupt>);
    impl Drop for Guard {
        fn drop(&mut self) {
            self.0.trigger("it was interrupted");
        }
    }
    let (guard, (sender, receiver)) = (Guard(Arc::default()), oneshot::channel());
    let (inner, interrupt) = (Arc::clone(inner), Arc::clone(&guard.0));
    let spawned = thread::Builder::new().name("standby".into()).spawn(move || {
        let connection = link::open(&inner.config.uri).map_err(Failure::from);
        let result = connection.and_then(|connection| work(&inner, &connection, &interrupt));
        let why = |failure: Failure| {
            interrupt.check().map_or_else(|why| why.to_string(), |()| failure.to_string())
        };
        // Nobody waits if the future was dropped.
        let _ = sender.send(result.map_err(why));
    });
    spawned.map_err(|error| refused(what, error.to_string()))?;
    receiver.await.unwrap_or_else(|error| Err(error.to_string())).map_err(|why| refused(what, why))
}

/// Whether a migration of the VM, in or out, has begun and has not been concluded.
fn is_migrating(inner: &Inner, vm: VmId) -> bool {
    inner.outgoing.get(vm).is_some()
        || inner.moves.is_under_way(vm)
        || inner.departures.contains(vm)
        || inner.incoming.vms().contains(&vm)
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

fn busy() -> Failure {
    Failure::Refused("the VM is migrating, or its disks are being merged; try again shortly".into())
}

/// A directory for records.
fn directory(inner: &Inner, name: &str) -> PathBuf {
    inner.config.definitions.with_file_name(name)
}

/// The directory for the sockets of `qemu-nbd`.
fn sockets(inner: &Inner) -> PathBuf {
    inner.config.run_directory.join("lifeboat-nbd")
}

fn milliseconds(time: Duration) -> u64 {
    time.as_millis().try_into().unwrap_or(u64::MAX)
}

fn now_ms() -> u64 {
    milliseconds(UNIX_EPOCH.elapsed().unwrap_or_default())
}
