//! The destination's side: rebuilds each offered block from cached pages and its patch.

use std::collections::VecDeque;

use super::{
    Cache, PAGE,
    messages::{Entry, Invalid, PageSet, Reply},
};

/// A block that waits for its patch. Its cached pages are in place.
#[derive(Debug)]
struct Partial {
    bytes: Vec<u8>,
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
    ) -> Result<Vec<u8>, Invalid> {
        let entries = Entry::decode_all(payload, length)?;
        let mut bytes = vec![0; length];
        let reply = Reply::new(entries.iter().enumerate().filter_map(|(index, entry)| {
            Some((index, cache.read(entry.fingerprint, &mut bytes[entry.offset..][..PAGE])?))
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
    ) -> Result<Vec<u8>, Invalid> {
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
