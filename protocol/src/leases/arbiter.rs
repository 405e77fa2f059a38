//! The arbiter's policy. It grants leases, and vouches for hosts whose leases have ended.
//!
//! Invariants:
//! - it *holds* a host, and so refuses it a lease, only once that host has expired;
//! - a host that is held or has expired gets no other held;
//! - it vouches for no takeover by a host that has missed another's;
//! - a host's *session* ends before it is held, and no session is used twice.
//!
//! The driver stores each [`Record`] that has changed before it answers.

use alloc::{
    collections::{BTreeMap, BTreeSet},
    vec::Vec,
};
use core::time::Duration;

use serde::{Deserialize, Serialize};

use super::{
    grantor::{Grantor, Tenant},
    terms::{Answer, Grant, HOLD, List, Promise, Release, Version, pairs, surely},
};
use crate::{
    ids::{Incarnation, NodeId, VmId},
    time::Instant,
};

/// How long it passes on messages that their sender does not repeat.
const RELAYED_FOR: Duration = Duration::from_secs(10);

/// Messages for hosts that do not reach each other, by recipient in an inquiry and by sender in a finding.
pub type Messages = BTreeMap<NodeId, Vec<Vec<u8>>>;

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
    /// Those of them whose owners need no lease from it. `None` from release 0.3.0.
    #[serde(default)]
    pub(crate) released: Option<BTreeSet<VmId>>,
    #[serde(default)]
    pub messages: Messages,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Finding {
    pub(crate) number: (Incarnation, u64),
    pub(crate) hosts: BTreeMap<NodeId, HostFinding>,
    /// The VMs whose claims are refused.
    pub(crate) refused: BTreeSet<VmId>,
    /// The highest claims of other hosts to the asker's VMs.
    #[serde(default)]
    pub(crate) rivals: Claims,
    /// Whether the asker gets no hold, because its own lease has ended.
    #[serde(default)]
    pub(crate) lacks_lease: bool,
    #[serde(default)]
    pub messages: Messages,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct HostFinding {
    /// The time since its last lease began.
    pub(crate) silence: Duration,
    pub(crate) has_expired: bool,
    pub(crate) is_held: bool,
    /// The asker's VMs for which it has made no promise.
    pub(crate) lacks: BTreeSet<VmId>,
    /// If its leases may have lapsed: the asker's VMs, each with every host to which it has made a promise.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) promised: Option<BTreeSet<(VmId, NodeId)>>,
}

/// What is durable of one host.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Record {
    tenant: Option<Tenant>,
    claims: Option<Claims>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    session: Option<u64>,
}

#[derive(Debug, Clone, Hash)]
pub struct Arbiter {
    me: NodeId,
    grantor: Grantor,
    claims: BTreeMap<NodeId, Claims>,
    sessions: BTreeMap<NodeId, u64>,
    last_session: u64,
    /// Each host's last inquiry, with its time.
    inquiries: BTreeMap<NodeId, (Instant, Inquiry)>,
    /// The hosts whose records the driver has yet to store.
    unstored: BTreeSet<NodeId>,
    /// When each hold ends.
    holds: BTreeMap<NodeId, Instant>,
    /// When the holds of an earlier process have ended.
    opens_at: Instant,
}

impl Arbiter {
    /// `random` makes its sessions differ from those of earlier processes.
    pub fn new(now: Instant, me: NodeId, records: BTreeMap<NodeId, Record>, random: u64) -> Self {
        let (mut tenants, mut claims, mut sessions) =
            (BTreeMap::new(), BTreeMap::new(), BTreeMap::new());
        for (host, record) in records {
            tenants.extend(record.tenant.map(|it| (host, it)));
            claims.extend(record.claims.map(|it| (host, it)));
            sessions.extend(record.session.map(|it| (host, it)));
        }
        Self {
            me,
            grantor: Grantor::restarted(now, tenants),
            claims,
            sessions,
            last_session: random,
            inquiries: BTreeMap::new(),
            unstored: BTreeSet::new(),
            holds: BTreeMap::new(),
            opens_at: now + surely(HOLD),
        }
    }

    pub fn record(&self, host: NodeId) -> Record {
        Record {
            tenant: self.grantor.tenant(host).cloned(),
            claims: self.claims.get(&host).cloned(),
            session: self.sessions.get(&host).copied(),
        }
    }

    /// A finding needs all of these records to be durable, and a grant needs that of its host.
    pub fn unstored(&self) -> &BTreeSet<NodeId> {
        &self.unstored
    }

    pub fn set_stored(&mut self, host: NodeId) {
        self.unstored.remove(&host);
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
        let before = self.grantor.tenant(host).map(Tenant::version);
        match self.grantor.renew(now, host, version, list) {
            Answer::Granted(_) => {}
            answer => return answer,
        }
        if before != Some(version) || !self.sessions.contains_key(&host) {
            self.unstored.insert(host);
        }
        let session = *self.sessions.entry(host).or_insert_with(|| {
            self.last_session = self.last_session.wrapping_add(1);
            self.last_session
        });
        let release = |(taker, (at, inquiry)): (&NodeId, &(Instant, Inquiry))| {
            let vms = inquiry.released.clone().filter(|_| !inquiry.vms.is_empty())?;
            Some((*taker, Release { age: now.since(*at), vms }))
        };
        let releases = self.inquiries.iter().filter_map(release).collect();
        Answer::Granted(Grant { has_lost_arbiter: false, session: Some(session), releases })
    }

    /// The host has left the cluster, so its promises count no more.
    pub fn forget(&mut self, host: NodeId) {
        self.grantor.forget(host);
        self.sessions.remove(&host);
        self.inquiries.remove(&host);
        self.unstored.insert(host);
    }

    /// Answers a host that it has forgotten. That host may then withdraw its promises, and keep its VMs.
    pub fn renew_former(&self, now: Instant, host: NodeId) -> Answer {
        match self.is_held(now, host) {
            true => Answer::Refused,
            false => Answer::Granted(Grant::default()),
        }
    }

    /// `None` if a later inquiry has overtaken this one.
    pub fn inquire(&mut self, now: Instant, from: NodeId, inquiry: &Inquiry) -> Option<Finding> {
        if self.inquiries.get(&from).is_some_and(|(_, last)| last.number > inquiry.number) {
            return None;
        }
        self.inquiries.insert(from, (now, inquiry.clone()));
        let lacks_lease = self.grantor.tenant(from).is_none_or(|it| it.has_expired(now));
        let may_hold = !self.is_held(now, from) && !lacks_lease;
        // An operator's takeover needs no hold, and may have relied on a lapse all the same.
        let claimed = |vm| self.claims.get(&from).and_then(|it| it.epochs.get(vm));
        let has_new_claim = inquiry.claims.epochs.iter().any(|(vm, it)| claimed(vm) < Some(it));
        let mut hosts = BTreeMap::new();
        for (host, tenant) in self.grantor.tenants().filter(|(host, _)| *host != from) {
            let has_expired = tenant.has_expired(now);
            let is_held = may_hold && has_expired && inquiry.hold.contains(&host);
            if is_held {
                self.holds.insert(host, now + surely(HOLD));
            }
            let may_be_excused = is_held || has_new_claim && tenant.may_have_lapsed(now);
            if may_be_excused && self.sessions.remove(&host).is_some() {
                self.unstored.insert(host);
            }
            let is_promised =
                |vm: &VmId| tenant.has(&Promise { vm: *vm, taker: from, arbiter: self.me });
            let lacks = inquiry.vms.iter().copied().filter(|vm| !is_promised(vm)).collect();
            let silence = now.since(tenant.granted_at());
            let asked = tenant.promises().filter(|it| inquiry.vms.contains(&it.vm));
            let promised =
                tenant.may_have_lapsed(now).then(|| asked.map(|it| (it.vm, it.taker)).collect());
            hosts.insert(host, HostFinding { silence, has_expired, is_held, lacks, promised });
        }
        Some(Finding {
            number: inquiry.number,
            hosts,
            refused: self.claim(from, &inquiry.claims),
            rivals: self.rivals(from, &inquiry.vms),
            lacks_lease,
            messages: self.messages_for(now, from),
        })
    }

    fn messages_for(&self, now: Instant, host: NodeId) -> Messages {
        let recent = self.inquiries.iter().filter(|(_, (at, _))| now.since(*at) < RELAYED_FOR);
        recent
            .filter_map(|(from, (_, it))| Some((*from, it.messages.get(&host)?.clone())))
            .collect()
    }

    fn rivals(&self, host: NodeId, vms: &BTreeSet<VmId>) -> Claims {
        let others = || self.claims.iter().filter(|(it, _)| **it != host);
        let highest = |vm: &VmId| others().filter_map(|(_, it)| it.epochs.get(vm).copied()).max();
        Claims { epochs: vms.iter().filter_map(|vm| Some((*vm, highest(vm)?))).collect() }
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
        if epochs != before.epochs {
            self.unstored.insert(from);
        }
        self.claims.insert(from, Claims { epochs });
        refused
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_operators_takeover_ends_the_session_of_a_host_whose_lease_has_just_lapsed() {
        let at = |seconds| Instant::default() + Duration::from_secs(seconds);
        let [owner, taker] = ["a1", "b1"].map(NodeId::of);
        let list = List { bound: Duration::from_secs(50), ..List::default() };
        let session = |arbiter: &mut Arbiter, now| match arbiter.renew(
            now,
            owner,
            list.version,
            Some(list.clone()),
        ) {
            Answer::Granted(grant) => grant.session,
            answer => panic!("{answer:?}"),
        };
        let claims = Claims { epochs: [(VmId([0; 16]), 2)].into() };
        for (silent_s, keeps_session) in [(3, true), (31, false), (60, false)] {
            let mut arbiter = Arbiter::new(at(0), NodeId::of("arbiter"), BTreeMap::new(), 0);
            let before = session(&mut arbiter, at(10));
            let inquiry = Inquiry { claims: claims.clone(), ..Inquiry::default() };
            arbiter.inquire(at(10 + silent_s), taker, &inquiry);
            assert_eq!(session(&mut arbiter, at(100)) == before, keeps_session, "{silent_s} s");
        }
    }
}
