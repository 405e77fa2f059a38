//! The membership files in `state_dir`: versioned JSON, replaced atomically.

use std::collections::BTreeSet;
use std::fs;
use std::io::{self, ErrorKind};
use std::path::Path;

use serde::{Deserialize, Serialize, de::DeserializeOwned};

use super::{Changes, Key, Member, Resolved};
use crate::{config::ConfigError, durable};

const VERSION: u32 = 1;
const MEMBERS: &str = "members.json";
const ADDRESSES: &str = "addresses.json";
/// Client commands read these files, and neither holds a secret.
const PUBLIC: u32 = 0o644;

/// What a host knows of the membership beside its configuration file.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Stored {
    /// Static hosts that signed changes. Their changes still count after their entries are deleted.
    pub(crate) anchors: BTreeSet<Key>,
    pub(crate) changes: Changes,
}

#[derive(Serialize, Deserialize)]
struct Envelope<T> {
    version: u32,
    /// The key of the host that wrote the file.
    owner: Key,
    data: T,
}

impl Stored {
    /// A file that cannot be read is an error, since ignoring it would admit revoked keys.
    pub(crate) fn read(state_dir: &Path, owner: Key) -> Result<Self, ConfigError> {
        let path = state_dir.join(MEMBERS);
        read(&path, owner).map_err(|cause| match cause.kind() {
            ErrorKind::InvalidData => {
                let what = format!(
                    "{cause}; restore the file, or delete it so that the daemon fetches the \
                     membership changes from the other hosts"
                );
                ConfigError::Unreadable { path, cause: io::Error::other(what) }
            }
            _ => ConfigError::Unreadable { path, cause },
        })
    }

    pub(crate) fn write(&self, state_dir: &Path, owner: Key) -> io::Result<()> {
        write(&state_dir.join(MEMBERS), owner, self, PUBLIC)
    }

    /// Remembers the static hosts among `listed` that have signed a change.
    pub(crate) fn anchor(&mut self, listed: &[Member]) {
        let signers: BTreeSet<Key> = self.changes.iter().map(|(_, change)| change.by).collect();
        let joined = self.changes.joined();
        let keys = listed.iter().map(|member| member.peer);
        self.anchors.extend(keys.filter(|key| signers.contains(key) && !joined.contains(key)));
    }
}

/// The file is a cache, so one that cannot be read counts as empty.
pub(crate) fn read_addresses(state_dir: &Path, owner: Key) -> Resolved {
    read(&state_dir.join(ADDRESSES), owner).unwrap_or_default()
}

pub(crate) fn write_addresses(state_dir: &Path, owner: Key, all: &Resolved) -> io::Result<()> {
    write(&state_dir.join(ADDRESSES), owner, all, PUBLIC)
}

/// Reads a file. One that is missing, or left by another key, gives the default.
pub(crate) fn read<T: DeserializeOwned + Default>(path: &Path, owner: Key) -> io::Result<T> {
    #[derive(Deserialize)]
    struct Header {
        version: u32,
    }
    let bytes = match fs::read(path) {
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => {
            return Ok(T::default());
        }
        bytes => bytes?,
    };
    let damaged = |why| io::Error::new(ErrorKind::InvalidData, format!("it is damaged ({why})"));
    let Header { version } = serde_json::from_slice(&bytes).map_err(damaged)?;
    if version != VERSION {
        let what = format!("it has format {version}, which needs a newer release of lifeboat");
        return Err(io::Error::new(ErrorKind::Unsupported, what));
    }
    let file: Envelope<T> = serde_json::from_slice(&bytes).map_err(damaged)?;
    Ok(if file.owner == owner { file.data } else { T::default() })
}

/// Replaces a file. It is durable on return, and a crash leaves the old or the new content.
pub(crate) fn write(path: &Path, owner: Key, data: &impl Serialize, mode: u32) -> io::Result<()> {
    let written = || {
        let contents = serde_json::to_vec_pretty(&Envelope { version: VERSION, owner, data })?;
        durable::replace(path, &contents, mode)
    };
    written().map_err(|error| {
        io::Error::new(error.kind(), format!("cannot write {}: {error}", path.display()))
    })
}
