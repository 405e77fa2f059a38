//! `links.json` in `state_dir`: each link's estimate, by name.
//!
//! The file is a cache. One that is missing, damaged or of a later format counts as empty. An unreadable one is
//! reported, and not replaced.

use std::{collections::BTreeMap, path::Path, time::Duration};

use lifeboat_protocol::{LinkId, Node, capacity::Memory, units::BytesPerSec};
use serde::{Deserialize, Serialize};
use tokio::{
    sync::{
        mpsc::{UnboundedSender, unbounded_channel},
        oneshot,
    },
    task::spawn_blocking,
    time::timeout,
};
use tracing::warn;

use crate::config::{
    Config,
    members::{Key, store},
};
use crate::drivers::requests::RequestError;

/// A change of less than one part in so many is not worth a write. The probes of a full link stay below it.
const NEGLIGIBLE: u64 = 10;
/// How long a daemon that stops waits for the disk.
const FLUSH_WITHIN: Duration = Duration::from_secs(1);

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
struct Entry {
    bytes_per_sec: u64,
    #[serde(default)]
    measured_bytes_per_sec: Option<u64>,
}

type Entries = BTreeMap<String, Entry>;
type Written = oneshot::Sender<Result<(), RequestError>>;

impl store::MapValue for Entry {
    const KIND: &'static str = "links";
}

/// Fails if the file is unreadable.
pub(in crate::daemon) fn check(state_dir: &Path) -> Result<(), lifeboat_store::Error> {
    store::check::<Entries>(state_dir)
}

pub(super) struct Store {
    /// What was read or last handed to the writer.
    saved: Entries,
    writes: UnboundedSender<(Entries, Written)>,
}

impl Store {
    /// Gives `node` what the file holds, and starts the task that writes it.
    pub(super) fn open(config: &Config, node: &mut Node) -> Self {
        let (path, owner) = (config.state_dir.clone(), Key(config.own_node().peer));
        for (link, entry) in read(&path, owner) {
            let measured = entry.measured_bytes_per_sec.map(BytesPerSec);
            node.recall_link(
                LinkId::of(&link),
                Memory::new(BytesPerSec(entry.bytes_per_sec), measured),
            );
        }
        let (writes, mut queue) = unbounded_channel::<(Entries, Written)>();
        tokio::spawn(async move {
            while let Some((entries, written)) = queue.recv().await {
                let path = path.clone();
                let result = spawn_blocking(move || store::write(&path, owner, &entries));
                let result = result.await.unwrap_or_else(|error| Err(error.into()));
                if let Err(error) = &result {
                    warn!(%error, "the links' capacities will not survive a restart");
                }
                // Only a measurement waits for the result.
                let _ = written.send(result.map_err(RequestError::failed));
            }
        });
        Self { saved: entries(node), writes }
    }

    pub(super) fn save(&mut self, node: &Node, written: Written) {
        self.saved = entries(node);
        // The writer ends only with the daemon.
        let _ = self.writes.send((self.saved.clone(), written));
    }

    pub(super) fn save_if_changed(&mut self, node: &Node) {
        if has_changed(&self.saved, &entries(node)) {
            self.save(node, oneshot::channel().0);
        }
    }

    pub(super) async fn flush(&mut self, node: &Node) {
        if !entries(node).is_empty() {
            let (written, done) = oneshot::channel();
            self.save(node, written);
            // The writer logs a failure.
            let _ = timeout(FLUSH_WITHIN, done).await;
        }
    }
}

fn read(state_dir: &Path, owner: Key) -> Entries {
    store::read(state_dir, owner).unwrap_or_default()
}

fn entries(node: &Node) -> Entries {
    let known = node.directory().links().filter_map(|(id, link)| {
        let Memory { estimate, measured, .. } = node.link_memory(id)?;
        let measured_bytes_per_sec = measured.map(|rate| rate.0);
        Some((link.name.clone(), Entry { bytes_per_sec: estimate.0, measured_bytes_per_sec }))
    });
    known.collect()
}

fn has_changed(saved: &Entries, now: &Entries) -> bool {
    now.iter().any(|(link, entry)| {
        saved.get(link).is_none_or(|old| {
            old.bytes_per_sec.abs_diff(entry.bytes_per_sec) > old.bytes_per_sec / NEGLIGIBLE
        })
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn one(bytes_per_sec: u64) -> Entries {
        [("a>b".to_owned(), Entry { bytes_per_sec, measured_bytes_per_sec: None })].into()
    }

    #[test]
    fn stored_links_open_whole_and_unreadable_ones_are_kept() {
        assert!(store::tests::checked::<Entries>()["A>B"].measured_bytes_per_sec.is_some());
    }

    #[test]
    fn only_a_clear_change_is_written() {
        assert!(has_changed(&Entries::new(), &one(1000)));
        assert!(has_changed(&one(1000), &one(1200)) && has_changed(&one(1000), &one(800)));
        assert!(!has_changed(&one(1000), &one(1080)) && !has_changed(&one(1000), &Entries::new()));
    }

    #[test]
    fn the_first_format_is_read_and_anything_else_counts_as_empty() {
        let directory = tempfile::tempdir().unwrap();
        let (path, peer) = (directory.path().join("links.json"), libp2p::PeerId::random());
        assert_eq!(read(directory.path(), Key(peer)), Entries::new());
        let good = format!(
            r#"{{"version": 1, "owner": "{peer}", "data": {{"a>b": {{"bytes_per_sec": 7, "later": 1}}}}}}"#
        );
        for (text, expect) in [
            (good.clone(), one(7)),
            (good[..good.len() / 2].to_owned(), Entries::new()),
            (good.replace(": 7", ": -7"), Entries::new()),
            (good.replace(r#""version": 1"#, r#""version": 2"#), Entries::new()),
        ] {
            std::fs::write(&path, &text).unwrap();
            assert_eq!(read(directory.path(), Key(peer)), expect, "{text}");
        }
    }
}
