//! Shuts guests down and boots them, for restart migration.

use std::collections::BTreeMap;

pub use lifeboat_protocol::restart::{Consent, PowerOrder};

use crate::{HypervisorError, VmId};

/// A driver that can restart VMs. It moves them as shut-off ones, with [`MigrationOrder::shut_off`](crate::MigrationOrder).
#[async_trait::async_trait]
pub trait Restarts: Send + Sync {
    /// The `restart` attribute of each VM that had one in the last [list](crate::Hypervisor::vms).
    fn consents(&self) -> BTreeMap<VmId, Consent>;

    /// Each VM of the last list with each that it boots after.
    fn boot_order(&self) -> Vec<(VmId, VmId)> {
        Vec::new()
    }

    /// Does not wait for a guest to shut down. Does nothing to one that is in the wanted state.
    async fn power(&self, vm: VmId, order: PowerOrder) -> Result<(), HypervisorError>;

    /// Whether the last boot of an arriving VM failed before its guest ran, and the arrival can still be rolled back.
    /// A driver that ever says so must obey [`PowerOrder::Define`].
    fn can_return(&self, _vm: VmId) -> bool {
        false
    }
}
