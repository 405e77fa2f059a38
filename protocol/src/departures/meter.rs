//! Relates what the hypervisor sends of a migration to what the carrier puts on the wire.

use super::Departure;
use crate::{
    savings::{self, Savings, Transfer},
    units::{BytesPerSec, scaled},
    vm::Progress,
};

/// Each progress report takes this fraction off the weight of the earlier ones. With four reports a second, a change
/// of the ratio from 20 to 1 shows within ten seconds.
const FORGETS_ONE_IN: u64 = 8;

/// Bytes from the hypervisor and on the wire, as far as a carrier counts.
#[derive(Debug, Clone, Copy, Default, Hash)]
pub(crate) struct Meter {
    /// Between the last two progress reports.
    last: (u64, u64),
    /// The same as a decaying sum.
    recent: (u64, u64),
    /// All bytes on the wire at the last progress report.
    wire: u64,
    savings: Option<Savings>,
}

impl Meter {
    pub(super) fn progressed(&mut self, before: &Progress, after: &Progress) {
        let sent = after.sent.saturating_sub(before.sent);
        // Without a carrier, what the hypervisor sends is on the wire.
        let wire = if after.wire == 0 { sent } else { after.wire.saturating_sub(self.wire) };
        self.wire = self.wire.max(after.wire);
        let add = |sum: u64, more| (sum - sum / FORGETS_ONE_IN).saturating_add(more);
        self.last = (sent, wire);
        self.recent = (add(self.recent.0, sent), add(self.recent.1, wire));
    }

    /// Takes the carrier's counters. They may arrive out of order.
    pub(crate) fn count(&mut self, new: Savings) {
        let old = self.savings.unwrap_or_default();
        self.savings = Some(Savings::new(
            old.zero_bytes.max(new.zero_bytes),
            old.deduplicated_bytes.max(new.deduplicated_bytes),
            old.compressed_bytes.max(new.compressed_bytes),
        ));
    }

    pub(crate) fn savings(&self) -> Option<Savings> {
        self.savings
    }
}

impl Departure {
    /// What it put on the wire between the last two progress reports, at most its raw rate. Compare this with shares.
    pub(crate) fn wire_rate(&self) -> BytesPerSec {
        let (sent, wire) = self.meter.last;
        if wire < sent { BytesPerSec(scaled(self.rate.0, wire, sent)) } else { self.rate }
    }

    /// Its progress for forecasts, given the memory that its guest had `touched` at the start. `None` before anything
    /// is sent, and if neither that nor any savings are known.
    pub(crate) fn transfer(&self, touched: Option<u64>) -> Option<Transfer> {
        let Progress { sent, remaining, pass, .. } = self.progress;
        if sent == 0 || touched.is_none() && self.meter.savings.is_none() {
            return None;
        }
        let content = savings::content(&self.vm, touched);
        // Until the first pass ends, the hypervisor counts untouched memory as remaining.
        let sent_once = sent.min(self.vm.bytes().saturating_sub(remaining));
        let unsent = content.saturating_sub(sent_once).min(remaining);
        let untouched = if pass > 1 || touched.is_none() { 0 } else { remaining - unsent };
        Some(Transfer {
            vm: self.id.vm,
            raw: sent.max(content - if pass > 1 { 0 } else { unsent }),
            sent,
            wire: self.bytes_sent(),
            left: self.foreseen().saturating_sub(untouched),
            recent_permille: scaled(self.meter.recent.1, 1000, self.meter.recent.0),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        departures::{Phase, step::tests::restored_move},
        time::Instant,
        tuning::Tuning,
    };

    const MIB: u64 = 1 << 20;
    const GRANTED: BytesPerSec = BytesPerSec(10 * MIB);

    /// A migration of 4 GiB.
    fn moving() -> Departure {
        let mut departure = restored_move();
        (departure.phase, departure.vm.memory, departure.vm.disk) = (Phase::Moving, 4096 * MIB, 0);
        departure.meter.count(Savings::default());
        departure
    }

    /// A quarter of a second in which so much is sent, skipped as zeros, and put on the wire.
    fn tick(departure: &mut Departure, sent: u64, zeros: u64, wire: u64) -> Instant {
        let (before, now) = (departure.progress, Instant(departure.progressed_at.0 + 250_000_000));
        let remaining = if before.sent == 0 { departure.vm.bytes() } else { before.remaining };
        let progress = Progress {
            sent: before.sent + sent,
            wire: before.wire + wire,
            remaining: remaining - sent - zeros,
            pass: 1,
            ..before
        };
        departure.progressed(now, Tuning::default(), progress);
        now
    }

    #[test]
    fn unused_share_is_measured_in_wire_bytes_and_returns_when_the_ratio_falls() {
        let mut departure = moving();
        let unused_since = Some(departure.progressed_at);
        for _ in 0..40 {
            let now = tick(&mut departure, 5 * MIB, 0, MIB / 4);
            departure.watch_flow(now, GRANTED, unused_since);
        }
        assert_eq!(departure.limit, Some(BytesPerSec(2 * MIB)), "it sends 20 MiB/s as 1 MiB/s");
        // Now nothing shrinks, and it uses all that it has.
        let now = tick(&mut departure, MIB / 2, 0, MIB / 2);
        departure.watch_flow(now, BytesPerSec(2 * MIB), None);
        assert_eq!((departure.limit, departure.is_stalled(now)), (None, false));
    }

    #[test]
    fn the_recent_ratio_follows_a_sudden_change_within_ten_seconds() {
        let mut departure = moving();
        let mut after = |ticks, sent| {
            (0..ticks).for_each(|_| _ = tick(&mut departure, sent, 0, MIB));
            departure.transfer(None).unwrap().recent_permille
        };
        assert!((49..=51).contains(&after(100, 20 * MIB)));
        assert!(after(40, MIB) > 900);
    }

    #[test]
    fn zero_pages_count_as_saved_only_if_they_were_not_known_to_be_untouched() {
        let mut departure = moving();
        tick(&mut departure, 100 * MIB, 924 * MIB, 30 * MIB);
        let mib = |touched| departure.transfer(touched).map(|it| (it.raw / MIB, it.left / MIB));
        assert_eq!(mib(None), Some((1024, 3072)));
        assert_eq!(mib(Some(256 * MIB)), Some((100, 156 + 15)));
        assert_eq!(restored_move().transfer(Some(MIB)), None, "nothing is sent yet");
    }
}
