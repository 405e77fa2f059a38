//! Tells the daemon when libvirt's hook or a command has left a mark.

use std::{io, time::Duration};

use rustix::fs::inotify::{self, CreateFlags, WatchFlags};
use tokio::io::{Interest, unix::AsyncFd};

use super::Gate;

/// How often a change is assumed while the kernel reports none, for lack of inotify instances.
const ASSUMED_EVERY: Duration = Duration::from_millis(250);

impl Gate {
    /// Calls `changed` after each change of the marks, for ever.
    pub(crate) async fn watch(&self, changed: impl Fn()) {
        loop {
            if let Err(error) = self.follow(&changed).await {
                tracing::trace!(%error, "cannot watch the marks of libvirt's hook");
            }
            tokio::time::sleep(ASSUMED_EVERY).await;
            changed();
        }
    }

    async fn follow(&self, changed: &impl Fn()) -> io::Result<()> {
        let events = inotify::init(CreateFlags::NONBLOCK | CreateFlags::CLOEXEC)?;
        // SAFETY: the descriptor is owned, so it stays open and the same for as long as this lives.
        let events = unsafe { AsyncFd::register_with_interest(events, Interest::READABLE) }?;
        let kinds = WatchFlags::CLOSE_WRITE
            | WatchFlags::MOVED_TO
            | WatchFlags::DELETE
            | WatchFlags::DELETE_SELF;
        let mut buffer = [0; 4096];
        loop {
            // The directory may have been deleted.
            self.marks.create_directory()?;
            inotify::add_watch(&events, self.marks.file(""), kinds)?;
            changed();
            let read = |events: &_| Ok(rustix::io::read(events, &mut buffer)?);
            events.async_io(Interest::READABLE, read).await?;
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::mpsc;

    use super::*;
    use crate::gate::Domain;

    #[tokio::test]
    async fn a_start_is_reported_also_after_the_directory_was_deleted() {
        let top = tempfile::tempdir().unwrap();
        let gate = Gate::new(top.path(), top.path());
        let (sender, mut changes) = mpsc::unbounded_channel();
        let report = || sender.send(gate.marked().unwrap().starting.len()).unwrap();
        let domain = Domain::new("db", "<uuid>00000000-0000-0000-0000-000000000001</uuid>");
        let starts = async {
            for _ in 0..2 {
                while changes.recv().await != Some(0) {}
                gate.begin_start(&domain).unwrap();
                while changes.recv().await != Some(1) {}
                std::fs::remove_dir_all(gate.marks.file("")).unwrap();
            }
        };
        tokio::select! {
            ended = gate.follow(&report) => panic!("{ended:?}"),
            seen = tokio::time::timeout(Duration::from_secs(60), starts) => seen.unwrap(),
        }
    }
}
