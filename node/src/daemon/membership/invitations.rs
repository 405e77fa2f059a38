//! The tokens that this host has issued. Only their hashes are stored.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    path::{Path, PathBuf},
};

use serde::{Deserialize, Serialize};

use crate::config::members::{Hash, Key, Secret, store};

/// An expired token is remembered for a week, so that its refusal can name the reason.
const REMEMBERED_MS: u64 = 7 * 24 * 3600 * 1000;

#[derive(Debug, Clone, Serialize, Deserialize)]
struct Invitation {
    expires_unix_ms: u64,
    uses: u32,
    used_by: BTreeSet<Key>,
}

/// Every change is durable when its method returns. After an error nothing has changed.
pub(super) struct Invitations {
    file: PathBuf,
    owner: Key,
    all: BTreeMap<Hash, Invitation>,
}

impl Invitations {
    /// An unreadable file voids its tokens, and must not keep the daemon from starting.
    pub(super) fn open(state_dir: &Path, owner: Key) -> Self {
        let file = state_dir.join("invitations.json");
        let all = store::read(&file, owner).unwrap_or_else(|error| {
            let file = file.display();
            tracing::warn!("cannot read {file}: {error}; earlier join tokens are void");
            BTreeMap::new()
        });
        Self { file, owner, all }
    }

    pub(super) fn issue(&mut self, now_ms: u64, ttl_ms: u64, uses: u32) -> io::Result<Secret> {
        let secret = Secret::generate().map_err(|error| io::Error::other(error.to_string()))?;
        let mut all = self.all.clone();
        all.retain(|_, old| old.expires_unix_ms.saturating_add(REMEMBERED_MS) > now_ms);
        let new = Invitation { expires_unix_ms: now_ms + ttl_ms, uses, used_by: BTreeSet::new() };
        all.insert(secret.hash(), new);
        self.store(all).map(|()| secret)
    }

    /// Why the token does not admit `key`, if it does not. A key that has used it may repeat its join.
    pub(super) fn refusal(&self, now_ms: u64, secret: &Secret, key: Key) -> Option<&'static str> {
        match self.all.get(&secret.hash()) {
            None => Some("the token is wrong"),
            Some(found) if now_ms >= found.expires_unix_ms => Some("the token has expired"),
            Some(found) if found.used_by.contains(&key) => None,
            Some(found) => {
                (found.used_by.len() >= found.uses as usize).then_some("the token is used up")
            }
        }
    }

    pub(super) fn spend(&mut self, secret: &Secret, key: Key) -> io::Result<()> {
        let mut all = self.all.clone();
        all.entry(secret.hash()).and_modify(|found| _ = found.used_by.insert(key));
        self.store(all)
    }

    fn store(&mut self, all: BTreeMap<Hash, Invitation>) -> io::Result<()> {
        store::write(&self.file, self.owner, &all, 0o600)?;
        self.all = all;
        Ok(())
    }
}
