//! What this host tells others about its protected VMs and its replicas.

use std::sync::{Arc, atomic::Ordering::Relaxed};

use lifeboat_hypervisor::{VmId, points::Points};

use super::Replication;
use crate::{
    config::Config,
    drivers::{
        hypervisor::convert,
        requests::RequestError,
        standby::{Report, files},
    },
    test_results::LastTest,
};

impl Replication {
    /// Sets [`Report::protects_all`].
    pub(crate) fn set_protects_all(&self, is_on: bool) {
        self.protects_all.store(is_on, Relaxed);
    }

    /// `None` if the last test says nothing about the replica's next points.
    pub(crate) async fn set_test(
        &self,
        vm: VmId,
        test: Option<LastTest>,
    ) -> Result<(), RequestError> {
        let notes = Arc::clone(&self.notes);
        files::blocking(move || notes.set_test(vm, test)).await
    }

    pub(crate) async fn report(&self, config: &Config) -> Result<Report, RequestError> {
        let (local, notes) = (&self.local, Arc::clone(&self.notes));
        let (tests, unprotected) =
            files::blocking(move || Ok((notes.tests(), notes.unprotected()))).await?;
        local.driver().find_missing().await;
        let replicas = local.driver().replicas().await?;
        let vms = Vec::from_iter(replicas.iter().map(|it| it.vm));
        let finals = local.decider.read(move |node, _| {
            let loss = |vm: &VmId| node.loss_after_shutdown(convert::vm_id(*vm));
            vms.into_iter().filter(|vm| loss(vm).is_some_and(|it| it.is_zero())).collect()
        });
        Ok(Report {
            finals: finals.await,
            protected: self.statuses(),
            replicas,
            keeps: self.definitions.hosts().await?,
            holdings: local.hypervisor.points().map(Points::holdings),
            knows_all_terms: true,
            mirrors_volumes: !config.hypervisor.direct,
            tests,
            unprotected,
            protects_all: self.protects_all.load(Relaxed),
        })
    }
}
