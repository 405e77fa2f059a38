//! A guest that runs at its destination while its memory follows: the last that can be done for one that writes
//! faster than it is sent, short of pausing it until all is sent.
//!
//! Until all has come both hosts have a part of the guest, and it counts as the source's. Invariants:
//! - *there is no way back*: from when the hypervisor shows that the guest has gone ahead, nothing gives the move up,
//!   neither a person nor silence: that would end the guest. Only the word that its destination is dead does;
//! - *broken is broken*: it is said to have ended only if the way between its halves is closed for good and its
//!   destination has no whole guest; a hypervisor that calls such a move failed may complete it yet;
//! - the guest waits for what it misses: that comes first on the link.

use alloc::string::String;

use super::{Departure, GivingUp, Phase, step::Ended};
use crate::{
    effects::Effects,
    message::Direct,
    output::{Escalation, Guest, NoticeKind, Output},
    texts::{Cause, Transfer},
    time::Instant,
    vm::{Copy, RunState},
};

/// What an attempt does for a guest that has outrun the ones before, mildest first: a hypervisor does so only in a
/// migration that began with it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum Remedy {
    /// Nothing: the first attempt.
    #[default]
    None,
    /// The guest is slowed down.
    SlowDown,
    /// The guest runs at its destination from the start, and its memory follows.
    PostCopy,
}

impl Departure {
    /// Whether its guest is to run at its destination while its memory follows, or does so. One that has been paused
    /// or shut off since it outran a move outruns none.
    pub fn is_post_copy(&self) -> bool {
        let runs = self.vm.state == RunState::Running;
        runs && self.remedy == Remedy::PostCopy && self.vm.policy.post_copy
    }

    /// Sets whether a further attempt may use post-copy. This attempt keeps its method.
    pub(crate) fn allow_post_copy_next(&mut self, allowed: bool) {
        if self.remedy != Remedy::PostCopy {
            self.vm.policy.post_copy = allowed;
        }
    }

    /// What is done about a guest that outruns this attempt, too, if its policy allows more.
    pub(super) fn next_remedy(&self) -> Option<Remedy> {
        let policy = &self.vm.policy;
        let allowed =
            [(policy.auto_converge, Remedy::SlowDown), (policy.post_copy, Remedy::PostCopy)];
        let mut milder_first = allowed.into_iter().filter(|(allowed, _)| *allowed);
        milder_first.find(|(_, remedy)| *remedy > self.remedy).map(|(_, remedy)| remedy)
    }

    /// Memory is being copied: has the guest go ahead, if that is how it moves.
    pub(super) fn moves(&mut self, fx: &mut Effects) {
        self.phase = Phase::Moving;
        if self.is_post_copy() && !self.ahead {
            fx.out(Output::Escalate { id: self.id, step: Escalation::PostCopy });
        }
    }

    /// The hypervisor shows that the guest has gone ahead.
    pub(super) fn is_ahead(&mut self, now: Instant, fx: &mut Effects) -> Ended {
        let under_way = matches!(
            self.phase,
            Phase::Beginning { .. } | Phase::Moving | Phase::Switching | Phase::Deciding { .. }
        );
        if !under_way {
            return Ended::No;
        }
        if !core::mem::replace(&mut self.ahead, true) {
            self.persist(fx);
            let text = Transfer::EnteredPostCopy { vm: &self.vm.name }.text();
            self.tell(fx, NoticeKind::Vm, text);
        }
        if self.closed {
            return self.breaks_off(now, Copy::Ahead, fx);
        }
        (self.phase, self.heard_at, self.paused_at) = (Phase::Moving, now, None);
        self.tell_guest(Guest::Ahead, fx);
        Ended::No
    }

    /// The way between its halves is closed, or only one of them is left: whether that has ended it, its destination
    /// says.
    pub(super) fn breaks_off(&mut self, now: Instant, copy: Copy, fx: &mut Effects) -> Ended {
        let (there, reason) = match &self.phase {
            Phase::Deciding { there, reason, .. } => (*there, reason.clone()),
            _ => (None, String::new()),
        };
        let Some(there @ (Copy::Incoming | Copy::Absent)) = there else {
            fx.send(self.to, Direct::Ask { id: self.id, offline: false });
            return Ended::No;
        };
        // Half of a guest that is there may still execute, and has to end before this one is started anew.
        self.ahead = there == Copy::Incoming;
        self.has_half = copy == Copy::Ahead;
        self.keep(now, fx);
        self.end_half(fx);
        let why = Transfer::PostCopyClosed { reason: &reason }.text();
        match copy {
            Copy::Absent => Ended::Vanished(why),
            _ => Ended::ShutDown(why),
        }
    }

    /// Has what is left here of a guest that has ended removed, until it is seen to be gone. Its definition stays.
    pub(super) fn end_half(&self, fx: &mut Effects) {
        if self.has_half {
            fx.out_after_durable(Output::Restore { vm: self.id.vm });
            fx.out_after_durable(Output::Look { vm: self.id.vm });
        }
    }

    /// Whether giving it up would end its guest. Says so once to a person who asks for it.
    pub(super) fn has_no_way_back(&mut self, why: GivingUp, fx: &mut Effects) -> bool {
        if self.ahead && why == GivingUp::Asked {
            self.giving_up = Some(why);
            let text = Transfer::CannotAbortPostCopy { vm: &self.vm.name }.text();
            self.tell(fx, NoticeKind::Vm, text);
        }
        self.ahead
    }

    /// A person has said that its destination is dead: nothing of what ran there is left, and what is here is no
    /// guest without it.
    pub(crate) fn ends_with_destination(&mut self, now: Instant, fx: &mut Effects) {
        if matches!(self.phase, Phase::Kept { .. }) {
            // What it was still to end there has ended.
            self.ahead = false;
            return;
        }
        self.closed = true;
        fx.out(Output::CloseMove { id: self.id });
        self.decide(now, Cause::DestinationDeclaredDead.into(), fx);
        self.destination_has(now, Copy::Absent, false, fx);
    }
}
