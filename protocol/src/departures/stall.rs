//! Moves that do not use what they are given: a hypervisor that hangs, or that is slower than its share.
//!
//! Invariants:
//! - what a move cannot use is the others': from a while on it asks for little more than flows of it, and
//!   for enough to show when it flows again;
//! - one of which nothing flows is given up when that can help, and people are told of it.

use core::time::Duration;

use super::{Departure, GivingUp, Phase};
use crate::{effects::Effects, message::Stage, time::Instant, units::BytesPerSec};

/// How long nothing of a move may flow, although it may, before it counts as standing still: longer than
/// a hypervisor looks through memory for what was rewritten, and half of the ten seconds for which a link
/// may be idle while VMs wait.
pub(super) const STANDS_STILL_AFTER: Duration = Duration::from_secs(5);
/// How long it stands still before people are told: most hiccups are over by then.
const TOLD_AFTER: Duration = Duration::from_secs(10);
/// How long it stands still at least before it is given up where another destination takes it. What has flowed
/// is lost by that: so it waits for as long as it takes to send that again.
const ELSEWHERE_AFTER: Duration = Duration::from_secs(15);
/// The same where there is none, and at most: a new attempt at the same one may do better.
const AGAIN_AFTER: Duration = Duration::from_secs(60);
/// How long a source waits for its destination to check files or start QEMU. A loaded host takes 40 s and more.
pub const DESTINATION_STARTS_WITHIN: Duration = Duration::from_secs(120);
/// What a move that stands still asks for: enough to be seen to flow again within a second, whatever
/// blocks a hypervisor writes in.
const SHOWS_LIFE: BytesPerSec = BytesPerSec(64 * 1024);
/// The same while its guest is paused, when only a carrier counts, which sends in larger pieces.
const PAUSED_SHOWS_LIFE: BytesPerSec = BytesPerSec(256 * 1024);
/// Bytes on the wire that show that the last pages of a paused guest flow: what carriers say to each other within
/// [`STANDS_STILL_AFTER`] is less.
pub(super) const SHOWS_FLOW: u64 = 16 * 1024;
/// How long a host must say that it has tokens to spare before a slow move is given fewer.
const SLOW_FOR: Duration = Duration::from_secs(5);

/// Whether a grant is so large that what does not flow under it stands still.
pub(crate) fn may_flow(granted: BytesPerSec) -> bool {
    granted >= SHOWS_LIFE
}

impl Departure {
    /// Whether its memory is being copied, as far as is known: its hypervisor may have fallen silent.
    pub(crate) fn is_copying(&self) -> bool {
        let silent = matches!(self.phase, Phase::Deciding { .. }) && self.may_flow;
        self.paused_at.is_none() && (self.phase == Phase::Moving || silent)
    }

    /// Whether its guest is paused and what is left of it may still flow.
    pub(crate) fn sends_last_pages(&self) -> bool {
        self.guest_is_paused() && self.stage() == Some(Stage::Switching)
    }

    /// Time passes under a grant; `spares_since`: since when its host says that it has more tokens than
    /// its moves can use.
    pub(crate) fn watch_flow(
        &mut self,
        now: Instant,
        granted: BytesPerSec,
        spares_since: Option<Instant>,
    ) {
        self.usage.note(now, self.bytes_sent());
        // What its hypervisor did not tell before it paused the guest says nothing of the switchover.
        // Where no carrier counts, nobody knows whether it flows.
        let counted = self.progress.wire > 0;
        let paused = self.paused_at.filter(|_| counted && self.sends_last_pages());
        if paused.is_some_and(|at| now.since(at.max(self.flowed_at)) >= STANDS_STILL_AFTER) {
            // Its hypervisor hangs in the switchover.
            self.limit = Some(PAUSED_SHOWS_LIFE);
            return;
        }
        if !self.is_copying() || self.held || self.limit.is_none() && !may_flow(granted) {
            self.limit = None;
            // How long nothing has flowed of a paused guest counts on, and so it does towards a silent destination.
            if self.paused_at.is_none() && !(self.held && self.is_copying()) {
                (self.flowed_at, self.told_still) = (now, false);
            }
            return;
        }
        // What its host had to spare before it flowed says nothing of it.
        let since = self.flows_since.zip(spares_since).map(|(flows, spares)| flows.max(spares));
        let twice = self.usage.peak().max(self.wire_rate()).permille(2000);
        let slow = since.is_some_and(|since| now.since(since) >= SLOW_FOR)
            && (self.limit.is_some() || twice < granted);
        self.limit = match () {
            // The hypervisor may be waiting behind data that the carrier still sends.
            () if self.stands_still(now) => {
                Some(self.usage.latest().permille(2000).max(SHOWS_LIFE))
            }
            () if slow => Some(twice.max(SHOWS_LIFE)),
            () => None,
        };
    }

    /// Whether nothing of it flows although it may.
    pub(crate) fn stands_still(&self, now: Instant) -> bool {
        self.is_copying() && now.since(self.flowed_at) >= STANDS_STILL_AFTER
    }

    /// Whether the hypervisor waits for a destination that is alive to check files or start QEMU.
    pub(crate) fn awaits_destination(&self) -> bool {
        self.progress.pass == 0 && self.progress.remaining > 0 && !self.held
    }

    /// Whether it has stood still for so long that people are told.
    pub(crate) fn stands_still_long(&self, now: Instant) -> bool {
        let after = if self.awaits_destination() { DESTINATION_STARTS_WITHIN } else { TOLD_AFTER };
        self.is_copying() && now.since(self.flowed_at) >= after
    }

    /// Gives it up once it has stood still for so long that another attempt may do better. `again`: how long it takes to
    /// send as much to another destination, if one takes it.
    pub(crate) fn give_up_standing(
        &mut self,
        now: Instant,
        again: Option<Duration>,
        fx: &mut Effects,
    ) {
        let after = match self.awaits_destination() {
            true => DESTINATION_STARTS_WITHIN,
            false => again.unwrap_or(AGAIN_AFTER).clamp(ELSEWHERE_AFTER, AGAIN_AFTER),
        };
        let stands = self.is_copying() && now.since(self.flowed_at) >= after;
        if stands && self.giving_up.is_none() {
            self.abort(GivingUp::StandsStill, fx);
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
            departure.give_up_standing(at(seconds), Some(Duration::ZERO), &mut Effects::default());
            assert_eq!(departure.limit, Some(SHOWS_LIFE));
            assert_eq!(departure.stands_still_long(at(seconds)), stalled);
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
            assert_eq!((departure.stands_still(at(20)), departure.is_moving()), (stalls, !stalls));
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
    fn what_stands_still_asks_for_little_until_it_flows() {
        let mut departure = moving();
        let granted = BytesPerSec(10 * MIB);
        departure.progressed(at(1), Default::default(), progress(MIB));
        departure.watch_flow(at(3), granted, None);
        assert_eq!(departure.limit, None);
        departure.progressed(at(6), Default::default(), progress(MIB));
        departure.watch_flow(at(6), granted, None);
        assert_eq!(departure.limit, Some(SHOWS_LIFE));
        // The little that it is given then does not make it flow.
        departure.watch_flow(at(7), BytesPerSec(0), None);
        assert_eq!(departure.limit, Some(SHOWS_LIFE));
        departure.progressed(at(8), Default::default(), progress(2 * MIB));
        departure.watch_flow(at(8), SHOWS_LIFE, None);
        assert_eq!(departure.limit, None);
    }

    #[test]
    fn what_nothing_is_granted_does_not_stand_still_unless_its_destination_is_silent() {
        let mut departure = moving();
        departure.progressed(at(1), Default::default(), progress(MIB));
        for (held, stands) in [(false, false), (true, true)] {
            departure.held = held;
            departure.watch_flow(at(20), BytesPerSec(0), None);
            assert_eq!(departure.stands_still(at(20)), stands);
            departure.flowed_at = at(1);
        }
    }

    #[test]
    fn what_hangs_in_its_switchover_leaves_the_link_to_others() {
        let mut departure = moving();
        let (tuning, fx) = (Tuning::default(), &mut Effects::default());
        departure.happened(at(1), tuning, DepartureEvent::GuestPaused, fx);
        for (second, sent, expect) in
            [(2, MIB, None), (6, MIB, None), (7, MIB, Some(PAUSED_SHOWS_LIFE)), (8, 2 * MIB, None)]
        {
            departure.happened(at(second), tuning, DepartureEvent::Sent(sent), fx);
            departure.watch_flow(at(second), BytesPerSec(10 * MIB), None);
            assert_eq!(departure.limit, expect, "after {second} s");
        }
    }

    #[test]
    fn what_was_not_told_before_the_switchover_does_not_count() {
        let mut departure = moving();
        let (tuning, fx) = (Tuning::default(), &mut Effects::default());
        departure.happened(at(19), tuning, DepartureEvent::Sent(MIB), fx);
        departure.happened(at(20), tuning, DepartureEvent::GuestPaused, fx);
        departure.watch_flow(at(21), BytesPerSec(10 * MIB), None);
        assert_eq!(departure.limit, None);
        departure.watch_flow(at(25), BytesPerSec(10 * MIB), None);
        assert_eq!(departure.limit, Some(PAUSED_SHOWS_LIFE));
    }

    #[test]
    fn what_flows_slowly_does_not_hang() {
        let mut departure = moving();
        let (tuning, fx) = (Tuning::default(), &mut Effects::default());
        departure.happened(at(1), tuning, DepartureEvent::Sent(MIB), fx);
        departure.happened(at(1), tuning, DepartureEvent::GuestPaused, fx);
        for second in 2..30 {
            let wire = MIB + second * SHOWS_FLOW / 3;
            departure.happened(at(second), tuning, DepartureEvent::Sent(wire), fx);
            // Its hypervisor has nothing left to send, and still answers.
            let same = Progress { wire, ..departure.progress };
            departure.happened(at(second), tuning, DepartureEvent::Progress(same), fx);
            departure.watch_flow(at(second), BytesPerSec(10 * MIB), None);
            assert_eq!(departure.limit, None, "after {second} s");
        }
    }

    #[test]
    fn what_nobody_counts_does_not_hang() {
        let mut departure = moving();
        let (tuning, fx) = (Tuning::default(), &mut Effects::default());
        departure.happened(at(1), tuning, DepartureEvent::GuestPaused, fx);
        departure.happened(at(20), tuning, DepartureEvent::Sent(0), fx);
        departure.watch_flow(at(20), BytesPerSec(10 * MIB), None);
        assert_eq!(departure.limit, None);
    }

    #[test]
    fn what_may_not_flow_does_not_stand_still() {
        let mut departure = moving();
        for second in 1..30 {
            departure.watch_flow(at(second), BytesPerSec(0), None);
        }
        departure.watch_flow(at(31), BytesPerSec(10 * MIB), None);
        assert!(!departure.stands_still(at(31)));
    }

    #[test]
    fn what_begins_on_a_host_that_had_tokens_to_spare_is_not_slow() {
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
        assert!(departure.stands_still(at(10)), "the hypervisor has made no progress");
    }

    #[test]
    fn what_is_slow_asks_for_twice_what_flows_while_its_host_has_tokens_to_spare() {
        let mut departure = moving();
        let granted = BytesPerSec(10 * MIB);
        for second in 1..10 {
            departure.progressed(at(second), Default::default(), progress(second * MIB));
            departure.watch_flow(at(second), granted, Some(at(1)));
        }
        assert_eq!(departure.limit, Some(BytesPerSec(2 * MIB)));
        // With twice as much it still has some to spare: that does not lift it.
        departure.progressed(at(10), Default::default(), progress(10 * MIB));
        departure.watch_flow(at(10), BytesPerSec(2 * MIB), Some(at(1)));
        assert_eq!(departure.limit, Some(BytesPerSec(2 * MIB)));
        departure.watch_flow(at(11), BytesPerSec(2 * MIB), None);
        assert_eq!(departure.limit, None, "its tokens are used up");
    }
}
