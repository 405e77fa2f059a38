//! Runs work on files outside the runtime's threads.

use std::{io, time::UNIX_EPOCH};

use lifeboat_protocol::time::milliseconds;

use crate::drivers::requests::RequestError;

pub(crate) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> Result<T, RequestError> {
    let done = tokio::task::spawn_blocking(work).await.map_err(RequestError::failed)?;
    done.map_err(RequestError::failed)
}

pub(crate) fn now_ms() -> u64 {
    milliseconds(UNIX_EPOCH.elapsed().unwrap_or_default())
}
