//! The destination's side: rebuilds each offered block from cached pages and its patch.

use std::collections::{BTreeMap, VecDeque};

use super::{
    Cache, PAGE,
    messages::{Entry, Fingerprint, Invalid, PageSet, Reply},
};
use crate::buffer::Buffer;

/// Pages that were read from disks for one offer.
pub(crate) type Supplied = BTreeMap<Fingerprint, Vec<u8>>;

/// A block that waits for its patch. Its cached pages are in place.
#[derive(Debug)]
struct Partial {
    bytes: Buffer,
    entries: Vec<Entry>,
    cached: PageSet,
}

/// The offers of one substream. The substream's credit bounds their memory.
#[derive(Debug, Default)]
pub(crate) struct Assembler(VecDeque<Partial>);

impl Assembler {
    /// Takes the offer of a block of `length` bytes, and returns the reply.
    pub(crate) fn offer(
        &mut self,
        payload: &[u8],
        length: usize,
        cache: &Cache,
        supplied: &Supplied,
    ) -> Result<Vec<u8>, Invalid> {
        let entries = Entry::decode_all(payload, length)?;
        let mut bytes = Buffer::zeroed(length);
        let reply = Reply::new(entries.iter().enumerate().filter_map(|(index, entry)| {
            let page = &mut bytes[entry.offset..][..PAGE];
            let hash = cache.read(entry.fingerprint, page).or_else(|| {
                page.copy_from_slice(supplied.get(&entry.fingerprint)?);
                Some(blake3::hash(page)).filter(|hash| Fingerprint::of(hash) == entry.fingerprint)
            });
            Some((index, hash?))
        }));
        self.0.push_back(Partial { bytes, entries, cached: reply.cached });
        Ok(reply.encode())
    }

    /// Completes the oldest offered block, and caches the pages that had to be sent.
    pub(crate) fn patch(
        &mut self,
        left_out: PageSet,
        mut rest: &[u8],
        cache: &Cache,
    ) -> Result<Buffer, Invalid> {
        let Partial { mut bytes, entries, cached } = self.0.pop_front().ok_or(Invalid("patch"))?;
        if !left_out.is_subset(cached) || left_out.bytes() + rest.len() != bytes.len() {
            return Err(Invalid("patch"));
        }
        let entries = entries.iter().enumerate();
        let mut filled = 0;
        for (_, entry) in entries.clone().filter(|(index, _)| left_out.contains(*index)) {
            let gap = rest.split_off(..entry.offset - filled).expect("the lengths add up");
            bytes[filled..entry.offset].copy_from_slice(gap);
            filled = entry.offset + PAGE;
        }
        bytes[filled..].copy_from_slice(rest);
        for (_, entry) in entries.filter(|(index, _)| !left_out.contains(*index)) {
            cache.write(entry.fingerprint, &bytes[entry.offset..][..PAGE]);
        }
        Ok(bytes)
    }
}
