//! Partial evacuations, and changes to evacuations that are under way.

use alloc::vec::Vec;

use super::Node;
use crate::{
    amendment::{Adjustment, Content, Scope},
    codes::Code,
    effects::Effects,
    evacuation::{Evacuations, Record, State},
    ids::{EvacuationId, LinkId, NodeId},
    output::NoticeKind,
    plan::{Plan, Terms},
    preflight::Verdicts,
    selection::Selection,
    texts::{Invalid, Status},
    time::Instant,
    units::BytesPerSec,
    vm::Vm,
};

impl Node {
    /// Starts an evacuation of the selected VMs. Unless all are selected it drains no host, and it ends by itself
    /// when they have moved. Poll for outputs afterwards.
    pub fn evacuate(&mut self, now: Instant, id: EvacuationId, terms: Terms, selection: Selection) {
        let mut fx = Effects::default();
        self.start_evacuation(now, id, terms, selection, &mut fx);
        self.flush(now, fx);
        self.pace.wake_at_once(now);
    }

    /// Changes an evacuation on all hosts. Poll for outputs afterwards.
    pub fn adjust(&mut self, now: Instant, id: EvacuationId, adjustment: Adjustment) {
        let mut fx = Effects::default();
        match self.knows_of(id) {
            true => self.requests.amend(now, id, Content::Adjustment(adjustment), &mut fx),
            false => fx.notice(NoticeKind::Rejected, Status::UnknownEvacuation { id }.text()),
        }
        self.flush(now, fx);
        self.pace.wake_at_once(now);
    }

    /// The VMs that an evacuation moves.
    pub fn selection(&self, id: EvacuationId) -> &Selection {
        self.requests.selection(id)
    }

    /// Whether an evacuation is to move a VM that is on `at`, one of its source hosts.
    pub fn selects(&self, id: EvacuationId, at: NodeId, vm: &Vm) -> bool {
        self.requests.selects(id, at, vm)
    }

    /// An evacuation, and the earlier ones with the same terms that migrated VMs for it.
    pub fn movers(&self, id: EvacuationId) -> Vec<EvacuationId> {
        self.manifest().merged_with(id).to_vec()
    }

    /// As [`Self::plan_with`], for the selected VMs.
    pub fn plan_selected(
        &self,
        now: Instant,
        terms: &Terms,
        selection: &Selection,
        verdicts: &Verdicts,
    ) -> Plan {
        self.report().plan_with(now, terms, selection, verdicts)
    }

    /// What this host may send over a link now.
    pub fn share(&self, now: Instant, link: LinkId) -> BytesPerSec {
        self.bandwidth().usable(link).share(self.usable_tokens(now, link))
    }

    pub(super) fn start_evacuation(
        &mut self,
        now: Instant,
        id: EvacuationId,
        Terms { from_sites, from_hosts, to, deadline_ms }: Terms,
        selection: Selection,
        fx: &mut Effects,
    ) {
        // The sources of a restore are not in its record, so their number has no limit.
        let named = match selection {
            _ if selection.returns() => &from_hosts[..from_hosts.len().min(1)],
            _ => &from_hosts,
        };
        let mut refusals =
            Evacuations::refusals(&self.local.directory, &from_sites, named, &to, deadline_ms);
        if !selection.fits() {
            refusals.push(Invalid::SelectionTooLong { limit: Selection::LONGEST }.text());
        }
        if let Some(reason) = refusals.first() {
            return fx.notice(NoticeKind::Rejected, Code::Usage.tag(reason));
        }
        if selection != Selection::All {
            let (from_sites, from_hosts) = (from_sites.clone(), from_hosts.clone());
            let scope = Scope { from_sites, from_hosts, selection };
            self.requests.amend(now, id, Content::Scope(scope), fx);
        }
        let (initiator, state) = (self.local.me, State::Active);
        let record =
            Record { id, initiator, from_sites, from_hosts, to, age_ms: 0, deadline_ms, state };
        self.cluster.announce(now);
        self.requests.merge(now, &record, fx);
    }

    /// Ends the partial evacuations that have moved all their VMs.
    pub(super) fn finish_partial(&mut self, now: Instant, fx: &mut Effects) {
        for id in self.report().completed_partial(now) {
            self.requests.amend(now, id, Content::Finished, fx);
        }
    }
}
