//! Turns this host's records into those of [`crate::permits`], in one journal write.
//!
//! A claim becomes a generation with the same number, so the records of two hosts merge as they would have before.
//! Every host that could take the VM by these rules gets a seat, and so is asked after a boot.

use alloc::{collections::BTreeMap, vec::Vec};

use super::{
    Handover, Ownership, State, frame,
    record::{Entry, Fate, Holding, Record, Stamp},
};
use crate::{
    effects::Effects,
    ids::{Incarnation, NodeId, VmId},
    journal::Change,
    owner_terms::{Cause, Exposed},
    permits::{
        ledger::Stored,
        notes::{Note, Notes},
        record::{self as new, Generation, Member, Number},
        rules::Rules,
    },
};

/// The journal of every host that these rules have named.
const RELEASED: Incarnation = Incarnation(0);
/// Below every number that a host chooses.
const FIRST_SEAT: Number = Number(RELEASED, 1);

impl Member {
    /// Whether these rules have begun its journal.
    pub(crate) fn is_released(self) -> bool {
        self.journal == RELEASED
    }
}

fn number(Stamp(incarnation, count): Stamp) -> Number {
    Number(incarnation, count)
}

/// Whether Lifeboat has moved the VM, or could. Any other VM needs no permit.
fn needs_permit(record: &Record) -> bool {
    record.claims().next().is_some()
        && (record.is_guarded()
            || record.claims().any(|(_, it)| !matches!(it.cause, Cause::Found | Cause::Observed)))
}

fn entry(record: &Record, host: NodeId, old: &Entry) -> new::Entry {
    let is_newest = record.current().any(|(it, _)| it == host);
    let is_seated = is_newest || record.parties().any(|it| it == host);
    let superseded = record.superseded.get(&host).map(|(up_to, fate)| {
        let fate = match fate {
            Fate::Moved if record.has_sent(host) => new::Fate::Sent,
            Fate::Spare | Fate::Moved => new::Fate::Moved,
            Fate::Displaced => new::Fate::Displaced,
            Fate::Rejected => new::Fate::Rejected,
        };
        (number(*up_to), fate)
    });
    let generation = old.claim.as_ref().map(|it| Generation {
        number: number(it.stamp),
        epoch: it.epoch,
        cause: Some(it.cause),
        migration: None,
    });
    // Only its own host closes a seat. This record may be too old to know whether it is in use.
    let seat = if is_seated { number(old.revision) } else { Number::default() };
    new::Entry { seat, generation, superseded, ..new::Entry::default() }
}

fn note(old: &Entry) -> Note {
    Note {
        revision: number(old.revision),
        journal: RELEASED,
        host: old.host.clone(),
        name: old.claim.as_ref().map(|it| it.name.clone()).unwrap_or_default(),
        has_copy: old.claim.as_ref().is_some_and(|it| it.has_copy()),
        is_standby: old.standby.is_some(),
        awaits_boot: old.claim.as_ref().is_some_and(|it| it.awaits_boot),
        recoveries: old.recoveries.clone(),
        ..Note::default()
    }
}

impl Ownership<'_, &mut State> {
    /// Ends these rules on this host. Returns the name of its journal, and the converted records.
    /// `sent` has the VMs that this host has migrated, each with its destination.
    pub(crate) fn convert(
        &mut self,
        sent: &[(VmId, NodeId)],
        fx: &mut Effects,
    ) -> (Incarnation, Vec<(VmId, Stored)>) {
        let (host, ledger) = (self.local.me, &self.state.ledger);
        // A host that has been reinstalled since the others converted hears from none of them by these rules.
        let is_released = ledger.records().any(|(_, it)| it.entries.keys().any(|it| *it != host));
        let me =
            Member { host, journal: if is_released { RELEASED } else { self.local.incarnation } };
        let mut all = Vec::new();
        for (vm, record) in ledger.records() {
            fx.changes.push(Change { key: frame::encode(&vm), value: None });
            if is_released && needs_permit(record) {
                all.push((vm, self.converted(me, vm, record, sent)));
            }
        }
        *self.state = State::default();
        (me.journal, all)
    }

    fn converted(&self, me: Member, vm: VmId, record: &Record, sent: &[(VmId, NodeId)]) -> Stored {
        let entries = record.entries.iter();
        let members = entries.clone().map(|(host, old)| {
            (Member { host: *host, journal: RELEASED }, entry(record, *host, old))
        });
        let mut members = BTreeMap::from_iter(members);
        // The claim of a migration's destination may not have come yet, so it must be asked.
        let destination = match self.handover(vm) {
            Some(Handover::Committed { to, .. } | Handover::Revoked { to }) => Some(to),
            Some(Handover::Sending { to }) if !self.is_active(vm) => Some(to),
            _ => None,
        };
        let has_left =
            record.current().any(|(host, it)| host == me.host && it.holding != Holding::Here);
        let earlier = sent.iter().filter(|(it, _)| has_left && *it == vm).map(|(_, to)| *to);
        // A host of another site that keeps no records can recover an exposed VM.
        let is_exposed = record.copy(me.host).is_some_and(|claim| {
            self.state.facts.as_ref().is_some_and(|facts| match &facts.exposed {
                Exposed::Named(names) => names.contains(&claim.name),
                Exposed::All => true,
            })
        });
        let is_remote =
            |host: &NodeId| self.local.directory.site_of(*host) != Some(self.local.site);
        let unrecorded = self.others().filter(|host| is_exposed && is_remote(host));
        for host in record.unseen_recipients().chain(destination).chain(earlier).chain(unrecorded) {
            let entry: &mut new::Entry =
                members.entry(Member { host, journal: RELEASED }).or_default();
            let known = record.entries.get(&host).map(|it| number(it.revision));
            entry.seat = known.unwrap_or(FIRST_SEAT);
        }
        let notes = Notes(entries.map(|(host, old)| (*host, note(old))).collect());
        let mut copies =
            record.current().filter(|(_, claim)| claim.has_copy()).map(|(host, _)| host).peekable();
        let is_owner = record.current().any(|(host, _)| host == me.host);
        let is_promised = copies.peek().is_some() && copies.all(|host| record.asks(host, me.host));
        let has_permit = record.is_owner(me.host)
            && self.is_confirmed(vm)
            && record.intents().next().is_none()
            && destination.is_none();
        let rules = Rules::converted(me, new::Record(members), is_owner || is_promised, has_permit);
        Stored::new(rules, notes, self.boot().unwrap_or_default(), record.is_displaced(me.host))
    }
}
