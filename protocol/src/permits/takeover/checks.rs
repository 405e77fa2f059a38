//! Which hosts a takeover excuses, and what forbids it.

use alloc::collections::BTreeSet;
use core::ops::Deref;

use super::{Takeover, Terms};
use crate::{
    ids::{NodeId, VmId},
    owner_terms::{RecoveryOrder, Refusal},
    permits::{Permits, State, frame::Objection, record::Member, rules::Rules},
    time::Instant,
};

impl<S: Deref<Target = State>> Permits<'_, S> {
    fn is_silent(&self, now: Instant, host: NodeId) -> bool {
        !self.is_up(now, host) || self.inventory.is_unavailable(now, host)
    }

    pub(super) fn silent(&self, now: Instant) -> BTreeSet<NodeId> {
        self.others().filter(|host| self.is_silent(now, *host)).collect()
    }

    /// A host that is reachable is asked, whatever the operator has said of it. One that has switched off is not.
    pub(super) fn excused(&self, now: Instant, vm: VmId, terms: &Terms) -> BTreeSet<NodeId> {
        let is_proved = |host| self.state.excuses.get(&vm).is_some_and(|it| it.contains(&host));
        let is_excused = |host: &NodeId| {
            terms.lost.contains(host) && !self.is_up(now, *host)
                || terms.without.contains(host) && self.is_silent(now, *host)
        };
        let is_confirmed =
            |it: &NodeId| is_excused(it) && (!terms.needs_evidence || is_proved(*it));
        self.others().filter(|it| is_confirmed(it) || self.is_absent(now, *it)).collect()
    }

    /// The VMs whose takeovers need evidence.
    pub(crate) fn unattended(&self) -> impl Iterator<Item = VmId> {
        let vms = self.state.attempts.keys().copied();
        vms.filter(|vm| self.polling(*vm).is_some_and(|it| it.terms.needs_evidence))
    }

    /// The hosts that such a takeover excuses, and that another host still reaches.
    pub(crate) fn reached(&self) -> impl Iterator<Item = NodeId> {
        let polls = self.unattended().filter_map(|vm| self.state.asking.get(&vm));
        polls.flat_map(|it| it.objections.values()).filter_map(|it| match it {
            Objection::Reaches(host) => Some(*host),
            _ => None,
        })
    }

    /// The hosts that an operator has confirmed not to recover the VM, while the takeover here needs that.
    pub(crate) fn waived(&self, now: Instant, vm: VmId) -> BTreeSet<NodeId> {
        let ordered = self.polling(vm).filter(|it| !it.is_automatic && !it.terms.needs_evidence);
        let Some(Takeover { terms, .. }) = ordered else { return BTreeSet::new() };
        let takers = self.leases.report().promises.iter().map(|it| it.taker);
        self.excused(now, vm, terms)
            .into_iter()
            .chain(takers.filter(|it| !self.is_member(*it)))
            .collect()
    }

    /// The members with a seat that take part in a takeover.
    pub(super) fn witnesses(
        &self,
        vm: VmId,
        excused: &BTreeSet<NodeId>,
    ) -> impl Iterator<Item = Member> {
        self.record(vm)
            .seated()
            .filter(move |it| !excused.contains(&it.host) && !self.is_gone(vm, *it))
    }

    /// A host that could start the VM after a boot, and would hear of a takeover from nobody.
    fn uninformed(
        &self,
        vm: VmId,
        excused: &BTreeSet<NodeId>,
        taker: Option<Member>,
    ) -> Option<NodeId> {
        let is_absent = |host: &NodeId| excused.contains(host) || !self.is_member(*host);
        let seated = self.record(vm).seated().map(|it| it.host);
        let has_witness =
            !self.state.facts.is_removed && self.witnesses(vm, excused).next().is_some();
        let unheard =
            seated.chain(excused.iter().copied()).find(is_absent).filter(|_| !has_witness);
        let starts_nothing = self.has_permit(vm) && self.runs(vm);
        let is_safe = starts_nothing || self.is_promised(vm, taker);
        unheard.or(self.unconverted(vm).find(is_absent).filter(|_| !is_safe))
    }

    /// Whether release 0.2.0 asks the taker after a boot. It promises that only to a standby that the owner has
    /// accepted, and the promise lasts until that standby's recovery has booted. Without a `taker`, any host may be one.
    fn is_promised(&self, vm: VmId, taker: Option<Member>) -> bool {
        let record = self.record(vm);
        let is_promised = |it: Member| {
            self.notes(vm).of(it).is_some_and(|note| match record.is_newest(it) {
                true => record.sole_newest() == Some(it) && (note.awaits_boot || note.is_abandoned),
                false => note.is_standby,
            })
        };
        match taker {
            Some(taker) => is_promised(taker) && self.is(vm, Rules::has_ordinary_seat),
            None => record.seated().any(is_promised),
        }
    }

    /// The hosts with a seat that may still follow release 0.2.0.
    fn unconverted(&self, vm: VmId) -> impl Iterator<Item = NodeId> {
        let released = self.record(vm).seated().filter(|it| it.is_released());
        released
            .map(|it| it.host)
            .filter(|it| !self.state.ledger.has_acknowledged(*it, self.local.me))
    }

    /// A host that is heard is not lost, and may take the VM by the rules of its own release.
    pub(super) fn check_compatible(&self, vm: VmId) -> Result<(), Refusal> {
        let host = self.others().find(|it| self.state.facts.incompatible.contains(it));
        host.map_or(Ok(()), |host| Err(Refusal::Incompatible(self.host_name(vm, host))))
    }

    /// What forbids a takeover by any host, as far as this one knows. `taker`'s own copy does not.
    pub(super) fn check(
        &self,
        now: Instant,
        vm: VmId,
        terms: &Terms,
        taker: Option<Member>,
    ) -> Result<(), Refusal> {
        // A removed host has nobody to ask, and the VM may have gone on to any member.
        if self.state.facts.is_removed && !terms.runs_nowhere {
            return Err(Refusal::Removed);
        }
        if terms.needs_evidence && self.leases.settings().active(vm).is_none() {
            return Err(Refusal::NotReady);
        }
        self.check_compatible(vm)?;
        let (excused, name) = (self.excused(now, vm, terms), |host| self.host_name(vm, host));
        for host in self.holders(vm).filter(|it| Some(*it) != taker).map(|it| it.host) {
            match (terms.lost.contains(&host), excused.contains(&host) || !self.is_member(host)) {
                (true, true) => {}
                (true, false) => return Err(Refusal::Alive(name(host))),
                (false, _) => return Err(Refusal::Elsewhere(name(host))),
            }
        }
        let silent =
            self.others().filter(|host| !excused.contains(host) && !self.is_up(now, *host));
        let silent = self.host_names(vm, silent);
        if !silent.is_empty() {
            return Err(Refusal::Silent(silent));
        }
        match self.uninformed(vm, &excused, taker).filter(|_| !terms.is_not_held) {
            Some(host) => Err(Refusal::NotHeld(name(host))),
            None => Ok(()),
        }
    }

    pub(crate) fn check_recovery(
        &self,
        now: Instant,
        order: &RecoveryOrder,
    ) -> Result<(), Refusal> {
        self.check(now, order.vm, &Terms::of(order), None)
    }

    /// What forbids stopping the instance on a reachable `host` for a recovery, or would forbid that recovery afterwards.
    pub(crate) fn check_replacement(
        &self,
        now: Instant,
        order: &RecoveryOrder,
        host: NodeId,
    ) -> Result<(), Refusal> {
        self.check_compatible(order.vm)?;
        let (vm, excused) = (order.vm, self.excused(now, order.vm, &Terms::of(order)));
        let name = |host| self.host_name(vm, host);
        let silent = self
            .others()
            .filter(|it| !self.is_up(now, *it) && (*it == host || !excused.contains(it)));
        let silent = self.host_names(vm, silent);
        let mut holders = self.holders(vm).map(|it| it.host).chain(self.running_on(now, vm));
        let refusals = [
            self.state.facts.is_removed.then_some(Refusal::Removed),
            (!self.is_ready()).then_some(Refusal::NotReady),
            (!silent.is_empty()).then_some(Refusal::Silent(silent)),
            holders.find(|it| *it != host).map(|it| Refusal::Elsewhere(name(it))),
            self.is_taking_over(vm).then(|| Refusal::Recovering(name(self.local.me))),
            self.state.legs.get(&vm).map(|_| Refusal::Migrating(name(self.local.me))),
        ];
        refusals.into_iter().flatten().next().map_or(Ok(()), Err)
    }

    pub(in crate::permits) fn refusal(
        &self,
        vm: VmId,
        from: NodeId,
        objection: Objection,
    ) -> Refusal {
        let name = |host| self.host_name(vm, host);
        match objection {
            Objection::Holds => Refusal::Elsewhere(name(from)),
            Objection::Migrating => Refusal::Migrating(name(from)),
            Objection::TakingOver => Refusal::Recovering(name(from)),
            Objection::Reaches(host) => Refusal::Alive(name(host)),
            Objection::NotYet => Refusal::Silent([name(from)].into()),
            Objection::Unacknowledged(host) => Refusal::Unacknowledged(name(host)),
        }
    }
}
