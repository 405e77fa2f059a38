//! The driver's [`Standby`] calls.

use std::{collections::BTreeSet, os::unix::net::UnixStream, path::PathBuf, sync::Arc};

use lifeboat_replica::round::{Outcome, Task};
use virt::connect::Connect;

use crate::{
    HypervisorError, VmId,
    kept::KeptDisks,
    libvirt::{
        LibvirtHypervisor,
        api::{calls, domain::definition_of, xml},
        confine::permit::Permit,
        host::{Host, homes, policies},
        needs::{manager, policy},
        replicas::{kept, operations::on_thread, unmerged},
    },
    points::Barrier,
    preflight::{Assessment, Finding, Requirements},
    replicas::{
        Contents, Current, Definition, LocalDisk, Prospect, Protected, Remembered, Replica, Round,
        Standby, Terms,
    },
};

#[async_trait::async_trait]
impl Standby for LibvirtHypervisor {
    fn protected(&self) -> Vec<Protected> {
        self.replication.protected()
    }

    async fn set_terms(&self, vm: VmId, terms: Option<Terms>) -> Result<(), HypervisorError> {
        self.replication.set_terms(vm, terms).await?;
        // Its summary names the replica's site.
        self.replication.note_event(vm);
        Ok(())
    }

    async fn note_sources(
        &self,
        vm: VmId,
        before: Terms,
        after: Terms,
    ) -> Result<(), HypervisorError> {
        let note = move |host: &Arc<Host>, _: &Connect| {
            Ok(host.records.protections.change(vm, |record| {
                if record.terms == Some(before) {
                    record.terms = Some(after);
                }
            })?)
        };
        self.host.client.on_storage(&self.host, "change a VM's protection", note).await
    }

    async fn kept_disks(&self) -> Result<KeptDisks, HypervisorError> {
        let list = |host: &Arc<Host>, connection: &Connect| kept::list(host, connection);
        self.host.client.on_storage(&self.host, "list the kept disks", list).await
    }

    async fn remove_kept_disk(&self, vm: VmId, file: PathBuf) -> Result<(), HypervisorError> {
        let remove =
            move |host: &Arc<Host>, connection: &Connect| kept::remove(host, connection, vm, &file);
        self.host.client.on_storage(&self.host, "remove a kept disk", remove).await
    }

    async fn forget_obsolete(&self, vm: VmId, host: String) -> Result<(), HypervisorError> {
        self.replication.forget_obsolete(vm, host).await
    }

    async fn warnings(&self, vm: VmId) -> Result<Vec<Finding>, HypervisorError> {
        self.replication.warnings(vm).await
    }

    fn terms_of_volumes(&self, vm: VmId) -> Option<(String, Terms)> {
        let replica = self.host.records.replicas.get(vm)?;
        Some((replica.point?.described.manifest.site_of_volumes()?.into(), replica.source?))
    }

    fn set_interrupted(&self, vm: VmId, is_interrupted: bool) {
        self.host.listed.set_interrupted(vm, is_interrupted);
        self.replication.note_event(vm);
    }

    async fn is_managed(&self, vm: VmId) -> Result<bool, HypervisorError> {
        let has_manager = |domain: &virt::domain::Domain| {
            Ok(manager::of(xml::parse(&definition_of(domain)?)?.root_element()).is_some())
        };
        self.host.client.ask(vm, "read a VM's definition", calls::QUICK, has_manager).await
    }

    fn manager_names(&self) -> Vec<(VmId, String, Option<String>)> {
        self.host.listed.names()
    }

    fn without_policy(&self) -> Vec<VmId> {
        policies::wanted(&self.host)
    }

    fn remembered_policy(&self, vm: VmId) -> Option<Remembered> {
        policies::remembered(&self.host, vm)
    }

    fn policy_in(&self, definition: &Definition, stored_at_ms: u64) -> Option<Remembered> {
        Some(Remembered::new(policy::element(&definition.text)?, stored_at_ms))
    }

    async fn adopt_policy(
        &self,
        vm: VmId,
        latest: Option<Remembered>,
    ) -> Result<(), HypervisorError> {
        let adopt = move |host: &Arc<Host>, connection: &Connect| {
            policies::adopt(host, vm, calls::find(connection, vm)?.as_ref(), latest)
        };
        self.host.client.on_storage_once(&self.host, vm, "give a VM its policy", adopt).await
    }

    async fn forget_absent(&self, away: BTreeSet<VmId>) -> Result<(), HypervisorError> {
        let forget = move |host: &Arc<Host>, _: &Connect| {
            Ok(homes::forget_absent(host, |vm| away.contains(&vm))?)
        };
        self.host.client.on_storage(&self.host, "forget deleted VMs", forget).await
    }

    fn unmerged(&self) -> Vec<VmId> {
        unmerged::vms(&self.host)
    }

    async fn merge_overlays(&self, vm: VmId) -> Result<(), HypervisorError> {
        let host = Arc::clone(&self.host);
        let merge = move |_: &_, connection: &Connect, _: &_| {
            unmerged::merge_stopped(&host, connection, vm)
        };
        on_thread(&self.replication, "merge a VM's overlays", merge).await
    }

    async fn find_missing(&self) {
        self.replication.find_missing().await;
    }

    async fn maintain(&self) {
        self.replication.maintain().await;
        if !homes::transient_vms(&self.host).is_empty() {
            let what = "remove the stored definitions of transient VMs";
            let remove = |host: &Arc<Host>, connection: &Connect| {
                homes::remove_stray_definitions(host, connection, None)
            };
            if let Err(error) = self.host.client.on_storage(&self.host, what, remove).await {
                crate::retries::failed(what, error);
            }
        }
    }

    async fn replicate(
        &self,
        vm: VmId,
        stream: UnixStream,
        verify: bool,
    ) -> Result<Round, HypervisorError> {
        self.replication.replicate(vm, stream, verify, None).await
    }

    async fn advance(
        &self,
        vm: VmId,
        stream: UnixStream,
        task: Task,
        barrier: Option<Box<dyn Barrier>>,
    ) -> Result<Outcome, HypervisorError> {
        self.replication.advance(vm, stream, task, barrier).await
    }

    async fn unchanged(&self, vms: Vec<VmId>) -> Vec<Current> {
        self.replication.unchanged(vms).await
    }

    async fn confirm(&self, source: String, at_ms: u64, points: Vec<Current>) -> Vec<VmId> {
        self.replication.confirm(source, at_ms, points).await
    }

    async fn wind_down(&self) {
        self.replication.wind_down().await
    }

    async fn receive(&self, vm: VmId, stream: UnixStream) -> Result<(), HypervisorError> {
        self.replication.receive(vm, stream, None).await
    }

    async fn receive_from(
        &self,
        vm: VmId,
        stream: UnixStream,
        sender: (String, String),
    ) -> Result<(), HypervisorError> {
        self.replication.receive(vm, stream, Some(sender)).await
    }

    async fn offer_replica(&self, vm: VmId) -> Result<Requirements, HypervisorError> {
        self.replication.offer_replica(vm, std::sync::Arc::clone(&self.probes)).await
    }

    async fn assess_replica(&self, offer: Requirements) -> Result<Assessment, HypervisorError> {
        self.replication.assess_replica(offer).await
    }

    async fn relay(&self, vm: VmId, stream: UnixStream) -> Result<(), HypervisorError> {
        self.replication.relay(vm, stream).await
    }

    async fn definition(&self, vm: VmId) -> Result<Option<Definition>, HypervisorError> {
        Ok(super::replicas::definitions::current(&self.replication, vm).await)
    }

    async fn replicas(&self) -> Result<Vec<Replica>, HypervisorError> {
        self.replication.replicas().await
    }

    async fn delete_replica(&self, vm: VmId) -> Result<(), HypervisorError> {
        self.replication.delete_replica(vm, false).await
    }

    async fn delete_replaced_replica(&self, vm: VmId) -> Result<(), HypervisorError> {
        self.replication.delete_replica(vm, true).await
    }

    async fn definitions(&self) -> Result<Vec<(VmId, Option<Definition>)>, HypervisorError> {
        self.replication.definitions().await
    }

    async fn check_recovery(
        &self,
        vm: VmId,
        kept: Option<Definition>,
    ) -> Result<Prospect, HypervisorError> {
        self.replication.check_recovery(vm, kept).await
    }

    async fn recover(
        &self,
        vm: VmId,
        kept: Option<Definition>,
    ) -> Result<Prospect, HypervisorError> {
        self.replication.recover(vm, kept, None).await
    }

    async fn start(&self, vm: VmId) -> Result<(), HypervisorError> {
        self.replication.start(vm).await
    }

    async fn retire(&self, vm: VmId) -> Result<bool, HypervisorError> {
        self.replication.retire(vm).await
    }

    async fn shares_storage(&self, kept: Definition) -> Result<bool, HypervisorError> {
        self.replication.shares_storage(kept).await
    }

    async fn device_state(
        &self,
        vm: VmId,
        has_contents: bool,
    ) -> Result<Vec<crate::replicas::DeviceState>, HypervisorError> {
        self.replication.device_state(vm, has_contents).await
    }

    async fn local_disks(
        &self,
        vm: VmId,
        definition: Option<String>,
    ) -> Result<Vec<LocalDisk>, HypervisorError> {
        self.replication.local_disks(vm, definition).await
    }

    async fn missing_disk(&self, vm: VmId) -> Result<Option<String>, HypervisorError> {
        self.replication.missing_disk(vm).await
    }

    async fn contents(&self, disk: LocalDisk) -> Result<Contents, HypervisorError> {
        self.replication.contents(disk).await
    }

    async fn stop(&self, vm: VmId) -> Result<(), HypervisorError> {
        self.replication.stop(vm).await
    }

    async fn release(&self, vm: VmId) -> Result<(), HypervisorError> {
        self.replication.release(vm).await
    }

    async fn renew_generation_id(&self, vm: VmId) -> Result<(), HypervisorError> {
        self.replication.renew_generation_id(vm).await
    }

    fn is_own_arrival(&self, vm: VmId) -> bool {
        Permit::is_in_use(&self.host.config.run_directory, vm)
    }

    fn is_migrating(&self, vm: VmId) -> bool {
        self.replication.is_migrating(vm)
    }
}
