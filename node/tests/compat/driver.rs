//! A third-party hypervisor driver with only the methods that release 0.1.0 required.

use std::{path::Path, sync::Arc};

use lifeboat_hypervisor::{
    Channel, Copy, Direct, HostCapacity, Hypervisor, HypervisorError, HypervisorEvent,
    MigrationOrder, Policy, Progress, RunState, Vm, VmId,
};
use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};

type Result<T> = std::result::Result<T, HypervisorError>;

/// Lists one VM and refuses every change.
struct ReadOnly(Vm);

fn refuse<T>(what: &str) -> Result<T> {
    Err(HypervisorError::Refused { what: what.to_owned(), reason: "read-only".to_owned() })
}

#[async_trait::async_trait]
impl Hypervisor for ReadOnly {
    fn kind(&self) -> &'static str {
        "read-only"
    }
    fn events(&self) -> UnboundedReceiver<HypervisorEvent> {
        unbounded_channel().1
    }
    async fn capacity(&self) -> Result<HostCapacity> {
        Ok(HostCapacity { memory_total: 4 << 30, processors: 4 })
    }
    async fn vms(&self) -> Result<Vec<Vm>> {
        Ok(vec![self.0.clone()])
    }
    async fn look(&self, vm: VmId) -> Result<Copy> {
        Ok(if vm == self.0.id { Copy::Running } else { Copy::Absent })
    }
    async fn is_leaving(&self, _: VmId) -> Result<bool> {
        Ok(false)
    }
    fn source_channels(&self, directory: &Path, vm: VmId, _: bool) -> Vec<Channel> {
        vec![Channel { name: "memory".to_owned(), path: directory.join(vm.to_string()) }]
    }
    fn destination_channels(&self, directory: &Path, vm: VmId, disks: bool) -> Vec<Channel> {
        self.source_channels(directory, vm, disks)
    }
    async fn prepare_arrival(&self, _: VmId, _: &[Channel]) -> Result<()> {
        refuse("receive")
    }
    async fn begin(&self, _: MigrationOrder) -> Result<()> {
        refuse("migrate")
    }
    async fn progress(&self, _: VmId) -> Result<Option<Progress>> {
        Ok(None)
    }
    async fn limit_rate(&self, _: VmId, _: u64) -> Result<()> {
        refuse("limit the rate")
    }
    async fn set_max_downtime(&self, _: VmId, _: u64) -> Result<()> {
        refuse("set the downtime")
    }
    async fn start_post_copy(&self, _: VmId) -> Result<()> {
        refuse("start post-copy")
    }
    async fn pause(&self, _: VmId) -> Result<()> {
        refuse("pause")
    }
    async fn abort(&self, _: VmId) -> Result<()> {
        refuse("abort")
    }
    async fn resume(&self, _: VmId) -> Result<()> {
        refuse("resume")
    }
    async fn discard(&self, _: VmId) -> Result<()> {
        refuse("discard")
    }
    async fn forget(&self, _: VmId) -> Result<()> {
        refuse("forget")
    }
    async fn restore(&self, _: VmId) -> Result<()> {
        refuse("restore")
    }
    async fn definition(&self, _: VmId) -> Result<String> {
        refuse("export")
    }
    async fn define(&self, _: &str) -> Result<()> {
        refuse("define")
    }
}

#[tokio::test]
async fn a_driver_for_the_released_trait_works_as_a_trait_object() {
    let id: VmId = "00000000-0000-0000-0000-000000000001".parse().unwrap();
    let driver: Arc<dyn Hypervisor> = Arc::new(ReadOnly(Vm {
        id,
        name: "web".to_owned(),
        state: RunState::Running,
        memory: 1 << 30,
        processors: 1,
        local_disk: 0,
        dirty_rate: None,
        working_set: None,
        policy: Policy { priority: 90, ..Policy::default() },
        obstacles: vec![],
    }));
    assert!(!driver.has_post_copy());
    let vms = driver.vms().await.unwrap();
    assert_eq!(driver.capacity().await.unwrap().memory_free(&vms), 3 << 30);
    let order = MigrationOrder {
        vm: id,
        channels: driver.source_channels(Path::new("moves"), id, false),
        max_downtime_ms: 300,
        share: None,
        auto_converge: true,
        post_copy: false,
        copy_storage: false,
        shut_off: false,
        direct: Some(Direct { host: "b1".to_owned(), rate: 1 << 20 }),
    };
    assert!(!driver.begin(order).await.unwrap_err().leaves_unknown());
}
