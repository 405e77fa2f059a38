//! Wakes a task when the protocol, the hypervisor or the gate may have work for it.
//!
//! Invariant: a missed piece of news costs time only, because each task also looks by itself now and then.

use std::time::Duration;

use tokio::{
    sync::watch,
    time::{Instant, sleep_until, timeout},
};

/// How long a task goes without a look if there is no news.
pub(crate) const RECONCILE_EVERY: Duration = Duration::from_secs(5);

pub(crate) struct News {
    signal: watch::Receiver<()>,
    woken_at: Instant,
}

impl News {
    pub(super) fn new(signal: watch::Receiver<()>) -> Self {
        Self { signal, woken_at: Instant::now() }
    }

    /// Returns at once if there has been news since the last call, but no sooner than `gap` after that. Cancel safe.
    pub(crate) async fn next(&mut self, gap: Duration) {
        self.next_within(gap, RECONCILE_EVERY).await;
    }

    /// The same for a task that has to look again within some time.
    pub(crate) async fn next_within(&mut self, gap: Duration, within: Duration) {
        let news = async {
            if self.signal.changed().await.is_err() {
                std::future::pending::<()>().await;
            }
            // A cancelled call must leave the news for the next.
            self.signal.mark_changed();
        };
        let _ = timeout(within.saturating_sub(self.woken_at.elapsed()), news).await;
        if self.woken_at.elapsed() < gap {
            sleep_until(self.woken_at + gap).await;
        }
        self.signal.mark_unchanged();
        self.woken_at = Instant::now();
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[tokio::test]
    async fn news_counts_once_and_outlasts_a_cancelled_wait() {
        let (sender, signal) = watch::channel(());
        let (mut news, hour) = (News::new(signal), Duration::from_secs(3600));
        let mut wakes = |gap| news.next_within(gap, hour).now_or_never().is_some();
        assert!(!wakes(Duration::ZERO));
        sender.send_replace(());
        assert!(!wakes(hour), "it is too soon");
        assert!(wakes(Duration::ZERO));
        assert!(!wakes(Duration::ZERO));
    }
}
