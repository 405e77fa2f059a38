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
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn news_wakes_at_once_but_not_too_often() {
        let (sender, signal) = watch::channel(());
        let (mut news, gap) = (News::new(signal), Duration::from_secs(1));
        let mut waited = async |has_news| {
            let began = Instant::now();
            if has_news {
                sender.send_replace(());
            }
            news.next(gap).await;
            began.elapsed()
        };
        assert_eq!(waited(false).await, RECONCILE_EVERY);
        assert_eq!(waited(true).await, gap);
        tokio::time::sleep(gap).await;
        assert_eq!(waited(true).await, Duration::ZERO);
        assert_eq!(waited(false).await, RECONCILE_EVERY, "news counts once");
    }
}
