//! Test recoveries beside release 0.2.0, which passes a copy that has only written to a disk.

use lifeboat_hypervisor::points::TestState;

/// The name that it gives to that check.
const DISK_WRITE: &str = "disk write";

/// What to tell the host that runs the test.
pub(crate) fn state_for(state: TestState, knows_unverified: bool) -> TestState {
    match state {
        TestState::Unverified if !knows_unverified => {
            TestState::NotYet("it has no check, and no guest agent answers".into())
        }
        state => state,
    }
}

/// What a copy's host means.
pub(crate) fn state_from(state: TestState) -> TestState {
    match state {
        TestState::Passed(check) if check == DISK_WRITE => TestState::Unverified,
        state => state,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_disk_write_passes_in_neither_direction() {
        assert!(matches!(state_for(TestState::Unverified, false), TestState::NotYet(_)));
        assert!(matches!(
            state_from(TestState::Passed("disk write".into())),
            TestState::Unverified
        ));
    }
}
