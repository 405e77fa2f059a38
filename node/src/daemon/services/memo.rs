//! Small files in `run_dir`: what a service remembers across a restart of the daemon, but not across a reboot.

use std::{io, path::PathBuf, time::Duration};

use serde::{Serialize, de::DeserializeOwned};
use tokio::fs;
use tracing::warn;

pub(super) struct Memo(pub(super) PathBuf);

impl Memo {
    /// `None` if the file is missing, unreadable or older than `max_age`.
    pub(super) async fn read<T: DeserializeOwned>(&self, max_age: Duration) -> Option<T> {
        let age = fs::metadata(&self.0).await.ok()?.modified().ok()?.elapsed().unwrap_or_default();
        let bytes = fs::read(&self.0).await.ok().filter(|_| age <= max_age)?;
        serde_json::from_slice(&bytes).ok()
    }

    pub(super) async fn write(&self, value: &impl Serialize) {
        let new = self.0.with_extension("new");
        let written: io::Result<()> = async {
            fs::write(&new, serde_json::to_vec(value)?).await?;
            fs::rename(&new, &self.0).await
        }
        .await;
        if let Err(error) = written {
            warn!("cannot write {}: {error}; check run_dir", self.0.display());
        }
    }
}
