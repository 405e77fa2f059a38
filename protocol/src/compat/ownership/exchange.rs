//! Spreads the records, and asks single hosts for theirs.
//!
//! Replication partners compare digests. A change also goes straight to the hosts that could start the VM. Neither
//! proves that a record is current; only the answer to a *poll* does.

use alloc::{
    collections::{BTreeMap, BTreeSet},
    vec::Vec,
};
use core::{mem, ops::Deref, time::Duration};

use serde::Serialize;

use super::{
    Handover, Ownership, State,
    frame::{self, Answer, Frame, Presence, Question},
    ledger::{BUCKETS, bucket},
    record::{Record, Stamp},
};
use crate::{
    effects::Effects,
    ids::{MoveId, NodeId, VmId, mixed},
    output::Output,
    time::Instant,
    wire::DecodeError,
};

const ASK_EVERY: Duration = Duration::from_millis(450);
/// Intervals at which a partner gets a changed and an unchanged summary.
const OFFER_CHANGED_EVERY: Duration = Duration::from_secs(1);
const OFFER_EVERY: Duration = Duration::from_secs(5);
/// Most messages of records that one comparison causes. The next comparison continues.
const PAGES_PER_COMPARISON: usize = 2;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum Purpose {
    /// Has anybody taken the VM?
    Boot,
    /// Store this intent.
    Recovery(Stamp),
    /// Store the record before the VM comes.
    Handover(MoveId),
    /// Store that this host has a copy.
    Inform,
}

#[derive(Debug, Clone, Hash)]
pub(super) struct Poll {
    purpose: Purpose,
    /// Unique, so that an answer is newer than the poll.
    id: Stamp,
    answers: BTreeMap<NodeId, Presence>,
    asked_at: Option<Instant>,
}

fn send(to: NodeId, frame: &Frame, fx: &mut Effects) {
    fx.out_after_durable(Output::Send { to, bytes: frame::encode(frame) });
}

fn send_all<T: Serialize>(to: NodeId, items: Vec<T>, frame: fn(Vec<T>) -> Frame, fx: &mut Effects) {
    frame::pages(items).for_each(|page| send(to, &frame(page), fx));
}

impl<S: Deref<Target = State>> Ownership<'_, S> {
    pub(super) fn answer_of(&self, vm: VmId, purpose: Purpose, host: NodeId) -> Option<Presence> {
        let poll = self.state.polls.get(&vm).filter(|poll| poll.purpose == purpose)?;
        poll.answers.get(&host).copied()
    }

    /// The poll that a VM needs, and the hosts that it still has to ask.
    fn wanted_poll(&self, now: Instant, vm: VmId) -> Option<(Purpose, BTreeSet<NodeId>)> {
        if let Some(intent) = self.own_intent(vm).filter(|intent| intent.replaces.is_none()) {
            let purpose = Purpose::Recovery(intent.stamp);
            let is_open =
                |host: &NodeId| self.answer_of(vm, purpose, *host) != Some(Presence::Inactive);
            // A rival's withdrawal comes with its answer.
            let rivals = self.record(vm).intents().map(|(host, _)| host);
            return Some((
                purpose,
                self.consulted(now, vm).filter(is_open).chain(rivals).collect(),
            ));
        }
        if let Some(Handover::Reserving { id, to }) = self.handover(vm) {
            let purpose = Purpose::Handover(id);
            return Some((
                purpose,
                [to].into_iter().filter(|_| self.answer_of(vm, purpose, to).is_none()).collect(),
            ));
        }
        let has_copy = self.listed(vm).is_some() || self.record(vm).copy(self.local.me).is_some();
        if has_copy && !self.is_confirmed(vm) {
            return Some((Purpose::Boot, self.unanswered(vm)));
        }
        self.record(vm).copy(self.local.me)?;
        let hosts: BTreeSet<NodeId> = self.uninformed(vm).collect();
        (!hosts.is_empty()).then_some((Purpose::Inform, hosts))
    }

    /// The standbys that could take the VM without knowing of the copy here.
    pub(super) fn uninformed(&self, vm: VmId) -> impl Iterator<Item = NodeId> {
        let (record, stored) = (self.record(vm), self.state.ledger.get(vm));
        record.standbys().map(|(host, _)| host).filter(move |host| {
            *host != self.local.me
                && record.copy(*host).is_none()
                && stored.is_none_or(|it| !it.informed.contains(host))
        })
    }

    fn presence(&self, now: Instant, vm: VmId) -> Presence {
        let reached =
            self.record(vm).rivals(self.local.me).find(|(host, _)| self.is_up(now, *host));
        let is_lost = |host| self.record(vm).intents().any(|(_, it)| it.lost.contains(&host));
        let is_shut_off = self.listed(vm).is_some() && !self.is_active(vm);
        match self.handover(vm) {
            // The intent fences such a copy. Two of them would otherwise block each other's recovery.
            Some(Handover::Receiving { from, .. })
                if is_shut_off && is_lost(from) && reached.is_none() =>
            {
                Presence::Inactive
            }
            Some(Handover::Receiving { .. } | Handover::Arrived) => Presence::Migrating,
            _ if self.is_active(vm) => Presence::Active,
            _ => reached.map_or(Presence::Inactive, |(host, _)| Presence::Reaches(host)),
        }
    }
}

impl Ownership<'_, &mut State> {
    /// Opens and closes the polls of this host's VMs, and repeats their questions.
    pub(super) fn run_polls(&mut self, now: Instant, vms: &BTreeSet<VmId>, fx: &mut Effects) {
        let mut questions = BTreeMap::<NodeId, Vec<Question>>::new();
        self.state.polls.retain(|vm, _| vms.contains(vm));
        for &vm in vms {
            let wanted = self.wanted_poll(now, vm);
            let known = self.state.polls.remove(&vm);
            let Some((purpose, hosts)) = wanted else { continue };
            let new =
                || Poll { purpose, id: self.stamp(), answers: BTreeMap::new(), asked_at: None };
            let mut poll = known.filter(|poll| poll.purpose == purpose).unwrap_or_else(new);
            if poll.asked_at.is_none_or(|at| now.since(at) >= ASK_EVERY) {
                for host in hosts.into_iter().filter(|host| self.listens(now, *host)) {
                    let question = Question { id: poll.id, vm, record: self.record(vm).clone() };
                    questions.entry(host).or_default().push(question);
                    poll.asked_at = Some(now);
                }
            }
            self.state.polls.insert(vm, poll);
        }
        questions.into_iter().for_each(|(host, all)| send_all(host, all, Frame::Questions, fx));
    }

    /// Has the standbys acknowledge this host's entry at the next review.
    pub(super) fn inform_again(&mut self, vm: VmId) {
        if let Some(poll) = self.state.polls.get_mut(&vm).filter(|it| it.purpose == Purpose::Inform)
        {
            poll.asked_at = None;
        }
    }

    fn listens(&self, now: Instant, host: NodeId) -> bool {
        host != self.local.me && self.is_up(now, host) && !self.is_older(host)
    }

    pub(super) fn send_changes(&mut self, now: Instant, fx: &mut Effects) {
        let mut changes = BTreeMap::<NodeId, Vec<(VmId, Record)>>::new();
        for vm in mem::take(&mut self.state.unsent) {
            let record = self.record(vm);
            for host in record.parties().filter(|host| self.listens(now, *host)) {
                changes.entry(host).or_default().push((vm, record.clone()));
            }
        }
        changes.into_iter().for_each(|(host, all)| send_all(host, all, Frame::Records, fx));
    }

    /// Call this for each batch from a replication partner.
    pub(crate) fn offer(&mut self, now: Instant, to: NodeId, fx: &mut Effects) {
        if !self.state.is_enabled() || self.is_older(to) {
            return;
        }
        let summary = self.state.ledger.summary();
        let is_due = self.state.offered.get(&to).is_none_or(|(sent, at)| {
            now.since(*at) >= if *sent == summary { OFFER_EVERY } else { OFFER_CHANGED_EVERY }
        });
        if is_due {
            self.state.offered.insert(to, (summary, now));
            send(to, &Frame::Summary(summary), fx);
        }
    }

    pub(crate) fn receive(
        &mut self,
        now: Instant,
        from: NodeId,
        bytes: &[u8],
        fx: &mut Effects,
    ) -> Result<(), DecodeError> {
        match frame::decode(bytes)? {
            _ if !self.state.is_enabled() => {}
            Frame::Summary(theirs) if theirs == self.state.ledger.summary() => {}
            Frame::Summary(_) => send(from, &Frame::Buckets(self.state.ledger.buckets()), fx),
            Frame::Buckets(theirs) => self.compare(now, from, &theirs, fx),
            Frame::Records(all) => {
                let mut newer = Vec::new();
                for (vm, record) in all {
                    self.merge(now, from, vm, &record, fx);
                    // Digests do not show a tombstone.
                    if self.record(vm).is_tombstone() && !record.is_tombstone() {
                        newer.push((vm, self.record(vm).clone()));
                    }
                }
                send_all(from, newer, Frame::Records, fx);
            }
            Frame::Questions(_) if !self.is_ready() => {}
            Frame::Questions(all) => {
                let mut answers = Vec::new();
                for Question { id, vm, record } in all {
                    self.merge(now, from, vm, &record, fx);
                    self.review(now, vm, fx);
                    let (record, presence) = (self.record(vm).clone(), self.presence(now, vm));
                    answers.push(Answer { id, vm, record, presence });
                }
                send_all(from, answers, Frame::Answers, fx);
            }
            Frame::Answers(all) => {
                for Answer { id, vm, record, presence } in all {
                    self.merge(now, from, vm, &record, fx);
                    if let Some(poll) = self.state.polls.get_mut(&vm).filter(|poll| poll.id == id) {
                        poll.answers.insert(from, presence);
                        self.state.reviewed_at = None;
                    }
                }
            }
        }
        Ok(())
    }

    fn merge(&mut self, now: Instant, from: NodeId, vm: VmId, record: &Record, fx: &mut Effects) {
        let me = self.local.me;
        let own = |record: &Record| record.copy(me).map(|claim| claim.stamp);
        self.store(now, vm, fx, |stored| {
            stored.record.merge(record);
            let has_promise = record.asks(me, from) && stored.record.asks(me, from);
            if has_promise && own(record).is_some() && own(record) == own(&stored.record) {
                stored.informed.insert(from);
            }
        });
    }

    fn compare(&mut self, now: Instant, with: NodeId, theirs: &[u64], fx: &mut Effects) {
        let own = self.state.ledger.buckets();
        let differs = |vm: VmId| own.get(bucket(vm)) != theirs.get(bucket(vm));
        let records =
            self.state.ledger.records().filter(|(vm, it)| differs(*vm) && !it.is_tombstone());
        let mut records: Vec<(VmId, &Record)> = records.collect();
        // Each comparison starts elsewhere, since a bucket may differ only in what the partner has.
        let start = (mixed(now.0, with.0) % BUCKETS as u64) as usize;
        records.sort_by_key(|(vm, _)| (bucket(*vm) + start) % BUCKETS);
        let pages = frame::pages(records.into_iter().map(|(vm, record)| (vm, record.clone())));
        pages.take(PAGES_PER_COMPARISON).for_each(|page| send(with, &Frame::Records(page), fx));
    }
}
