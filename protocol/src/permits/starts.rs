//! Gets the permit for a start that something else has begun on this host, while the libvirt hook waits.
//!
//! | The VM's owner | What happens |
//! |---|---|
//! | Migrates the guest here with libvirt | A handover, in which this host admits the guest |
//! | Has it stopped, and is in this site | A handover, if the disks here are current |
//! | Is unreachable, and is in this site | A takeover, if the site's manager is trusted to fence it |

use core::{ops::Deref, time::Duration};

use super::{
    Permits, REPEAT_EVERY, State,
    frame::{Objection, Purpose},
    rules::{Part, Rules},
    source::BEGINS_WITHIN,
};
use crate::{
    effects::Effects,
    ids::{NodeId, VmId},
    output::Output,
    owner_terms::{Progress, Refusal, StartKind},
    time::Instant,
    vm::Copy,
};

/// How long the libvirt hook may be kept waiting.
const DECIDED_WITHIN: Duration = Duration::from_secs(20);

#[derive(Debug, Clone, Hash)]
pub(super) struct Start {
    kind: StartKind,
    owner: NodeId,
    since: Instant,
    /// Whether the driver has compared the disks here with the owner's.
    has_current_disks: bool,
    /// Since when the guest may come, and when the hypervisor was last asked whether it does.
    admitted: Option<(Instant, Instant)>,
    is_failover: bool,
    refusal: Option<Refusal>,
}

impl<S: Deref<Target = State>> Permits<'_, S> {
    pub(super) fn wanted_start(&self, vm: VmId) -> Option<(NodeId, Purpose)> {
        let start =
            self.state.starts.get(&vm).filter(|it| it.refusal.is_none() && !it.is_failover)?;
        Some((
            start.owner,
            if start.kind == StartKind::Incoming { Purpose::Incoming } else { Purpose::ColdStart },
        ))
    }

    /// Whether an administrator or a manager is bringing the VM here, although the hypervisor may not list it yet.
    pub(crate) fn is_starting(&self, vm: VmId) -> bool {
        let handover = self.stored(vm).and_then(|it| it.handover);
        self.wanted_start(vm).is_some()
            || handover.is_some_and(|it| it.purpose == Purpose::Incoming)
    }

    pub(crate) fn awaits_guest(&self) -> bool {
        self.state.starts.values().any(|it| it.kind == StartKind::Incoming && it.refusal.is_none())
    }

    pub(super) fn has_current_disks(&self, vm: VmId) -> bool {
        self.state.starts.get(&vm).is_some_and(|it| it.has_current_disks)
    }

    /// Whether the guest may be let in, or started.
    fn may_proceed(&self, vm: VmId, kind: StartKind) -> bool {
        match kind {
            _ if !self.record(vm).has_generation() => !self.is_exposed(vm),
            StartKind::Incoming => {
                self.is(vm, |it| {
                    matches!(it.part(), Part::Reserved { is_admitted: true, migration: None, .. })
                }) && self.state.wishes.get(&vm).is_some_and(|it| it.is_released)
            }
            StartKind::Cold => self.fence(vm).is_none(),
        }
    }

    pub(crate) fn start_progress(&self, vm: VmId, kind: StartKind) -> Progress {
        let start = self.state.starts.get(&vm).filter(|it| it.kind == kind);
        if self.may_proceed(vm, kind) {
            return if self.is_durable() { Progress::Owned } else { Progress::Waiting };
        }
        let Some(start) = start else { return Progress::Refused(Refusal::NotReady) };
        let is_frozen =
            start.is_failover || self.state.wishes.get(&vm).is_some_and(|it| it.is_released);
        match &start.refusal {
            Some(why) => Progress::Refused(why.clone()),
            None if kind == StartKind::Cold && is_frozen && !start.has_current_disks => {
                Progress::CompareDisks(self.host_name(vm, start.owner))
            }
            None => Progress::Waiting,
        }
    }
}

impl Permits<'_, &mut State> {
    /// See [`crate::Node::request_start`].
    pub(crate) fn request_start(
        &mut self,
        now: Instant,
        vm: VmId,
        kind: StartKind,
    ) -> Result<(), Refusal> {
        if !self.is_ready() || self.host.journal_fault_text().is_some() {
            return Err(Refusal::NotReady);
        }
        let name = |host| self.host_name(vm, host);
        if let Some(leg) = self.state.legs.get(&vm).filter(|_| kind == StartKind::Incoming) {
            return Err(Refusal::Migrating(name(leg.peer)));
        }
        if self.may_proceed(vm, kind)
            && self.state.starts.get(&vm).is_none_or(|it| it.admitted.is_none())
        {
            return Ok(());
        }
        let handover = self.stored(vm).and_then(|it| it.handover).map(|it| it.peer);
        if let Some(peer) = self.state.legs.get(&vm).map(|leg| leg.peer).or(handover) {
            return Err(Refusal::Migrating(name(peer)));
        }
        if self.is_taking_over(vm) {
            return Err(Refusal::Recovering(name(self.local.me)));
        }
        // The gate's own refusal says more in these cases.
        let owner =
            self.record(vm).sole_newest().filter(|it| !self.is_gone(vm, *it) && *it != self.me());
        let owner = owner.ok_or(Refusal::Fenced)?.host;
        let is_failover = !self.is_up(now, owner);
        match kind {
            StartKind::Cold if !self.is_in_own_site(owner) => return Err(Refusal::Fenced),
            StartKind::Cold if self.state.facts.trusts_site_fencing => {}
            _ if is_failover => return Err(Refusal::Silent([name(owner)].into())),
            _ => {}
        }
        let start = Start {
            kind,
            owner,
            since: now,
            has_current_disks: false,
            admitted: None,
            is_failover,
            refusal: None,
        };
        self.state.starts.insert(vm, start);
        self.state.reviewed_at = None;
        Ok(())
    }

    /// See [`crate::Node::comparing_disks`].
    pub(crate) fn comparing_disks(&mut self, now: Instant, vm: VmId) -> bool {
        let is_wanted =
            matches!(self.start_progress(vm, StartKind::Cold), Progress::CompareDisks(_));
        if let Some(start) = self.state.starts.get_mut(&vm).filter(|_| is_wanted) {
            start.since = now;
        }
        is_wanted
    }

    /// The owner may run the VM again, so a comparison of the disks that has begun is void.
    pub(super) fn note_reservation_ended(&mut self, vm: VmId) {
        let wish = self.state.wishes.get(&vm);
        let owner = wish.filter(|it| it.purpose == Purpose::ColdStart && it.is_released);
        if let Some(owner) = owner.map(|it| self.host_name(vm, it.to))
            && let Some(start) = self.state.starts.get_mut(&vm)
        {
            start.refusal.get_or_insert(Refusal::Silent([owner].into()));
        }
    }

    /// The driver has compared the disks here with the owner's.
    pub(crate) fn disks_compared(&mut self, now: Instant, vm: VmId, are_current: bool) {
        let Progress::CompareDisks(owner) = self.start_progress(vm, StartKind::Cold) else {
            return;
        };
        let is_failover = self.state.starts.get(&vm).is_some_and(|it| it.is_failover);
        let refusal = match are_current {
            false => Some(Refusal::Outdated(owner)),
            true => is_failover.then(|| self.fail_over(now, vm).err()).flatten(),
        };
        if let Some(start) = self.state.starts.get_mut(&vm) {
            (start.has_current_disks, start.refusal, start.since) = (are_current, refusal, now);
        }
        self.state.reviewed_at = None;
    }

    /// The hypervisor has said what it has of a VM.
    pub(super) fn note_incoming(&mut self, now: Instant, vm: VmId, copy: Copy) {
        let admitted = self.state.starts.get(&vm).and_then(|it| it.admitted);
        let has_guest = copy.is_live() || copy == Copy::Incoming;
        if !has_guest && admitted.is_some_and(|(since, _)| now.since(since) >= BEGINS_WITHIN) {
            self.state.starts.remove(&vm);
            self.state.reviewed_at = None;
        }
    }

    pub(super) fn advance_start(&mut self, now: Instant, vm: VmId, fx: &mut Effects) {
        let handover =
            self.stored(vm).and_then(|it| it.handover.map(|handover| (handover, it.rules.part())));
        if let Some((handover, Part::Reserved { is_admitted: true, .. })) = handover
            && handover.purpose == Purpose::Incoming
            && !self.state.wishes.contains_key(&vm)
        {
            // An earlier daemon has let the guest in.
            let (kind, owner, admitted) =
                (StartKind::Incoming, handover.peer, Some((now, Instant::default())));
            let start = Start {
                kind,
                owner,
                since: now,
                has_current_disks: false,
                admitted,
                is_failover: false,
                refusal: None,
            };
            self.state.starts.entry(vm).or_insert(start);
        }
        let Some(mut start) = self.state.starts.get(&vm).cloned() else { return };
        let waited = now.since(start.since);
        if self.is(vm, Rules::has_permit) && self.is_durable()
            || start.admitted.is_none() && waited > DECIDED_WITHIN * 2
        {
            self.state.starts.remove(&vm);
            return;
        }
        if start.kind == StartKind::Incoming
            && start.refusal.is_none()
            && self.may_proceed(vm, start.kind)
        {
            start.admitted.get_or_insert((now, now));
        }
        let name = |host| self.host_name(vm, host);
        let objection = self.state.wishes.get(&vm).and_then(|it| it.objection);
        match &mut start.admitted {
            Some((_, looked_at)) if now.since(*looked_at) >= REPEAT_EVERY => {
                *looked_at = now;
                fx.out(Output::Look { vm });
            }
            Some(_) => {}
            None if start.refusal.is_some() => {}
            None if start.is_failover && start.has_current_disks => {
                if let Progress::Refused(why) = self.progress(vm) {
                    start.refusal = Some(why);
                }
            }
            None => {
                start.refusal = match objection {
                    // The owner's list may be a moment behind.
                    Some(Objection::Holds) if waited > DECIDED_WITHIN / 4 => {
                        Some(Refusal::Elsewhere(name(start.owner)))
                    }
                    _ if waited <= DECIDED_WITHIN => None,
                    Some(objection) => Some(self.refusal(vm, start.owner, objection)),
                    None => Some(Refusal::Silent([name(start.owner)].into())),
                };
            }
        }
        self.state.starts.insert(vm, start);
    }
}
