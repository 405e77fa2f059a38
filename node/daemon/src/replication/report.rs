//! What this host tells others about its protected VMs and its replicas.

use std::sync::Arc;

use lifeboat_hypervisor::{VmId, inheritance::Rule, points::Points};

use super::Replication;
use crate::{
    drivers::{
        hypervisor::convert,
        lock,
        requests::RequestError,
        standby::{Report, files},
    },
    test_results::LastTest,
};

impl Replication {
    /// Sets [`Report::rule`].
    pub(crate) fn set_rule(&self, rule: Rule) {
        *lock(&self.rule) = rule;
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

    pub(crate) async fn report(&self) -> Result<Report, RequestError> {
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
        let rule = lock(&self.rule).clone();
        Ok(Report {
            finals: finals.await,
            protected: self.statuses(),
            replicas,
            keeps: self.definitions.hosts().await?,
            holdings: local.hypervisor.points().map(Points::holdings),
            knows_all_terms: true,
            tests,
            unprotected,
            protects_all: rule.to.is_some(),
            rule: Some(rule),
        })
    }
}
