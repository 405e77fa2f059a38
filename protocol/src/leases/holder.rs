//! One host's promises and leases: which guests must stop, and whether the watchdog is fed.
//!
//! Invariants:
//! - a version is durable before it is sent, and a promise is kept from before that;
//! - a promise ends only when one of its grantors has acknowledged a later version, or an operator has waived it;
//! - after a *lapse* of its lease, no guest of a VM runs until the daemon has given up its permit, or the arbiter
//!   has shown that nobody has excused this host.

use alloc::{
    collections::{BTreeMap, BTreeSet},
    vec::Vec,
};
use core::time::Duration;

use serde::{Deserialize, Serialize};

use super::{
    lapse::{Lapse, SessionState, Suspension},
    terms::{Grant, List, Promise, Timing, Version, pairs},
};
use crate::{
    ids::{NodeId, VmId},
    time::Instant,
};

/// While the arbiter answers, another grantor is asked once in so many leases.
const CHECKED_EVERY: u32 = 2;
/// A grantor that is silent for so many leases can take part in no recovery, and should not endanger the VM.
pub(crate) const GONE_AFTER: u32 = 5;

/// What survives a power cut.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Promises {
    version: Version,
    timing: Timing,
    /// The first version with that timing.
    timed_since: u64,
    offered: BTreeSet<Promise>,
    /// Each with the first version that lacks it.
    #[serde(with = "pairs")]
    withdrawn: BTreeMap<Promise, u64>,
    /// The grantors that have acknowledged any version of this series.
    greeted: BTreeSet<NodeId>,
}

impl Promises {
    /// `series` is random.
    pub fn new(series: u64) -> Self {
        Self { version: Version { series, number: 0 }, ..Self::default() }
    }

    /// Those that bind the host.
    pub fn standing(&self) -> impl Iterator<Item = &Promise> {
        self.offered.iter().chain(self.withdrawn.keys())
    }
}

/// What survives a restart of the guard, but no boot.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Memory {
    contacts: BTreeMap<NodeId, Contact>,
    #[serde(with = "pairs")]
    lapses: BTreeMap<VmId, Lapse>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
struct Contact {
    /// When the last request was sent that it has granted.
    renewed_at: Option<Instant>,
    asked_at: Instant,
    first_asked_at: Instant,
    acknowledged: Version,
    has_lost_arbiter: bool,
    /// That of an arbiter's last grant.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    session: Option<u64>,
    /// The VMs that a recovering host could not recover, and when it has said so.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    released: Option<(Instant, BTreeSet<VmId>)>,
    /// The VMs of the promises that a recovering host has yet to acknowledge.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    unacknowledged: BTreeSet<VmId>,
}

/// What the daemon asks of its guard.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Wishes {
    pub lease: Duration,
    pub arbiter: Option<NodeId>,
    /// The hosts to get leases from.
    pub takers: BTreeSet<NodeId>,
    /// Each with the silence of its taker after which a guard of release 0.3.0 withdraws it.
    #[serde(with = "pairs")]
    pub(crate) promises: BTreeMap<Promise, Duration>,
    /// The VMs that this host owns. Other hosts keep their promises, since a failover needs those too.
    #[serde(default)]
    pub(crate) owned: BTreeSet<VmId>,
    /// An operator has confirmed that these hosts do not recover these VMs.
    pub(crate) waived: BTreeSet<(VmId, NodeId)>,
    /// The lapses after which the daemon has closed its gate, and given up its permit.
    pub(crate) seen: BTreeSet<(VmId, Instant)>,
    /// Those through which it has kept its permit. They are undone if the session is intact.
    #[serde(default)]
    pub(crate) outlasted: BTreeSet<(VmId, Instant)>,
}

/// What the guard tells its daemon.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Report {
    /// No VM without a promise here can lapse before this.
    pub(crate) holds_until: Instant,
    pub promises: BTreeSet<Promise>,
    /// When each lease ends.
    pub leases: BTreeMap<NodeId, Instant>,
    pub(crate) greeted: BTreeSet<NodeId>,
    /// Each VM's last lapse in this boot, and whether the daemon has acknowledged it.
    #[serde(with = "pairs")]
    pub(crate) lapses: BTreeMap<VmId, (Instant, bool)>,
    /// Those of them that could still be undone.
    #[serde(default, with = "pairs")]
    pub(crate) suspensions: BTreeMap<VmId, Suspension>,
}

impl Report {
    /// Whether nothing depends on the guard.
    pub fn is_idle(&self) -> bool {
        self.promises.is_empty()
            && self.lapses.values().all(|(_, is_acknowledged)| *is_acknowledged)
    }

    /// The VMs with a promise that no lease covers.
    pub fn unleased(&self, now: Instant) -> BTreeSet<VmId> {
        let runs = |grantor: &NodeId| self.leases.get(grantor).is_some_and(|end| now < *end);
        self.promises.iter().filter(|it| !it.grantors().iter().any(runs)).map(|it| it.vm).collect()
    }

    /// When the VM's lease last lapsed in this boot.
    pub fn lapsed_at(&self, vm: VmId) -> Option<Instant> {
        self.lapses.get(&vm).map(|(at, _)| *at)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Watchdog {
    /// No guest depends on a lease.
    Off,
    /// Arm it, or feed it.
    Feed,
    /// A guest must stop. Arm it unless it is armed, and do not feed it.
    Starve,
}

/// Call [`Self::review`] often, and before each question.
#[derive(Debug, Clone, Hash)]
pub struct Holder {
    current: Promises,
    stored: Promises,
    memory: Memory,
    /// `None` until a daemon has spoken. It then makes no new promise.
    wishes: Option<Wishes>,
    wished_at: Instant,
}

impl Holder {
    /// After a boot, `memory` is empty.
    pub fn new(stored: Promises, memory: Memory) -> Self {
        Self {
            current: stored.clone(),
            stored,
            memory,
            wishes: None,
            wished_at: Instant::default(),
        }
    }

    pub fn memory(&self) -> &Memory {
        &self.memory
    }

    pub fn timing(&self) -> Timing {
        self.current.timing
    }

    pub fn standing(&self) -> impl Iterator<Item = &Promise> {
        self.current.standing()
    }

    /// What the driver is to make durable, and then to pass to [`Self::set_stored`].
    pub fn unstored(&self) -> Option<&Promises> {
        (self.current != self.stored).then_some(&self.current)
    }

    pub fn set_stored(&mut self, promises: Promises) {
        self.stored = promises;
    }

    fn renewed_at(&self, grantor: NodeId) -> Option<Instant> {
        self.memory.contacts.get(&grantor)?.renewed_at
    }

    fn has_lease(&self, at: Instant, promise: &Promise) -> bool {
        let runs = |it| self.renewed_at(it).is_some_and(|since| at < since + self.timing().lease);
        promise.grantors().into_iter().any(runs)
    }

    /// Whether it has granted one of the last few requests.
    fn answers(&self, grantor: NodeId) -> bool {
        self.memory.contacts.get(&grantor).is_some_and(|it| {
            it.renewed_at.is_some_and(|at| it.asked_at.since(at) < 2 * self.timing().interval())
        })
    }

    /// What the arbiter passes on counts only from a host that has the promise. Any other would never release it.
    fn silence(&self, now: Instant, grantor: NodeId, vm: VmId) -> Duration {
        self.memory.contacts.get(&grantor).map_or(Duration::ZERO, |it| {
            let passed_on = it.released.as_ref().filter(|_| !it.unacknowledged.contains(&vm));
            let heard_at = it.renewed_at.max(passed_on.map(|(at, _)| *at));
            now.since(heard_at.unwrap_or(it.first_asked_at))
        })
    }

    /// A new promise has a lease for at least so long.
    fn margin(&self) -> Duration {
        self.timing().lease / 2
    }

    fn note_lapses(&mut self, now: Instant) {
        let unleased = self.standing().filter(|it| !self.has_lease(now, it));
        let unleased = Vec::from_iter(unleased.copied());
        let vms = BTreeSet::from_iter(unleased.iter().map(|it| it.vm));
        let Memory { contacts, lapses } = &mut self.memory;
        lapses.iter_mut().for_each(|(vm, it)| it.is_over |= !vms.contains(vm));
        for Promise { vm, arbiter, .. } in unleased {
            let session = contacts.get(&arbiter).and_then(|it| Some((arbiter, it.session?)));
            let last = lapses.get(&vm);
            let going_on = last.filter(|it| !it.is_over).copied();
            let mut lapse = going_on.unwrap_or_else(|| Lapse::new(now, last, session));
            lapse.note_arbiter(arbiter);
            lapses.insert(vm, lapse);
        }
    }

    fn suspension(&self, now: Option<Instant>, lapse: &Lapse) -> Option<Suspension> {
        let start = lapse.start?;
        let contact = start.session.and_then(|(arbiter, _)| self.memory.contacts.get(&arbiter));
        let session = match contact.filter(|it| it.session == start.session.map(|(_, it)| it)) {
            None => SessionState::Ended,
            Some(it) => {
                let end = it.renewed_at.map(|at| at + self.timing().lease);
                let is_intact = lapse.is_over && now.is_some() && now < end;
                if is_intact { SessionState::Intact } else { SessionState::Unknown }
            }
        };
        Some(Suspension { follows: start.follows, session })
    }

    /// `guests`: the VMs that have a process on this host, or may be about to.
    pub fn wish(&mut self, now: Instant, wishes: Wishes, guests: &BTreeSet<VmId>) {
        self.note_lapses(now);
        let lapses = self.memory.lapses.iter().filter(|(vm, _)| !guests.contains(vm));
        for (vm, lapse) in Vec::from_iter(lapses.map(|(vm, it)| (*vm, *it))) {
            let session = self.suspension(Some(now), &lapse).map(|it| it.session);
            if wishes.seen.contains(&(vm, lapse.at)) {
                self.memory
                    .lapses
                    .insert(vm, Lapse { is_acknowledged: true, start: None, ..lapse });
            } else if wishes.outlasted.contains(&(vm, lapse.at))
                && session == Some(SessionState::Intact)
            {
                self.memory.lapses.remove(&vm);
                self.memory.lapses.extend(lapse.undone().map(|it| (vm, it)));
            }
        }
        let is_waived =
            |it: &&Promise| wishes.waived.contains(&(it.vm, it.taker)) && !self.has_lease(now, it);
        for promise in Vec::from_iter(self.standing().filter(is_waived).copied()) {
            self.current.version.number += 1;
            self.current.offered.remove(&promise);
            self.current.withdrawn.remove(&promise);
        }
        (self.wishes, self.wished_at) = (Some(wishes), now);
    }

    /// Notices lapses, and makes and withdraws promises. `watchdog`: its timeout, if the host has one that works.
    /// `guests` as for [`Self::wish`].
    pub fn review(&mut self, now: Instant, watchdog: Option<Duration>, guests: &BTreeSet<VmId>) {
        self.note_lapses(now);
        // A guard that was restarted may never hear from its daemon. A release must reach its guests all the same.
        let unchanged = self.wishes.is_none().then(|| self.unchanged_wishes());
        let is_in_use = !guests.is_empty() && watchdog == Some(self.timing().watchdog);
        let Some(wishes) = self.wishes.as_ref().or(unchanged.as_ref().filter(|_| is_in_use)) else {
            return;
        };
        let timing = Timing { lease: wishes.lease, watchdog: watchdog.unwrap_or_default() };
        let (is_timed, next) = (timing == self.timing(), self.current.version.number + 1);
        if !is_timed && self.standing().next().is_none() {
            (self.current.timing, self.current.timed_since) = (timing, next);
            self.current.version.number = next;
            return self.memory.contacts.clear();
        }
        // Another timing needs a moment without any promise.
        let wanted = wishes.promises.keys().filter(|_| is_timed && watchdog.is_some());
        let mut wanted =
            BTreeSet::from_iter(wanted.filter(|it| self.should_offer(now, it)).copied());
        // While one host could recover a VM, the others need their promises to stand in for it.
        let served = wanted.iter().filter(|it| !self.is_released(it)).map(|it| it.vm);
        let served = BTreeSet::from_iter(served);
        // A VM may have arrived just before the daemon stopped, or have opted out since.
        let is_outdated = now.since(self.wished_at) > timing.lease;
        wanted.retain(|it| !is_outdated || self.current.offered.contains(it));
        let is_own = |vm: &VmId| wishes.owned.contains(vm) || is_outdated && guests.contains(vm);
        wanted.retain(|it| served.contains(&it.vm) || !is_own(&it.vm));
        let Promises { version, offered, withdrawn, .. } = &mut self.current;
        if wanted != *offered {
            for Promise { vm, taker, .. } in wanted.difference(offered) {
                let contact = self.memory.contacts.get_mut(taker);
                contact.into_iter().for_each(|it| _ = it.unacknowledged.insert(*vm));
            }
            withdrawn.retain(|it, _| !wanted.contains(it));
            withdrawn.extend(offered.difference(&wanted).map(|it| (*it, next)));
            (version.number, *offered) = (next, wanted);
        }
    }

    fn unchanged_wishes(&self) -> Wishes {
        let promises = self.current.offered.iter().map(|it| (*it, Duration::MAX)).collect();
        Wishes { lease: self.timing().lease, promises, ..Wishes::default() }
    }

    /// A host that has yet to get a promise releases it for any passing obstacle, and would take that back a moment later.
    fn is_released(&self, promise: &Promise) -> bool {
        self.memory.contacts.get(&promise.taker).is_some_and(|it| {
            let is_new =
                self.current.offered.contains(promise) && it.unacknowledged.contains(&promise.vm);
            !is_new && it.released.as_ref().is_some_and(|(_, vms)| vms.contains(&promise.vm))
        })
    }

    fn should_offer(&self, now: Instant, promise: &Promise) -> bool {
        let (Promise { taker, arbiter, .. }, long) = (*promise, self.timing().lease * GONE_AFTER);
        if !self.current.offered.contains(promise) {
            return self.answers(taker)
                && self.answers(arbiter)
                && self.has_lease(now + self.margin(), promise);
        }
        let has_lost_arbiter =
            self.memory.contacts.get(&taker).is_some_and(|it| it.has_lost_arbiter);
        let is_silent = |grantor| self.silence(now, grantor, promise.vm) > long;
        !(is_silent(taker) || has_lost_arbiter && is_silent(arbiter))
    }

    /// The grantors to ask for a lease now. Earlier requests need not have ended.
    pub fn take_due(&mut self, now: Instant) -> Vec<NodeId> {
        let (wishes, timing) = (self.wishes.as_ref(), self.stored.timing);
        if timing.lease.is_zero() {
            return Vec::new();
        }
        let arbiters = self.standing().map(|it| it.arbiter).chain(wishes.and_then(|it| it.arbiter));
        let arbiters = BTreeSet::from_iter(arbiters);
        let takers = wishes.into_iter().flat_map(|it| it.takers.iter().copied());
        let takers = BTreeSet::from_iter(self.standing().map(|it| it.taker).chain(takers));
        let is_calm = arbiters.iter().all(|it| self.answers(*it));
        let is_due = |grantor: &NodeId| {
            let Some(contact) = self.memory.contacts.get(grantor) else { return true };
            let is_answered = contact.renewed_at == Some(contact.asked_at);
            let pause = match () {
                () if !is_answered => timing.interval(),
                () if contact.acknowledged != self.stored.version => Duration::ZERO,
                () if is_calm && !arbiters.contains(grantor) => timing.lease * CHECKED_EVERY,
                () => timing.interval(),
            };
            now > contact.asked_at && now.since(contact.asked_at) >= pause
        };
        let all = &arbiters | &takers;
        let due = Vec::from_iter(all.iter().copied().filter(is_due));
        self.memory.contacts.retain(|it, _| all.contains(it));
        for grantor in &due {
            let new = || Contact { first_asked_at: now, ..Contact::default() };
            self.memory.contacts.entry(*grantor).or_insert_with(new).asked_at = now;
        }
        due
    }

    /// What a request to this grantor stands for.
    pub fn list_for(&self, grantor: NodeId) -> List {
        let Promises { version, timing, offered, .. } = &self.stored;
        let promises = offered.iter().filter(|it| it.grantors().contains(&grantor));
        List { version: *version, bound: timing.bound(), promises: promises.copied().collect() }
    }

    /// A grantor has granted the request with this version, which was due at `asked_at`.
    pub fn granted(
        &mut self,
        now: Instant,
        from: NodeId,
        (version, asked_at): (Version, Instant),
        grant: Grant,
    ) {
        self.note_lapses(now);
        let contact = self.memory.contacts.get_mut(&from);
        let Some(contact) = contact.filter(|_| version.number >= self.current.timed_since) else {
            return;
        };
        if contact.renewed_at < Some(asked_at) {
            (contact.renewed_at, contact.acknowledged) = (Some(asked_at), version);
            (contact.has_lost_arbiter, contact.session) = (grant.has_lost_arbiter, grant.session);
        }
        if version == self.current.version {
            contact.unacknowledged.clear();
        }
        for (taker, release) in grant.releases {
            let at = asked_at.before(release.age);
            let is_older = |it: &&mut Contact| it.released.as_ref().is_none_or(|it| it.0 <= at);
            if let Some(contact) = self.memory.contacts.get_mut(&taker).filter(is_older) {
                contact.released = Some((at, release.vms));
            }
        }
        self.current.greeted.insert(from);
        let is_released =
            |it: &Promise, since: u64| it.grantors().contains(&from) && version.number >= since;
        self.current.withdrawn.retain(|it, since| !is_released(it, *since));
        self.note_lapses(now);
    }

    /// Whether a guest of the VM must be stopped, and none may start.
    pub fn must_stop(&self, vm: VmId) -> bool {
        self.memory.lapses.get(&vm).is_some_and(|it| !it.is_over || !it.is_acknowledged)
    }

    /// Whether a guest of the VM may run only under the watchdog.
    pub fn is_watched(&self, vm: VmId) -> bool {
        self.must_stop(vm) || self.standing().any(|it| it.vm == vm)
    }

    /// `guests` as for [`Self::wish`].
    pub fn watchdog(&self, guests: &BTreeSet<VmId>) -> Watchdog {
        match () {
            () if guests.iter().any(|vm| self.must_stop(*vm)) => Watchdog::Starve,
            () if self.standing().any(|it| guests.contains(&it.vm)) => Watchdog::Feed,
            () => Watchdog::Off,
        }
    }

    /// `now` is `None` for a holder that was only read from the files of a guard.
    pub fn report(&self, now: Option<Instant>) -> Report {
        let Memory { contacts, lapses } = &self.memory;
        let lease = |(it, contact): (&NodeId, &Contact)| {
            Some((*it, contact.renewed_at? + self.timing().lease))
        };
        Report {
            holds_until: now.map(|now| now + self.margin()).unwrap_or_default(),
            promises: self.standing().copied().collect(),
            leases: contacts.iter().filter_map(lease).collect(),
            greeted: self.current.greeted.clone(),
            lapses: lapses.iter().map(|(vm, it)| (*vm, (it.at, it.is_acknowledged))).collect(),
            suspensions: lapses
                .iter()
                .filter_map(|(vm, it)| Some((*vm, self.suspension(now, it)?)))
                .collect(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{super::terms::Release, *};

    const LEASE: Duration = Duration::from_secs(30);
    const PROMISE: Promise = Promise { vm: VmId([1; 16]), taker: NodeId(1), arbiter: NodeId(2) };

    fn review(holder: &mut Holder, now: Instant) -> Version {
        holder.review(now, Some(LEASE / 3), &[PROMISE.vm].into());
        holder.set_stored(holder.current.clone());
        holder.take_due(now);
        holder.current.version
    }

    fn grant(holder: &mut Holder, now: Instant, from: NodeId, version: Version, vms: &[VmId]) {
        let release = Release { age: Duration::ZERO, vms: vms.iter().copied().collect() };
        let releases = [(PROMISE.taker, release)].into();
        let grant = Grant { has_lost_arbiter: false, session: None, releases };
        holder.granted(now, from, (version, now), grant);
    }

    #[test]
    fn a_release_ends_only_a_promise_that_its_host_has_acknowledged() {
        let mut holder = Holder::new(Promises::new(1), Memory::default());
        let wishes = Wishes {
            lease: LEASE,
            arbiter: Some(PROMISE.arbiter),
            takers: [PROMISE.taker].into(),
            promises: [(PROMISE, Duration::MAX)].into(),
            owned: [PROMISE.vm].into(),
            ..Wishes::default()
        };
        let at = |ms| Instant::default() + LEASE + Duration::from_millis(ms);
        holder.wish(at(0), wishes, &[PROMISE.vm].into());
        let first = review(&mut holder, at(0));
        for grantor in PROMISE.grantors() {
            grant(&mut holder, at(0), grantor, first, &[]);
        }
        let offer = review(&mut holder, at(1));
        assert!(holder.current.offered.contains(&PROMISE));

        grant(&mut holder, at(1), PROMISE.arbiter, offer, &[PROMISE.vm]);
        assert_eq!(review(&mut holder, at(2)), offer);

        grant(&mut holder, at(2), PROMISE.taker, offer, &[PROMISE.vm]);
        review(&mut holder, at(3));
        assert!(holder.current.offered.is_empty());
    }
}
