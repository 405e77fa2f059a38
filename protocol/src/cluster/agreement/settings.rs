//! The member list and shared settings as names and values, with hashes to compare them.
//!
//! Names are spread over buckets. Two hosts find their differences by exchanging only the buckets whose hashes differ.

use alloc::{format, string::String, vec::Vec};

use serde::{Deserialize, Serialize};

use crate::{
    directory::Directory,
    ids::{NodeId, mixed},
    message::frame::Digest,
    sorted::Map,
    wire,
};

/// With 10,000 hosts a bucket takes about 15 KiB.
const BUCKETS: usize = 64;

type Bucket = Vec<(String, String)>;

/// The buckets of one host that differ from those of another.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(super) struct Excerpt {
    buckets: Vec<(usize, Bucket)>,
    /// Whether some did not fit the message.
    pub(super) is_partial: bool,
}

/// One setting that differs between this host and another.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Mismatch {
    /// A name given to [`crate::Node::reconfigure`], or `host NAME`, whose value is that host's site.
    pub name: String,
    /// This host's value, if it has one.
    pub own: Option<String>,
    /// The other host's.
    pub other: Option<String>,
}

#[derive(Debug, Clone, Hash)]
pub(super) struct Settings {
    buckets: Vec<Bucket>,
    hashes: Vec<u64>,
    digest: Digest,
}

fn hash(text: &str) -> u64 {
    mixed(0, NodeId::of(text).0)
}

impl Settings {
    pub(super) fn new(directory: &Directory, shared: Vec<(String, String)>) -> Self {
        let hosts = directory
            .nodes()
            .map(|(_, node)| (format!("host {}", node.name), directory.site_name(node.site)));
        let mut buckets = alloc::vec![Bucket::new(); BUCKETS];
        let mut hashes = alloc::vec![0_u64; BUCKETS];
        for (name, value) in hosts.chain(shared) {
            let bucket = (hash(&name) % BUCKETS as u64) as usize;
            // A sum does not depend on the order.
            hashes[bucket] = hashes[bucket].wrapping_add(mixed(hash(&name), hash(&value)));
            buckets[bucket].push((name, value));
        }
        let digest = Digest(hashes.iter().copied().fold(0, mixed));
        Self { buckets, hashes, digest }
    }

    pub(super) fn digest(&self) -> Digest {
        self.digest
    }

    pub(super) fn hashes(&self) -> &[u64] {
        &self.hashes
    }

    /// The buckets in which a host with these hashes differs.
    pub(super) fn excerpt(&self, hashes: &[u64]) -> Excerpt {
        let (mut excerpt, mut bytes) = (Excerpt::default(), 0);
        for (index, bucket) in self.buckets.iter().enumerate() {
            if hashes.get(index) == Some(&self.hashes[index]) {
                continue;
            }
            bytes += wire::encode(bucket).len();
            if bytes > wire::LIMIT / 2 {
                return Excerpt { is_partial: true, ..excerpt };
            }
            excerpt.buckets.push((index, bucket.clone()));
        }
        excerpt
    }

    /// The differences from another host's excerpt, by name.
    pub(super) fn mismatches(&self, excerpt: &Excerpt) -> Vec<Mismatch> {
        let mut values: Map<&String, [Option<&String>; 2]> = Map::new();
        for (index, other) in &excerpt.buckets {
            let Some(own) = self.buckets.get(*index) else { continue };
            for (side, bucket) in [own, other].into_iter().enumerate() {
                for (name, value) in bucket {
                    values.entry(name).or_default()[side] = Some(value);
                }
            }
        }
        let differing = values.into_iter().filter(|(_, [own, other])| own != other);
        let mismatches = differing.map(|(name, [own, other])| Mismatch {
            name: name.clone(),
            own: own.cloned(),
            other: other.cloned(),
        });
        mismatches.collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn settings(hosts: impl Iterator<Item = usize>) -> Settings {
        let hosts: Vec<_> = hosts.map(|host| (format!("host-{host}"), "a".into())).collect();
        let keys = hosts.iter().map(|(host, _)| (format!("key of {host}"), "k".repeat(52)));
        Settings::new(&Directory::new(&hosts, &[]).unwrap(), keys.collect())
    }

    #[test]
    fn order_does_not_matter() {
        assert_eq!(settings(0..200).digest(), settings((0..200).rev()).digest());
    }

    #[test]
    fn one_missing_host_of_ten_thousand_is_found_in_one_message() {
        let (own, other) = (settings(0..10_000), settings(1..10_000));
        let excerpt = other.excerpt(own.hashes());
        let received = wire::decode(&wire::encode(&excerpt)).unwrap();
        let names: Vec<_> = own.mismatches(&received).into_iter().map(|one| one.name).collect();
        assert_eq!(names, ["host host-0", "key of host-0"]);
        assert!(!excerpt.is_partial);
    }

    #[test]
    fn many_differences_are_cut_to_one_message() {
        let excerpt = settings(0..3000).excerpt(settings(0..1).hashes());
        assert!(excerpt.is_partial && !excerpt.buckets.is_empty());
        assert_eq!(wire::decode(&wire::encode(&excerpt)), Ok(excerpt));
    }
}
