//! What systemd is told of the daemon: that it is ready, and that its loop still turns.

use std::future::pending;

use tokio::time::{Interval, interval};

/// Owned by the daemon's loop, so that it speaks only as long as that does.
pub(super) struct Watchdog(Option<Interval>);

impl Watchdog {
    /// Says that the daemon is ready. Without systemd there is nobody to tell, and that is no error.
    pub(super) fn ready() -> Self {
        let _ = sd_notify::notify(&[sd_notify::NotifyState::Ready]);
        Self(sd_notify::watchdog_enabled().map(|longest| interval(longest / 3)))
    }

    /// Waits until it is time to show life, and does.
    pub(super) async fn shows_life(&mut self) {
        match &mut self.0 {
            Some(ticks) => drop(ticks.tick().await),
            None => pending().await,
        }
        let _ = sd_notify::notify(&[sd_notify::NotifyState::Watchdog]);
    }
}
