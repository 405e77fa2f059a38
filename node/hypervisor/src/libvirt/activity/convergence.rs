//! Detects a disk mirror that does not catch up with its guest.
//!
//! libvirt chooses between background and synchronous mirroring only at the start. Synchronous writes always
//! converge but cost the guest a round trip each, so they are used only after background mirroring has failed to.

use std::time::{Duration, Instant};

use crate::libvirt::api::raw::Job;

/// Longer than a burst of writes.
const LAGS_FOR: Duration = Duration::from_secs(8);
/// A backlog that is normal while a guest writes.
const SMALL_BACKLOG: u64 = 4 << 20;

#[derive(Debug, Default)]
pub(crate) struct Convergence {
    /// When the backlog last shrank clearly: the time, the bytes sent and the backlog.
    since: Option<(Instant, u64, u64)>,
    behind_at_switchover: bool,
}

impl Convergence {
    /// Whether to restart with synchronous writes. `allocated` is what a restart would send again.
    pub(crate) fn should_restart(&mut self, now: Instant, job: &Job, allocated: u64) -> bool {
        let (sent, backlog, copies_memory) =
            (job.disk_processed, job.disk_remaining, job.memory_processed > 0);
        self.behind_at_switchover = copies_memory && backlog > SMALL_BACKLOG;
        let (since, sent_then, backlog_then) = *self.since.get_or_insert((now, sent, backlog));
        let (resent, elapsed) = (sent.saturating_sub(sent_then), now.duration_since(since));
        let keeps_up =
            copies_memory && backlog <= SMALL_BACKLOG.max(resent / (elapsed.as_secs() + 1));
        // QEMU is still counting what there is to copy until it has sent something.
        if sent_then == 0 || keeps_up || backlog.saturating_add(resent / 10) < backlog_then {
            self.since = Some((now, sent, backlog));
            return false;
        }
        elapsed >= LAGS_FOR && resent >= (sent_then.min(allocated) / 4).max(SMALL_BACKLOG)
    }

    /// Whether a backlog would have had to drain while the guest was paused.
    pub(crate) fn was_behind(&self) -> bool {
        self.behind_at_switchover
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The second at which a mirror that sends 10 MiB/s is restarted, given its backlog in MiB.
    fn restart(memory_processed: u64, backlog: impl Fn(u64) -> u64) -> Option<u64> {
        let (mut convergence, start) = (Convergence::default(), Instant::now());
        (1..200).find(|second| {
            let job = Job {
                disk_processed: (second * 10) << 20,
                disk_remaining: backlog(*second) << 20,
                memory_processed,
                ..Job::default()
            };
            convergence.should_restart(start + Duration::from_secs(*second), &job, 2000 << 20)
        })
    }

    #[test]
    fn only_a_mirror_that_stays_behind_is_restarted() {
        assert_eq!(restart(0, |second| 2000 - 3 * second), None);
        assert_eq!(restart(1, |_| 2), None);
        assert_eq!(restart(0, |_| 2), Some(9));
        assert_eq!(restart(1, |second| 50 * second), Some(9));
        assert_eq!(
            restart(0, |second| 2000 - 10 * second.min(100)),
            Some(125),
            "a long copy is given longer"
        );
    }
}
