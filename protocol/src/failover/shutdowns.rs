//! What hosts have said about their orderly shutdowns.
//!
//! That only delays a failover, or tells how little it would lose. It is no evidence that a VM does not run, unless it
//! comes with the promise of a host that switches itself off.

use alloc::{collections::BTreeMap, vec::Vec};
use core::{ops::Deref, time::Duration};

use serde::{Deserialize, Serialize};

use super::{Failover, State};
use crate::ids::{Incarnation, NodeId, VmId};

/// A host may take so many lease periods to reboot.
const REBOOT_LEASES: u32 = 30;

/// What a host tells another while it shuts down. It holds until a later daemon of that host is heard.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Shutdown {
    pub(crate) incarnation: Incarnation,
    pub is_reboot: bool,
    /// Whether the host is empty, and has durably promised the recipient to stay away from all VMs.
    pub is_promise: bool,
    /// The VMs that have stopped and whose replica the recipient has, each with the time for which that lacks its
    /// writes. This is zero for a final recovery point.
    pub stopped: Vec<(VmId, Duration)>,
}

impl Shutdown {
    pub fn new(incarnation: Incarnation, is_reboot: bool, stopped: Vec<(VmId, Duration)>) -> Self {
        Self { incarnation, is_reboot, is_promise: false, stopped }
    }
}

impl<S: Deref<Target = State>> Failover<'_, S> {
    fn shutdown(&self, host: NodeId) -> Option<&Shutdown> {
        let latest = self.permits.incarnation(host);
        self.state.shutdowns.get(&host).filter(|it| latest <= Some(it.incarnation))
    }

    pub(crate) fn shutdowns(&self) -> BTreeMap<NodeId, Shutdown> {
        let hosts = self.state.shutdowns.keys().copied();
        let hosts = hosts.filter(|host| self.permits.others().any(|it| it == *host));
        hosts.filter_map(|host| Some((host, self.shutdown(host)?.clone()))).collect()
    }

    /// How much longer than others a host may be unreachable before it counts as lost.
    pub(super) fn time_to_reboot(&self, host: NodeId) -> Duration {
        let reboots = self.shutdown(host).is_some_and(|it| it.is_reboot);
        if reboots { self.settings().lease * REBOOT_LEASES } else { Duration::ZERO }
    }

    /// For how long the replica here lacks the writes of a VM that its owner's shutdown has stopped.
    pub(crate) fn loss_after_shutdown(&self, vm: VmId) -> Option<Duration> {
        let stopped = &self.shutdown(self.permits.roles(vm)?.owner)?.stopped;
        stopped.iter().find(|(it, _)| *it == vm).map(|(_, loss)| *loss)
    }
}
