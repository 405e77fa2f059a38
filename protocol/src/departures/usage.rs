//! What a migration has put on the wire in each of the last seconds.
//!
//! A busy hypervisor sends and reports in bursts, so one progress report says little about the bandwidth that it needs.

use core::time::Duration;

use crate::{time::Instant, units::BytesPerSec};

const PERIOD: Duration = Duration::from_secs(1);
const PERIODS: usize = 4;

#[derive(Debug, Clone, Copy, Default, Hash)]
pub(crate) struct Usage {
    /// The start of the current period, and the byte count then.
    start: Option<(Instant, u64)>,
    /// Newest first.
    rates: [BytesPerSec; PERIODS],
}

impl Usage {
    pub(super) fn note(&mut self, now: Instant, total_bytes: u64) {
        let (then, before) = *self.start.get_or_insert((now, total_bytes));
        if now.since(then) >= PERIOD {
            self.rates.rotate_right(1);
            self.rates[0] =
                BytesPerSec::measured(total_bytes.saturating_sub(before), now.since(then));
            self.start = Some((now, total_bytes));
        }
    }

    pub(super) fn latest(&self) -> BytesPerSec {
        self.rates[0]
    }

    pub(super) fn peak(&self) -> BytesPerSec {
        self.rates.into_iter().max().unwrap_or_default()
    }
}
