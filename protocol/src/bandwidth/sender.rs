//! This host as a sender: the tokens that it holds, and the coordinators' assignments.
//!
//! A sender does not see the other senders' queues in time. A link's coordinator does, and assigns it the VMs to
//! reserve for and start. Assignments confer no right to send; only the issuers' tables do.

use alloc::vec::Vec;
use core::{ops::Deref, time::Duration};

use super::{Bandwidth, State};
use crate::{
    effects::Effects,
    ids::{LinkId, NodeId, VmId},
    message::{Advice, Room},
    output::Output,
    time::Instant,
    tokens::Acceptance,
    units::LINK_TOKENS,
};

/// How long an assignment is followed. It exceeds both the time to detect a dead issuer and the heartbeat interval of
/// waiting senders.
const FOLLOWED_FOR: Duration = Duration::from_secs(6);

/// An assignment as it was received.
#[derive(Debug, Clone, Hash)]
pub(crate) struct Assignment {
    heard_at: Instant,
    advice: Advice,
}

impl<S: Deref<Target = State>> Bandwidth<'_, S> {
    /// Tokens of a link that this host may use now.
    pub(crate) fn usable_tokens(&self, now: Instant, link: LinkId) -> u16 {
        match self.state.holders.get(&link) {
            Some(holder) => holder.usable(now),
            None if self.sends_within_site(now, link) => LINK_TOKENS,
            None => 0,
        }
    }

    pub(crate) fn assignment(&self, now: Instant, link: LinkId) -> Option<&Advice> {
        let heard = self.state.assignments.get(&link)?;
        (now.since(heard.heard_at) <= FOLLOWED_FOR).then_some(&heard.advice)
    }

    /// Whether a link's coordinator has answered lately, even if only to make this host wait.
    pub(crate) fn has_assignment(&self, now: Instant, link: LinkId) -> bool {
        self.assignment(now, link).is_some()
    }

    /// Whether a VM of this host has a share of a link, or comes next.
    pub(crate) fn is_assigned(&self, now: Instant, link: LinkId) -> bool {
        self.assignment(now, link)
            .is_some_and(|advice| !advice.shares.is_empty() || !advice.ahead.is_empty())
    }

    /// The first waiting VM in a link's order, if it is on this host.
    pub(crate) fn first_waiting(&self, now: Instant, link: LinkId) -> Option<VmId> {
        self.assignment(now, link)?.first_waiting
    }

    /// The hosts behind a link that its coordinator expects to have free memory.
    pub(crate) fn suggested_hosts(&self, now: Instant, link: LinkId) -> &[Room] {
        self.assignment(now, link).map_or(&[], |advice| &advice.rooms)
    }
}

impl Bandwidth<'_, &mut State> {
    /// Sends the carrier its rate limit, whenever that changes.
    pub(crate) fn grant(&mut self, now: Instant, fx: &mut Effects) {
        for (link, holder) in &self.state.holders {
            let tokens = holder.usable(now);
            let until = holder.usable_until(now).unwrap_or(now);
            let rate = self.usable(*link).share(tokens);
            let rate = self.replication_limit(*link).map_or(rate, |limit| rate.min(limit));
            let before = self.state.granted.insert(*link, (rate, until));
            let silent = rate.0 == 0 && before.is_none_or(|(rate, _)| rate.0 == 0);
            if before != Some((rate, until)) && !silent {
                fx.out(Output::Grant { link: *link, rate, until });
            }
        }
    }

    /// The tables to confirm. Issuers need that only from senders that may hold tokens, so it stops two leases after
    /// the last work.
    pub(crate) fn acceptances(&mut self, now: Instant, has_work: bool) -> Vec<Acceptance> {
        let takes_part = has_work || self.state.holders.values().any(|holder| holder.holds(now));
        if takes_part {
            self.state.confirms_until = now + self.local.config.longest_lease * 2;
        }
        if now > self.state.confirms_until {
            return Vec::new();
        }
        self.state.holders.values_mut().flat_map(|holder| holder.acceptances(now)).collect()
    }

    pub(crate) fn take_assignment(
        &mut self,
        now: Instant,
        from: NodeId,
        advice: Advice,
        fx: &mut Effects,
    ) {
        let link = advice.link;
        if !self.cluster.issues(from, link) || !self.state.holders.contains_key(&link) {
            return;
        }
        fx.reschedule_if(
            self.state.assignments.get(&link).is_none_or(|before| before.advice != advice),
        );
        self.state.assignments.insert(link, Assignment { heard_at: now, advice });
    }
}
