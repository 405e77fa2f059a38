//! Finds the pages in a stream that arrives in pieces of any size.
//!
//! It skips bytes until it sees a record header. So it passes over whatever it does not understand, such as device
//! state, and finds the records again after that.

use super::{
    PAGE,
    formats::{Body, Format, Parsed},
};

/// The position in one stream.
#[derive(Debug, Default)]
pub(crate) struct Finder {
    format: Format,
    /// The latest bytes, while they may be the start of a header.
    header: Vec<u8>,
    /// What is left of the current record.
    body: Body,
}

/// What a piece of the stream holds.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Found {
    /// The offsets of its whole pages.
    pub(crate) pages: Vec<usize>,
    /// Those that are written to a disk, each with the numbers of that disk and of the page there.
    pub(crate) disk_pages: Vec<(usize, (u64, u64))>,
    /// How much of it was scanned. The rest begins a page, and must be passed again with what follows it.
    pub(crate) scanned: usize,
    /// Zeros that the stream describes without holding them.
    pub(crate) zero_bytes: u64,
}

impl Finder {
    /// Whether these are the first bytes of a transfer of files and disks.
    pub(crate) fn begins_files(bytes: &[u8]) -> bool {
        let mut format = Format::default();
        format.parse(bytes);
        matches!(format, Format::Files)
    }

    /// For a transfer of files and disks, from any point of it.
    pub(crate) fn in_files() -> Self {
        Self { format: Format::Files, ..Self::default() }
    }

    /// Scans the next piece. With `to_end` it scans all of it, and gives up a page that is incomplete.
    pub(crate) fn scan(&mut self, bytes: &[u8], to_end: bool) -> Found {
        let mut found = Found::default();
        while let rest @ [first, ..] = &bytes[found.scanned..] {
            let body = &mut self.body;
            if body.before > 0 {
                let skipped = body.before.min(rest.len());
                body.before -= skipped;
                found.scanned += skipped;
            } else if body.pages > 0 {
                if rest.len() >= PAGE {
                    found.pages.push(found.scanned);
                    found.disk_pages.extend(body.place.map(|it| (found.scanned, it)));
                } else if !to_end {
                    break;
                }
                body.pages -= 1;
                body.place = body.place.map(|(disk, page)| (disk, page + 1));
                body.before = PAGE;
            } else if body.after > 0 {
                body.before = std::mem::take(&mut body.after);
            } else if self.header.is_empty()
                && let skipped @ 1.. = self.format.skippable(rest)
            {
                found.scanned += skipped;
            } else {
                found.zero_bytes = found.zero_bytes.saturating_add(self.seek(*first));
                found.scanned += 1;
            }
        }
        found
    }

    /// Whether more pages may follow.
    pub(crate) fn has_pages(&self) -> bool {
        self.format.has_pages()
    }

    /// Takes a byte between records. Returns the zeros of a record that it completes.
    fn seek(&mut self, byte: u8) -> u64 {
        self.header.push(byte);
        while !self.header.is_empty() {
            match self.format.parse(&self.header) {
                Parsed::Incomplete => break,
                Parsed::Other => _ = self.header.remove(0),
                Parsed::Header(body) => {
                    self.header.clear();
                    self.body = body;
                }
                Parsed::Zeros(bytes) => {
                    self.header.clear();
                    return bytes;
                }
            }
        }
        0
    }
}
