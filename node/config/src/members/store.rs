//! The files in `state_dir` that belong to this host's key.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use lifeboat_store::{Cause, Error, Format};
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use super::{Changes, Key, Member, Resolved};
use crate::ConfigError;

/// What one of these files holds.
pub trait Content: Clone + Default + Serialize + DeserializeOwned {
    /// Names the format and the file.
    const KIND: &'static str;
    const VERSION: u32 = 1;
    /// Client commands read those that hold no secret.
    const MODE: u32 = lifeboat_store::PUBLIC;
}

/// A value of a file that holds a map.
pub trait MapValue: Clone + Serialize + DeserializeOwned {
    const KIND: &'static str;
    const MODE: u32 = lifeboat_store::PUBLIC;
}

impl<K: Ord + Clone + Serialize + DeserializeOwned, V: MapValue> Content for BTreeMap<K, V> {
    const KIND: &'static str = V::KIND;
    const MODE: u32 = V::MODE;
}

/// What a host knows of the membership beside its configuration file.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stored {
    /// Static hosts that signed changes. Their changes still count after their entries are deleted.
    pub(crate) anchors: BTreeSet<Key>,
    pub changes: Changes,
}

#[derive(Serialize, Deserialize)]
struct Owned<T> {
    /// The key of the host that wrote the file.
    owner: Key,
    data: T,
}

impl<T: Content> Format for Owned<T> {
    const KIND: &'static str = T::KIND;
    const VERSION: u32 = T::VERSION;
}

impl Content for Stored {
    const KIND: &'static str = "members";
}

impl Content for Resolved {
    const KIND: &'static str = "addresses";
}

impl Stored {
    /// A file that cannot be read is an error, since ignoring it would admit revoked keys.
    pub(crate) fn read(state_dir: &Path, owner: Key) -> Result<Self, ConfigError> {
        require(state_dir, owner)
    }

    pub fn write(&self, state_dir: &Path, owner: Key) -> io::Result<()> {
        write(state_dir, owner, self)
    }

    /// Remembers the static hosts among `listed` that have signed a change.
    pub fn anchor(&mut self, listed: &[Member]) {
        let signers: BTreeSet<Key> = self.changes.iter().map(|(_, change)| change.by).collect();
        let joined = self.changes.joined();
        let keys = listed.iter().map(|member| member.peer);
        self.anchors.extend(keys.filter(|key| signers.contains(key) && !joined.contains(key)));
    }
}

/// Reads a file that is part of the configuration.
pub(crate) fn require<T: Content>(state_dir: &Path, owner: Key) -> Result<T, ConfigError> {
    read(state_dir, owner).or_else(|Error { path, cause, .. }| {
            let cause = match cause {
                // The daemon reports a `state_dir` that is no directory.
                Cause::Read(cause) if cause.kind() == ErrorKind::NotADirectory => {
                    return Ok(T::default());
                }
                Cause::Read(cause) => io::Error::new(cause.kind(), cause),
                Cause::Newer { .. } => io::Error::new(ErrorKind::Unsupported, cause),
                _ => io::Error::other(format!(
                    "{cause}; restore the file, or delete it so that the daemon fetches it from the other hosts"
                )),
            };
            Err(ConfigError::Unreadable { path, cause })
        })
}

/// The file is a cache, so one that cannot be read counts as empty. The daemon reports it.
pub fn read_addresses(state_dir: &Path, owner: Key) -> Resolved {
    read(state_dir, owner).unwrap_or_default()
}

pub fn write_addresses(state_dir: &Path, owner: Key, all: &Resolved) -> io::Result<()> {
    write(state_dir, owner, all)
}

/// Reads a file. One that is missing, or left by another key, gives the default.
pub fn read<T: Content>(state_dir: &Path, owner: Key) -> Result<T, Error> {
    let file = lifeboat_store::read::<Owned<T>>(&path::<T>(state_dir))?;
    Ok(file.filter(|file| file.owner == owner).map(|file| file.data).unwrap_or_default())
}

/// Fails if a file is unreadable.
pub fn check<T: Content>(state_dir: &Path) -> Result<(), Error> {
    lifeboat_store::read::<Owned<T>>(&path::<T>(state_dir)).map(drop)
}

/// Replaces a file durably, unless it is unreadable.
pub fn write<T: Content>(state_dir: &Path, owner: Key, data: &T) -> io::Result<()> {
    Ok(lifeboat_store::write(&path::<T>(state_dir), &Owned { owner, data: data.clone() }, T::MODE)?)
}

fn path<T: Content>(state_dir: &Path) -> PathBuf {
    state_dir.join(format!("{}.json", T::KIND))
}

#[doc(hidden)]
pub mod tests {
    use std::fs;

    use lifeboat_store::testing;

    use super::*;

    /// Checks the store of `T`, and returns what its fixture holds.
    pub fn checked<T: Content>() -> T {
        let Owned::<T> { owner, data } = testing::check(&format!("a1/{}.json", T::KIND)).remove(0);
        let top = tempfile::tempdir().unwrap();
        let (directory, path) = (top.path(), path::<T>(top.path()));
        write(directory, owner, &data).unwrap();
        for text in testing::unreadable(&fs::read_to_string(&path).unwrap()) {
            fs::write(&path, &text).unwrap();
            assert!(write(directory, owner, &data).is_err() && check::<T>(directory).is_err());
            assert_eq!(fs::read_to_string(&path).unwrap(), text);
        }
        read(&testing::released("a1"), owner).unwrap()
    }

    /// What the fixtures of release `11e0f5e7` hold.
    pub fn released<T: Content>() -> Vec<T> {
        testing::check_kind::<Owned<T>>().into_iter().map(|it| it.data).collect()
    }

    #[test]
    fn stored_members_and_addresses_open_whole_and_unreadable_ones_are_kept() {
        let changes = checked::<Stored>().changes;
        assert!(changes.iter().all(|(_, change)| change.is_authentic()));
        assert_eq!(changes.joined().len(), 1);
        assert!(checked::<Resolved>().contains_key("a1:7420"));
    }
}
