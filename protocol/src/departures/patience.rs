//! How long a guest is given to converge, before more is done to it.
//!
//! Invariants:
//! - only time counts in which bytes flow, and only time and passes in which it has the share that its guest
//!   needs: what the others leave over says nothing of how it converges;
//! - a pass that is clearly shorter than the one before does not count: the guest converges, only slowly;
//! - after an outage it begins anew: what the guest rewrote meanwhile says nothing of how it converges.

use core::time::Duration;

use crate::tuning::{Constant, Name, Tuning};

/// Time in which bytes flow after the first pass, without convergence, before each step of escalation: some
/// passes over what is left show whether the last step was enough. Less allows pauses that are not needed;
/// more sends the same pages again meanwhile.
pub(crate) const ESCALATE_EVERY: Constant<Duration> =
    Name::EscalateEvery.of(Duration::from_secs(8));
/// Passes after which a guest counts as one that does not converge by itself: at half its rate a sixteenth
/// would be left. With less guests that converge are escalated; with more each pass is sent in vain.
pub(crate) const PATIENT_PASSES: Constant<u32> = Name::PatientPasses.of(4);
/// Part of the one before below which a pass is clearly shorter, thousandths. With less guests that need two
/// passes more stand still for seconds instead; with more each of many passes brings next to nothing.
pub(crate) const SHORTER_PERMILLE: Constant<u64> = Name::Shorter.of(750).near(1000);
/// [`PATIENT_PASSES`] for a guest that is measured to rewrite as much as is sent: only what was measured in the first pass may have been
/// a moment. With more the same pages are sent in vain, which takes minutes where the link is thin.
pub(crate) const OUTRUN_PASSES: Constant<u32> = Name::OutrunPasses.of(2);
/// So many times as many passes are given to a guest that is being slowed down: its hypervisor does so step by
/// step. With less it counts as hopeless before it has become slow; with more it is slow for longer in vain.
pub(crate) const SLOWED_PASSES: Constant<u32> = Name::SlowedPasses.of(3);
/// The most that one word of progress counts for: a hypervisor that is silent for longer may stand still.
const LONGEST_WORD: Duration = Duration::from_secs(2);

/// How long one move has had.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
pub(crate) struct Patience {
    flowed: Duration,
    since_pass: u32,
    /// What was to be sent when the present pass began, bytes; 0 before the second.
    pass_left: u64,
}

impl Patience {
    /// Bytes have flowed between two words of progress.
    pub(crate) fn flowed(&mut self, time: Duration) {
        self.flowed = self.flowed.saturating_add(time.min(LONGEST_WORD));
    }

    /// It has made so many passes with less than its guest needs to converge.
    pub(crate) fn made_on_leftovers(&mut self, passes: u32) {
        self.since_pass = self.since_pass.saturating_add(passes);
    }

    /// So many passes are over, and the next one begins with so many bytes to send.
    pub(crate) fn pass_begins(&mut self, tuning: Tuning, passes: u32, left: u64) {
        if left < self.pass_left / 1000 * tuning.of(SHORTER_PERMILLE) {
            self.since_pass = self.since_pass.saturating_add(passes);
        }
        self.pass_left = left;
    }

    /// It stood still in this pass.
    pub(crate) fn begin_anew(&mut self, pass: u32) {
        *self = Self { since_pass: pass, ..Self::default() };
    }

    /// More is done to it, which is given time, too.
    pub(crate) fn next_step(&mut self) {
        self.flowed = Duration::ZERO;
    }

    /// Whether it should have converged by now, in its present pass. `slows`: it is being slowed down. `outruns`: it rewrites
    /// as much as is sent.
    pub(crate) fn is_over(&self, tuning: Tuning, pass: u32, slows: bool, outruns: bool) -> bool {
        let patient = tuning.of(PATIENT_PASSES);
        let passes = match (slows, outruns) {
            (true, _) => patient * tuning.of(SLOWED_PASSES),
            (false, true) => patient.min(tuning.of(OUTRUN_PASSES)),
            (false, false) => patient,
        };
        pass.saturating_sub(self.since_pass) >= passes && self.flowed >= tuning.of(ESCALATE_EVERY)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        departures::{Departure, Phase, step::tests::restored_move},
        effects::Effects,
        input::DepartureEvent,
        output::Output,
        time::Instant,
        vm::Progress,
    };

    fn at(seconds: u64) -> Instant {
        Instant(Duration::from_secs(seconds).as_nanos() as u64)
    }

    /// Whether more was done to a guest, of which so much is sent by then.
    fn escalates(departure: &mut Departure, seconds: u64, pass: u32, sent: u64) -> bool {
        let mut fx = Effects::default();
        let progress = Progress { sent, pass, remaining: 1 << 30, ..Progress::default() };
        departure.happened(
            at(seconds),
            Tuning::default(),
            DepartureEvent::Progress(progress),
            &mut fx,
        );
        fx.now.iter().any(|output| matches!(output, Output::Escalate { .. }))
    }

    fn moving() -> Departure {
        let mut departure = restored_move();
        departure.phase = Phase::Moving;
        departure
    }

    #[test]
    fn a_guest_that_does_not_converge_is_given_time_for_each_step() {
        let mut departure = moving();
        let told: alloc::vec::Vec<u64> =
            (1..30).filter(|second| escalates(&mut departure, *second, 4, *second)).collect();
        assert_eq!(told.first(), Some(&8));
        assert!(told.get(1).is_none_or(|next| *next >= 16), "{told:?}");
    }

    #[test]
    fn passes_on_what_others_leave_over_do_not_count() {
        let mut departure = moving();
        departure.on_leftovers = true;
        for second in 1..40 {
            assert!(!escalates(&mut departure, second, second as u32, second), "{second}");
        }
        departure.on_leftovers = false;
        let told: alloc::vec::Vec<u64> = (40..60)
            .filter(|second| escalates(&mut departure, *second, *second as u32, *second))
            .collect();
        assert_eq!(told.first(), Some(&47), "{told:?}");
    }

    #[test]
    fn a_guest_that_converges_slowly_is_let_to() {
        let mut departure = moving();
        for second in 1..60 {
            let (pass, mut fx) = (second as u32 / 4 + 1, Effects::default());
            let remaining = 1 << (34 - pass);
            let progress = Progress { sent: second, pass, remaining, ..Progress::default() };
            let event = DepartureEvent::Progress(progress);
            departure.happened(at(second), Tuning::default(), event, &mut fx);
            assert!(
                !fx.now.iter().any(|output| matches!(output, Output::Escalate { .. })),
                "{pass}"
            );
        }
    }

    #[test]
    fn an_outage_is_no_lack_of_convergence() {
        let mut departure = moving();
        for second in 1..7 {
            assert!(!escalates(&mut departure, second, 3, second));
        }
        departure.hold(at(7), false);
        for second in 7..60 {
            assert!(!escalates(&mut departure, second, 3, 7), "nothing flows");
        }
        departure.hold(at(60), true);
        for second in 60..80 {
            assert!(!escalates(&mut departure, second, 5, second), "it has had two passes since");
        }
        assert!(escalates(&mut departure, 80, 9, 80));
    }

    #[test]
    fn lost_heartbeats_do_not_put_an_escalation_off() {
        let mut departure = moving();
        let first = (1..30).find(|second| {
            departure.hold(at(*second), false);
            departure.hold(at(*second), true);
            escalates(&mut departure, *second, 4, *second)
        });
        assert_eq!(first, Some(8));
    }

    #[test]
    fn what_stood_still_begins_anew() {
        let mut departure = moving();
        for second in 1..7 {
            assert!(!escalates(&mut departure, second, 4, second));
        }
        assert!(!escalates(&mut departure, 20, 4, 20), "it stood still for 14 seconds");
        for second in 21..28 {
            assert!(!escalates(&mut departure, second, 8, second));
        }
        assert!(escalates(&mut departure, 28, 8, 28));
    }
}
