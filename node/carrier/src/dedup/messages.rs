//! The payloads of offers and replies. All numbers are big-endian.
//!
//! | payload | bytes |
//! |---|---|
//! | offer | 8 for each page, in ascending order: 44 bits of its BLAKE3 hash, then 20 bits of offset in the block |
//! | reply | none if no page is cached; else a [`PageSet`], then the BLAKE3 hash of those pages' hashes |
//! | patch | a [`PageSet`] of the pages left out, then the other bytes of the block |

use blake3::Hash;
use thiserror::Error;

use super::PAGE;
use crate::wire::MAX_BLOCK;

pub(crate) const ENTRY_BYTES: usize = 8;
pub(crate) const PAGE_SET_BYTES: usize = 8;
pub(crate) const MAX_REPLY_BYTES: usize = PAGE_SET_BYTES + blake3::OUT_LEN;
const OFFSET_BITS: u32 = 20;
const _: () = assert!(MAX_BLOCK <= 1 << OFFSET_BITS && MAX_BLOCK / PAGE <= u64::BITS as usize);

/// The peer sent something that does not fit what came before.
#[derive(Debug, Error, PartialEq, Eq)]
#[error("invalid {0}")]
pub(crate) struct Invalid(pub(super) &'static str);

/// The key of a page in the cache. Two pages with the same key only cost a block's savings.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Fingerprint(u64);

impl Fingerprint {
    /// Its first 32 bits.
    pub(crate) fn prefix(self) -> u32 {
        (self.0 >> (u32::BITS - OFFSET_BITS)) as u32
    }

    /// Eight bits that are not in its prefix.
    pub(crate) fn last_byte(self) -> u8 {
        self.0 as u8
    }

    pub(crate) fn of(hash: &Hash) -> Self {
        let first = hash.as_bytes().first_chunk().expect("a hash has 32 bytes");
        Self(u64::from_be_bytes(*first) >> OFFSET_BITS)
    }
}

/// One page of an offer.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Entry {
    pub(crate) fingerprint: Fingerprint,
    pub(crate) offset: usize,
}

impl Entry {
    pub(super) fn encode(self) -> [u8; ENTRY_BYTES] {
        (self.fingerprint.0 << OFFSET_BITS | self.offset as u64).to_be_bytes()
    }

    /// Reads an offer. Its pages lie within the block and do not overlap.
    pub(crate) fn decode_all(payload: &[u8], block_len: usize) -> Result<Vec<Self>, Invalid> {
        let (words, rest) = payload.as_chunks::<ENTRY_BYTES>();
        let decode = |word: &[u8; ENTRY_BYTES]| {
            let word = u64::from_be_bytes(*word);
            let offset = (word % (1 << OFFSET_BITS)) as usize;
            Self { fingerprint: Fingerprint(word >> OFFSET_BITS), offset }
        };
        let entries: Vec<Self> = words.iter().map(decode).collect();
        let ascend = entries.is_sorted_by(|one, next| one.offset + PAGE <= next.offset);
        let fit = entries.last().is_some_and(|last| last.offset + PAGE <= block_len);
        let is_valid = rest.is_empty() && block_len <= MAX_BLOCK && ascend && fit;
        is_valid.then_some(entries).ok_or(Invalid("offer"))
    }
}

/// Some pages of an offer: bit `n` stands for its page `n`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct PageSet(u64);

impl PageSet {
    pub(super) fn insert(&mut self, index: usize) {
        self.0 |= 1 << index;
    }

    pub(super) fn contains(self, index: usize) -> bool {
        self.0 >> index & 1 == 1
    }

    pub(super) fn is_subset(self, other: Self) -> bool {
        self.0 & !other.0 == 0
    }

    /// The size of these pages together.
    pub(crate) fn bytes(self) -> usize {
        self.0.count_ones() as usize * PAGE
    }

    pub(crate) fn encode(self) -> [u8; PAGE_SET_BYTES] {
        self.0.to_be_bytes()
    }

    /// Reads the set at the start of a payload, and returns the rest too.
    pub(crate) fn decode(payload: &[u8]) -> Result<(Self, &[u8]), Invalid> {
        let (word, rest) = payload.split_first_chunk().ok_or(Invalid("page set"))?;
        Ok((Self(u64::from_be_bytes(*word)), rest))
    }
}

/// The pages of an offer that the destination has.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Reply {
    pub(super) cached: PageSet,
    digest: Hash,
}

impl Reply {
    /// From the index and hash of each cached page, in ascending order.
    pub(super) fn new(pages: impl IntoIterator<Item = (usize, Hash)>) -> Self {
        let (mut cached, mut digest) = (PageSet::default(), blake3::Hasher::new());
        for (index, hash) in pages {
            cached.insert(index);
            digest.update(hash.as_bytes());
        }
        Self { cached, digest: digest.finalize() }
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        match self.cached.bytes() {
            0 => Vec::new(),
            _ => [&self.cached.encode()[..], self.digest.as_bytes()].concat(),
        }
    }

    pub(super) fn decode(payload: &[u8]) -> Result<Self, Invalid> {
        if payload.is_empty() {
            return Ok(Self::new([]));
        }
        let (cached, digest) = PageSet::decode(payload)?;
        Ok(Self { cached, digest: Hash::from_slice(digest).map_err(|_| Invalid("reply"))? })
    }
}
