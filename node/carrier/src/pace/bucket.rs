//! A token bucket in integers.
//!
//! It may go into debt by one frame and pays that back before the next: so a frame larger than the burst can
//! be sent at any rate, and the long-run rate is exact.

/// How much of the rate is saved up, on a host whose timers are punctual.
const LEAST_BURST_NS: u64 = 10_000_000;
/// A busy host wakes the pacer late. The burst grows with that delay, or the host could use only a part of any share.
const MOST_BURST_NS: u64 = 200_000_000;
const DELAY_REMEMBERED_NS: u64 = 3_000_000_000;
const NS_PER_SEC: i128 = 1_000_000_000;

/// Tokens of one link.
#[derive(Debug)]
pub(crate) struct Bucket {
    rate_bytes_per_sec: i128,
    /// In byte-nanoseconds (bytes x 10^9), so that nothing is lost to rounding.
    credit: i128,
    filled_at_ns: u64,
    /// When the sleeping pacer should wake.
    due_ns: Option<u64>,
    burst_ns: u64,
    burst_until_ns: u64,
}

impl Bucket {
    pub(crate) fn new(now_ns: u64) -> Self {
        Self {
            rate_bytes_per_sec: 0,
            credit: 0,
            filled_at_ns: now_ns,
            due_ns: None,
            burst_ns: LEAST_BURST_NS,
            burst_until_ns: 0,
        }
    }

    /// The pacer runs again, so further time is no delay of its timer.
    pub(crate) fn end_wait(&mut self, now_ns: u64) {
        self.fill(now_ns);
        self.due_ns = None;
    }

    /// Changes the rate from now on; a debt stays.
    pub(crate) fn set_rate(&mut self, rate_bytes_per_sec: u64, now_ns: u64) {
        self.fill(now_ns);
        self.rate_bytes_per_sec = i128::from(rate_bytes_per_sec);
        self.credit = self.credit.min(self.burst());
    }

    /// Nanoseconds until the next frame may go: 0 is now, `None` is never at this rate.
    pub(crate) fn wait_ns(&mut self, now_ns: u64) -> Option<u64> {
        self.fill(now_ns);
        if self.credit > 0 {
            Some(0)
        } else if self.rate_bytes_per_sec == 0 {
            None
        } else {
            let wait_ns =
                u64::try_from(-self.credit / self.rate_bytes_per_sec + 1).unwrap_or(u64::MAX);
            self.due_ns = now_ns.checked_add(wait_ns);
            Some(wait_ns)
        }
    }

    /// The delay of timers that the burst allows for.
    pub(crate) fn delay_ns(&self) -> u64 {
        self.burst_ns / 2
    }

    /// Takes the tokens of a frame.
    pub(crate) fn spend(&mut self, bytes: usize) {
        self.credit -= bytes as i128 * NS_PER_SEC;
    }

    fn fill(&mut self, now_ns: u64) {
        let delay_ns = self.due_ns.map_or(0, |due_ns| now_ns.saturating_sub(due_ns));
        let needed_ns = delay_ns.saturating_mul(2).clamp(LEAST_BURST_NS, MOST_BURST_NS);
        if needed_ns >= self.burst_ns || now_ns >= self.burst_until_ns {
            self.burst_ns = needed_ns;
            self.burst_until_ns = now_ns.saturating_add(DELAY_REMEMBERED_NS);
        }
        let elapsed_ns = i128::from(now_ns.saturating_sub(self.filled_at_ns));
        self.filled_at_ns = self.filled_at_ns.max(now_ns);
        self.credit = (self.credit + self.rate_bytes_per_sec * elapsed_ns).min(self.burst());
    }

    fn burst(&self) -> i128 {
        self.rate_bytes_per_sec * i128::from(self.burst_ns)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keeps_the_rate_whatever_the_frames() {
        for (rate, frame) in [(1_000_000, 65_536), (50_000_000, 65_536), (10_000, 4_096)] {
            let mut bucket = Bucket::new(0);
            bucket.set_rate(rate, 0);
            let (mut now_ns, mut sent) = (1, 0u64);
            while now_ns < 100_000_000_000 {
                match bucket.wait_ns(now_ns) {
                    Some(0) => {
                        bucket.spend(frame);
                        sent += frame as u64;
                    }
                    Some(wait) => now_ns += wait,
                    None => unreachable!("the rate is not zero"),
                }
            }
            let allowed = rate * 100 + rate / 100 + frame as u64;
            assert!(sent <= allowed && sent + frame as u64 >= rate * 100, "{rate}: {sent}");
        }
    }

    #[test]
    fn an_idle_bucket_keeps_only_the_burst() {
        let mut bucket = Bucket::new(0);
        bucket.set_rate(1_000_000, 0);
        assert_eq!(bucket.wait_ns(60_000_000_000), Some(0));
        bucket.spend(10_000);
        assert_ne!(bucket.wait_ns(60_000_000_000), Some(0));
    }

    /// Sends frames of 1,000 bytes until the bucket is empty. Returns their bytes, and the wait.
    fn drain(bucket: &mut Bucket, now_ns: u64) -> (u64, u64) {
        bucket.end_wait(now_ns);
        let mut sent = 0;
        while bucket.wait_ns(now_ns) == Some(0) {
            bucket.spend(1000);
            sent += 1000;
        }
        (sent, bucket.wait_ns(now_ns).unwrap())
    }

    #[test]
    fn a_late_pacer_gets_its_whole_rate_and_no_more() {
        let mut bucket = Bucket::new(0);
        bucket.set_rate(1_000_000, 0);
        let (mut now_ns, mut sent) = (0, 0);
        for delay_ms in [0, 80, 3, 150, 40, 1].repeat(20) {
            let (bytes, wait_ns) = drain(&mut bucket, now_ns);
            sent += bytes;
            assert!(sent.abs_diff(now_ns / 1000) <= 1000, "{sent} bytes in {now_ns} ns");
            now_ns += wait_ns + delay_ms * 1_000_000;
            // A renewal may come before the pacer runs.
            bucket.set_rate(1_000_000, now_ns);
        }
    }

    #[test]
    fn a_stall_earns_a_limited_burst_and_idleness_none() {
        const SECOND: u64 = 1_000_000_000;
        let mut bucket = Bucket::new(0);
        bucket.set_rate(1_000_000, 0);
        drain(&mut bucket, 0);
        let (bytes, wait_ns) = drain(&mut bucket, 9 * SECOND);
        assert_eq!(bytes, 200_000);
        bucket.end_wait(9 * SECOND + wait_ns);
        assert_eq!(drain(&mut bucket, 20 * SECOND).0, 10_000);
    }

    #[test]
    fn no_rate_never_sends() {
        assert_eq!(Bucket::new(0).wait_ns(u64::MAX), None);
    }
}
