//! Decides where each VM may run: no permit, no start.
//!
//! A host that could take a VM has a *seat*. The host that may start it has the *permit*, which ends with its boot.
//! Each copy has a *generation*, which says whose disks are the newest. `protocol/spec/` defines and proves the rules.
//!
//! [`rules`] has the specification's actions, and is all that safety rests on. The other modules decide when to act.
//!
//! Invariants:
//! - *durable first*: no message or permission rests on a change that a power cut could undo. The exception is the
//!   commit of a live migration, which a durable offer covers;
//! - *gate first*: a permit is dropped only when the driver has closed the gate, and a seat is granted only when the
//!   libvirt hook would hold the VM after a boot.
//!
//! The component is idle until this host has converted the records of [`crate::compat::ownership`].

mod absences;
mod destination;
mod fences;
pub(crate) mod frame;
mod gossip;
mod guests;
mod leases;
pub(crate) mod ledger;
mod migrations;
pub(crate) mod notes;
mod polls;
pub(crate) mod probe;
pub(crate) mod record;
mod relay;
pub(crate) mod rules;
mod source;
mod starts;
mod stuck;
mod takeover;
#[cfg(test)]
mod tests;
pub mod trace;
mod views;

use alloc::{
    collections::{BTreeMap, BTreeSet},
    string::String,
    vec::Vec,
};
use core::{ops::Deref, time::Duration};

use self::{
    destination::Wish,
    guests::Guests,
    ledger::{Ledger, Stored},
    notes::{Note, Notes},
    polls::Asking,
    record::{Member, Number, Record},
    rules::Rules,
    source::{Offer, Pending},
    starts::Start,
    takeover::Attempt,
    trace::Step,
};
pub(crate) use self::{
    leases::Roles,
    migrations::{Leg, Stage},
};
use crate::{
    cluster::Cluster,
    effects::{Effects, Event},
    host::Host,
    ids::{Incarnation, MoveId, NodeId, VmId},
    inventory::Inventories,
    leases::{Messages, Own},
    local::Local,
    outbox::Outbox,
    owner_terms::{Facts, Order, Refusal},
    time::Instant,
    wire::DecodeError,
};

/// The first wire version with permits.
pub(crate) const FIRST_WIRE_VERSION: u8 = 15;
/// Longest time between two reviews of this host's VMs.
const REVIEW_EVERY: Duration = Duration::from_millis(500);
/// Time between two repetitions of a question or a request.
const REPEAT_EVERY: Duration = Duration::from_millis(450);

static NO_RECORD: Record = Record(BTreeMap::new());
static NO_NOTES: Notes = Notes(BTreeMap::new());

#[derive(Debug, Clone, Default, Hash)]
pub(crate) struct State {
    facts: Facts,
    ledger: Ledger,
    numbers: u64,
    /// The journal write that has the last change.
    written: u64,
    guests: Guests,
    legs: BTreeMap<VmId, Leg>,
    asking: BTreeMap<VmId, Asking>,
    attempts: BTreeMap<VmId, Attempt>,
    /// Why an operator's takeover has not ended a migration.
    refusals: BTreeMap<VmId, (MoveId, Refusal)>,
    starts: BTreeMap<VmId, Start>,
    /// The seats that this host has asked for.
    wishes: BTreeMap<VmId, Wish>,
    /// Other hosts' requests that wait for this one.
    pending: BTreeMap<(VmId, NodeId), Pending>,
    offers: BTreeMap<VmId, Offer>,
    /// The VMs whose permit this host leaves to a takeover, each with the time of the last question.
    yielding: BTreeMap<VmId, Instant>,
    lapses: BTreeMap<VmId, leases::Lapse>,
    /// The answers to the questions that the arbiter has last passed on.
    relayed_answers: Messages,
    /// Since when each VM that was recovered here has awaited its first boot.
    unbooted: BTreeMap<VmId, Instant>,
    /// The hosts that evidence excuses at the time of this review, for each takeover without an operator.
    excuses: BTreeMap<VmId, BTreeSet<NodeId>>,
    absences: absences::Absences,
    gossip: gossip::State,
    /// The last daemon of each host that has asked for a seat, or has announced its return.
    incarnations: BTreeMap<NodeId, Incarnation>,
    /// The conflicts for which an alarm was raised.
    alarmed: BTreeSet<VmId>,
    /// `None` if a review is due.
    reviewed_at: Option<Instant>,
    /// With [`Facts::is_traced`]: each step, and the journal write that it waits for.
    trace: Vec<(u64, VmId, Step)>,
}

/// [`State`] with the components that it reads.
pub(crate) struct Permits<'a, S = &'a State> {
    pub(crate) state: S,
    pub(crate) local: &'a Local,
    pub(crate) host: &'a Host,
    pub(crate) outbox: &'a Outbox,
    pub(crate) cluster: &'a Cluster,
    pub(crate) inventory: Inventories<'a>,
    pub(crate) leases: &'a Own,
}

impl State {
    /// Whether this host has converted its records, so that these rules apply.
    pub(crate) fn is_enabled(&self) -> bool {
        self.ledger.journal().is_some()
    }

    pub(crate) fn restore(&mut self, key: &[u8], value: &[u8]) -> Result<(), DecodeError> {
        self.ledger.restore(key, value)
    }

    pub(crate) fn facts(&self) -> &Facts {
        &self.facts
    }

    /// Whether they are about to apply.
    pub(crate) fn awaits_conversion(&self) -> bool {
        self.facts.converts && !self.is_enabled()
    }

    /// Returns whether they have changed.
    pub(crate) fn set_facts(&mut self, facts: Facts) -> bool {
        let has_changed = self.facts != facts;
        if has_changed {
            (self.facts, self.reviewed_at) = (facts, None);
            self.note_boot();
        }
        has_changed
    }

    pub(crate) fn set_excuses(&mut self, excuses: BTreeMap<VmId, BTreeSet<NodeId>>) {
        self.excuses = excuses;
    }

    pub(crate) fn review_soon(&mut self) {
        self.reviewed_at = None;
    }

    pub(crate) fn take_trace(&mut self) -> Vec<(u64, VmId, Step)> {
        core::mem::take(&mut self.trace)
    }
}

impl<S: Deref<Target = State>> Permits<'_, S> {
    pub(crate) fn is_enabled(&self) -> bool {
        self.state.is_enabled()
    }

    fn me(&self) -> Member {
        Member { host: self.local.me, journal: self.state.ledger.journal().unwrap_or_default() }
    }

    fn stored(&self, vm: VmId) -> Option<&Stored> {
        self.state.ledger.get(vm)
    }

    /// False for a VM of which this host knows nothing.
    fn is(&self, vm: VmId, question: impl FnOnce(&Rules) -> bool) -> bool {
        self.stored(vm).is_some_and(|it| question(&it.rules))
    }

    fn record(&self, vm: VmId) -> &Record {
        self.stored(vm).map_or(&NO_RECORD, |it| it.rules.record())
    }

    fn notes(&self, vm: VmId) -> &Notes {
        self.stored(vm).map_or(&NO_NOTES, |it| &it.notes)
    }

    fn own_note(&self, vm: VmId) -> Option<&Note> {
        self.notes(vm).of(self.me())
    }

    /// Whether this host knows which VMs it has.
    pub(crate) fn is_ready(&self) -> bool {
        self.state.guests.are_listed() && self.host.hypervisor_down().is_none()
    }

    pub(crate) fn is_durable(&self) -> bool {
        self.outbox.is_durable(self.state.written)
    }

    /// Whether no handover, poll or takeover is open here, and the last one is journalled.
    pub(crate) fn is_idle(&self) -> bool {
        let is_open = |(vm, stored): (VmId, &ledger::Stored)| {
            stored.rules.part() != rules::Part::None
                || stored.rules.poll().is_some()
                || self.is_taking_over(vm)
        };
        self.is_durable() && !self.state.ledger.iter().any(is_open)
    }

    /// Whether all that is known has been reviewed and journalled.
    fn is_settled(&self) -> bool {
        self.is_ready() && self.is_durable() && self.state.reviewed_at.is_some()
    }

    fn is_member(&self, host: NodeId) -> bool {
        self.local.directory.node(host).is_some()
    }

    pub(crate) fn others(&self) -> impl Iterator<Item = NodeId> {
        self.local.directory.nodes().map(|(host, _)| host).filter(|host| *host != self.local.me)
    }

    fn is_in_own_site(&self, host: NodeId) -> bool {
        self.local.directory.site_of(host) == Some(self.local.site)
    }

    pub(crate) fn is_removed(&self) -> bool {
        self.state.facts.is_removed
    }

    /// Whether the driver has reported what the gate holds, or has had the time to.
    pub(crate) fn knows_gate(&self) -> bool {
        !self.state.facts.gated.is_empty() || self.is_ready() && self.guarded().is_empty()
    }

    /// When a host was last reachable, or else when this daemon started.
    pub(crate) fn heard_at(&self, now: Instant, host: NodeId) -> Instant {
        let reported_at = self.cluster.data_age(now, host).map(|age| now.before(age));
        self.cluster.silent_since(host).max(reported_at.unwrap_or_default())
    }

    /// That of the last daemon of a host that was heard, or that has left a trace in a record.
    pub(crate) fn incarnation(&self, host: NodeId) -> Option<Incarnation> {
        let recorded = self.state.incarnations.get(&host).copied();
        self.cluster.newest_report(host).map(|it| it.incarnation).max(recorded)
    }

    pub(crate) fn is_up(&self, now: Instant, host: NodeId) -> bool {
        // Heartbeats come before a returning host's status, but rare ones time out long after it.
        let heard = self.cluster.membership().up_peer(now, host);
        let is_heard =
            heard.is_some_and(|it| now.since(it.heard_at) <= self.local.config.dead_after);
        (is_heard || self.cluster.is_up(now, host)) && self.is_member(host)
    }

    /// Whether a member will never answer again: its host was removed, or has another journal.
    fn is_gone(&self, vm: VmId, member: Member) -> bool {
        member != self.me()
            && (member.host == self.local.me
                || !self.is_member(member.host)
                || self.notes(vm).is_replaced(member))
    }

    pub(crate) fn host_name(&self, vm: VmId, host: NodeId) -> String {
        let note = self.notes(vm).0.get(&host);
        note.map_or_else(|| self.local.directory.name(host), |note| note.host.clone())
    }

    fn host_names(&self, vm: VmId, hosts: impl IntoIterator<Item = NodeId>) -> Vec<String> {
        let names = BTreeSet::from_iter(hosts.into_iter().map(|host| self.host_name(vm, host)));
        names.into_iter().collect()
    }

    /// The VMs for which this host may have something to do.
    fn own_vms(&self) -> BTreeSet<VmId> {
        let State { ledger, legs, guests, attempts, starts, wishes, pending, facts, .. } =
            &*self.state;
        let me = self.local.me;
        let named = ledger.iter().filter(|(_, it)| {
            facts.trusts_site_fencing
                || it.notes.0.contains_key(&me)
                || it.rules.record().0.keys().any(|member| member.host == me)
        });
        let open = legs.keys().chain(attempts.keys()).chain(starts.keys()).chain(wishes.keys());
        let all = named.map(|(vm, _)| vm).chain(open.copied()).chain(guests.vms());
        all.chain(pending.keys().map(|(vm, _)| *vm)).collect()
    }
}

impl Permits<'_, &mut State> {
    /// Begins to apply these rules, to the converted records of a release without them.
    pub(crate) fn begin(
        &mut self,
        journal: Incarnation,
        all: Vec<(VmId, Stored)>,
        fx: &mut Effects,
    ) {
        self.state.ledger.begin(journal, fx);
        for (vm, converted) in all {
            self.change(vm, fx, |stored| *stored = converted);
        }
        (self.state.written, self.state.reviewed_at) = (self.outbox.written() + 1, None);
    }

    /// Does whatever is due. Returns what must become of this host's migrations.
    pub(crate) fn tick(&mut self, now: Instant, fx: &mut Effects) -> Vec<(VmId, Order)> {
        let mut orders = Vec::new();
        let is_due = self.state.reviewed_at.is_none_or(|at| now.since(at) >= REVIEW_EVERY);
        if is_due && self.is_ready() {
            let vms = self.own_vms();
            for &vm in &vms {
                let is_leased = self.is_leased(now, vm);
                match is_leased {
                    true => self.review(now, vm, fx),
                    false => self.review_unleased(now, vm, fx),
                }
                let may_follow = is_leased || !self.record(vm).is_newest(self.me());
                orders.extend(self.order(vm).filter(|_| may_follow).map(|order| (vm, order)));
            }
            self.send_questions(now, fx);
            self.exchange_members(now, fx);
            self.raise_alarms(fx);
            self.state.reviewed_at = Some(now);
        }
        self.send_changes(now, fx);
        orders
    }

    fn review(&mut self, now: Instant, vm: VmId, fx: &mut Effects) {
        if self.has_unguarded_offer(vm) {
            return;
        }
        self.forget_closed_migration(vm, fx);
        self.follow_guest(now, vm, fx);
        self.advance_offer(now, vm, fx);
        self.advance_start(now, vm, fx);
        self.advance_reservation(now, vm, fx);
        self.advance_takeover(now, vm, fx);
        self.advance_poll(now, vm, fx);
        self.serve_requests(now, vm, fx);
        self.update_note(vm, fx);
        self.note_unbooted(now, vm);
        self.advance_seat(now, vm, fx);
    }

    /// Takes no action of the rules that makes this host busy or uses its permit. It still ends an interrupted recovery,
    /// and its part in a VM that has gone on elsewhere, since its lease may never return.
    fn review_unleased(&mut self, now: Instant, vm: VmId, fx: &mut Effects) {
        self.review_suspension(now, vm, fx);
        self.advance_start(now, vm, fx);
        self.await_lease(now, vm, fx);
        self.advance_recovery(vm, fx);
        self.update_note(vm, fx);
        if !self.record(vm).is_newest(self.me()) && !self.is(vm, |it| it.is_busy(false)) {
            self.forget_closed_migration(vm, fx);
            self.follow_commit(now, vm, fx);
            self.close_unneeded_seat(vm, fx);
        }
    }

    /// Above all numbers that this host has used for the VM, even if its clock was set back.
    fn number(&mut self, vm: VmId) -> Number {
        self.state.numbers += 1;
        let own = self.record(vm).entry(self.me());
        let revision =
            self.notes(vm).0.get(&self.local.me).map(|it| it.revision).unwrap_or_default();
        let Number(incarnation, count) = own.seat.max(own.number()).max(revision);
        Number(self.local.incarnation, self.state.numbers)
            .max(Number(incarnation, count.saturating_add(self.state.numbers)))
    }

    /// Takes actions of the rules, and journals what they have changed.
    fn act<T>(&mut self, vm: VmId, fx: &mut Effects, actions: impl FnOnce(&mut Rules) -> T) -> T {
        self.edit(vm, false, fx, |stored| actions(&mut stored.rules))
    }

    /// Journals a change of anything that is stored.
    fn change<T>(
        &mut self,
        vm: VmId,
        fx: &mut Effects,
        change: impl FnOnce(&mut Stored) -> T,
    ) -> T {
        self.edit(vm, true, fx, change)
    }

    fn edit<T>(
        &mut self,
        vm: VmId,
        is_changed: bool,
        fx: &mut Effects,
        edit: impl FnOnce(&mut Stored) -> T,
    ) -> T {
        let (me, boot) = (self.me(), State::boot_of(self.state.facts.boot, &self.state.lapses, vm));
        let stored = self.state.ledger.entry(vm, me, boot);
        let (before, recoveries) = (stored.rules.own(), stored.notes.recoveries().count());
        let result = edit(stored);
        let steps = stored.rules.take_steps();
        stored.handover.take_if(|_| stored.rules.part() == rules::Part::None);
        let is_displaced = |fate| fate >= Some(record::Fate::Displaced);
        stored.is_displaced |=
            is_displaced(stored.rules.own().fate()) && !is_displaced(before.fate());
        if is_changed && stored.notes.recoveries().count() + recoveries > 0 {
            fx.emit(Event::Recovered);
        }
        if is_changed || steps.iter().any(Step::is_durable) {
            self.state.ledger.save(vm, fx);
            (self.state.written, self.state.reviewed_at) = (self.outbox.written() + 1, None);
        }
        if steps.iter().any(gossip::is_news) {
            self.state.gossip.mark_unsent(vm);
        }
        if self.state.facts.is_traced {
            let write = self.state.written;
            self.state.trace.extend(steps.into_iter().map(|step| (write, vm, step)));
        }
        result
    }

    /// Changes this host's note, if that is a change.
    fn write_note(&mut self, vm: VmId, fx: &mut Effects, change: impl FnOnce(&mut Note)) {
        let me = self.me();
        let known = self.own_note(vm);
        let mut note = known.cloned().unwrap_or_else(|| Note {
            journal: me.journal,
            host: self.local.directory.name(me.host),
            // Reports need them, also after the loss of a journal.
            recoveries: self
                .notes(vm)
                .0
                .get(&me.host)
                .map(|it| it.recoveries.clone())
                .unwrap_or_default(),
            ..Note::default()
        });
        change(&mut note);
        if known != Some(&note) {
            note.revision = self.number(vm);
            self.change(vm, fx, |stored| stored.notes.0.insert(me.host, note));
            self.state.gossip.mark_unsent(vm);
        }
    }
}
