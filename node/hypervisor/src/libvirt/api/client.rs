//! What is asked of libvirt about a VM, and for how long.
//!
//! Invariant: what waits for a QEMU, for a job or for storage never piles up behind it: the same question about a VM is open
//! only once.

use std::{
    collections::BTreeSet,
    sync::{
        Arc, Mutex, MutexGuard,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};

use tokio::runtime::Handle;
use virt::{connect::Connect, domain::Domain, sys};

use super::{
    calls::{self, QUICK, SLOW, refused},
    domain::{job_side, refuse_if_it_hangs},
    failure::Failure,
    link::Link,
    pool::Pool,
    raw,
    state::Side,
};
use crate::{HypervisorError, VmId};

const FIRST_PROBE_AFTER: Duration = Duration::from_secs(2);

pub(crate) const DEFINE: &str = "define a VM";
pub(crate) const MAKE_READY: &str = "prepare an incoming migration";
pub(crate) const DISCARD: &str = "discard a VM's copy";
/// What changes what a host has of a VM that comes, or may still come.
const ORDERS: [&str; 3] = [DEFINE, MAKE_READY, DISCARD];
/// Calls at a time. libvirtd answers five requests of one client at a time by default; more wait there instead
/// of here.
const PLACES: usize = 8;
/// Guests whose dirty rates are asked for at a time.
const PLACES_FOR_SAMPLES: usize = 4;
/// Looks at disks at a time, one for a VM: those whose storage hangs hold up no others.
const PLACES_FOR_STORAGE: usize = 64;

pub(crate) struct Client {
    pub(crate) link: Arc<Link>,
    pub(crate) runtime: Handle,
    pool: Pool,
    /// For calls that wait for a QEMU.
    patient: Pool,
    /// For checks that libvirtd is alive while other calls wait.
    probes: Pool,
    /// For samples of what guests rewrite.
    pub(crate) samplers: Pool,
    /// For work on files of disks, which waits for their storage.
    pub(crate) storage: Pool,
    /// What is being asked of which VM, and not answered yet.
    questions: Mutex<BTreeSet<(VmId, &'static str)>>,
    answered: tokio::sync::Notify,
    connections: AtomicU64,
}

/// Open until it is dropped, on whichever thread that is in the end.
pub(crate) struct OpenQuestion {
    client: Arc<Client>,
    vm: VmId,
    what: &'static str,
}

impl Drop for OpenQuestion {
    fn drop(&mut self) {
        self.client.open_questions().remove(&(self.vm, self.what));
        self.client.answered.notify_waiters();
    }
}

impl Client {
    pub(crate) fn new(uri: String) -> Arc<Self> {
        Arc::new(Self {
            link: Link::new(uri),
            runtime: Handle::current(),
            pool: Pool::new(PLACES),
            patient: Pool::new(PLACES),
            probes: Pool::new(1),
            samplers: Pool::new(PLACES_FOR_SAMPLES),
            storage: Pool::new(PLACES_FOR_STORAGE),
            questions: Mutex::default(),
            answered: tokio::sync::Notify::new(),
            connections: AtomicU64::default(),
        })
    }

    pub(crate) fn count_connection(&self) {
        self.connections.fetch_add(1, Relaxed);
    }

    /// How often libvirt has been connected to.
    pub(crate) fn connections(&self) -> u64 {
        self.connections.load(Relaxed)
    }

    /// Whether an earlier request may still change what this host has of a VM.
    pub(crate) fn has_open_order(&self, vm: VmId) -> bool {
        ORDERS.iter().any(|order| self.open_questions().contains(&(vm, *order)))
    }

    pub(crate) async fn call<T: Send + 'static>(
        &self,
        what: &str,
        deadline: Duration,
        ask: impl FnOnce(&Connect) -> Result<T, Failure> + Send + 'static,
    ) -> Result<T, HypervisorError> {
        calls::call(&self.link, &self.pool, what, deadline, ask).await
    }

    /// As `call`, for what may queue behind a domain's lock. libvirt holds that for seconds while it starts a QEMU, runs a hook or
    /// reloads a security profile, so this waits longer as long as libvirtd answers otherwise.
    pub(crate) async fn call_behind_lock<T: Send + 'static>(
        &self,
        what: &str,
        ask: impl FnOnce(&Connect) -> Result<T, Failure> + Send + 'static,
    ) -> Result<T, HypervisorError> {
        let probes = async {
            let mut pause = FIRST_PROBE_AFTER;
            loop {
                tokio::time::sleep(std::mem::replace(&mut pause, QUICK)).await;
                let version = |connection: &Connect| Ok(connection.lib_version()?);
                calls::call_alone(&self.link, &self.probes, what, QUICK, version).await?;
            }
        };
        tokio::select! {
            answer = self.call(what, SLOW, ask) => answer,
            silence = probes => silence,
        }
    }

    pub(crate) async fn call_about<T: Send + 'static>(
        &self,
        vm: VmId,
        what: &str,
        deadline: Duration,
        ask: impl FnOnce(&Domain) -> Result<T, Failure> + Send + 'static,
    ) -> Result<Option<T>, HypervisorError> {
        calls::call_about(&self.link, &self.pool, vm, what, deadline, ask).await
    }

    /// As `call_about`, of a VM that must be here.
    pub(crate) async fn ask<T: Send + 'static>(
        &self,
        vm: VmId,
        what: &str,
        deadline: Duration,
        ask: impl FnOnce(&Domain) -> Result<T, Failure> + Send + 'static,
    ) -> Result<T, HypervisorError> {
        self.call_about(vm, what, deadline, ask).await?.ok_or(HypervisorError::NoSuchVm(vm))
    }

    /// As `ask`, of what needs the VM's QEMU to answer.
    pub(crate) async fn ask_qemu<T: Send + 'static>(
        &self,
        vm: VmId,
        what: &str,
        deadline: Duration,
        ask: impl FnOnce(&Domain) -> Result<T, Failure> + Send + 'static,
    ) -> Result<T, HypervisorError> {
        let ask = |domain: &Domain| {
            refuse_if_it_hangs(domain)?;
            ask(domain)
        };
        calls::call_apart(&self.link, &self.patient, vm, what, deadline, ask)
            .await?
            .ok_or(HypervisorError::NoSuchVm(vm))
    }

    /// Runs work that may wait for storage, on a thread and a connection that nothing else needs.
    pub(crate) async fn on_storage<S: Send + Sync + 'static, T: Send + 'static>(
        self: &Arc<Self>,
        state: &Arc<S>,
        what: &'static str,
        work: impl FnOnce(&Arc<S>, &Connect) -> Result<T, Failure> + Send + 'static,
    ) -> Result<T, HypervisorError> {
        let (client, lent) = (Arc::clone(self), Arc::clone(state));
        let task = self.runtime.spawn(async move {
            calls::call_alone(&client.link, &client.storage, what, SLOW, move |connection| {
                work(&lent, connection)
            })
            .await
        });
        task.await.map_err(|error| refused(what, error.to_string()))?
    }

    /// As `on_storage`, after the same work for the same VM has ended: storage that hangs holds one thread for it.
    pub(crate) async fn on_storage_once<S: Send + Sync + 'static, T: Send + 'static>(
        self: &Arc<Self>,
        state: &Arc<S>,
        vm: VmId,
        what: &'static str,
        work: impl FnOnce(&Arc<S>, &Connect) -> Result<T, Failure> + Send + 'static,
    ) -> Result<T, HypervisorError> {
        let due = Instant::now() + QUICK;
        let question = loop {
            let answered = self.answered.notified();
            match self.open_question(vm, what) {
                Err(_) if Instant::now() < due => {
                    let _ = tokio::time::timeout_at(due.into(), answered).await;
                }
                question => break question?,
            }
        };
        let work = move |state: &Arc<S>, connection: &Connect| {
            let _question = question;
            work(state, connection)
        };
        self.on_storage(state, what, work).await
    }

    /// As `call_about`, but refused while the same question is open: what waits for a QEMU, or a
    /// job, never piles up behind it.
    pub(crate) async fn call_once_about<T: Send + 'static>(
        self: &Arc<Self>,
        vm: VmId,
        what: &'static str,
        ask: impl FnOnce(&Domain) -> Result<T, Failure> + Send + 'static,
    ) -> Result<Option<T>, HypervisorError> {
        let question = self.open_question(vm, what)?;
        let ask = move |domain: &Domain| {
            let _question = question;
            refuse_if_it_hangs(domain)?;
            ask(domain)
        };
        self.call_about(vm, what, QUICK, ask).await
    }

    /// Notes what is asked about a VM until that is answered, however late. Refused while the same is open.
    pub(crate) fn open_question(
        self: &Arc<Self>,
        vm: VmId,
        what: &'static str,
    ) -> Result<OpenQuestion, HypervisorError> {
        match self.open_questions().insert((vm, what)) {
            true => Ok(OpenQuestion { client: Arc::clone(self), vm, what }),
            false => Err(refused(what, "the previous query is still pending")),
        }
    }

    fn open_questions(&self) -> MutexGuard<'_, BTreeSet<(VmId, &'static str)>> {
        self.questions.lock().expect("nothing panics while it holds this")
    }

    /// The end of a migration that a VM is on, if it has one under way.
    pub(crate) async fn side(self: &Arc<Self>, vm: VmId) -> Result<Option<Side>, HypervisorError> {
        let side = self.call_once_about(vm, "report a VM's job", |domain| Ok(job_side(domain)?));
        Ok(side.await?.flatten())
    }

    /// Whether a VM is shut off because its QEMU ended without being told to.
    pub(crate) async fn has_crashed(&self, vm: VmId) -> bool {
        let state =
            self.call_about(vm, "report a VM's state", QUICK, |domain| Ok(raw::state(domain)?));
        let crashed = (sys::VIR_DOMAIN_SHUTOFF, sys::VIR_DOMAIN_SHUTOFF_CRASHED);
        state.await.is_ok_and(|state| state == Some(crashed))
    }
}
