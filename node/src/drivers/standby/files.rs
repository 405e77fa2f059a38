//! Small files that only root may read, written outside the runtime's threads.

use std::{fs, io, os::unix::fs::DirBuilderExt, path::Path, time::UNIX_EPOCH};

use lifeboat_protocol::time::milliseconds;
use serde::de::DeserializeOwned;

use crate::durable;

pub(super) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> Result<T, String> {
    let done = tokio::task::spawn_blocking(work).await.map_err(|error| error.to_string())?;
    done.map_err(|error| error.to_string())
}

/// Replaces a file atomically and durably. The caller is the only writer.
pub(super) fn write(path: &Path, contents: &[u8]) -> io::Result<()> {
    let write = || {
        let directory = path.parent().unwrap_or(path);
        fs::DirBuilder::new().recursive(true).mode(0o700).create(directory)?;
        durable::replace(path, contents, 0o600)
    };
    write().map_err(|error| at(path, &error))
}

/// `None` if there is no such file.
pub(super) fn read<T: DeserializeOwned>(path: &Path) -> io::Result<Option<T>> {
    match fs::read(path).and_then(|bytes| Ok(serde_json::from_slice(&bytes)?)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        read => read.map(Some).map_err(|error| at(path, &error)),
    }
}

pub(super) fn now_ms() -> u64 {
    milliseconds(UNIX_EPOCH.elapsed().unwrap_or_default())
}

fn at(path: &Path, error: &io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("{}: {error}", path.display()))
}
