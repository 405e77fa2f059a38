//! One narrow trait over the hypervisors that lifeboat drives.
//!
//! Two implementations exist: [`embedded`], a client of the emulated hypervisor of
//! `lifeboat-sim-net`, and `libvirt` (cargo feature `libvirt`). Both pass one conformance suite.
//!
//! Invariants:
//! - *A return code proves nothing.* After an outcome that is not certain, callers ask
//!   [`Hypervisor::look`] on both hosts.
//! - *An arrival never runs by itself.* Only [`Hypervisor::resume`] runs a copy that arrived, and only
//!   [`Hypervisor::start_post_copy`] a guest whose memory is still to come.
//! - Every call ends within its own deadline; none blocks the runtime.

mod compat;
mod device_state;
mod error;
#[cfg(feature = "libvirt")]
mod files;
mod vm;

pub mod confinement;
pub mod embedded;
// The driver around it needs libvirt; it does not. With libvirt it is compiled twice.
#[allow(clippy::duplicate_mod)]
#[path = "libvirt/api/domain_xml.rs"]
mod domain_xml;
pub mod fuzz;
pub mod guests;
pub mod inheritance;
pub mod kept;
#[cfg(feature = "libvirt")]
pub mod libvirt;
#[doc(hidden)]
pub mod optional;
pub mod points;
pub mod policy;
pub mod preflight;
pub mod replicas;
pub mod restart;
#[doc(hidden)]
pub mod retries;
pub mod withdrawal;

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
};

pub use compat::standby;
pub use error::HypervisorError;
pub use vm::{Copy, HostCapacity, Policy, RunState, Vm, VmId};

/// One local UNIX socket of a move, as the carrier at this end needs it.
///
/// At the source the carrier listens on `path`; at the destination it connects to `path`.
/// Channels of the same `name` belong together.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct Channel {
    /// `memory`, `libvirt`, `disks` or `files`.
    pub name: String,
    /// Absolute path of the socket on this host.
    pub path: PathBuf,
}

/// Everything needed to start sending one VM away.
#[derive(Debug, Clone)]
pub struct MigrationOrder {
    /// Which VM.
    pub vm: VmId,
    /// The sockets that the carrier listens on here, as made by [`Hypervisor::source_channels`].
    pub channels: Vec<Channel>,
    /// Longest pause that the guest may suffer at the switchover, in milliseconds.
    pub max_downtime_ms: u64,
    /// Bytes per second that the move may use at its start. A hypervisor that can be told so foresees the pause from
    /// this: see [`Progress::switchover_bandwidth`].
    pub share: Option<u64>,
    /// Whether the hypervisor may slow the guest down so that it converges.
    pub auto_converge: bool,
    /// Whether the guest runs at its destination while its memory follows, from
    /// [`start_post_copy`](Hypervisor::start_post_copy) on.
    pub post_copy: bool,
    /// Whether disks travel too (otherwise storage is shared between the sites).
    pub copy_storage: bool,
    /// Whether the VM is shut off, so that only its disks and its definition travel. Meanwhile it is
    /// [`Copy::Switching`] here; it is [`Copy::ShutOff`] at its destination once all has come.
    pub shut_off: bool,
}

/// How far an outgoing migration has come.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Progress {
    /// Bytes (memory and disks) that must still be sent as of now.
    pub remaining: u64,
    /// Bytes sent so far by the hypervisor, repeats included.
    pub sent: u64,
    /// Bytes of memory and disks in all.
    pub total: u64,
    /// Bytes per second that the guest dirties, once known.
    pub dirty_rate: Option<u64>,
    /// Number of the present pass over memory, from 1. It is 0, with `remaining` above 0, while the source waits for
    /// the destination to check files or to start QEMU.
    pub pass: u32,
    /// Whether `remaining` holds what the guest has rewritten since this pass began.
    pub rewritten_counted: bool,
    /// Guest pause in milliseconds, expected or measured, once known.
    pub downtime_ms: Option<u64>,
    /// Bytes per second, above zero, at which the hypervisor believes that the last pages will flow, whatever it
    /// measures; `None` if it goes by that. It stays the same once anything was sent.
    pub switchover_bandwidth: Option<u64>,
}

/// What a hypervisor reports without being asked.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum HypervisorEvent {
    /// The connection to the hypervisor is up (again): look at everything.
    Connected,
    /// The connection to the hypervisor is lost; reconnecting goes on by itself.
    Disconnected(String),
    /// A VM appeared, disappeared or changed: look again.
    Changed(VmId),
    /// Source: the guest is now paused for the switchover.
    GuestPaused(VmId),
    /// Source: the guest runs again; the migration did not complete.
    GuestResumed(VmId),
    /// Source: the migration is complete; nothing of the VM can run here any more.
    SourceGone(VmId),
    /// Source: the process of a VM that stood still has exited: its migration is complete, or the process was
    /// ended, or died.
    ProcessExited(VmId),
    /// Destination: the copy is complete, verified, and waits to be resumed.
    Arrived(VmId),
    /// Source: the migration call returned, with the reason if it failed. A hint, never proof.
    JobEnded(VmId, Result<(), String>),
}

/// A hypervisor on this host.
///
/// Order of calls for one move: at the destination [`prepare_arrival`](Self::prepare_arrival) with
/// [`destination_channels`](Self::destination_channels); at the source
/// [`begin`](Self::begin) with [`source_channels`](Self::source_channels), then
/// [`progress`](Self::progress) and friends until the events tell the outcome; at the destination
/// [`resume`](Self::resume); at the source [`forget`](Self::forget).
#[async_trait::async_trait]
pub trait Hypervisor: Send + Sync + 'static {
    /// `embedded` or `libvirt`, for messages.
    fn kind(&self) -> &'static str;

    /// The driver's destination checks and file handling, if it has any.
    fn preflight(&self) -> Option<&dyn preflight::Preflight> {
        None
    }

    /// The driver's replicas and recovery, if it has any.
    fn standby(&self) -> Option<&dyn replicas::Standby> {
        None
    }

    /// The driver's restart migration, if it has that.
    fn restarts(&self) -> Option<&dyn restart::Restarts> {
        None
    }

    /// The driver's view of its guests' networks, if it has one.
    fn guests(&self) -> Option<&dyn guests::Guests> {
        None
    }

    /// The driver's earlier recovery points and test recoveries, if it has those.
    fn points(&self) -> Option<&dyn points::Points> {
        None
    }

    /// A stream of events; each call gives an independent one, from now on.
    fn events(&self) -> tokio::sync::mpsc::UnboundedReceiver<HypervisorEvent>;

    /// Memory and processors of the host as the hypervisor sees them.
    async fn capacity(&self) -> Result<HostCapacity, HypervisorError>;

    /// All VMs of this host: running, paused and shut off. Remains of a completed migration
    /// ([`Copy::MovedAway`]) are not VMs of this host any more.
    async fn vms(&self) -> Result<Vec<Vm>, HypervisorError>;

    /// The same for a caller that asks again after each of the driver's [events](Self::events). A change without an event
    /// may take `max_age` to show. A VM that the hypervisor has locked is listed as it was last, and delays no other.
    async fn recent_vms(&self, max_age: std::time::Duration) -> Result<Vec<Vm>, HypervisorError> {
        let _ = max_age;
        self.vms().await
    }

    /// The guests that the last list left out because they are still being received, each with its memory in bytes.
    fn incoming(&self) -> Vec<(VmId, u64)> {
        Vec::new()
    }

    /// The policies of those of `vms` that this host has.
    async fn policies(
        &self,
        _vms: &[VmId],
    ) -> Result<BTreeMap<VmId, policy::StoredPolicy>, HypervisorError> {
        Err(unsupported("read the VMs' policies"))
    }

    /// Changes the named attributes of a VM's policy, keeps all others, and reports [`HypervisorEvent::Changed`].
    /// Returns the policy that is then in effect. Refused while the VM migrates.
    async fn change_policy(
        &self,
        _vm: VmId,
        _change: &policy::PolicyChange,
    ) -> Result<policy::StoredPolicy, HypervisorError> {
        Err(unsupported("change a VM's policy"))
    }

    /// What this host really has of a VM, now. Not answered while an order whose outcome was unknown may
    /// still change that.
    async fn look(&self, vm: VmId) -> Result<Copy, HypervisorError>;

    /// Whether a VM has an outgoing migration under way (found again after a restart of the daemon).
    async fn is_leaving(&self, vm: VmId) -> Result<bool, HypervisorError>;

    /// The sockets that the carrier shall listen on at the source.
    fn source_channels(&self, directory: &Path, vm: VmId, copy_storage: bool) -> Vec<Channel>;

    /// The sockets that the carrier shall connect to at the destination.
    fn destination_channels(&self, directory: &Path, vm: VmId, copy_storage: bool) -> Vec<Channel>;

    /// Destination: makes ready to receive a VM on `channels`.
    async fn prepare_arrival(&self, vm: VmId, channels: &[Channel]) -> Result<(), HypervisorError>;

    /// Source: starts the migration and returns once it is accepted; the outcome comes as events. Refused for a VM that its
    /// policy pins.
    async fn begin(&self, order: MigrationOrder) -> Result<(), HypervisorError>;

    /// As [`Self::begin`], with several threads and connections for the memory if the driver can.
    async fn begin_parallel(&self, order: MigrationOrder) -> Result<(), HypervisorError> {
        self.begin(order).await
    }

    /// As [`Self::begin_parallel`], with enough connections for a link of this many bytes per second.
    async fn begin_parallel_for(
        &self,
        order: MigrationOrder,
        _capacity: u64,
    ) -> Result<(), HypervisorError> {
        self.begin_parallel(order).await
    }

    /// Source: how far the migration has come; `None` if none is under way.
    async fn progress(&self, vm: VmId) -> Result<Option<Progress>, HypervisorError>;

    /// Source: has the hypervisor send no more than about so many bytes per second. One that foresees the pause
    /// at the switchover from what it sent last takes a burst into some buffer for the rate of the link otherwise.
    async fn limit_rate(&self, vm: VmId, bytes_per_second: u64) -> Result<(), HypervisorError>;

    /// Source: allows another pause at the switchover, in milliseconds as the hypervisor foresees them: at its
    /// [`Progress::switchover_bandwidth`], if it has one.
    async fn set_max_downtime(&self, vm: VmId, milliseconds: u64) -> Result<(), HypervisorError>;

    /// Whether a [`MigrationOrder`] may ask for post-copy.
    fn has_post_copy(&self) -> bool {
        false
    }

    /// Source: has the guest of a move that began so go ahead to its destination, once its memory flows. Until all of
    /// that has followed it is [`Copy::Ahead`] here and [`Copy::Incoming`] there; without the rest it ends.
    /// Does nothing to one that has gone already.
    async fn start_post_copy(&self, vm: VmId) -> Result<(), HypervisorError>;

    /// Source: pauses the guest so that the rest can be copied (stop-and-copy).
    async fn pause(&self, vm: VmId) -> Result<(), HypervisorError>;

    /// Source: gives the migration up; the guest stays here.
    async fn abort(&self, vm: VmId) -> Result<(), HypervisorError>;

    /// Runs a paused copy.
    async fn resume(&self, vm: VmId) -> Result<(), HypervisorError>;

    /// Destroys and undefines whatever this host has of the VM, and removes what a failed arrival
    /// made beside it. Refuses, as [`forget`](Self::forget) does, where more than a definition would
    /// be lost with the definition: a saved state, or what the hypervisor knows of snapshots. libvirt's driver
    /// also refuses both for a VM that it has recovered, until that begins to leave.
    async fn discard(&self, vm: VmId) -> Result<(), HypervisorError>;

    /// Source: removes the remains of a VM that now runs elsewhere.
    /// Refuses (without change) if a live copy is here, or a part of one that still moves.
    async fn forget(&self, vm: VmId) -> Result<(), HypervisorError>;

    /// Source: undoes what moving a VM changed in its definition, and ends a part of its guest that is left. Called
    /// of one that ended while it moved once it is decided that it stays here, shut off; does nothing to one that has
    /// been started since.
    async fn restore(&self, vm: VmId) -> Result<(), HypervisorError>;

    /// The definition of a shut-off VM, to be given to [`define`](Self::define) elsewhere. Refused
    /// where [`Vm::obstacles`] would name something, which may have come up since.
    async fn definition(&self, vm: VmId) -> Result<String, HypervisorError>;

    /// Defines a shut-off VM from another host's definition.
    async fn define(&self, definition: &str) -> Result<(), HypervisorError>;
}

fn unsupported(what: &str) -> HypervisorError {
    HypervisorError::Refused { what: what.into(), reason: "its driver cannot do that".into() }
}

/// Such a field is not stored, so that the records of earlier releases keep their form.
fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}
