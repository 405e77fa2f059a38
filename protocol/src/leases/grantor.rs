//! Grants leases, and knows when they have surely ended.
//!
//! Invariant: the driver stores a holder's [`Tenant`] before it sends a grant. Losing it is safe; going back is not.

use alloc::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::terms::{Answer, Grant, List, Promise, Version, surely};
use crate::{
    ids::{NodeId, VmId},
    time::Instant,
};

/// What a grantor knows of one holder.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Tenant {
    list: List,
    granted_at: Instant,
}

impl Tenant {
    pub(crate) fn has(&self, promise: &Promise) -> bool {
        self.list.promises.contains(promise)
    }

    pub(super) fn promises(&self) -> impl Iterator<Item = &Promise> {
        self.list.promises.iter()
    }

    pub(super) fn version(&self) -> Version {
        self.list.version
    }

    pub(crate) fn granted_at(&self) -> Instant {
        self.granted_at
    }

    /// A watchdog's timeout is a third of a lease, so a lease lasts longer than half of the bound.
    pub(super) fn may_have_lapsed(&self, now: Instant) -> bool {
        now.since(self.granted_at) > self.list.bound / 2
    }

    /// Whether no lease from this grantor can keep the holder busy any more.
    pub(crate) fn has_expired(&self, now: Instant) -> bool {
        now.since(self.granted_at) > surely(self.list.bound)
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Grantor {
    tenants: BTreeMap<NodeId, Tenant>,
}

impl Grantor {
    /// For a grantor whose clock has begun anew.
    pub(super) fn restarted(now: Instant, mut tenants: BTreeMap<NodeId, Tenant>) -> Self {
        tenants.values_mut().for_each(|it| it.granted_at = now);
        Self { tenants }
    }

    pub fn tenant(&self, host: NodeId) -> Option<&Tenant> {
        self.tenants.get(&host)
    }

    pub(super) fn tenants(&self) -> impl Iterator<Item = (NodeId, &Tenant)> {
        self.tenants.iter().map(|(host, it)| (*host, it))
    }

    /// The VMs for which a holder depends on a lease from this one, each with that holder.
    pub(crate) fn promised(&self) -> impl Iterator<Item = (VmId, NodeId)> {
        self.tenants().flat_map(|(host, it)| it.promises().map(move |it| (it.vm, host)))
    }

    pub(super) fn forget(&mut self, host: NodeId) {
        self.tenants.remove(&host);
    }

    pub(crate) fn renew(
        &mut self,
        now: Instant,
        host: NodeId,
        version: Version,
        list: Option<List>,
    ) -> Answer {
        let known =
            self.tenants.get_mut(&host).filter(|it| it.list.version.series == version.series);
        match (known, list.filter(|it| it.version == version)) {
            (Some(known), _) if known.list.version.number > version.number => {
                return Answer::Refused;
            }
            (Some(known), _) if known.list.version == version => known.granted_at = now,
            (_, Some(list)) => _ = self.tenants.insert(host, Tenant { list, granted_at: now }),
            (_, None) => return Answer::NeedsList,
        }
        Answer::Granted(Grant::default())
    }
}
