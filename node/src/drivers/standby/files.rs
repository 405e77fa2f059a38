//! Runs work on files outside the runtime's threads.

use std::{io, time::UNIX_EPOCH};

use lifeboat_protocol::time::milliseconds;

pub(super) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> Result<T, String> {
    let done = tokio::task::spawn_blocking(work).await.map_err(|error| error.to_string())?;
    done.map_err(|error| error.to_string())
}

pub(super) fn now_ms() -> u64 {
    milliseconds(UNIX_EPOCH.elapsed().unwrap_or_default())
}
