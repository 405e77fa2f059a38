//! The member list: the `[[node]]` entries of the file, amended by signed joins and removals.
//!
//! Invariants:
//! - *convergence*: the list depends on the set of changes, not on the order in which they arrived;
//! - *revocation is final*: no change brings back a removed key;
//! - *no heirs*: a removal lists the changes that its key had signed, and no other join of that key counts.

mod change;
mod roster;
pub mod store;
#[cfg(test)]
mod tests;
mod token;

use std::fmt;

use libp2p::PeerId;
use serde::{Deserialize, Serialize};

use super::NodeConfig;
use super::address::{Address, Resolved};
use super::check::values::parse_name;
pub use change::{Action, Change, Changes, Hash};
pub use roster::{Exclusion, Roster};
pub use store::Stored;
pub use token::{Secret, Token};

/// The public key of a host.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Key(pub PeerId);

/// A host, with its addresses as they were written.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Member {
    pub name: String,
    pub site: String,
    pub peer: Key,
    pub addresses: Vec<Address>,
}

impl Member {
    pub fn is_name(text: &str) -> bool {
        parse_name(text).is_ok()
    }

    /// Applies the rules of a `[[node]]` entry to a member that came from another host.
    pub fn check(&self) -> Result<(), String> {
        for name in [&self.name, &self.site] {
            parse_name(name).map_err(|why| format!("{name:?} cannot be a name: {why}"))?;
        }
        if self.name.eq_ignore_ascii_case(&self.site) {
            return Err(format!("the host and its site are both named {}", self.name));
        }
        match self.addresses.is_empty() {
            true => Err(format!("{} has no address", self.name)),
            false => Ok(()),
        }
    }

    pub fn node(&self, resolved: &Resolved) -> NodeConfig {
        let addresses = self.addresses.iter().flat_map(|address| address.known(resolved));
        NodeConfig {
            name: self.name.clone(),
            site: self.site.clone(),
            peer: self.peer.0,
            addresses: addresses.copied().collect(),
        }
    }
}

impl From<&NodeConfig> for Member {
    fn from(node: &NodeConfig) -> Self {
        Self {
            name: node.name.clone(),
            site: node.site.clone(),
            peer: Key(node.peer),
            addresses: node.addresses.iter().copied().map(Address::Ip).collect(),
        }
    }
}

impl Key {
    pub fn has_signed(self, bytes: &[u8], signature: &str) -> bool {
        // The peer id of an ed25519 key contains the key.
        let key = libp2p::identity::PublicKey::try_decode_protobuf(self.0.as_ref().digest()).ok();
        key.zip(data_encoding::BASE64.decode(signature.as_bytes()).ok())
            .is_some_and(|(key, it)| key.verify(bytes, &it))
    }
}

impl fmt::Display for Key {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(out)
    }
}

impl TryFrom<String> for Key {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        text.parse().map(Self).map_err(|_| format!("{text:?} is not a peer id"))
    }
}

impl From<Key> for String {
    fn from(key: Key) -> Self {
        key.to_string()
    }
}
