//! What holders, grantors and the configuration have in common.

use alloc::collections::{BTreeMap, BTreeSet};
use core::time::Duration;

use serde::{Deserialize, Serialize};

use crate::{
    ids::{NodeId, VmId},
    time::stretched,
};

/// How much faster than another a clock may run, in thousandths.
const DRIFT_PERMILLE: u32 = 25;
/// How long a recovering host relies on an arbiter's hold, from its request.
pub(crate) const HOLD: Duration = Duration::from_secs(5);

/// How long to wait until `duration` has passed on another host.
pub(crate) fn surely(duration: Duration) -> Duration {
    stretched(duration, DRIFT_PERMILLE)
}

/// The operator's choices, as this host knows them. Hosts may disagree without harm.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub struct Settings {
    pub lease: Duration,
    pub arbiter: Option<NodeId>,
    /// The maintenance switch.
    pub is_paused: bool,
    pub vms: BTreeMap<VmId, OptIn>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct OptIn {
    pub max_data_loss: Duration,
    /// Otherwise only a fence agent can excuse a host.
    pub uses_leases: bool,
    pub reports_only: bool,
}

impl Settings {
    /// The VM's choices, if failover may act on it now.
    pub(crate) fn active(&self, vm: VmId) -> Option<&OptIn> {
        self.vms.get(&vm).filter(|it| !self.is_paused && !it.reports_only)
    }

    /// The arbiter, if hosts should make promises for the VM.
    pub(crate) fn arbiter_of(&self, vm: VmId) -> Option<NodeId> {
        self.arbiter.filter(|_| self.active(vm).is_some_and(|it| it.uses_leases))
    }
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Timing {
    pub lease: Duration,
    /// The timeout that the device has accepted.
    pub watchdog: Duration,
}

impl Timing {
    /// The time between two renewals.
    pub fn interval(self) -> Duration {
        self.lease / 10
    }

    /// How long after a request the holder may still be busy.
    pub(super) fn bound(self) -> Duration {
        self.lease + 2 * self.watchdog
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Promise {
    pub vm: VmId,
    /// The host that could recover the VM.
    pub taker: NodeId,
    pub arbiter: NodeId,
}

impl Promise {
    pub fn grantors(&self) -> [NodeId; 2] {
        [self.taker, self.arbiter]
    }
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Version {
    /// Random. A host that has lost its promises begins another series.
    pub series: u64,
    pub number: u64,
}

/// A holder's promises, as far as they concern one grantor.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct List {
    pub version: Version,
    /// See [`Timing::bound`].
    pub bound: Duration,
    pub promises: BTreeSet<Promise>,
}

/// A grantor's answer to a request for a lease.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Answer {
    /// It also acknowledges the request's version.
    Granted(Grant),
    /// Ask again, with the list.
    NeedsList,
    Refused,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Grant {
    /// A host that has lost the arbiter can recover nothing.
    pub(crate) has_lost_arbiter: bool,
    /// From an arbiter. It stays the same until the arbiter holds the host, or loses its state.
    #[serde(default)]
    pub(crate) session: Option<u64>,
    /// What recovering hosts have last said. The arbiter passes that on.
    #[serde(default)]
    pub(crate) releases: BTreeMap<NodeId, Release>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct Release {
    pub(crate) age: Duration,
    /// The VMs that the recovering host could not recover, so that their owners need no lease.
    pub(crate) vms: BTreeSet<VmId>,
}

/// Writes a map as a list of pairs, since JSON has only text as keys.
pub(super) mod pairs {
    use alloc::{collections::BTreeMap, vec::Vec};

    use serde::{Deserialize, Deserializer, Serialize, Serializer};

    pub(in crate::leases) fn serialize<K: Serialize, V: Serialize, S: Serializer>(
        map: &BTreeMap<K, V>,
        out: S,
    ) -> Result<S::Ok, S::Error> {
        out.collect_seq(map)
    }

    pub(in crate::leases) fn deserialize<'a, K, V, D>(from: D) -> Result<BTreeMap<K, V>, D::Error>
    where
        K: Deserialize<'a> + Ord,
        V: Deserialize<'a>,
        D: Deserializer<'a>,
    {
        Vec::<(K, V)>::deserialize(from).map(BTreeMap::from_iter)
    }
}
