//! Small files in `run_dir`: what a service remembers across a restart of the daemon, but not across a reboot.

use std::{
    marker::PhantomData,
    path::{Path, PathBuf},
    time::Duration,
};

use lifeboat_store::{Error, Format, PUBLIC};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use tokio::{fs, task::spawn_blocking};
use tracing::warn;

/// What a service remembers.
pub(super) trait Content: Clone + Serialize + DeserializeOwned + Send + 'static {
    /// Names the format and the file.
    const KIND: &'static str;
}

#[derive(Serialize, Deserialize)]
struct Record<T> {
    data: T,
}

impl<T: Content> Format for Record<T> {
    const KIND: &'static str = T::KIND;
    const VERSION: u32 = 1;

    fn upgrade(_: u32, file: &[u8]) -> serde_json::Result<Self> {
        serde_json::from_slice(file).map(|data| Self { data })
    }
}

pub(super) struct Memo<T>(PathBuf, PhantomData<T>);

impl<T: Content> Memo<T> {
    pub(super) fn new(run_dir: &Path) -> Self {
        Self(run_dir.join(format!("{}.json", T::KIND)), PhantomData)
    }

    /// Fails if the file is unreadable. Blocks.
    pub(super) fn check(&self) -> Result<(), Error> {
        lifeboat_store::read::<Record<T>>(&self.0).map(drop)
    }

    /// `None` if the file is missing, older than `max_age`, or fails its [`check`](Self::check).
    pub(super) async fn read(&self, max_age: Duration) -> Option<T> {
        let age = fs::metadata(&self.0).await.ok()?.modified().ok()?.elapsed().unwrap_or_default();
        let path = self.0.clone();
        let record: Record<T> =
            spawn_blocking(move || lifeboat_store::read(&path)).await.ok()?.ok()??;
        (age <= max_age).then_some(record.data)
    }

    pub(super) async fn write(&self, data: T) {
        let path = self.0.clone();
        let written =
            spawn_blocking(move || lifeboat_store::write(&path, &Record { data }, PUBLIC));
        if let Ok(Err(error)) = written.await {
            warn!("{error}; check run_dir");
        }
    }
}

#[cfg(test)]
mod tests {
    use lifeboat_store::testing;

    use super::{
        super::{hook::lifecycle::Phases, power::rule::Outage},
        *,
    };

    async fn check<T: Content>() {
        let Record::<T> { data } = testing::check(&format!("a1/run/{}.json", T::KIND)).remove(0);
        let directory = tempfile::tempdir().unwrap();
        let memo = Memo::new(directory.path());
        memo.write(data.clone()).await;
        assert!(memo.read(Duration::MAX).await.is_some());
        for text in testing::unreadable(&fs::read_to_string(&memo.0).await.unwrap()) {
            fs::write(&memo.0, &text).await.unwrap();
            memo.write(data.clone()).await;
            assert!(memo.check().is_err());
            assert_eq!(fs::read_to_string(&memo.0).await.unwrap(), text);
        }
    }

    #[tokio::test]
    async fn stored_memos_open_whole_and_unreadable_ones_are_kept() {
        check::<Phases>().await;
        check::<Option<Outage>>().await;
    }
}
