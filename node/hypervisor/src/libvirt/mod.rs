//! Driver for libvirt's QEMU driver on this host.
//!
//! Invariants:
//! - *The source keeps its evidence*: no migration undefines the source, and none but a post-copy starts the arrival;
//!   [`forget`](crate::Hypervisor::forget) and [`resume`](crate::Hypervisor::resume) do, later.
//! - *Only a paused, complete copy is resumed*: [`resume`](crate::Hypervisor::resume) refuses what
//!   is still arriving, and what libvirt itself paused for a switchover.
//! - *A hung libvirtd costs threads, never the runtime*: see `pool`.
//! - *A hung QEMU holds up its own VM alone*: whatever waits for a QEMU goes over a connection and a
//!   pool apart, and of a domain whose QEMU libvirt waits for nothing is asked that waits with it.
//! - *What may still take effect is not over*: libvirtd goes on with an order whose deadline has passed. Until it
//!   has, [`look`](crate::Hypervisor::look) does not say what came of it.
//! - *Durable before acknowledged*: what a VM needs for its next boot is synced before a call reports it: see `durable`.
//! - *A VM leaves with everything it needs, or not at all*: `needs` describes it, the destination decides in
//!   `admission`, and `transfer` copies its files and disks. libvirt migrates only its memory.
//!
//! It reaches the destination only over the sockets that the carrier listens on.
//!
//! What an operator should know:
//! - Autostart is off while a VM moves: see `autostart`.
//! - libvirt's own keepalive between the hosts must outlast every outage that
//!   the carrier bridges: set `keepalive_interval` and `keepalive_count` to e.g. 30 and 10 in
//!   `qemu.conf` (source) and `libvirtd.conf` (destination).
//! - QEMU binds sockets in the directory of the channels at the destination: the driver asks
//!   libvirt which user QEMU runs as, and lets its group create sockets there.
//! - A migration that is given up before the destination's libvirt has answered ends only when
//!   the carrier closes the sockets.
//! - Post-copy needs storage that both sites see, and a QEMU at the destination that may handle its
//!   own page faults (`vm.unprivileged_userfaultfd = 1`, or access to `/dev/userfaultfd`).

mod activity;
mod admission;
mod api;
mod compat;
mod config;
mod confine;
mod disks;
mod drill;
mod durable;
pub(crate) mod fuzz;
mod guests;
mod hold;
mod host;
mod inventory;
mod migration;
mod needs;
mod points;
mod preflight;
mod records;
mod replicas;
mod standby;
mod support;
mod transfer;

#[cfg(test)]
mod lab;

use std::{collections::BTreeMap, path::Path, sync::Arc, time::Duration};

use tokio::sync::mpsc;

use self::{
    api::{
        calls::{KIND, refused},
        sockets,
    },
    host::{Host, metadata},
    inventory::Inventory,
    migration::Migrations,
    replicas::Replication,
};
use crate::{
    Channel, Copy, HostCapacity, Hypervisor, HypervisorError, HypervisorEvent, MigrationOrder,
    Progress, Vm, VmId,
    files::sharing::Probes,
    policy::{PolicyChange, StoredPolicy},
    preflight::{Preflight, Settings},
    restart::{Consent, PowerOrder, Restarts},
};

pub use self::{
    config::{LibvirtConfig, Storage},
    confine::filter::filter_migration,
    replicas::{
        local_disks::written_disks,
        tracking::{note_start, remove_bitmaps},
        unmerged::check_start,
    },
};

/// The driver. Reconnects by itself; calls made while libvirtd is away fail at once.
pub struct LibvirtHypervisor {
    host: Arc<Host>,
    replication: Arc<Replication>,
    migrations: Arc<Migrations>,
    inventory: Arc<Inventory>,
    /// The probe files of `plan`.
    probes: Arc<Probes>,
}

impl LibvirtHypervisor {
    /// Starts the driver; the connection comes up in the background, and again after every loss.
    ///
    /// # Panics
    ///
    /// Outside of a tokio runtime.
    pub fn connect(config: LibvirtConfig) -> Arc<Self> {
        Self::connect_with(config, Settings::default())
    }

    /// As [`connect`](Self::connect), with the host's directories and name mappings.
    ///
    /// # Panics
    ///
    /// Outside of a tokio runtime.
    pub fn connect_with(config: LibvirtConfig, settings: Settings) -> Arc<Self> {
        let host = Host::open(config, settings);
        let replication = Replication::new(Arc::clone(&host));
        let migrations = Migrations::new(Arc::clone(&host), Arc::clone(&replication));
        let inventory = Inventory::new(Arc::clone(&host), Arc::clone(&replication));
        migrations.follow_libvirt();
        Arc::new(Self { host, replication, migrations, inventory, probes: Arc::default() })
    }

    /// Leaves this host's VMs as they would be without Lifeboat. No daemon may run meanwhile.
    ///
    /// `is_held` says of a VM's id and name whether another host may have taken it. Call this outside the runtime's
    /// threads, since it waits for libvirt and the disks.
    pub fn withdraw(&self, is_held: &dyn Fn(VmId, &str) -> bool) -> crate::withdrawal::Withdrawal {
        migration::withdrawal::run(&self.migrations, is_held)
    }
}

impl Drop for LibvirtHypervisor {
    fn drop(&mut self) {
        self.host.client.link.stop();
    }
}

#[async_trait::async_trait]
impl Restarts for LibvirtHypervisor {
    fn consents(&self) -> BTreeMap<VmId, Consent> {
        self.host.listed.consents()
    }

    fn boot_order(&self) -> Vec<(VmId, VmId)> {
        self.host.listed.boot_order()
    }

    async fn power(&self, vm: VmId, order: PowerOrder) -> Result<(), HypervisorError> {
        self.migrations.power(vm, order).await
    }

    fn can_return(&self, vm: VmId) -> bool {
        self.migrations.can_return(vm)
    }
}

#[async_trait::async_trait]
impl Hypervisor for LibvirtHypervisor {
    fn kind(&self) -> &'static str {
        KIND
    }

    fn preflight(&self) -> Option<&dyn Preflight> {
        Some(self)
    }

    fn standby(&self) -> Option<&dyn crate::replicas::Standby> {
        Some(self)
    }

    fn restarts(&self) -> Option<&dyn Restarts> {
        Some(self)
    }

    fn guests(&self) -> Option<&dyn crate::guests::Guests> {
        Some(self)
    }

    fn points(&self) -> Option<&dyn crate::points::Points> {
        Some(self)
    }

    fn events(&self) -> mpsc::UnboundedReceiver<HypervisorEvent> {
        self.host.subscribers.subscribe()
    }

    async fn capacity(&self) -> Result<HostCapacity, HypervisorError> {
        let answer =
            self.host.client.call_behind_lock("report the host's capacity", |connection| {
                let node = connection.node_info()?;
                Ok(HostCapacity { memory_total: node.memory * 1024, processors: node.cpus })
            });
        answer.await
    }

    async fn vms(&self) -> Result<Vec<Vm>, HypervisorError> {
        inventory::vms(&self.inventory).await
    }

    fn incoming(&self) -> Vec<(VmId, u64)> {
        self.host.listed.incoming()
    }

    async fn recent_vms(&self, max_age: Duration) -> Result<Vec<Vm>, HypervisorError> {
        inventory::recent(&self.inventory, max_age).await
    }

    async fn policies(
        &self,
        vms: &[VmId],
    ) -> Result<BTreeMap<VmId, StoredPolicy>, HypervisorError> {
        metadata::policies(&self.host, vms.to_vec()).await
    }

    async fn change_policy(
        &self,
        vm: VmId,
        change: &PolicyChange,
    ) -> Result<StoredPolicy, HypervisorError> {
        metadata::change(&self.host, vm, change.clone()).await.inspect(|_| {
            self.host.listed.outdate(vm);
            self.replication.note_event(vm);
        })
    }

    async fn look(&self, vm: VmId) -> Result<Copy, HypervisorError> {
        if self.host.client.has_open_order(vm) {
            return Err(refused("report a VM's state", "an earlier request may still change it"));
        }
        let copy = self.migrations.look(vm).await?;
        self.migrations.secure(vm, copy).await.map(|()| copy)
    }

    async fn is_leaving(&self, vm: VmId) -> Result<bool, HypervisorError> {
        self.migrations.is_leaving(vm).await
    }

    fn source_channels(&self, directory: &Path, vm: VmId, _: bool) -> Vec<Channel> {
        sockets::at_source(directory, vm)
    }

    fn destination_channels(&self, directory: &Path, vm: VmId, _: bool) -> Vec<Channel> {
        sockets::at_destination(&self.host.config.socket, directory, vm)
    }

    async fn prepare_arrival(&self, vm: VmId, channels: &[Channel]) -> Result<(), HypervisorError> {
        self.migrations.prepare_arrival(vm, channels).await
    }

    async fn begin(&self, order: MigrationOrder) -> Result<(), HypervisorError> {
        self.migrations.begin(order, None).await
    }

    async fn begin_parallel(&self, order: MigrationOrder) -> Result<(), HypervisorError> {
        self.begin_parallel_for(order, 0).await
    }

    async fn begin_parallel_for(
        &self,
        order: MigrationOrder,
        capacity: u64,
    ) -> Result<(), HypervisorError> {
        self.migrations.begin(order, Some(capacity)).await
    }

    async fn progress(&self, vm: VmId) -> Result<Option<Progress>, HypervisorError> {
        self.migrations.progress(vm).await
    }

    async fn limit_rate(&self, vm: VmId, bytes_per_second: u64) -> Result<(), HypervisorError> {
        self.migrations.limit_rate(vm, bytes_per_second).await
    }

    async fn set_max_downtime(&self, vm: VmId, milliseconds: u64) -> Result<(), HypervisorError> {
        self.migrations.set_max_downtime(vm, milliseconds).await
    }

    fn has_post_copy(&self) -> bool {
        true
    }

    async fn start_post_copy(&self, vm: VmId) -> Result<(), HypervisorError> {
        self.migrations.start_post_copy(vm).await
    }

    async fn pause(&self, vm: VmId) -> Result<(), HypervisorError> {
        self.migrations.pause(vm).await
    }

    async fn abort(&self, vm: VmId) -> Result<(), HypervisorError> {
        self.migrations.abort(vm).await
    }

    async fn resume(&self, vm: VmId) -> Result<(), HypervisorError> {
        self.migrations.resume(vm).await
    }

    async fn discard(&self, vm: VmId) -> Result<(), HypervisorError> {
        self.migrations.discard(vm).await
    }

    async fn forget(&self, vm: VmId) -> Result<(), HypervisorError> {
        self.migrations.forget(vm).await
    }

    async fn restore(&self, vm: VmId) -> Result<(), HypervisorError> {
        self.migrations.restore(vm).await
    }

    async fn definition(&self, vm: VmId) -> Result<String, HypervisorError> {
        self.host.activity.recovered.leaves(vm);
        compat::definition::export(&self.host, vm).await
    }

    async fn define(&self, definition: &str) -> Result<(), HypervisorError> {
        compat::definition::import(&self.host, definition.to_owned()).await
    }
}
