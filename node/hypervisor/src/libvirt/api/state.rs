//! What a libvirt state means for lifeboat.

use virt::sys;

use crate::{Copy, RunState};

/// Which end of a migration a domain is on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Side {
    Source,
    Destination,
}

/// Whether [`copy_of`] needs to know the side of a domain in this state.
pub(crate) fn side_matters(state: u32, reason: u32) -> bool {
    match state {
        sys::VIR_DOMAIN_PAUSED => {
            reason == sys::VIR_DOMAIN_PAUSED_MIGRATION || is_half(state, reason)
        }
        sys::VIR_DOMAIN_SHUTDOWN => true,
        _ => false,
    }
}

/// What a host has of a domain in this state.
///
/// A state that this driver does not know counts as running: whoever believes that nothing runs
/// may start a second copy. What libvirt calls a post-copy that failed may go on all the same, when only a libvirtd
/// was restarted, and end well. Only a source is ever shut off as migrated, and only once its migration
/// has completed; a libvirtd that was restarted has forgotten why a domain is shut off.
///
/// `None` while its QEMU exits. libvirt ends either copy of a migration that way, so its guest may never have run.
pub(crate) fn copy_of(state: u32, reason: u32, side: Side) -> Option<Copy> {
    Some(match state {
        sys::VIR_DOMAIN_SHUTOFF if reason == sys::VIR_DOMAIN_SHUTOFF_MIGRATED => Copy::MovedAway,
        sys::VIR_DOMAIN_SHUTOFF => Copy::ShutOff,
        sys::VIR_DOMAIN_CRASHED => Copy::Paused,
        sys::VIR_DOMAIN_RUNNING
            if [sys::VIR_DOMAIN_RUNNING_POSTCOPY, sys::VIR_DOMAIN_RUNNING_POSTCOPY_FAILED]
                .contains(&reason) =>
        {
            Copy::Incoming
        }
        sys::VIR_DOMAIN_PAUSED => match (reason, side) {
            (sys::VIR_DOMAIN_PAUSED_STARTING_UP, _) => Copy::Incoming,
            _ if !side_matters(state, reason) => Copy::Paused,
            (_, Side::Source) if is_half(state, reason) => Copy::Ahead,
            (_, Side::Source) => Copy::Switching,
            (_, Side::Destination) => Copy::Incoming,
        },
        // An arrival that failed is being torn down; it never ran.
        sys::VIR_DOMAIN_SHUTDOWN if side == Side::Destination => Copy::Incoming,
        sys::VIR_DOMAIN_SHUTDOWN => return None,
        _ => Copy::Running,
    })
}

/// Whether a domain in this state is the source's part of a guest that runs at its destination.
pub(crate) fn is_half(state: u32, reason: u32) -> bool {
    let post_copy = [sys::VIR_DOMAIN_PAUSED_POSTCOPY, sys::VIR_DOMAIN_PAUSED_POSTCOPY_FAILED];
    state == sys::VIR_DOMAIN_PAUSED && post_copy.contains(&reason)
}

/// Whether the guest of a domain in this state executes, here or, in a post-copy, already elsewhere.
///
/// A QEMU that exits counts as running only if it did `before`. Otherwise its host would take that for a start.
pub(crate) fn run_state_of(state: u32, reason: u32, before: Option<RunState>) -> RunState {
    match state {
        sys::VIR_DOMAIN_SHUTOFF => RunState::ShutOff,
        sys::VIR_DOMAIN_SHUTDOWN if before != Some(RunState::Running) => RunState::Paused,
        _ if is_half(state, reason) => RunState::Running,
        sys::VIR_DOMAIN_PAUSED | sys::VIR_DOMAIN_CRASHED => RunState::Paused,
        _ => RunState::Running,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_state_of_a_move_has_its_meaning() {
        for (state, reason, side, expect) in [
            // The source, from start to end.
            (1, 1, Side::Source, Copy::Running),
            (3, 2, Side::Source, Copy::Switching),
            (5, 4, Side::Source, Copy::MovedAway),
            // The source after a failure: cancelled early, while paused, Finish's reply lost.
            (1, 5, Side::Source, Copy::Running),
            (1, 6, Side::Source, Copy::Running),
            // The destination, from start to end.
            (3, 11, Side::Destination, Copy::Incoming),
            (3, 2, Side::Destination, Copy::Incoming),
            (3, 1, Side::Destination, Copy::Paused),
            // Shut off for another reason: unknown, by its guest, destroyed, crashed, failed arrival.
            (5, 0, Side::Source, Copy::ShutOff),
            (5, 1, Side::Source, Copy::ShutOff),
            (5, 2, Side::Source, Copy::ShutOff),
            (5, 3, Side::Source, Copy::ShutOff),
            (5, 6, Side::Destination, Copy::ShutOff),
            // Post-copy: under way, complete, and called failed.
            (3, 12, Side::Source, Copy::Ahead),
            (1, 10, Side::Destination, Copy::Incoming),
            (3, 12, Side::Destination, Copy::Incoming),
            (1, 2, Side::Destination, Copy::Running),
            (3, 13, Side::Source, Copy::Ahead),
            (1, 11, Side::Destination, Copy::Incoming),
            (3, 13, Side::Destination, Copy::Incoming),
            // Torn down after a failure, before it is shut off.
            (4, 1, Side::Destination, Copy::Incoming),
            // No move at all: operator's pause, I/O error, crash kept, wake-up possible.
            (3, 1, Side::Source, Copy::Paused),
            (3, 5, Side::Source, Copy::Paused),
            (6, 1, Side::Source, Copy::Paused),
            (7, 0, Side::Source, Copy::Running),
            (0, 0, Side::Source, Copy::Running),
            (99, 0, Side::Source, Copy::Running),
        ] {
            assert_eq!(copy_of(state, reason, side), Some(expect), "{state}/{reason} at {side:?}");
        }
    }

    #[test]
    fn a_qemu_that_exits_is_no_evidence_that_its_guest_ran() {
        let exits = sys::VIR_DOMAIN_SHUTDOWN;
        assert_eq!(copy_of(exits, 0, Side::Source), None);
        for before in [None, Some(RunState::Paused), Some(RunState::ShutOff)] {
            assert_eq!(run_state_of(exits, 0, before), RunState::Paused);
        }
        assert_eq!(run_state_of(exits, 0, Some(RunState::Running)), RunState::Running);
    }
}
