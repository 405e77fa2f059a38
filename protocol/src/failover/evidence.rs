//! What this host has learnt from its own grants, from the arbiter and from fence agents.

use alloc::{
    collections::{BTreeMap, BTreeSet},
    string::String,
};
use core::time::Duration;

use super::{Plan, Shutdown};
use crate::{
    ids::{NodeId, VmId},
    leases::{Finding, Grantor, HOLD, HostFinding, Inquiry, Promise, surely},
    time::Instant,
};

/// No host that was off gets as far as a poll in less time.
const STAYS_OFF_FOR: Duration = Duration::from_secs(10);
/// How long a plan or an intent stands without being repeated.
const INTENT_LIFE: Duration = Duration::from_secs(20);

#[derive(Debug, Clone, Copy, Hash)]
pub(super) struct Intent {
    /// The age of the data that the VM would boot with. That can be older than the clock. `None` on shared storage.
    data_age: Option<Duration>,
    at: Instant,
}

impl Intent {
    pub(super) fn new(at: Instant, data_age: Option<Duration>) -> Self {
        Self { data_age, at }
    }

    /// How much data is missing if the VM has run until then. That time may come from the arbiter's clock.
    pub(super) fn loss(self, lost_at: Instant) -> Option<Duration> {
        self.data_age.map(|age| (lost_at + surely(age)).since(self.at))
    }
}

/// An inquiry, with its recipient and the time at which it was made.
#[derive(Debug, Clone, Hash)]
struct Asked {
    arbiter: NodeId,
    at: Instant,
    inquiry: Inquiry,
}

#[derive(Debug, Clone, Copy, Hash)]
struct Fenced {
    first: Instant,
    last: Instant,
}

#[derive(Debug, Clone, Default, Hash)]
pub(crate) struct State {
    pub(crate) grantor: Grantor,
    pub(crate) shutdowns: BTreeMap<NodeId, Shutdown>,
    /// For each host that a fence agent could confirm as off, the hosts that have such an agent.
    pub(crate) fence_agents: BTreeMap<NodeId, BTreeSet<NodeId>>,
    /// The VMs that this host could not recover, each with its owner and the time since when.
    pub(super) hindered: BTreeMap<VmId, (NodeId, Instant)>,
    /// When another host last objected to a takeover, because it reaches this one.
    pub(super) reached: BTreeMap<NodeId, Instant>,
    plans: BTreeMap<VmId, (Instant, Plan)>,
    intents: BTreeMap<VmId, Intent>,
    /// Why the arbiter has refused the last inquiry.
    pub(crate) refusal: Option<String>,
    asked: Option<Asked>,
    /// With the time of the answer.
    answered: Option<(Asked, Instant, Finding)>,
    fenced: BTreeMap<NodeId, Fenced>,
}

impl State {
    pub(crate) fn intend(&mut self, now: Instant, vm: VmId, data_age: Option<Duration>) {
        self.intents.retain(|_, it| now.since(it.at) < INTENT_LIFE);
        self.intents.insert(vm, Intent { data_age, at: now });
    }

    pub(crate) fn set_plans(&mut self, now: Instant, plans: BTreeMap<VmId, Plan>) {
        self.plans = plans.into_iter().map(|(vm, plan)| (vm, (now, plan))).collect();
    }

    pub(super) fn plan(&self, now: Instant, vm: VmId) -> Option<&(Instant, Plan)> {
        self.plans.get(&vm).filter(|(at, _)| now.since(*at) < INTENT_LIFE)
    }

    pub(super) fn intent(&self, now: Instant, vm: VmId) -> Option<Intent> {
        self.intents.get(&vm).copied().filter(|it| now.since(it.at) < INTENT_LIFE)
    }

    pub(super) fn last_inquiry(&self) -> Option<(NodeId, Instant, &Inquiry)> {
        self.asked.as_ref().map(|it| (it.arbiter, it.at, &it.inquiry))
    }

    /// The arbiter drops each claim that an inquiry does not repeat.
    pub(super) fn note_inquiry(&mut self, now: Instant, arbiter: NodeId, inquiry: Inquiry) {
        if let Some((earlier, ..)) = &mut self.answered {
            let repeated = &inquiry.claims.epochs;
            earlier.inquiry.claims.epochs.retain(|vm, epoch| repeated.get(vm) == Some(epoch));
        }
        self.asked = Some(Asked { arbiter, at: now, inquiry });
    }

    pub(crate) fn note_finding(&mut self, now: Instant, from: NodeId, finding: Finding) {
        let is_awaited = |it: &&Asked| (it.arbiter, it.inquiry.number) == (from, finding.number);
        if let Some(asked) = self.asked.as_ref().filter(is_awaited) {
            (self.answered, self.refusal) = (Some((asked.clone(), now, finding)), None);
        }
    }

    /// When this arbiter last answered.
    pub(crate) fn answered_at(&self, arbiter: NodeId) -> Option<Instant> {
        self.answered.as_ref().filter(|(it, ..)| it.arbiter == arbiter).map(|(_, at, _)| *at)
    }

    /// What the arbiter has said of a host, and the latest time at which that host can have renewed its lease there.
    pub(super) fn finding(&self, arbiter: NodeId, host: NodeId) -> Option<(&HostFinding, Instant)> {
        let (_, at, finding) = self.answered.as_ref().filter(|(it, ..)| it.arbiter == arbiter)?;
        let found = finding.hosts.get(&host)?;
        Some((found, at.before(found.silence)))
    }

    /// Whether both grantors have this promise of a host.
    pub(super) fn has_promise(&self, host: NodeId, promise: &Promise) -> bool {
        let is_asked = self.answered.iter().any(|(it, ..)| it.inquiry.vms.contains(&promise.vm));
        let found = self.finding(promise.arbiter, host);
        is_asked
            && found.is_some_and(|(it, _)| !it.lacks.contains(&promise.vm))
            && self.grantor.tenant(host).is_some_and(|it| it.has(promise))
    }

    /// Whether neither grantor has given the host a lease that could last until now.
    pub(super) fn is_out_of_leases(&self, now: Instant, arbiter: NodeId, host: NodeId) -> bool {
        self.answered.iter().any(|(it, ..)| now.since(it.at) < HOLD)
            && self.finding(arbiter, host).is_some_and(|(it, _)| it.is_held)
            && self.grantor.tenant(host).is_some_and(|it| it.has_expired(now))
    }

    /// Whether the arbiter would refuse this host a hold.
    pub(super) fn lacks_lease(&self) -> bool {
        self.answered.iter().any(|(.., it)| it.lacks_lease)
    }

    /// Whether the arbiter has refused this claim, or would.
    pub(super) fn has_rival(&self, vm: VmId, epoch: u64) -> bool {
        self.is_claim_accepted(vm, epoch) == Some(false)
            || self.answered.iter().any(|(.., it)| it.rivals.epochs.get(&vm) >= Some(&epoch))
    }

    /// Whether the arbiter has accepted this claim, if it has answered it.
    pub(super) fn is_claim_accepted(&self, vm: VmId, epoch: u64) -> Option<bool> {
        let (asked, _, finding) = self.answered.as_ref()?;
        (asked.inquiry.claims.epochs.get(&vm) == Some(&epoch))
            .then(|| !finding.refused.contains(&vm))
    }

    /// `heard_at`: when the host was last reachable.
    pub(crate) fn note_fenced(&mut self, host: NodeId, at: Instant, heard_at: Instant) {
        let first = self.off_since(host, heard_at).unwrap_or(at);
        self.fenced.insert(host, Fenced { first, last: at });
    }

    /// An agent has failed to confirm that the host is still off.
    pub(crate) fn forget_fenced(&mut self, host: NodeId) {
        self.fenced.remove(&host);
    }

    pub(super) fn off_since(&self, host: NodeId, heard_at: Instant) -> Option<Instant> {
        self.fenced.get(&host).map(|it| it.first).filter(|first| *first > heard_at)
    }

    pub(super) fn is_off(&self, now: Instant, host: NodeId, heard_at: Instant) -> bool {
        self.off_since(host, heard_at).is_some()
            && self.fenced.get(&host).is_some_and(|it| now.since(it.last) < STAYS_OFF_FOR)
    }
}
