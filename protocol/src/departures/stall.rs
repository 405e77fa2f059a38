//! Migrations that do not use their share, because the hypervisor hangs or is slow.
//!
//! Invariants:
//! - such a migration soon asks for little more than it sends, but for enough to show when it recovers;
//! - a stalled migration is reported, and aborted once another attempt may do better.

use core::time::Duration;

use super::{Departure, GivingUp, Phase};
use crate::{effects::Effects, message::Stage, time::Instant, units::BytesPerSec};

/// Time without progress after which a migration counts as stalled. It is longer than a scan for dirty pages, and half
/// of the ten seconds for which a link may be idle while VMs wait.
pub(super) const STALLED_AFTER: Duration = Duration::from_secs(5);
/// Time after which a stall is reported. Most brief ones are over by then.
const REPORTED_AFTER: Duration = Duration::from_secs(10);
/// Shortest stall before an abort, if another destination accepts the VM. An abort loses what was sent, so the
/// migration also waits for as long as resending that would take.
const ELSEWHERE_AFTER: Duration = Duration::from_secs(15);
/// Longest stall before an abort. A new attempt at the same destination may do better.
const AGAIN_AFTER: Duration = Duration::from_secs(60);
/// How long a source waits for its destination to check files or start QEMU. A loaded host takes 40 s and more.
pub const DESTINATION_STARTS_WITHIN: Duration = Duration::from_secs(120);
/// The rate that a stalled migration asks for. It shows progress within a second, whatever the hypervisor's block
/// size.
pub(crate) const STALLED_RATE: BytesPerSec = BytesPerSec(64 * 1024);
/// The same while the guest is paused. Only the carrier counts bytes then, and it sends larger blocks.
const STALLED_PAUSED_RATE: BytesPerSec = BytesPerSec(256 * 1024);
/// Bytes on the wire that count as progress. The carriers' control traffic within [`STALLED_AFTER`] is less.
pub(super) const LEAST_PROGRESS_BYTES: u64 = 16 * 1024;
/// How long a host must report unused tokens before its slow migration gets fewer.
const SLOW_FOR: Duration = Duration::from_secs(5);

/// Whether a grant is large enough for a lack of progress to count as a stall.
pub(crate) fn may_flow(granted: BytesPerSec) -> bool {
    granted >= STALLED_RATE
}

impl Departure {
    /// Whether its memory is being copied, as far as is known. The hypervisor may be unresponsive.
    pub(crate) fn is_copying(&self) -> bool {
        let silent = matches!(self.phase, Phase::Deciding { .. }) && self.may_flow;
        self.paused_at.is_none() && (self.phase == Phase::Moving || silent)
    }

    /// Whether its guest is paused and the last pages may still be in transit.
    pub(crate) fn sends_last_pages(&self) -> bool {
        self.guest_is_paused() && self.stage() == Some(Stage::Switching)
    }

    /// Updates the migration's rate limit. `unused_since` is the time since which its host has reported unused tokens.
    pub(crate) fn watch_flow(
        &mut self,
        now: Instant,
        granted: BytesPerSec,
        unused_since: Option<Instant>,
    ) {
        self.usage.note(now, self.bytes_sent());
        // Missing reports from before the pause say nothing about the switchover. Without a carrier's counters, its
        // progress is unknown.
        let counted = self.progress.wire > 0;
        let paused = self.paused_at.filter(|_| counted && self.sends_last_pages());
        if paused.is_some_and(|at| now.since(at.max(self.flowed_at)) >= STALLED_AFTER) {
            // Its hypervisor hangs in the switchover.
            self.limit = Some(STALLED_PAUSED_RATE);
            return;
        }
        if !self.is_copying() || self.held || self.limit.is_none() && !may_flow(granted) {
            self.limit = None;
            // The stall timer keeps running for a paused guest, and for an unreachable destination.
            if self.paused_at.is_none() && !(self.held && self.is_copying()) {
                (self.flowed_at, self.stall_reported) = (now, false);
            }
            return;
        }
        // Tokens that were unused before the first byte say nothing about this migration.
        let since = self.flows_since.zip(unused_since).map(|(flows, spares)| flows.max(spares));
        let twice = self.usage.peak().max(self.wire_rate()).permille(2000);
        let slow = since.is_some_and(|since| now.since(since) >= SLOW_FOR)
            && (self.limit.is_some() || twice < granted);
        self.limit = match () {
            // The hypervisor may be waiting behind data that the carrier still sends.
            () if self.is_stalled(now) => {
                Some(self.usage.latest().permille(2000).max(STALLED_RATE))
            }
            () if slow => Some(twice.max(STALLED_RATE)),
            () => None,
        };
    }

    /// Whether it makes no progress although it has bandwidth.
    pub(crate) fn is_stalled(&self, now: Instant) -> bool {
        self.is_copying() && now.since(self.flowed_at) >= STALLED_AFTER
    }

    /// Whether the hypervisor waits for a destination that is alive to check files or start QEMU.
    pub(crate) fn awaits_destination(&self) -> bool {
        self.progress.pass == 0 && self.progress.remaining > 0 && !self.held
    }

    /// Whether the stall has lasted long enough to be reported.
    pub(crate) fn is_stalled_long(&self, now: Instant) -> bool {
        let after =
            if self.awaits_destination() { DESTINATION_STARTS_WITHIN } else { REPORTED_AFTER };
        self.is_copying() && now.since(self.flowed_at) >= after
    }

    /// Aborts it once another attempt may do better. `again` is the time to resend its progress to another
    /// destination, if one accepts the VM.
    pub(crate) fn abort_if_stalled(
        &mut self,
        now: Instant,
        again: Option<Duration>,
        fx: &mut Effects,
    ) {
        let after = match self.awaits_destination() {
            true => DESTINATION_STARTS_WITHIN,
            false => again.unwrap_or(AGAIN_AFTER).clamp(ELSEWHERE_AFTER, AGAIN_AFTER),
        };
        let stalled = self.is_copying() && now.since(self.flowed_at) >= after;
        if stalled && self.giving_up.is_none() {
            self.abort(GivingUp::Stalled, fx);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        departures::step::tests::restored_move, input::DepartureEvent, tuning::Tuning, vm::Progress,
    };

    const MIB: u64 = 1 << 20;

    fn at(seconds: u64) -> Instant {
        Instant(Duration::from_secs(seconds).as_nanos() as u64)
    }

    fn moving() -> Departure {
        let mut departure = restored_move();
        departure.phase = Phase::Moving;
        departure
    }

    fn progress(sent: u64) -> Progress {
        Progress { sent, remaining: 1000 * MIB, pass: 1, ..Progress::default() }
    }

    #[test]
    fn a_slow_destination_frees_the_link_but_is_not_a_stall() {
        for (pass, seconds, stalled) in [(0, 100, false), (0, 125, true), (1, 20, true)] {
            let mut departure = moving();
            departure.progressed(at(1), Tuning::default(), Progress { pass, ..progress(0) });
            departure.watch_flow(at(seconds), BytesPerSec(10 * MIB), None);
            departure.abort_if_stalled(at(seconds), Some(Duration::ZERO), &mut Effects::default());
            assert_eq!(departure.limit, Some(STALLED_RATE));
            assert_eq!(departure.is_stalled_long(at(seconds)), stalled);
            assert_eq!(departure.giving_up.is_some(), stalled);
        }
    }

    #[test]
    fn data_on_the_wire_is_progress_while_the_hypervisor_reports_nothing() {
        for (bytes_per_sec, stalls) in [(MIB, false), (100, true)] {
            let (mut departure, fx) = (moving(), &mut Effects::default());
            for second in 1..=20 {
                let sent = DepartureEvent::Sent(second * bytes_per_sec);
                departure.happened(at(second), Tuning::default(), sent, fx);
                departure.tick(at(second), &Default::default(), true, false, Duration::ZERO, fx);
            }
            assert_eq!((departure.is_stalled(at(20)), departure.is_moving()), (stalls, !stalls));
            assert_eq!(departure.renewed_at, at(20), "the reservation is kept either way");
        }
    }

    #[test]
    fn a_refused_renewal_aborts_the_migration() {
        let mut departure = moving();
        departure.answered(at(1), Err("gone".into()), &mut Effects::default());
        assert_eq!(departure.giving_up, Some(GivingUp::ReservationLost));
    }

    #[test]
    fn a_stalled_migration_asks_for_little_until_it_recovers() {
        let mut departure = moving();
        let granted = BytesPerSec(10 * MIB);
        departure.progressed(at(1), Default::default(), progress(MIB));
        departure.watch_flow(at(3), granted, None);
        assert_eq!(departure.limit, None);
        departure.progressed(at(6), Default::default(), progress(MIB));
        departure.watch_flow(at(6), granted, None);
        assert_eq!(departure.limit, Some(STALLED_RATE));
        // It stays stalled while its grant is too small to show progress.
        departure.watch_flow(at(7), BytesPerSec(0), None);
        assert_eq!(departure.limit, Some(STALLED_RATE));
        departure.progressed(at(8), Default::default(), progress(2 * MIB));
        departure.watch_flow(at(8), STALLED_RATE, None);
        assert_eq!(departure.limit, None);
    }

    #[test]
    fn a_migration_without_a_grant_stalls_only_if_its_destination_is_unreachable() {
        let mut departure = moving();
        departure.progressed(at(1), Default::default(), progress(MIB));
        for (held, stalled) in [(false, false), (true, true)] {
            departure.held = held;
            departure.watch_flow(at(20), BytesPerSec(0), None);
            assert_eq!(departure.is_stalled(at(20)), stalled);
            departure.flowed_at = at(1);
        }
    }

    #[test]
    fn a_hung_switchover_leaves_the_link_to_others() {
        let mut departure = moving();
        let (tuning, fx) = (Tuning::default(), &mut Effects::default());
        departure.happened(at(1), tuning, DepartureEvent::GuestPaused, fx);
        for (second, sent, expect) in [
            (2, MIB, None),
            (6, MIB, None),
            (7, MIB, Some(STALLED_PAUSED_RATE)),
            (8, 2 * MIB, None),
        ] {
            departure.happened(at(second), tuning, DepartureEvent::Sent(sent), fx);
            departure.watch_flow(at(second), BytesPerSec(10 * MIB), None);
            assert_eq!(departure.limit, expect, "after {second} s");
        }
    }

    #[test]
    fn missing_reports_before_the_switchover_do_not_count() {
        let mut departure = moving();
        let (tuning, fx) = (Tuning::default(), &mut Effects::default());
        departure.happened(at(19), tuning, DepartureEvent::Sent(MIB), fx);
        departure.happened(at(20), tuning, DepartureEvent::GuestPaused, fx);
        departure.watch_flow(at(21), BytesPerSec(10 * MIB), None);
        assert_eq!(departure.limit, None);
        departure.watch_flow(at(25), BytesPerSec(10 * MIB), None);
        assert_eq!(departure.limit, Some(STALLED_PAUSED_RATE));
    }

    #[test]
    fn a_slow_switchover_is_not_a_stall() {
        let mut departure = moving();
        let (tuning, fx) = (Tuning::default(), &mut Effects::default());
        departure.happened(at(1), tuning, DepartureEvent::Sent(MIB), fx);
        departure.happened(at(1), tuning, DepartureEvent::GuestPaused, fx);
        for second in 2..30 {
            let wire = MIB + second * LEAST_PROGRESS_BYTES / 3;
            departure.happened(at(second), tuning, DepartureEvent::Sent(wire), fx);
            // Its hypervisor has nothing left to send, and still answers.
            let same = Progress { wire, ..departure.progress };
            departure.happened(at(second), tuning, DepartureEvent::Progress(same), fx);
            departure.watch_flow(at(second), BytesPerSec(10 * MIB), None);
            assert_eq!(departure.limit, None, "after {second} s");
        }
    }

    #[test]
    fn a_switchover_without_counters_is_not_a_stall() {
        let mut departure = moving();
        let (tuning, fx) = (Tuning::default(), &mut Effects::default());
        departure.happened(at(1), tuning, DepartureEvent::GuestPaused, fx);
        departure.happened(at(20), tuning, DepartureEvent::Sent(0), fx);
        departure.watch_flow(at(20), BytesPerSec(10 * MIB), None);
        assert_eq!(departure.limit, None);
    }

    #[test]
    fn time_without_a_grant_does_not_count_towards_a_stall() {
        let mut departure = moving();
        for second in 1..30 {
            departure.watch_flow(at(second), BytesPerSec(0), None);
        }
        departure.watch_flow(at(31), BytesPerSec(10 * MIB), None);
        assert!(!departure.is_stalled(at(31)));
    }

    #[test]
    fn tokens_that_were_unused_before_the_start_do_not_count() {
        let mut departure = moving();
        departure.began_at = at(100);
        departure.flowed_at = at(100);
        departure.watch_flow(at(101), BytesPerSec(10 * MIB), Some(at(1)));
        assert_eq!(departure.limit, None);
        departure.progressed(at(101), Default::default(), progress(MIB));
        departure.progressed(at(102), Default::default(), progress(2 * MIB));
        departure.watch_flow(at(102), BytesPerSec(10 * MIB), Some(at(1)));
        assert_eq!(departure.limit, None);
    }

    #[test]
    fn a_gap_between_bursts_does_not_throttle_a_slow_migration() {
        let mut departure = moving();
        for second in 3..30 {
            departure.progressed(at(second), Tuning::default(), progress(second / 3 * MIB));
            departure.watch_flow(at(second), BytesPerSec(10 * MIB), Some(at(1)));
            assert!(second < 12 || departure.limit == Some(BytesPerSec(2 * MIB)), "{second}");
        }
    }

    #[test]
    fn the_limit_grows_while_the_carrier_uses_it_up() {
        let (mut departure, mut wire) = (moving(), MIB);
        for second in 1..=10 {
            let granted = departure.limit.unwrap_or(BytesPerSec(10 * MIB));
            wire += departure.limit.map_or(0, |limit| limit.0);
            departure.progressed(at(second), Tuning::default(), Progress { wire, ..progress(MIB) });
            departure.watch_flow(at(second), granted, None);
        }
        assert_eq!(departure.limit, Some(BytesPerSec(MIB)));
        assert!(departure.is_stalled(at(10)), "the hypervisor has made no progress");
    }

    #[test]
    fn a_slow_migration_asks_for_twice_its_rate_while_tokens_are_unused() {
        let mut departure = moving();
        let granted = BytesPerSec(10 * MIB);
        for second in 1..10 {
            departure.progressed(at(second), Default::default(), progress(second * MIB));
            departure.watch_flow(at(second), granted, Some(at(1)));
        }
        assert_eq!(departure.limit, Some(BytesPerSec(2 * MIB)));
        // Tokens are still unused at the limit, so the limit stays.
        departure.progressed(at(10), Default::default(), progress(10 * MIB));
        departure.watch_flow(at(10), BytesPerSec(2 * MIB), Some(at(1)));
        assert_eq!(departure.limit, Some(BytesPerSec(2 * MIB)));
        departure.watch_flow(at(11), BytesPerSec(2 * MIB), None);
        assert_eq!(departure.limit, None, "its tokens are used up");
    }
}
