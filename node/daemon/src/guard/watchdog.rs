//! The host's watchdog, as Linux describes it in `Documentation/watchdog/watchdog-api.rst`.
//!
//! Opening the device can arm it, and counts as a keepalive. With *magic close*, only a `V` before the close disarms it, so
//! it goes on running when the guard dies.

use std::{
    fs::File,
    io::{self, Write},
    os::unix::net::UnixStream,
    time::{Duration, Instant},
};

use lifeboat_protocol::leases::Watchdog as Order;
use serde::{Deserialize, Serialize};

use super::device;
use crate::config::failover::Watchdog as Kind;

const TESTED_AGAIN_AFTER: Duration = Duration::from_secs(2);

/// A watchdog that has passed its test.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(super) struct Saved {
    kind: Kind,
    wanted: Duration,
    /// What the device has made of that.
    timeout: Duration,
    /// Whether it may be running.
    is_armed: bool,
}

pub(super) struct Watchdog {
    tested: Option<Saved>,
    configured: Option<(Kind, Duration)>,
    open: Option<Handle>,
    is_due_to_open: bool,
    failure: Option<(Instant, String)>,
}

impl Watchdog {
    pub(super) fn new(tested: Option<Saved>) -> Self {
        let configured = tested.as_ref().map(|it| (it.kind.clone(), it.wanted));
        Self { tested, configured, open: None, is_due_to_open: false, failure: None }
    }

    pub(super) fn saved(&self) -> Option<Saved> {
        self.tested.clone()
    }

    /// It takes effect once the watchdog is not needed.
    pub(super) fn configure(&mut self, kind: Kind, timeout: Duration) {
        self.configured = Some((kind, timeout));
    }

    /// An error says why it must not be relied on.
    pub(super) fn timeout(&self) -> Result<Duration, String> {
        let is_current = |it: &&Saved| self.configured == Some((it.kind.clone(), it.wanted));
        match (&self.failure, self.tested.as_ref().filter(is_current)) {
            (Some((_, why)), _) => Err(why.clone()),
            (None, Some(it)) => Ok(it.timeout),
            (None, None) => {
                Err("the watchdog has not been tested with its present settings yet".into())
            }
        }
    }

    pub(super) fn is_armed(&self) -> bool {
        self.tested.as_ref().is_some_and(|it| it.is_armed)
    }

    /// Whether this process has armed it, and fed it last time.
    pub(super) fn is_running(&self) -> bool {
        self.is_armed() && self.open.is_some()
    }

    /// Call it, and save the state, before an order that arms it.
    pub(super) fn note_arming(&mut self) {
        self.tested.iter_mut().for_each(|it| it.is_armed = true);
        self.is_due_to_open = true;
    }

    /// Returns whether that has worked.
    pub(super) fn follow(&mut self, order: Order) -> bool {
        let is_new = std::mem::take(&mut self.is_due_to_open);
        let result = match order {
            // Opening it again would feed it.
            Order::Starve if !is_new => Ok(()),
            Order::Feed | Order::Starve => {
                self.handle().and_then(|mut it| it.feed().map(|()| self.open = Some(it)))
            }
            Order::Off if self.is_armed() => self.disarm(),
            Order::Off => self.test(),
        };
        if let (Err(error), Some((kind, _))) = (&result, &self.configured) {
            let advice = match kind {
                Kind::Device(path) => device::advice(path),
                Kind::Simulated(_) => "start the program behind that socket".into(),
            };
            self.failure = Some((
                Instant::now(),
                format!("the watchdog {kind} cannot be used ({error}); {advice}"),
            ));
        }
        result.is_ok()
    }

    fn handle(&mut self) -> io::Result<Handle> {
        match (self.open.take(), &self.tested) {
            (Some(open), _) => Ok(open),
            (None, Some(it)) => Ok(Handle::open(&it.kind, it.wanted)?.0),
            (None, None) => Err(io::Error::other("it has failed its test")),
        }
    }

    fn disarm(&mut self) -> io::Result<()> {
        let disarmed = self.handle().and_then(Handle::disarm);
        self.tested.iter_mut().for_each(|it| it.is_armed = false);
        disarmed
    }

    /// Arms and disarms a watchdog that is new or has failed.
    fn test(&mut self) -> io::Result<()> {
        let is_due = self.failure.as_ref().is_none_or(|(at, _)| at.elapsed() >= TESTED_AGAIN_AFTER);
        let Some((kind, wanted)) =
            self.configured.clone().filter(|_| is_due && self.timeout().is_err())
        else {
            return Ok(());
        };
        let (handle, timeout) = Handle::open(&kind, wanted)?;
        handle.disarm()?;
        (self.tested, self.failure) =
            (Some(Saved { kind, wanted, timeout, is_armed: false }), None);
        Ok(())
    }
}

enum Handle {
    Device(File),
    Simulated(UnixStream),
}

impl Handle {
    /// Arms it. Also returns its real timeout.
    fn open(kind: &Kind, wanted: Duration) -> io::Result<(Self, Duration)> {
        match kind {
            Kind::Simulated(path) => {
                let mut socket = UnixStream::connect(path)?;
                socket.set_nonblocking(true)?;
                socket.write_all(format!("timeout {}\n", wanted.as_millis()).as_bytes())?;
                Ok((Self::Simulated(socket), wanted))
            }
            Kind::Device(path) => {
                device::open(path, wanted).map(|(it, timeout)| (Self::Device(it), timeout))
            }
        }
    }

    fn feed(&mut self) -> io::Result<()> {
        match self {
            Self::Device(device) => device.write_all(b"\0"),
            Self::Simulated(socket) => socket.write_all(b"keepalive\n"),
        }
    }

    fn disarm(self) -> io::Result<()> {
        match self {
            Self::Device(mut device) => device.write_all(b"V"),
            Self::Simulated(mut socket) => socket.write_all(b"disarm\n"),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::{fs, io::Read, os::unix::net::UnixListener};

    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(10);

    #[test]
    fn a_new_guard_does_not_feed_a_watchdog_that_must_fire() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("socket");
        let hardware = UnixListener::bind(&path).unwrap();
        hardware.set_nonblocking(true).unwrap();
        let lines = || {
            let mut text = String::new();
            hardware
                .incoming()
                .map_while(Result::ok)
                .for_each(|mut it| _ = it.read_to_string(&mut text));
            text.replace('\n', ", ")
        };
        let mut first = Watchdog::new(None);
        first.configure(Kind::Simulated(path), TIMEOUT);
        assert!(first.follow(Order::Off));
        assert_eq!((first.timeout(), lines()), (Ok(TIMEOUT), "timeout 10000, disarm, ".into()));
        first.note_arming();
        assert!(first.follow(Order::Feed) && first.follow(Order::Starve));
        let mut second = Watchdog::new(first.saved());
        drop(first);
        assert_eq!(lines(), "timeout 10000, keepalive, ");
        assert!(second.follow(Order::Starve) && second.is_armed());
        assert_eq!(lines(), "");
        assert!(second.follow(Order::Off) && !second.is_armed());
        assert_eq!(lines(), "timeout 10000, disarm, ");
    }

    #[test]
    fn what_is_no_watchdog_is_refused_and_not_written_to() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let mut watchdog = Watchdog::new(None);
        watchdog.configure(Kind::Device(file.path().into()), TIMEOUT);
        assert!(!watchdog.follow(Order::Off));
        assert!(watchdog.timeout().unwrap_err().contains("it is no device"));
        assert!(fs::read(&file).unwrap().is_empty());
    }
}
