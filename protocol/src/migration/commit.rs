//! Sends and applies commits, after the checks that a single migration cannot make.
//!
//! Invariants:
//! - a commit names the newest destination heartbeat that the source had received, and is valid only while the source
//!   cannot have declared the destination dead since. A commit in flight during a declaration is therefore void;
//! - a VM that a third host claims ([`super::claims`]) is neither committed nor resumed.

use alloc::string::String;
use core::{ops::Deref, time::Duration};

use super::{Migrations, State};
use crate::{
    arrivals::Arrival,
    effects::Effects,
    message::{Direct, Echo},
    owner_terms::Fence,
    texts::Handover,
    time::Instant,
};

/// Time for a restarted daemon to receive heartbeats from all live hosts, which includes making the connections.
const HEARD_WITHIN: Duration = Duration::from_millis(1500);

/// Time in which their inventories usually arrive. The daemon does not wait longer for them.
const TOLD_WITHIN: Duration = Duration::from_secs(5);

impl<S: Deref<Target = State>> Migrations<'_, S> {
    /// Sends this step's commits to the destinations that are reachable.
    pub(crate) fn send_commits(&self, now: Instant, fx: &mut Effects) {
        for commit in core::mem::take(&mut fx.commits) {
            let Some(heard) = self.cluster.membership().echo_for(now, commit.to) else { continue };
            if commit.id.incarnation != self.local.incarnation && !self.has_all_inventories(now) {
                continue;
            }
            if self.claimant(commit.id.vm, commit.to).is_some()
                || self.could_boot(commit.id)
                || !self.may_commit(commit.id.vm, self.local.me)
                || !self.permits.may_report_gone(commit.id.vm, commit.to)
            {
                continue;
            }
            let (id, paused_ms, resumes) = (commit.id, commit.paused_ms, commit.resumes);
            fx.send(commit.to, Direct::SourceGone { id, paused_ms, resumes, heard });
        }
    }

    /// Whether this incarnation knows what the others run. An operator may have started a VM that an earlier one
    /// committed.
    fn has_all_inventories(&self, now: Instant) -> bool {
        let since = now.since(self.local.started_at);
        let told = |node| self.inventory.hosts().get(&node).is_some_and(|one| !one.is_untold());
        since >= TOLD_WITHIN
            || since >= HEARD_WITHIN && self.cluster.observed().up(now).all(|(node, _)| told(node))
    }

    /// Whether this host cannot have been declared dead since a commit that names this heartbeat.
    pub(super) fn is_commit_valid(&self, now: Instant, heard: &Echo) -> bool {
        (heard.node, heard.incarnation) == (self.local.me, self.local.incarnation)
            && self.cluster.membership().is_vouched(now, heard.number)
    }

    /// Whether a paused guest waits for nothing but [`Migrations::resume_ready`].
    pub(crate) fn can_resume(&self, now: Instant) -> bool {
        let mut ready = self.state.arrivals.all().filter(|one| one.is_ready());
        ready.any(|one| self.why_not_resumed(now, one).is_none())
    }

    /// What blocks a complete, committed copy.
    pub(super) fn why_not_resumed(&self, now: Instant, arrival: &Arrival) -> Option<String> {
        let source = arrival.id.source;
        if let Some(node) = self.claimant(arrival.id.vm, source) {
            let node = self.local.directory.name(node);
            return Some(Handover::Claimed { node: &node }.text());
        }
        if !self.may_commit(arrival.id.vm, source) {
            return Some(Fence::Displaced.text(&arrival.vm.name));
        }
        if !self.permits.has_taken(arrival.id.vm)
            || arrival.boots && !self.permits.may_boot(arrival.id.vm)
        {
            let is_up = self.cluster.membership().is_up(now, source);
            let [source, me] = [source, self.local.me].map(|it| self.local.directory.name(it));
            return Some(match self.permits.has_source_lost_permit(arrival.id.vm) {
                true => Handover::PermitLost { source: &source }.text(),
                false if is_up => Handover::AwaitsPermit { source: &source }.text(),
                false => Handover::AwaitsPermitOfUnreachable { source: &source, me: &me }.text(),
            });
        }
        let up = self.cluster.membership().is_up(now, source);
        (arrival.wants_confirmation(now, up) && !self.permits.is_enabled()).then(|| {
            Handover::AwaitsRepeatedCommit { source: &self.local.directory.name(source) }.text()
        })
    }
}

impl Migrations<'_, &mut State> {
    /// Resumes the complete, committed copies that nothing blocks.
    pub(crate) fn resume_ready(&mut self, now: Instant, fx: &mut Effects) {
        for vm in self.state.arrivals.vms() {
            let Some(arrival) = self.state.arrivals.get(vm).filter(|one| one.is_ready()) else {
                continue;
            };
            if self.why_not_resumed(now, arrival).is_some() {
                continue;
            }
            if let Some(arrival) = self.state.arrivals.get_mut(vm) {
                arrival.run(now, fx);
            }
        }
    }
}
