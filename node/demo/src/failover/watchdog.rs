//! The watchdog hardware of one host, played on a UNIX socket.
//!
//! The lease guard writes lines: `timeout MS` arms it, `keepalive` restarts its countdown, and `disarm` stops it.
//! As with a real device, a closed connection does not disarm it.

use std::{future::pending, path::Path, time::Duration};

use anyhow::Context;
use tokio::{
    io::{AsyncBufReadExt, BufReader},
    net::{UnixListener, UnixStream},
    sync::mpsc::{UnboundedSender, unbounded_channel},
    task::JoinSet,
    time::{Instant, sleep_until},
};

#[derive(Debug)]
pub(super) struct Watchdog(UnixListener);

impl Watchdog {
    pub(super) fn bind(socket: &Path) -> anyhow::Result<Self> {
        let listener = UnixListener::bind(socket);
        listener.map(Self).with_context(|| format!("cannot listen at {}", socket.display()))
    }

    /// Returns the timeout once it has passed without a keepalive.
    pub(super) async fn expired(self) -> Duration {
        let (sender, mut lines) = unbounded_channel::<String>();
        let (mut readers, mut countdown) = (JoinSet::new(), None);
        loop {
            tokio::select! {
                biased;
                Some(line) = lines.recv() => countdown = after(countdown, &line, Instant::now()),
                timeout = end_of(countdown) => return timeout,
                Ok((stream, _)) = self.0.accept() => drop(readers.spawn(read(stream, sender.clone()))),
            }
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Countdown {
    timeout: Duration,
    since: Instant,
}

/// A line that it does not understand changes nothing.
fn after(countdown: Option<Countdown>, line: &str, now: Instant) -> Option<Countdown> {
    let timeout_ms = line.strip_prefix("timeout ").and_then(|ms| ms.parse::<u32>().ok());
    match (line, timeout_ms) {
        (_, Some(ms)) => Some(Countdown { timeout: Duration::from_millis(ms.into()), since: now }),
        ("keepalive", _) => countdown.map(|it| Countdown { since: now, ..it }),
        ("disarm", _) => None,
        _ => countdown,
    }
}

async fn end_of(countdown: Option<Countdown>) -> Duration {
    let Some(Countdown { timeout, since }) = countdown else { return pending().await };
    sleep_until(since + timeout).await;
    timeout
}

async fn read(stream: UnixStream, sender: UnboundedSender<String>) {
    let mut lines = BufReader::new(stream).lines();
    while let Ok(Some(line)) = lines.next_line().await
        && sender.send(line).is_ok()
    {}
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncWriteExt;

    use super::*;

    #[test]
    fn only_an_armed_watchdog_takes_keepalives() {
        let (first, timeout) = (Instant::now(), Duration::from_secs(3));
        let later = first + Duration::from_secs(1);
        assert_eq!(after(None, "keepalive", first), None);
        let armed = after(None, "timeout 3000", first);
        assert_eq!(armed, Some(Countdown { timeout, since: first }));
        assert_eq!(after(armed, "keepalive", later), Some(Countdown { timeout, since: later }));
        assert_eq!(after(armed, "timeout soon", later), armed);
        assert_eq!(after(armed, "disarm", later), None);
    }

    #[tokio::test]
    async fn a_closed_connection_does_not_disarm_it() {
        let directory = tempfile::tempdir_in("/tmp").unwrap();
        let socket = directory.path().join("watchdog.sock");
        let watchdog = Watchdog::bind(&socket).unwrap();
        UnixStream::connect(&socket).await.unwrap().write_all(b"timeout 20\n").await.unwrap();
        let expired = tokio::time::timeout(Duration::from_secs(10), watchdog.expired()).await;
        assert_eq!(expired, Ok(Duration::from_millis(20)));
    }
}
