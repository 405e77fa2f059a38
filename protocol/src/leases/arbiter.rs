//! The arbiter's policy. It grants leases, and vouches for hosts whose leases have ended.
//!
//! Invariants:
//! - it *holds* a host, and so refuses it a lease, only once that host has expired;
//! - a host that is held or has expired gets no other held;
//! - it vouches for no takeover by a host that has missed another's. The driver stores [`Claims`] before it answers.

use alloc::collections::{BTreeMap, BTreeSet};
use core::time::Duration;

use serde::{Deserialize, Serialize};

use super::{
    grantor::{Grantor, Tenant},
    terms::{Answer, HOLD, List, Promise, Version, pairs, surely},
};
use crate::{
    ids::{Incarnation, NodeId, VmId},
    time::Instant,
};

/// For each VM, the epoch of the takeover that a host has made or intends.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Claims {
    #[serde(with = "pairs")]
    pub(crate) epochs: BTreeMap<VmId, u64>,
}

/// What a host's daemon asks the arbiter.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Inquiry {
    /// Rises with each inquiry of the host.
    pub(crate) number: (Incarnation, u64),
    /// The VMs that it could recover.
    pub(crate) vms: BTreeSet<VmId>,
    pub(crate) hold: BTreeSet<NodeId>,
    pub(crate) claims: Claims,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Finding {
    pub(crate) number: (Incarnation, u64),
    pub(crate) hosts: BTreeMap<NodeId, HostFinding>,
    /// The VMs whose claims are refused.
    pub(crate) refused: BTreeSet<VmId>,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct HostFinding {
    /// The time since its last lease began.
    pub(crate) silence: Duration,
    pub(crate) has_expired: bool,
    pub(crate) is_held: bool,
    /// The asker's VMs for which it has made no promise.
    pub(crate) lacks: BTreeSet<VmId>,
}

#[derive(Debug, Clone, Hash)]
pub struct Arbiter {
    me: NodeId,
    grantor: Grantor,
    claims: BTreeMap<NodeId, Claims>,
    numbers: BTreeMap<NodeId, (Incarnation, u64)>,
    /// When each hold ends.
    holds: BTreeMap<NodeId, Instant>,
    /// When the holds of an earlier process have ended.
    opens_at: Instant,
}

impl Arbiter {
    pub fn new(
        now: Instant,
        me: NodeId,
        tenants: BTreeMap<NodeId, Tenant>,
        claims: BTreeMap<NodeId, Claims>,
    ) -> Self {
        let (grantor, opens_at) = (Grantor::restarted(now, tenants), now + surely(HOLD));
        Self { me, grantor, claims, numbers: BTreeMap::new(), holds: BTreeMap::new(), opens_at }
    }

    /// What must be durable of a host before it gets an answer.
    pub fn record(&self, host: NodeId) -> (Option<&Tenant>, Option<&Claims>) {
        (self.grantor.tenant(host), self.claims.get(&host))
    }

    fn is_held(&self, now: Instant, host: NodeId) -> bool {
        now < self.opens_at || self.holds.get(&host).is_some_and(|end| now < *end)
    }

    pub fn renew(
        &mut self,
        now: Instant,
        host: NodeId,
        version: Version,
        list: Option<List>,
    ) -> Answer {
        if self.is_held(now, host) {
            return Answer::Refused;
        }
        self.grantor.renew(now, host, version, list)
    }

    /// The host has left the cluster, so its promises count no more.
    pub fn forget(&mut self, host: NodeId) {
        self.grantor.forget(host);
    }

    /// Answers a host that it has forgotten. That host may then withdraw its promises, and keep its VMs.
    pub fn renew_former(&self, now: Instant, host: NodeId) -> Answer {
        match self.is_held(now, host) {
            true => Answer::Refused,
            false => Answer::Granted { has_lost_arbiter: false },
        }
    }

    /// `None` if a later inquiry has overtaken this one.
    pub fn inquire(&mut self, now: Instant, from: NodeId, inquiry: &Inquiry) -> Option<Finding> {
        let latest = self.numbers.entry(from).or_default();
        if *latest > inquiry.number {
            return None;
        }
        *latest = inquiry.number;
        let may_hold = !self.is_held(now, from)
            && self.grantor.tenant(from).is_some_and(|it| !it.has_expired(now));
        let mut hosts = BTreeMap::new();
        for (host, tenant) in self.grantor.tenants().filter(|(host, _)| *host != from) {
            let has_expired = tenant.has_expired(now);
            let is_held = may_hold && has_expired && inquiry.hold.contains(&host);
            if is_held {
                self.holds.insert(host, now + surely(HOLD));
            }
            let is_promised =
                |vm: &VmId| tenant.has(&Promise { vm: *vm, taker: from, arbiter: self.me });
            let lacks = inquiry.vms.iter().copied().filter(|vm| !is_promised(vm)).collect();
            let silence = now.since(tenant.granted_at());
            hosts.insert(host, HostFinding { silence, has_expired, is_held, lacks });
        }
        Some(Finding { number: inquiry.number, hosts, refused: self.claim(from, &inquiry.claims) })
    }

    /// Returns the VMs for which another host has claimed as much. Their earlier claims stay.
    fn claim(&mut self, from: NodeId, wanted: &Claims) -> BTreeSet<VmId> {
        let before = self.claims.remove(&from).unwrap_or_default();
        let (mut epochs, mut refused) = (BTreeMap::new(), BTreeSet::new());
        for (&vm, &epoch) in &wanted.epochs {
            if self.claims.values().any(|it| it.epochs.get(&vm) >= Some(&epoch)) {
                refused.insert(vm);
                epochs.extend(before.epochs.get(&vm).map(|earlier| (vm, epoch.min(*earlier))));
            } else {
                epochs.insert(vm, epoch);
            }
        }
        self.claims.insert(from, Claims { epochs });
        refused
    }
}
