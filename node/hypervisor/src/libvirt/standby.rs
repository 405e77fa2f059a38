//! The driver's [`Standby`] calls.

use std::os::unix::net::UnixStream;

use lifeboat_replica::round::{Outcome, Task};

use crate::{
    HypervisorError, VmId,
    libvirt::{LibvirtHypervisor, confine::permit::Permit},
    points::Barrier,
    preflight::{Assessment, Finding, Requirements},
    replicas::{
        Contents, Current, Definition, LocalDisk, Prospect, Protected, Replica, Round, Standby,
        Terms,
    },
};

#[async_trait::async_trait]
impl Standby for LibvirtHypervisor {
    fn protected(&self) -> Vec<Protected> {
        self.replication.protected()
    }

    async fn set_terms(&self, vm: VmId, terms: Option<Terms>) -> Result<(), HypervisorError> {
        self.replication.set_terms(vm, terms).await
    }

    async fn forget_obsolete(&self, vm: VmId, host: String) -> Result<(), HypervisorError> {
        self.replication.forget_obsolete(vm, host).await
    }

    async fn warnings(&self, vm: VmId) -> Result<Vec<Finding>, HypervisorError> {
        self.replication.warnings(vm).await
    }

    async fn find_missing(&self) {
        self.replication.find_missing().await;
    }

    async fn maintain(&self) {
        self.replication.maintain().await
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
