//! What is asked of libvirt about a VM, and for how long.
//!
//! Invariant: what waits for a QEMU, for a job or for storage never piles up behind it: the same question about a VM is open
//! only once.

use std::{
    collections::BTreeSet,
    sync::{Arc, MutexGuard},
    time::{Duration, Instant},
};

use virt::{connect::Connect, domain::Domain, sys};

use super::{
    Inner,
    calls::{self, Failure, QUICK, SLOW, refused},
    domain::{copy_here, failed_to_resume, job_side},
    list::refuse_if_it_hangs,
    offline, raw,
    standby::pause,
    state::Side,
};
use crate::{Copy, HypervisorError, VmId};

const TURN_POLL: Duration = Duration::from_millis(20);

/// Open until it is dropped, on whichever thread that is in the end.
pub(super) struct OpenQuestion {
    inner: Arc<Inner>,
    vm: VmId,
    what: &'static str,
}

impl Drop for OpenQuestion {
    fn drop(&mut self) {
        self.inner.open_questions().remove(&(self.vm, self.what));
    }
}

impl Inner {
    pub(super) async fn call<T: Send + 'static>(
        &self,
        what: &str,
        deadline: Duration,
        ask: impl FnOnce(&Connect) -> Result<T, Failure> + Send + 'static,
    ) -> Result<T, HypervisorError> {
        calls::call(&self.link, &self.pool, what, deadline, ask).await
    }

    pub(super) async fn call_about<T: Send + 'static>(
        &self,
        vm: VmId,
        what: &str,
        deadline: Duration,
        ask: impl FnOnce(&Domain) -> Result<T, Failure> + Send + 'static,
    ) -> Result<Option<T>, HypervisorError> {
        calls::call_about(&self.link, &self.pool, vm, what, deadline, ask).await
    }

    /// As `call_about`, of a VM that must be here.
    pub(super) async fn ask<T: Send + 'static>(
        &self,
        vm: VmId,
        what: &str,
        deadline: Duration,
        ask: impl FnOnce(&Domain) -> Result<T, Failure> + Send + 'static,
    ) -> Result<T, HypervisorError> {
        self.call_about(vm, what, deadline, ask).await?.ok_or(HypervisorError::NoSuchVm(vm))
    }

    /// As `ask`, of what needs the VM's QEMU to answer.
    pub(super) async fn ask_qemu<T: Send + 'static>(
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
    pub(super) async fn on_storage<T: Send + 'static>(
        self: &Arc<Self>,
        what: &'static str,
        work: impl FnOnce(&Arc<Self>, &Connect) -> Result<T, Failure> + Send + 'static,
    ) -> Result<T, HypervisorError> {
        let (inner, lent) = (Arc::clone(self), Arc::clone(self));
        let task = self.runtime.spawn(async move {
            calls::call_alone(&inner.link, &inner.storage, what, SLOW, move |connection| {
                work(&lent, connection)
            })
            .await
        });
        task.await.map_err(|error| refused(what, error.to_string()))?
    }

    /// As `on_storage`, after the same work for the same VM has ended: storage that hangs holds one thread for it.
    pub(super) async fn on_storage_once<T: Send + 'static>(
        self: &Arc<Self>,
        vm: VmId,
        what: &'static str,
        work: impl FnOnce(&Arc<Self>, &Connect) -> Result<T, Failure> + Send + 'static,
    ) -> Result<T, HypervisorError> {
        let asked = Instant::now();
        let question = loop {
            match self.open_question(vm, what) {
                Err(_) if asked.elapsed() < QUICK => tokio::time::sleep(TURN_POLL).await,
                question => break question?,
            }
        };
        let work = move |inner: &Arc<Self>, connection: &Connect| {
            let _question = question;
            work(inner, connection)
        };
        self.on_storage(what, work).await
    }

    pub(super) async fn look(&self, vm: VmId) -> Result<Copy, HypervisorError> {
        let part = self.moves.part(vm);
        let departing = self.departures.contains(vm) || self.departures.check(vm).is_err();
        let asked = Instant::now();
        let copy =
            self.call_about(vm, "report a VM's state", QUICK, move |domain| {
                match copy_here(domain, part)? {
                    Copy::Paused if departing && failed_to_resume(domain)? => Ok(Copy::Switching),
                    copy => Ok(copy),
                }
            });
        let copy = match copy.await?.unwrap_or(Copy::Absent) {
            Copy::Paused if pause::explains_state(self, vm, asked) => Copy::Running,
            copy => copy,
        };
        Ok(offline::copy(self, vm, copy))
    }

    /// As `call_about`, but refused while the same question is open: what waits for a QEMU, or a
    /// job, never piles up behind it.
    pub(super) async fn call_once_about<T: Send + 'static>(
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
    pub(super) fn open_question(
        self: &Arc<Self>,
        vm: VmId,
        what: &'static str,
    ) -> Result<OpenQuestion, HypervisorError> {
        match self.open_questions().insert((vm, what)) {
            true => Ok(OpenQuestion { inner: Arc::clone(self), vm, what }),
            false => Err(refused(what, "the previous query is still pending")),
        }
    }

    pub(super) fn open_questions(&self) -> MutexGuard<'_, BTreeSet<(VmId, &'static str)>> {
        self.questions.lock().expect("nothing panics while it holds this")
    }

    /// The end of a migration that a VM is on, if it has one under way.
    pub(super) async fn side(self: &Arc<Self>, vm: VmId) -> Result<Option<Side>, HypervisorError> {
        let side = self.call_once_about(vm, "report a VM's job", |domain| Ok(job_side(domain)?));
        Ok(side.await?.flatten())
    }

    /// Whether a VM is shut off because its QEMU ended without being told to.
    pub(super) async fn has_crashed(&self, vm: VmId) -> bool {
        let state =
            self.call_about(vm, "report a VM's state", QUICK, |domain| Ok(raw::state(domain)?));
        let crashed = (sys::VIR_DOMAIN_SHUTOFF, sys::VIR_DOMAIN_SHUTOFF_CRASHED);
        state.await.is_ok_and(|state| state == Some(crashed))
    }

    pub(super) async fn is_leaving(self: &Arc<Self>, vm: VmId) -> Result<bool, HypervisorError> {
        if self.outgoing.before_job(vm).is_some() {
            return Ok(true);
        }
        let is_tentative = self.moves.is_tentative(vm);
        match self.side(vm).await {
            Ok(side) => Ok(is_tentative || side == Some(Side::Source)),
            Err(error @ HypervisorError::Unreachable { .. }) => Err(error),
            // libvirt itself waits for the QEMU; but a call that has not returned is not over.
            Err(_) if self.moves.is_under_way(vm) => Ok(true),
            Err(error) => Err(error),
        }
    }
}
