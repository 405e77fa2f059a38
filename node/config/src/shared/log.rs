//! The signed changes of settings, and operators' approvals, that hosts exchange.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::{
    identity::NodeIdentity,
    members::{Hash, Key, store},
};

const CONTEXT: &str = "lifeboat settings entry 1\n";

/// By key. `None` removes a setting.
pub type Values = BTreeMap<String, Option<String>>;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Body {
    Set {
        /// The user and the host.
        author: String,
        values: Values,
        /// The latest entries for these keys that the host knew.
        replaces: BTreeSet<Hash>,
    },
    /// An operator accepts these entries and membership changes.
    Approve(BTreeSet<Hash>),
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    pub body: Body,
    pub by: Key,
    /// By the signer's clock. It only decides between concurrent changes.
    unix_ms: u64,
    signature: String,
}

impl Entry {
    pub fn sign(body: Body, unix_ms: u64, by: &NodeIdentity) -> Self {
        let entry = Self { body, by: Key(by.peer_id()), unix_ms, signature: String::new() };
        Self { signature: by.sign(&entry.signed_bytes()), ..entry }
    }

    pub fn is_authentic(&self) -> bool {
        self.by.has_signed(&self.signed_bytes(), &self.signature)
    }

    /// Stored signatures depend on these bytes, so they never change.
    fn signed_bytes(&self) -> Vec<u8> {
        let json = serde_json::to_string(&(&self.body, self.by, self.unix_ms))
            .expect("it holds only strings and numbers");
        format!("{CONTEXT}{json}").into_bytes()
    }
}

/// One change of one key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Version<'a> {
    pub unix_ms: u64,
    id: &'a Hash,
    pub value: Option<&'a str>,
    pub author: &'a str,
}

/// A set of entries. It only grows.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "Vec<Entry>", into = "Vec<Entry>")]
pub struct Log(BTreeMap<Hash, Entry>);

impl store::Content for Log {
    const KIND: &'static str = "settings";
}

impl Log {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn insert(&mut self, entry: Entry) {
        self.0.insert(Hash::of(&entry.signed_bytes()), entry);
    }

    /// The entries that `other` lacks.
    pub fn beyond<'a>(&'a self, other: &'a Self) -> impl Iterator<Item = (&'a Hash, &'a Entry)> {
        self.0.iter().filter(|(id, _)| !other.0.contains_key(id))
    }

    /// Equal for equal sets.
    pub fn digest(&self) -> Hash {
        Hash::of(&serde_json::to_vec(&Vec::from_iter(self.0.keys())).expect("they are strings"))
    }

    /// The entries that change settings.
    pub fn changes(&self) -> BTreeSet<Hash> {
        self.0
            .iter()
            .filter(|(_, it)| matches!(it.body, Body::Set { .. }))
            .map(|(id, _)| id.clone())
            .collect()
    }

    pub fn approved_by(&self, operators: &BTreeSet<Key>) -> BTreeSet<Hash> {
        let ids = |entry: &Entry| match &entry.body {
            Body::Approve(ids) if operators.contains(&entry.by) => ids.clone(),
            _ => BTreeSet::new(),
        };
        self.0.values().flat_map(ids).collect()
    }

    /// A change that follows all that are in this log.
    pub fn change(&self, author: String, values: Values) -> Body {
        let latest = self.latest().into_iter().filter(|(key, _)| values.contains_key(*key));
        let replaces = latest.flat_map(|(_, versions)| versions).map(|it| it.id.clone()).collect();
        Body::Set { author, values, replaces }
    }

    /// For each key, the versions that none has replaced. The first is in force; the others were concurrent, and lost.
    pub fn latest(&self) -> BTreeMap<&str, Vec<Version<'_>>> {
        let (mut all, mut replaced) = (BTreeMap::<&str, Vec<Version<'_>>>::new(), BTreeSet::new());
        for (id, Entry { body, unix_ms, .. }) in &self.0 {
            let Body::Set { author, values, replaces } = body else { continue };
            for (key, value) in values {
                all.entry(key).or_default().push(Version {
                    unix_ms: *unix_ms,
                    id,
                    value: value.as_deref(),
                    author,
                });
                replaced.extend(
                    replaces
                        .iter()
                        .filter(|it| self.0.contains_key(it))
                        .map(|earlier| (key.as_str(), earlier)),
                );
            }
        }
        for (key, versions) in &mut all {
            versions.retain(|it| !replaced.contains(&(*key, it.id)));
            versions.sort_by(|one, other| other.cmp(one));
        }
        all
    }

    /// Describes each change that has lost against a concurrent one, until its key is set again.
    pub fn losses(&self) -> Vec<String> {
        let shown = |it: &Version<'_>| {
            format!(
                "{} by {}",
                it.value.map_or("the removal".into(), |it| format!("{it:?}")),
                it.author
            )
        };
        let mut all = Vec::new();
        for (key, versions) in self.latest() {
            let lost = versions.iter().filter(|it| it.value != versions[0].value);
            all.extend(lost.map(|it| format!("{key}: {} lost against {}, which was made concurrently; set it again to decide", shown(it), shown(&versions[0]))));
        }
        all
    }
}

impl From<Vec<Entry>> for Log {
    fn from(entries: Vec<Entry>) -> Self {
        let mut log = Self::default();
        entries.into_iter().for_each(|entry| log.insert(entry));
        log
    }
}

impl From<Log> for Vec<Entry> {
    fn from(log: Log) -> Self {
        log.0.into_values().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stored_settings_of_the_previous_release_open_whole() {
        for log in store::tests::released::<Log>() {
            assert_eq!(log.latest()["replication.ceiling"][0].value, Some("90Mbit/s"));
            assert!(log.0.values().all(Entry::is_authentic));
        }
    }
}
