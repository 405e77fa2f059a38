//! Signed joins and removals, and the set of them that hosts exchange.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::{Key, Member};
use crate::identity::NodeIdentity;

/// Keeps these signatures apart from everything else that a node key signs.
const CONTEXT: &str = "lifeboat membership change 1\n";

/// A BLAKE3 hash in hexadecimal.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Hash(String);

impl Hash {
    pub(crate) fn of(bytes: &[u8]) -> Self {
        Self(blake3::hash(bytes).to_string())
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum Action {
    Join,
    Remove {
        /// The changes that the removed key had signed until then.
        keeps: BTreeSet<Hash>,
    },
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Change {
    pub(crate) action: Action,
    pub member: Member,
    pub by: Key,
    /// By the signer's clock. It only decides between joins that clash.
    pub(crate) unix_ms: u64,
    signature: String,
}

impl Change {
    pub fn sign(action: Action, member: Member, unix_ms: u64, by: &NodeIdentity) -> Self {
        let mut change =
            Self { action, member, by: Key(by.peer_id()), unix_ms, signature: String::new() };
        change.signature = by.sign(&change.signed_bytes());
        change
    }

    /// Whether it is well formed and carries its signer's signature.
    pub fn is_authentic(&self) -> bool {
        self.member.check().is_ok() && self.by.has_signed(&self.signed_bytes(), &self.signature)
    }

    pub(crate) fn id(&self) -> Hash {
        Hash::of(&self.signed_bytes())
    }

    /// Stored signatures depend on these bytes, so they never change.
    fn signed_bytes(&self) -> Vec<u8> {
        let fields = (&self.action, &self.member, self.by, self.unix_ms);
        let json = serde_json::to_string(&fields).expect("it holds only strings and numbers");
        format!("{CONTEXT}{json}").into_bytes()
    }
}

/// A set of changes. It only grows.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "Vec<Change>", into = "Vec<Change>")]
pub struct Changes(BTreeMap<Hash, Change>);

impl Changes {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn iter(&self) -> impl Iterator<Item = (&Hash, &Change)> {
        self.0.iter()
    }

    pub fn insert(&mut self, change: Change) {
        self.0.insert(change.id(), change);
    }

    pub fn contains(&self, id: &Hash) -> bool {
        self.0.contains_key(id)
    }

    pub fn retain(&mut self, keep: impl Fn(&Hash) -> bool) {
        self.0.retain(|id, _| keep(id));
    }

    /// Adds `others`, and returns those that were new.
    pub fn merge(&mut self, mut others: Self) -> Self {
        others.0.retain(|id, _| !self.0.contains_key(id));
        self.0.extend(others.0.clone());
        others
    }

    /// Equal for equal sets.
    pub fn digest(&self) -> Hash {
        Hash::of(self.0.keys().map(|id| id.0.as_str()).collect::<String>().as_bytes())
    }

    pub fn signed_by(&self, key: Key) -> BTreeSet<Hash> {
        self.iter().filter(|(_, change)| change.by == key).map(|(id, _)| id.clone()).collect()
    }

    /// The keys that joined.
    pub(crate) fn joined(&self) -> BTreeSet<Key> {
        let joins = self.0.values().filter(|change| change.action == Action::Join);
        joins.map(|change| change.member.peer).collect()
    }

    /// The changes about `keys`, about their signers, and so on.
    pub fn about(&self, mut keys: Vec<Key>) -> Self {
        let (mut found, mut seen) = (Self::default(), BTreeSet::new());
        while let Some(key) = keys.pop() {
            if seen.insert(key) {
                for (id, change) in self.iter().filter(|(_, change)| change.member.peer == key) {
                    keys.push(change.by);
                    found.0.insert(id.clone(), change.clone());
                }
            }
        }
        found
    }
}

impl From<Vec<Change>> for Changes {
    fn from(changes: Vec<Change>) -> Self {
        Self(changes.into_iter().map(|change| (change.id(), change)).collect())
    }
}

impl From<Changes> for Vec<Change> {
    fn from(changes: Changes) -> Self {
        changes.0.into_values().collect()
    }
}
