//! The driver's [`Points`] calls.

use std::{os::unix::net::UnixStream, path::PathBuf, sync::Arc};

use virt::connect::Connect;

use crate::{
    HypervisorError, VmId,
    libvirt::{
        LibvirtHypervisor,
        activity::phase::Work,
        api::failure::Failure,
        drill,
        host::Host,
        replicas::{media, operations::on_thread, reading, recovery, storage},
    },
    points::{Barrier, Console, Holding, PointInfo, Points, TestPlan, TestState},
    replicas::{Definition, Prospect, Round},
};

impl LibvirtHypervisor {
    async fn work<T: Send + 'static>(
        &self,
        what: &'static str,
        work: impl FnOnce(&Arc<Host>, &Connect) -> Result<T, Failure> + Send + 'static,
    ) -> Result<T, HypervisorError> {
        let host = Arc::clone(&self.host);
        on_thread(&self.replication, what, move |_, connection, _| work(&host, connection)).await
    }
}

#[async_trait::async_trait]
impl Points for LibvirtHypervisor {
    fn holdings(&self) -> Vec<Holding> {
        reading::holdings(&self.host)
    }

    async fn list(&self, vm: VmId) -> Result<Vec<PointInfo>, HypervisorError> {
        self.host
            .client
            .on_storage(&self.host, "list recovery points", move |host, _| {
                Ok(reading::list(host, vm))
            })
            .await
    }

    async fn delete(&self, vm: VmId) -> Result<(), HypervisorError> {
        let work = move |host: &Arc<Host>, connection: &Connect| {
            let _turn = host.activity.begin(vm, Work::Change)?;
            host.target(vm).remove_history()?;
            storage::forget_discarded(host, vm)?;
            media::release(host, connection, vm)
        };
        self.work("delete recovery points", work).await
    }

    async fn export(&self, vm: VmId, at_ms: u64) -> Result<Vec<PathBuf>, HypervisorError> {
        self.work("export a recovery point", move |host, _| reading::export(host, vm, at_ms)).await
    }

    async fn check_recovery_at(
        &self,
        vm: VmId,
        kept: Option<Definition>,
        at_ms: u64,
        replaces: bool,
    ) -> Result<Prospect, HypervisorError> {
        self.work("check a VM's recovery", move |host, connection| {
            recovery::check_at(host, connection, vm, kept, at_ms, replaces)
        })
        .await
    }

    async fn recover_at(
        &self,
        vm: VmId,
        kept: Option<Definition>,
        at_ms: u64,
    ) -> Result<Prospect, HypervisorError> {
        self.replication.recover(vm, kept, Some(at_ms)).await
    }

    async fn replicate_together(
        &self,
        vm: VmId,
        stream: UnixStream,
        verify: bool,
        barrier: Box<dyn Barrier>,
    ) -> Result<Round, HypervisorError> {
        self.replication.replicate(vm, stream, verify, Some(barrier)).await
    }

    async fn plan_test(
        &self,
        vm: VmId,
        kept: Option<Definition>,
        at_ms: u64,
    ) -> Result<Option<TestPlan>, HypervisorError> {
        let work = move |host: &Arc<Host>, connection: &Connect| {
            let mut selected = reading::select_to_read(host, vm, at_ms)?;
            if selected.chains.is_empty() {
                return Ok(None);
            }
            let ejected = media::eject_missing(host, connection, &mut selected.point.described)?;
            let mut plan = drill::plan(host, connection, &selected, kept.clone())?;
            plan.warnings.extend(ejected.into_iter().map(|it| it.problem));
            // A copy may boot where the VM itself could not, since it needs none of its networks.
            match recovery::check_at(host, connection, vm, kept, at_ms, true) {
                Ok(real) => plan.blockers.extend(
                    real.findings
                        .iter()
                        .filter(|it| it.blocks && it.code != "file-in-use")
                        .map(ToString::to_string),
                ),
                Err(failure) => plan.blockers.push(failure.to_string()),
            }
            Ok(Some(plan))
        };
        self.work("plan a test recovery", work).await
    }

    async fn start_test(
        &self,
        run: u64,
        vm: VmId,
        kept: Option<Definition>,
        at_ms: u64,
        keep: bool,
    ) -> Result<(), HypervisorError> {
        let qemu = self.host.owner.get().await?.map(|owner| (owner.user, owner.group));
        let work = move |host: &Arc<Host>, connection: &Connect| {
            if drill::exists(host, vm, run)? {
                return Ok(());
            }
            let (_turn, mut selected) = reading::open(host, vm, at_ms)?;
            media::eject_missing(host, connection, &mut selected.point.described)?;
            drill::start(host, connection, &selected, kept, (run, keep), qemu)
        };
        self.work("boot a test copy", work).await
    }

    fn renew_test(&self, run: u64) {
        self.host.activity.tests.renew(run);
    }

    async fn check_test(&self, vm: VmId) -> Result<TestState, HypervisorError> {
        self.work("check a test copy", move |host, connection| drill::check(host, connection, vm))
            .await
    }

    async fn test_console(&self, vm: VmId) -> Result<Console, HypervisorError> {
        self.work("take a screenshot", move |_, connection| drill::console::of(connection, vm))
            .await
    }

    async fn end_test(&self, vm: VmId, run: Option<u64>) -> Result<(), HypervisorError> {
        match self.host.records.copies.get(vm).filter(|it| run.is_none_or(|run| run == it.run)) {
            Some(_) => self.work("remove a test copy", move |host, _| drill::end(host, vm)).await,
            None => Ok(()),
        }
    }

    fn tested(&self) -> Vec<VmId> {
        self.host.records.copies.vms()
    }
}
