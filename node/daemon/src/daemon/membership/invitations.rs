//! The tokens that this host has issued. Only their hashes are stored.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    path::{Path, PathBuf},
};

use serde::{Deserialize, Serialize};

use crate::config::members::{Hash, Key, Secret, store};
use crate::drivers::requests::Operator;

/// An expired token is remembered for a week, so that its refusal can name the reason.
const REMEMBERED_MS: u64 = 7 * 24 * 3600 * 1000;

#[derive(Debug, Clone, Serialize, Deserialize)]
struct Invitation {
    expires_unix_ms: u64,
    uses: u32,
    used_by: BTreeSet<Key>,
}

type Issued = BTreeMap<Hash, Invitation>;

impl store::MapValue for Invitation {
    const KIND: &'static str = "invitations";
    const MODE: u32 = lifeboat_store::PRIVATE;
}

/// Fails if the file is unreadable.
pub(in crate::daemon) fn check(state_dir: &Path) -> Result<(), lifeboat_store::Error> {
    store::check::<Issued>(state_dir)
}

/// Every change is durable when its method returns. While the file is unreadable, no token is issued or accepted.
pub(super) struct Invitations {
    state_dir: PathBuf,
    owner: Key,
    /// The key that approves each token's joins. It is never stored.
    operators: BTreeMap<Hash, Operator>,
}

impl Invitations {
    pub(super) fn open(state_dir: &Path, owner: Key) -> Self {
        Self { state_dir: state_dir.to_owned(), owner, operators: BTreeMap::new() }
    }

    pub(super) fn keep_operator(&mut self, secret: &Secret, operator: Option<Operator>) {
        self.operators.extend(operator.map(|it| (secret.hash(), it)));
    }

    pub(super) fn operator(&self, secret: &Secret) -> Option<Operator> {
        self.operators.get(&secret.hash()).cloned()
    }

    /// Drops the keys of the tokens that have expired or are used up.
    pub(super) fn drop_operators(&mut self, now_ms: u64) {
        if !self.operators.is_empty() {
            let all = self.read().unwrap_or_default();
            self.operators.retain(|token, _| {
                all.get(token).is_some_and(|it| {
                    now_ms < it.expires_unix_ms && it.used_by.len() < it.uses as usize
                })
            });
        }
    }

    pub(super) fn issue(&mut self, now_ms: u64, ttl_ms: u64, uses: u32) -> io::Result<Secret> {
        let secret = Secret::generate().map_err(|error| io::Error::other(error.to_string()))?;
        let mut all = self.read()?;
        all.retain(|_, old| old.expires_unix_ms.saturating_add(REMEMBERED_MS) > now_ms);
        let new = Invitation { expires_unix_ms: now_ms + ttl_ms, uses, used_by: BTreeSet::new() };
        all.insert(secret.hash(), new);
        self.store(all).map(|()| secret)
    }

    /// Why the token does not admit `key`, if it does not. A key that has used it may repeat its join.
    pub(super) fn refusal(&self, now_ms: u64, secret: &Secret, key: Key) -> Option<&'static str> {
        let Ok(all) = self.read() else {
            return Some("the inviter cannot read its invitations.json");
        };
        match all.get(&secret.hash()) {
            None => Some("the token is wrong"),
            Some(found) if now_ms >= found.expires_unix_ms => Some("the token has expired"),
            Some(found) if found.used_by.contains(&key) => None,
            Some(found) => {
                (found.used_by.len() >= found.uses as usize).then_some("the token is used up")
            }
        }
    }

    pub(super) fn spend(&mut self, secret: &Secret, key: Key) -> io::Result<()> {
        let mut all = self.read()?;
        all.entry(secret.hash()).and_modify(|found| _ = found.used_by.insert(key));
        self.store(all)
    }

    fn read(&self) -> Result<Issued, lifeboat_store::Error> {
        store::read(&self.state_dir, self.owner)
    }

    fn store(&mut self, all: Issued) -> io::Result<()> {
        store::write(&self.state_dir, self.owner, &all)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stored_invitations_open_whole_and_unreadable_ones_are_kept() {
        let all = store::tests::checked::<Issued>();
        assert_eq!(Vec::from_iter(all.values().map(|it| (it.uses, it.used_by.len()))), [(1, 1)]);
    }
}
