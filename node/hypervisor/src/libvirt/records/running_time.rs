//! How long the daemon has run on this host, over all of its starts.
//!
//! Unlike the wall clock, this never overstates the time that has passed, so it decides when a recovery point is old
//! enough to delete. A crash loses what was not saved, which only keeps points longer.

use std::{
    io,
    path::PathBuf,
    sync::Mutex,
    time::{Duration, Instant},
};

use serde::{Deserialize, Serialize};

use crate::libvirt::support::{lock, milliseconds};

const SAVED_EVERY: Duration = Duration::from_secs(60);

#[derive(Serialize, Deserialize)]
struct Stored {
    running_ms: u64,
}

impl lifeboat_store::Format for Stored {
    const KIND: &'static str = "running-time";
    const VERSION: u32 = 1;
}

pub(crate) struct RunningTime {
    file: PathBuf,
    started: Instant,
    at_start_ms: u64,
    saved: Mutex<Instant>,
}

impl RunningTime {
    /// `at_least_ms` is the latest running time that another record has. It also stands in for an unreadable file.
    pub(super) fn open(file: PathBuf, at_least_ms: u64) -> Self {
        let stored = lifeboat_store::read::<Stored>(&file).ok().flatten();
        let at_start_ms = stored.map_or(0, |it| it.running_ms).max(at_least_ms);
        Self { file, started: Instant::now(), at_start_ms, saved: Mutex::new(Instant::now()) }
    }

    pub(crate) fn now_ms(&self) -> u64 {
        self.at_start_ms.saturating_add(milliseconds(self.started.elapsed()))
    }

    pub(crate) fn save_if_due(&self) -> io::Result<()> {
        let mut saved = lock(&self.saved);
        if saved.elapsed() < SAVED_EVERY {
            return Ok(());
        }
        *saved = Instant::now();
        self.save()
    }

    fn save(&self) -> io::Result<()> {
        let stored = Stored { running_ms: self.now_ms() };
        Ok(lifeboat_store::write(&self.file, &stored, lifeboat_store::PRIVATE)?)
    }

    pub(super) fn check(&self) -> Result<(), lifeboat_store::Error> {
        lifeboat_store::read::<Stored>(&self.file).map(drop)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_continues_after_a_restart_and_never_falls_behind_the_records() {
        lifeboat_store::testing::check_unreleased::<Stored>();
        let top = tempfile::tempdir().unwrap();
        let file = top.path().join("running-time.json");
        let day = 86_400_000;
        RunningTime::open(file.clone(), 2 * day).save().unwrap();
        assert_eq!(RunningTime::open(file.clone(), day).now_ms() / day, 2);
        std::fs::write(&file, "damaged").unwrap();
        let opened = RunningTime::open(file, day);
        assert!(opened.check().is_err() && opened.now_ms() / day == 1);
    }
}
