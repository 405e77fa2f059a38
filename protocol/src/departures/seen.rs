//! What a look at the guest of a departure shows, here and at its destination, and what follows from it.

use alloc::string::String;
use core::time::Duration;

use super::{Departure, Phase, step::Ended};
use crate::{
    effects::Effects,
    journal::Decided,
    message::Direct,
    output::{Guest, NoticeKind, Output},
    texts::{Cause, Handover, Transfer},
    time::Instant,
    vm::{Copy, RunState},
};

/// How long a destination may take to show that it has all of a guest whose process has ended here.
const WHOLE_WITHIN: Duration = Duration::from_secs(10);

impl Departure {
    /// The hypervisor here has said what it really has.
    pub(crate) fn looked(
        &mut self,
        now: Instant,
        copy: Copy,
        outgoing: bool,
        fx: &mut Effects,
    ) -> Ended {
        if self.offline() {
            if matches!(self.phase, Phase::Beginning { .. }) && !copy.is_live() {
                self.tell_starts(fx);
            }
            if matches!(self.phase, Phase::Beginning { .. } | Phase::Deciding { .. }) {
                match copy {
                    Copy::Absent => self.gone(now, fx),
                    Copy::Running | Copy::Paused | Copy::Switching => {
                        self.keep(now, fx);
                        let reason = Cause::StartedAtSource;
                        return Ended::Failed(reason.into());
                    }
                    Copy::ShutOff | Copy::MovedAway | Copy::Incoming | Copy::Ahead => {
                        // The order to forget it may have been lost, with the daemon or on its way. It
                        // is looked at again after a while: it may not be obeyed at all.
                        let since = match self.phase {
                            Phase::Deciding { since, .. } => since,
                            _ => now,
                        };
                        self.phase = Phase::Deciding {
                            since,
                            looked_at: now,
                            there: None,
                            reason: Cause::StillDefined.into(),
                        };
                        fx.out_after_durable(Output::Forget { id: self.id });
                    }
                }
            }
            return Ended::No;
        }
        if self.phase == Phase::Reading {
            return self.looked_before(now, copy, outgoing, fx);
        }
        if copy == Copy::Ahead {
            return self.is_ahead(now, fx);
        }
        self.has_half &= !matches!(self.phase, Phase::Kept { .. });
        if matches!(self.phase, Phase::Beginning { .. }) && outgoing {
            self.moves(fx);
            self.heard_at = now;
            self.tell_starts(fx);
            return Ended::No;
        }
        if self.vm.is_only_disks() {
            return self.looked_at_disks(now, copy, outgoing, fx);
        }
        let Phase::Deciding { since, there, reason, .. } = &self.phase else { return Ended::No };
        let (since, there, reason) = (*since, *there, reason.clone());
        match copy {
            Copy::MovedAway => self.gone(now, fx),
            Copy::Running | Copy::Paused if outgoing => self.moves(fx),
            // It is about to go ahead.
            Copy::Switching if outgoing && self.is_post_copy() => self.moves(fx),
            Copy::Switching if outgoing => {
                self.phase = Phase::Switching;
                self.paused_at.get_or_insert(since);
                self.tell_guest(Guest::Paused, fx);
            }
            // Decided is decided: the destination has been promised the only copy.
            Copy::Running | Copy::Paused if self.decided == Decided::Destroying => self.destroy(fx),
            Copy::Running | Copy::Paused => {
                self.keep(now, fx);
                return Ended::Failed(reason);
            }
            // The hypervisor lost the job while the guest was paused: the destination knows more.
            Copy::Switching => match there {
                Some(Copy::Paused) => self.destroy(fx),
                Some(Copy::Absent) => fx.out(Output::ResumeSource { id: self.id }),
                _ => fx.send(self.to, Direct::Ask { id: self.id, offline: self.offline() }),
            },
            Copy::Absent | Copy::ShutOff => {
                // Its process is gone, and nothing more flows from here.
                self.may_flow = false;
                let ours = self.decided == Decided::Destroying;
                let handed_over = self.paused_at.is_some() && !self.ran_on;
                match there {
                    _ if ours => self.gone(now, fx),
                    Some(Copy::Paused) if handed_over => self.gone(now, fx),
                    // Its process may have ended well a moment ago: then the destination has all of it soon.
                    Some(Copy::Incoming) if self.ahead && now.since(since) >= WHOLE_WITHIN => {
                        return self.breaks_off(now, copy, fx);
                    }
                    Some(Copy::Absent) if copy == Copy::Absent => {
                        self.keep(now, fx);
                        return Ended::Vanished(reason);
                    }
                    Some(Copy::Absent) => {
                        self.keep(now, fx);
                        return Ended::ShutDown(Transfer::ShutDown { reason: &reason }.text());
                    }
                    _ => {
                        // A guest that has run on can boot here only if it is still defined.
                        self.orphaned =
                            there == Some(Copy::Paused) && (!self.ran_on || copy == Copy::ShutOff);
                        fx.send(self.to, Direct::Ask { id: self.id, offline: self.offline() });
                    }
                }
            }
            Copy::Incoming | Copy::Ahead => {}
        }
        Ended::No
    }

    /// The hypervisor has said, before anything is asked for, whether the VM is free to go. One that a
    /// forgotten attempt still moves is not: that attempt is given up first, or completes.
    fn looked_before(
        &mut self,
        now: Instant,
        copy: Copy,
        outgoing: bool,
        fx: &mut Effects,
    ) -> Ended {
        self.renewed_at = now;
        match copy {
            Copy::Running if !outgoing && self.is_restart() => self.ask(now, fx),
            _ if !outgoing && self.is_restart() => return Ended::Failed(String::new()),
            // The hypervisor's list may be older than its resuming here.
            Copy::Running if !outgoing => {
                self.vm.state = RunState::Running;
                self.ask(now, fx);
            }
            Copy::Paused if !outgoing => {
                self.vm.state = RunState::Paused;
                self.ask(now, fx);
            }
            Copy::ShutOff if !outgoing && self.vm.is_only_disks() => self.ask(now, fx),
            Copy::Running | Copy::Paused | Copy::Switching if outgoing => {
                if !core::mem::replace(&mut self.told_foreign, true) {
                    let text = Transfer::AbortingForeign { vm: &self.vm.name }.text();
                    self.tell(fx, NoticeKind::Vm, text);
                }
                fx.out(Output::AbortMove { id: self.id });
            }
            Copy::Running | Copy::Paused | Copy::Switching | Copy::Incoming | Copy::Ahead => {}
            Copy::Absent | Copy::MovedAway | Copy::ShutOff => return Ended::Failed(String::new()),
        }
        Ended::No
    }

    /// The destination has said what it really has.
    /// `runs`: a third host says that it runs it.
    pub(crate) fn destination_has(
        &mut self,
        now: Instant,
        copy: Copy,
        runs: bool,
        fx: &mut Effects,
    ) {
        self.complete_there = copy == Copy::Paused;
        let given_away = self.is_given_away();
        if let Phase::Deciding { there, looked_at, .. } = &mut self.phase {
            if given_away {
                // The hypervisor need not be asked: it answers nothing while it clears up.
                return self.gone(now, fx);
            }
            *there = Some(copy);
            *looked_at = now;
            fx.out(Output::Look { vm: self.id.vm });
        } else if matches!(self.phase, Phase::Gone { .. }) && copy == Copy::Absent {
            if core::mem::replace(&mut self.lost_there, true) || runs {
                return;
            }
            self.tell(
                fx,
                NoticeKind::Alarm,
                Handover::DestinationLostCopy { vm: &self.vm.name }.text(),
            );
        }
    }
}
