//! Receives all messages, and spreads records and member lists.
//!
//! Replication partners compare digests, and a change goes straight to the hosts with a seat. Neither proves that a
//! record is current; only a [poll](super::polls) does.

use alloc::{
    collections::{BTreeMap, BTreeSet},
    vec::Vec,
};
use core::{mem, ops::Deref, time::Duration};

use super::{
    Permits,
    frame::{self, Author, Frame, Shared},
    ledger::{BUCKETS, Stored, bucket},
    record::Member,
    trace::{Action, Step},
};
use crate::{
    effects::Effects,
    ids::{NodeId, VmId, mixed},
    output::Output,
    time::Instant,
    wire::DecodeError,
};

/// Intervals at which a partner gets a changed and an unchanged summary.
const OFFER_CHANGED_EVERY: Duration = Duration::from_secs(1);
const OFFER_EVERY: Duration = Duration::from_secs(5);
const MEMBERS_EVERY: Duration = Duration::from_secs(1);
/// Most hosts that are asked for their member lists in that time.
const MEMBERS_AT_ONCE: usize = 8;
/// Most messages of records that one comparison causes. The next comparison continues.
const PAGES_PER_COMPARISON: usize = 2;

#[derive(Debug, Clone, Default, Hash)]
pub(super) struct State {
    /// Records that this host has changed and not sent yet.
    unsent: BTreeSet<VmId>,
    /// The summary that each replication partner was last sent, and when.
    offered: BTreeMap<NodeId, (u64, Instant)>,
    /// When hosts were last asked for their member lists.
    asked_at: Option<Instant>,
}

impl State {
    pub(super) fn mark_unsent(&mut self, vm: VmId) {
        self.unsent.insert(vm);
    }
}

/// Whether a step has added something of this host's own to the record.
pub(super) fn is_news(step: &Step) -> bool {
    use Action::{Admit, Adopt, Enrol, Evict, Leave, Offer, Take, TakeOver};
    matches!(
        step.action,
        Enrol(..) | Leave | Evict(_) | TakeOver | Offer(..) | Take(_) | Admit | Adopt
    )
}

pub(super) fn send(to: NodeId, frame: &Frame, fx: &mut Effects) {
    fx.out_after_durable(Output::Send { to, bytes: frame::encode(frame) });
}

pub(super) fn send_records(to: NodeId, all: Vec<Shared>, wants_answer: bool, fx: &mut Effects) {
    frame::pages(all).for_each(|all| send(to, &Frame::Records { all, wants_answer }, fx));
}

impl<S: Deref<Target = super::State>> Permits<'_, S> {
    pub(super) fn author(&self) -> Author {
        let members = self.local.directory.nodes().map(|(host, _)| host).collect();
        Author { journal: self.me().journal, members }
    }

    /// Whether this host has just converted, and its gate does not hold its VMs yet. It must not name its members
    /// meanwhile: the others take that as a promise that it starts nothing unasked after a boot.
    pub(super) fn awaits_first_gate(&self) -> bool {
        let is_unheld = |(vm, it): (VmId, &Stored)| {
            it.rules.record().is_newest(self.me()) && !self.state.facts.gated.contains(&vm)
        };
        !self.state.ledger.knows_any_members() && self.state.ledger.iter().any(is_unheld)
    }

    pub(super) fn shared(&self, vm: VmId) -> Shared {
        self.stored(vm).map_or_else(|| Shared::empty(vm), |it| it.shared(vm))
    }

    /// Whether this host knows every member that the author of a message knows.
    pub(super) fn knows_members_of(&self, author: &Author) -> bool {
        author.members.iter().all(|host| self.is_member(*host))
    }

    /// Whether a host that could take the VM over prevents a handover to `to`, because it has not acknowledged `to`.
    pub(crate) fn awaits_acknowledgement(&self, vm: VmId, to: NodeId) -> bool {
        self.is_enabled() && self.unaware_of(vm, to, false).is_some()
    }

    /// A host that could take the VM over without knowing that it has to ask `newcomer`. For a lent seat, and after a
    /// takeover, that may be one whose seat this host does not know.
    pub(super) fn unaware_of(&self, vm: VmId, newcomer: NodeId, is_lent: bool) -> Option<NodeId> {
        let record = self.record(vm);
        let asks_all = is_lent || record.has_takeover();
        let mut hosts =
            self.others().filter(|host| asks_all || record.seated().any(|it| it.host == *host));
        hosts.find(|host| !self.state.ledger.has_acknowledged(*host, newcomer))
    }
}

impl Permits<'_, &mut super::State> {
    pub(crate) fn receive(
        &mut self,
        now: Instant,
        from: NodeId,
        bytes: &[u8],
        fx: &mut Effects,
    ) -> Result<(), DecodeError> {
        let member = |author: &Author| Member { host: from, journal: author.journal };
        match frame::decode(bytes)? {
            _ if !self.is_enabled() || self.awaits_first_gate() => {}
            Frame::Summary(theirs) if theirs == self.state.ledger.summary() => {}
            Frame::Summary(_) => send(from, &Frame::Buckets(self.state.ledger.buckets()), fx),
            Frame::Buckets(theirs) => self.compare(now, from, &theirs, fx),
            Frame::Records { all, wants_answer } => {
                all.iter().for_each(|shared| self.merge(from, shared, fx));
                let answers = all.iter().filter(|_| wants_answer).map(|it| self.shared(it.vm));
                send_records(from, answers.collect(), false, fx);
            }
            Frame::Members { author, wants_answer } => {
                self.note_members(from, &author, fx);
                if wants_answer {
                    send(from, &Frame::Members { author: self.author(), wants_answer: false }, fx);
                }
            }
            Frame::Questions(all) => {
                self.answer(now, from, all, fx).iter().for_each(|frame| send(from, frame, fx));
            }
            Frame::Answers(author, all) => self.take_answers(from, &author, all, fx),
            Frame::Request(author, request) => {
                self.note_members(from, &author, fx);
                self.take_request(now, member(&author), request, fx);
            }
            Frame::Reply(author, reply) => {
                self.note_members(from, &author, fx);
                self.take_reply(from, &author, &reply, fx);
            }
            Frame::Commit(vm, seat) => self.take_commit(from, vm, seat),
        }
        Ok(())
    }

    pub(super) fn merge(&mut self, from: NodeId, shared: &Shared, fx: &mut Effects) {
        let vm = shared.vm;
        // A VM without a generation is only the business of the hosts that ask for a seat.
        if shared.record.0.is_empty() && shared.notes.0.is_empty() {
            return;
        }
        self.act(vm, fx, |rules| rules.merge(from, &shared.record));
        for (member, entry) in &shared.record.0 {
            let known = self.state.incarnations.entry(member.host).or_default();
            *known = entry.seat.0.max(*known);
        }
        if self.notes(vm) != &shared.notes {
            let mut notes = self.notes(vm).clone();
            if notes.merge(&shared.notes) {
                self.change(vm, fx, |stored| stored.notes = notes);
            }
        }
        self.note_departure_known(from, shared);
    }

    fn note_members(&mut self, from: NodeId, author: &Author, fx: &mut Effects) {
        if self.state.ledger.set_members(from, &author.members, fx) {
            (self.state.written, self.state.reviewed_at) = (self.outbox.written() + 1, None);
        }
    }

    /// Learns ahead of a disaster whether the other hosts know all members.
    pub(super) fn exchange_members(&mut self, now: Instant, fx: &mut Effects) {
        let is_early = self.state.gossip.asked_at.is_some_and(|at| now.since(at) < MEMBERS_EVERY);
        if is_early || self.awaits_first_gate() {
            return;
        }
        self.state.gossip.asked_at = Some(now);
        let is_behind = |host| {
            self.local
                .directory
                .nodes()
                .any(|(it, _)| !self.state.ledger.has_acknowledged(host, it))
        };
        let hosts = self.others().filter(|host| self.is_up(now, *host) && is_behind(*host));
        for host in hosts.take(MEMBERS_AT_ONCE) {
            send(host, &Frame::Members { author: self.author(), wants_answer: true }, fx);
        }
    }

    pub(super) fn send_changes(&mut self, now: Instant, fx: &mut Effects) {
        let mut changes = BTreeMap::<NodeId, Vec<Shared>>::new();
        for vm in mem::take(&mut self.state.gossip.unsent) {
            let hosts = BTreeSet::from_iter(self.record(vm).seated().map(|it| it.host));
            for host in hosts.into_iter().filter(|it| *it != self.local.me && self.is_up(now, *it))
            {
                changes.entry(host).or_default().push(self.shared(vm));
            }
        }
        changes.into_iter().for_each(|(host, all)| send_records(host, all, false, fx));
    }

    /// Call this for each batch from a replication partner.
    pub(crate) fn offer_summary(&mut self, now: Instant, to: NodeId, fx: &mut Effects) {
        let summary = self.state.ledger.summary();
        let is_due = self.state.gossip.offered.get(&to).is_none_or(|(sent, at)| {
            now.since(*at) >= if *sent == summary { OFFER_EVERY } else { OFFER_CHANGED_EVERY }
        });
        if is_due
            && self.is_enabled()
            && self.cluster.wire_version(to) >= Some(super::FIRST_WIRE_VERSION)
        {
            self.state.gossip.offered.insert(to, (summary, now));
            send(to, &Frame::Summary(summary), fx);
        }
    }

    fn compare(&self, now: Instant, with: NodeId, theirs: &[u64], fx: &mut Effects) {
        let own = self.state.ledger.buckets();
        let differs = |vm: VmId| own.get(bucket(vm)) != theirs.get(bucket(vm));
        let all = self
            .state
            .ledger
            .iter()
            .filter(|(vm, it)| differs(*vm) && it.rules.record().has_generation());
        let mut all = Vec::from_iter(all);
        // Each comparison starts elsewhere, since a bucket may differ only in what the partner has.
        let start = (mixed(now.0, with.0) % BUCKETS as u64) as usize;
        all.sort_by_key(|(vm, _)| (bucket(*vm) + start) % BUCKETS);
        let pages = frame::pages(all.into_iter().map(|(vm, stored)| stored.shared(vm)));
        for all in pages.take(PAGES_PER_COMPARISON) {
            send(with, &Frame::Records { all, wants_answer: false }, fx);
        }
    }
}
