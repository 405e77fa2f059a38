//! Changes a VM's protection: sets its terms, passes it on to an owner that did not get it by a migration, and ends what
//! either has replaced.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use lifeboat_hypervisor::{
    VmId,
    replicas::{Protected, Replica, Terms},
    retries,
};
use lifeboat_protocol::{output::NoticeKind, ownership::Cause};

use tokio::time::sleep;

use super::Replication;
use crate::{
    drivers::{
        hypervisor::convert,
        lock,
        requests::{Client, RequestError},
        standby::{ANSWER_WITHIN, Report, Request, Status, UPKEEP, WORK_WITHIN, ask, files},
    },
    legible, problem,
};

/// Time between two searches for replicas that another has replaced.
const SUPERSEDED_EVERY: Duration = Duration::from_secs(15);

impl Replication {
    pub(super) async fn tend_protections(&self, client: &Client) {
        loop {
            sleep(UPKEEP).await;
            for protected in self.local.driver().protected() {
                let vm = lifeboat_protocol::VmId(protected.vm.0);
                if !self.local.decider.read(move |node, _| node.may_have_diverged(vm)).await {
                    self.delete_obsolete(client, &protected).await;
                }
                if let Err(why) = self.follow_owner(client, &protected).await {
                    retries::failed(format!("pass on the protection of VM {vm}"), why);
                }
            }
        }
    }

    /// `None` if an operator has unprotected the VM.
    pub(crate) async fn set_terms(
        &self,
        client: &Client,
        vm: VmId,
        terms: Option<Terms>,
        verify: bool,
    ) -> Result<Option<Status>, RequestError> {
        let (is_on_purpose, notes) = (terms.is_none(), Arc::clone(&self.notes));
        self.local.driver().set_terms(vm, terms).await?;
        self.sessions.request(vm, verify);
        self.local.decider.announce();
        if let Some(protected) = self.local.driver().protected().iter().find(|it| it.vm == vm) {
            self.delete_obsolete(client, protected).await;
        }
        let status = self.statuses().into_iter().find(|status| status.protected.vm == vm);
        let noted = files::blocking(move || notes.set_unprotected(vm, is_on_purpose)).await;
        // The note matters only while the VM has no replica.
        if is_on_purpose { noted.map(|()| status) } else { Ok(status) }
    }

    /// `is_replaced`: whether the VM has another replica instead.
    pub(crate) async fn delete_replica(
        &self,
        vm: VmId,
        is_replaced: bool,
    ) -> Result<(), RequestError> {
        self.promised.withdraw(vm);
        match is_replaced {
            true => self.local.driver().delete_replaced_replica(vm).await?,
            false => self.local.driver().delete_replica(vm).await?,
        }
        // A file that cannot be read shows no test either.
        let _ = self.set_test(vm, None).await;
        self.local.decider.announce();
        Ok(())
    }

    /// An obsolete replica stays until its successor has a recovery point.
    async fn delete_obsolete(&self, client: &Client, protected: &Protected) {
        if protected.terms.is_some() && protected.last.is_none() {
            return;
        }
        for host in &protected.obsolete {
            let request =
                Request::DeleteReplica { vm: protected.vm, is_replaced: protected.terms.is_some() };
            let is_gone = client.config().node(host).is_none()
                || (self.local.is_reachable(host) || *host == client.config().name)
                    && ask::<()>(client, host, request, WORK_WITHIN).await.is_ok();
            if is_gone {
                // The next upkeep repeats it.
                let _ = self.local.driver().forget_obsolete(protected.vm, host.clone()).await;
            }
        }
    }

    /// A VM that was recovered on a third host gets a new replica, and its new owner does not know of the one here.
    pub(super) async fn delete_superseded_replicas(&self, client: &Client) {
        loop {
            sleep(SUPERSEDED_EVERY).await;
            let mut reports = BTreeMap::new();
            let replicas = self.local.driver().replicas().await;
            let replicas = replicas.inspect_err(|why| retries::failed("list the replicas", why));
            for replica in replicas.unwrap_or_default() {
                if let Err(why) = self.offer_protection(client, &replica).await {
                    retries::failed(format!("pass on the protection of VM {}", replica.vm), why);
                }
                if !self.is_superseded(client, &replica, &mut reports).await {
                    continue;
                }
                self.promised.withdraw(replica.vm);
                if let Err(error) = self.local.driver().delete_replaced_replica(replica.vm).await {
                    retries::failed(
                        format!("delete the superseded replica of VM {}", replica.vm),
                        error,
                    );
                }
            }
        }
    }

    /// A host that has taken a lost host's VM on its volumes does not know that it was protected.
    async fn offer_protection(
        &self,
        client: &Client,
        replica: &Replica,
    ) -> Result<(), RequestError> {
        let (vm, id, config) = (replica.vm, convert::vm_id(replica.vm), client.config());
        let view = self.local.decider.read(move |node, _| node.owner_view(id)).await;
        let owners = view.map(|view| view.owners).unwrap_or_default();
        let [(owner, Cause::Recovered | Cause::Unfenced)] = &owners[..] else { return Ok(()) };
        if *owner == replica.source || !self.local.is_reachable(owner) {
            return Ok(());
        }
        let has_volumes = |site: &str| config.node(owner).is_some_and(|it| it.site == site);
        let Some((_, terms)) =
            self.local.driver().terms_of_volumes(vm).filter(|it| has_volumes(&it.0))
        else {
            return Ok(());
        };
        let report = ask::<Report>(client, owner, Request::Report, ANSWER_WITHIN).await?;
        if report.unprotected.contains(&vm)
            || report.protected.iter().any(|it| it.protected.vm == vm)
        {
            return Ok(());
        }
        let terms = terms.towards(&config.own_node().site, &config.name);
        ask(client, owner, Request::Inherit { vm, terms }, WORK_WITHIN).await
    }

    /// Whether the VM has a recovery point on another host, and its owner will not have this replica deleted. The
    /// replica's own source does not know of one that was relayed here. `reports` has the owners' answers so far.
    async fn is_superseded(
        &self,
        client: &Client,
        replica: &Replica,
        reports: &mut BTreeMap<String, Report>,
    ) -> bool {
        let (id, me) = (convert::vm_id(replica.vm), client.config().name.clone());
        let view = self.local.decider.read(move |node, _| node.owner_view(id)).await;
        let owners = view.map(|view| view.owners).unwrap_or_default();
        let [(owner, _)] = &owners[..] else { return false };
        let is_kept_current = *owner == replica.source
            && (lock(&self.accepted).get(&replica.vm).is_some_and(|(_, it)| !it.is_finished())
                || replica.age_ms.is_some_and(|age| age / 2000 <= replica.every_s.max(60)));
        if is_kept_current || *owner == me || !self.local.is_reachable(owner) {
            return false;
        }
        if !reports.contains_key(owner) {
            let report = ask::<Report>(client, owner, Request::Report, ANSWER_WITHIN).await;
            reports.insert(owner.clone(), report.unwrap_or_default());
        }
        reports[owner].protected.iter().map(|it| &it.protected).any(|it| {
            it.vm == replica.vm
                && it.last.is_some()
                && !it.is_missing
                && (*owner != replica.source || !it.obsolete.contains(&me))
                && it.terms.as_ref().is_some_and(|terms| terms.host != me)
        })
    }

    /// Gives up the protection of a VM that has left by `virsh migrate`, or that lost a conflict.
    pub(super) async fn follow_owner(
        &self,
        client: &Client,
        protected: &Protected,
    ) -> Result<(), RequestError> {
        let (vm, id) = (protected.vm, convert::vm_id(protected.vm));
        let view = self.local.decider.read(move |node, _| {
            let is_idle = node.departures().get(id).is_none() && node.arrivals().get(id).is_none();
            node.owner_view(id).filter(|_| is_idle && !node.may_have_diverged(id))
        });
        let owners = view.await.map(|view| view.owners).unwrap_or_default();
        let [(owner, cause)] = &owners[..] else { return Ok(()) };
        if !self.local.is_reachable(owner) || self.local.driver().is_migrating(vm) {
            return Ok(());
        }
        let here = self.local.hypervisor.vms().await?.into_iter().find(|it| it.id == vm);
        // Of two definitions that have never run, either may be the real VM.
        if here.is_some_and(|it| {
            it.state != lifeboat_hypervisor::RunState::ShutOff || *cause == Cause::Found
        }) {
            return Ok(());
        }
        if let Some(terms) = protected.terms.clone() {
            ask::<()>(client, owner, Request::Inherit { vm, terms }, WORK_WITHIN).await?;
        }
        Ok(self.local.driver().release(vm).await?)
    }

    /// Call it before a copy is retired, which ends its protection. A recovery arranges its own, and a migration by
    /// Lifeboat brings it along. Returns false while the new owner is in dispute or has not answered.
    pub(crate) async fn pass_on_protection(
        &self,
        client: &Client,
        id: lifeboat_protocol::VmId,
    ) -> bool {
        let vm = convert::hypervisor_id(id);
        let terms = self
            .local
            .driver()
            .protected()
            .into_iter()
            .find(|it| it.vm == vm)
            .and_then(|it| it.terms);
        let view = self.local.decider.read(move |node, _| node.owner_view(id)).await;
        let (name, owners) =
            view.map(|it| (legible::name(&it.name), it.owners)).unwrap_or_default();
        let has_own = |cause| matches!(cause, Cause::Recovered | Cause::Migrated);
        let is_needed = !owners.is_empty() && !owners.iter().any(|it| has_own(it.1));
        let Some(terms) = terms.filter(|_| is_needed) else { return true };
        let [(owner, _)] = &owners[..] else { return false };
        if !self.local.is_reachable(owner) {
            return false;
        }
        match ask::<()>(client, owner, Request::Inherit { vm, terms }, WORK_WITHIN).await {
            Ok(()) => true,
            Err(RequestError::OutcomeUnknown(_)) => false,
            Err(why) => {
                let text = problem!(
                    ProtectFailed,
                    "{name} is no longer protected, because {owner} has not taken that over ({why}); run `lifeboat protect` again"
                );
                self.local.notify(NoticeKind::Failed, text);
                true
            }
        }
    }

    /// Continues the protection that `from` had, unless the VM has its own. At the replica's site it reverses.
    pub(crate) async fn inherit(
        &self,
        client: &Client,
        from: &str,
        vm: VmId,
        terms: Terms,
    ) -> Result<(), RequestError> {
        let config = client.config();
        let is_here = |terms: &Terms| terms.site == config.own_node().site;
        let own = self.local.driver().protected().into_iter().find(|it| it.vm == vm);
        if own.is_some_and(|it| !it.terms.as_ref().is_some_and(is_here)) {
            return Ok(());
        }
        let back = config.node(from).filter(|_| is_here(&terms));
        let back = back.map(|host| terms.towards(&host.site, &host.name));
        // The second terms make the first replica obsolete.
        for terms in [terms].into_iter().chain(back) {
            self.local.driver().set_terms(vm, Some(terms)).await?;
        }
        self.sessions.request(vm, false);
        Ok(())
    }
}
