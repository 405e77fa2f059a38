//! Tells whether long work on disk images is getting anywhere.

use std::{
    io,
    path::{Path, PathBuf},
    sync::mpsc::{self, RecvTimeoutError},
    thread,
    time::Duration,
};

use super::{
    paths,
    status::{Stamp, stamp_of},
};

/// Runs `work`. After each interval in which one of Lifeboat's files for these disks was written to, another thread
/// calls `report`.
pub(crate) fn watch<T>(
    disks: &[PathBuf],
    every: Duration,
    report: impl Fn() + Send,
    work: impl FnOnce() -> T,
) -> io::Result<T> {
    let (working, ended) = mpsc::channel::<()>();
    let watch = move || {
        let mut before = None;
        while ended.recv_timeout(every) == Err(RecvTimeoutError::Timeout) {
            let now = Vec::from_iter(disks.iter().flat_map(|disk| stamps_beside(disk)));
            if before.replace(now.clone()).is_some_and(|before| before != now) {
                report();
            }
        }
    };
    thread::scope(|scope| {
        let _working = working;
        thread::Builder::new().name("watch-images".into()).spawn_scoped(scope, watch)?;
        Ok(work())
    })
}

fn stamps_beside(disk: &Path) -> impl Iterator<Item = Stamp> {
    let part = format!("{}.lifeboat-", disk.file_name().unwrap_or_default().display());
    let entries = paths::directory(disk).read_dir().into_iter().flatten().flatten();
    let own = entries.filter(move |it| it.file_name().to_string_lossy().contains(&part));
    own.filter_map(|it| Some(stamp_of(&it.metadata().ok()?)))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn only_writes_to_the_files_of_these_disks_are_reported() {
        let top = tempfile::tempdir().unwrap();
        let is_reported = |name: &str, writes: usize| {
            let (report, reports) = mpsc::channel();
            let every = Duration::from_millis(2);
            let work = || {
                (1..writes).any(|length| {
                    fs::write(top.path().join(name), vec![0; length]).unwrap();
                    reports.recv_timeout(every).is_ok()
                })
            };
            watch(&[top.path().join("db")], every, move || report.send(()).unwrap(), work).unwrap()
        };
        assert!(!is_reported(".web.lifeboat-replica-1", 50));
        assert!(is_reported(".db.lifeboat-replica-1", 30_000));
    }
}
