//! Applies, stores and exchanges [amendments](crate::amendment).

use alloc::{string::String, vec::Vec};
use core::time::Duration;

use super::Requests;
use crate::{
    amendment::{Adjustment, Amendment, Content, Frame, Subject},
    effects::{Effects, Event},
    evacuation::State,
    ids::{EvacuationId, LinkId, NodeId},
    journal,
    output::{Notice, NoticeKind, Output},
    texts::{Change, Status},
    time::Instant,
    units::BytesPerSec,
};

impl Requests {
    /// Makes an amendment on this host.
    pub(crate) fn amend(
        &mut self,
        now: Instant,
        id: EvacuationId,
        content: Content,
        fx: &mut Effects,
    ) {
        self.take_amendment(now, &self.amendments.next(id, content), fx);
    }

    /// Takes a journal record. These come before the evacuations that they amend.
    pub(crate) fn restore_amendment(&mut self, now: Instant, amendment: &Amendment) {
        self.amendments.merge(now, amendment);
    }

    fn take_amendment(&mut self, now: Instant, amendment: &Amendment, fx: &mut Effects) {
        let id = amendment.evacuation;
        if self.evacuations.has_forgotten(id) || !self.amendments.merge(now, amendment) {
            return;
        }
        fx.changes.push(journal::Change { key: amendment.key(), value: Some(amendment.value()) });
        self.apply_amendments(now, id);
        let Some(text) = self.describe(amendment) else { return };
        fx.urgent();
        fx.emit(Event::EvacuationChanged { is_active: false });
        let kind = NoticeKind::Evacuation;
        fx.out(Output::Notice(Notice { kind, vm: None, evacuation: Some(id), text }));
    }

    fn describe(&self, amendment: &Amendment) -> Option<String> {
        let record = &self.evacuations.get(amendment.evacuation)?.record;
        let evacuation = record.id;
        Some(match amendment.content {
            Content::Scope(_) | Content::Restart(_) => return None,
            Content::Finished => {
                let initiator = &self.local.directory.name(record.initiator);
                Status::EvacuationChanged { evacuation, initiator, what: Change::Finished }.text()
            }
            Content::Adjustment(Adjustment::Deadline(None)) => {
                Status::DeadlineRemoved { evacuation }.text()
            }
            Content::Adjustment(Adjustment::Deadline(Some(ms))) => {
                let seconds = Duration::from_millis(ms).as_secs();
                Status::DeadlineChanged { evacuation, seconds }.text()
            }
            Content::Adjustment(Adjustment::Ceiling(link, rate)) => {
                let link = &self.local.directory.link_name(link);
                match rate {
                    None => Status::CeilingReset { evacuation, link }.text(),
                    Some(rate) => {
                        let kbits = rate.0 / 125;
                        Status::CeilingChanged { evacuation, link, kbits }.text()
                    }
                }
            }
        })
    }

    /// Brings an evacuation's record up to date with its amendments.
    pub(super) fn apply_amendments(&mut self, now: Instant, id: EvacuationId) {
        for amendment in self.amendments.of(id) {
            match amendment.content {
                Content::Scope(_) => self.evacuations.mark_partial(id),
                Content::Finished => self.evacuations.finish(now, id),
                Content::Adjustment(Adjustment::Deadline(ms)) => {
                    self.evacuations.set_deadline(id, ms);
                }
                Content::Adjustment(Adjustment::Ceiling(..)) | Content::Restart(_) => {}
            }
        }
    }

    /// The ceiling that an operator has given a link for the newest active evacuation that has one.
    pub(crate) fn ceiling(&self, link: LinkId) -> Option<BytesPerSec> {
        if self.amendments.is_empty() {
            return None;
        }
        let active = self.evacuations.all().filter(|known| known.record.state == State::Active);
        let set = active.filter_map(|known| {
            match self.amendments.get(known.record.id, Subject::Ceiling(link))? {
                Content::Adjustment(Adjustment::Ceiling(_, rate)) => *rate,
                _ => None,
            }
        });
        set.last()
    }

    /// Call this before each heartbeat. `before` is when the last one went to that host.
    pub(crate) fn push_amendments(
        &self,
        now: Instant,
        to: NodeId,
        before: Option<Instant>,
        fx: &mut Effects,
    ) {
        for (&id, &at) in self.amendments.news(now) {
            if before <= Some(at) && !self.evacuations.is_finished(id) {
                let frame = Frame::Amendments(self.amendments.of(id).cloned().collect());
                fx.out(Output::Send { to, bytes: frame.encode() });
            }
        }
    }

    /// Call this for each batch from a replication partner.
    pub(crate) fn offer_amendments(&mut self, now: Instant, to: NodeId, fx: &mut Effects) {
        if let Some(summary) = self.amendments.summary_for(now, to) {
            fx.out(Output::Send { to, bytes: summary.encode() });
        }
    }

    pub(crate) fn receive(&mut self, now: Instant, from: NodeId, frame: Frame, fx: &mut Effects) {
        let mut send = |frame: Frame| fx.out(Output::Send { to: from, bytes: frame.encode() });
        match frame {
            Frame::Summary(digests) => {
                let differ = digests.into_iter().filter(|(id, digest)| {
                    !self.evacuations.has_forgotten(*id) && self.amendments.digest(*id) != *digest
                });
                let ids: Vec<EvacuationId> = differ.map(|(id, _)| id).collect();
                if !ids.is_empty() {
                    send(Frame::Request(ids));
                }
            }
            Frame::Request(mut ids) => {
                ids.sort_unstable();
                ids.dedup();
                let each = ids.into_iter().map(|id| self.amendments.of(id).cloned().collect());
                each.filter(|all: &Vec<_>| !all.is_empty()).map(Frame::Amendments).for_each(send);
            }
            Frame::Amendments(all) => {
                all.iter().for_each(|amendment| self.take_amendment(now, amendment, fx));
            }
        }
    }
}
