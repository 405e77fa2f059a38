//! The record headers of the streams that hold pages.

use std::collections::BTreeSet;

use super::PAGE;

/// How many bytes identify a format.
const SIGNATURE_BYTES: usize = 12;

/// What follows a header: `before` bytes, whole pages, then `after` bytes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Body {
    pub(super) before: usize,
    pub(super) pages: usize,
    pub(super) after: usize,
    /// In a write to a disk, the number of that disk and of its first whole page there.
    pub(super) place: Option<(u64, u64)>,
}

/// What some bytes are.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Parsed {
    /// Too few to tell.
    Incomplete,
    /// Not the start of a header.
    Other,
    /// Exactly one header.
    Header(Body),
    /// Exactly one header, which stands for this many zeros.
    Zeros(u64),
}

/// The kind of a stream, recognised by its first bytes.
#[derive(Debug, Default)]
pub(super) enum Format {
    #[default]
    Undecided,
    Unknown,
    /// QEMU's migration stream.
    Memory(Ram),
    /// The hypervisor crate's transfer of files and disks.
    Files,
}

impl Format {
    pub(super) fn parse(&mut self, bytes: &[u8]) -> Parsed {
        match self {
            Self::Undecided if bytes.len() < SIGNATURE_BYTES => Parsed::Incomplete,
            Self::Undecided => {
                *self = match bytes.split_at(4) {
                    (b"QEVM", _) => Self::Memory(Ram::default()),
                    (_, rest) if rest.starts_with(br#"{"Ok":"#) => Self::Files,
                    _ => Self::Unknown,
                };
                Parsed::Other
            }
            Self::Unknown => Parsed::Header(Body { before: usize::MAX, ..Body::default() }),
            Self::Memory(ram) => ram.parse(bytes),
            Self::Files => match file_chunk(bytes) {
                Parsed::Other => disk_write(bytes),
                parsed => parsed,
            },
        }
    }

    /// How many of the first bytes cannot begin a header. The blocks of a replication round are all between records.
    pub(super) fn skippable(&self, bytes: &[u8]) -> usize {
        match self {
            Self::Files => bytes.iter().position(|byte| *byte == b'{').unwrap_or(bytes.len()),
            _ => 0,
        }
    }

    /// Whether more pages may follow that are worth offering.
    pub(super) fn has_pages(&self) -> bool {
        match self {
            Self::Undecided | Self::Files => true,
            Self::Memory(ram) => !ram.is_resending,
            Self::Unknown => false,
        }
    }
}

/// Follows the RAM records of QEMU's `migration/ram.c`: an address with flags in its low bits, the name of the RAM
/// block unless it is the previous one, then the page.
#[derive(Debug, Default)]
pub(super) struct Ram {
    blocks: BTreeSet<Vec<u8>>,
    last_address: u64,
    /// The first pass is over. Later pages were written by the guest since: they rarely repeat, and the switchover
    /// may be waiting for them.
    is_resending: bool,
}

impl Ram {
    const ZERO: u64 = 0x02;
    const DATA: u64 = 0x08;
    const END_OF_SECTION: u64 = 0x10;
    const SAME_BLOCK: u64 = 0x20;
    /// A section's footer and the next one's header.
    const BETWEEN_SECTIONS: usize = 10;
    const MAX_ADDRESS: u64 = 1 << 48;
    const MAX_BLOCKS: usize = 1024;

    fn parse(&mut self, bytes: &[u8]) -> Parsed {
        let Some((word, rest)) = bytes.split_first_chunk() else { return Parsed::Incomplete };
        let word = u64::from_be_bytes(*word);
        if word == Self::END_OF_SECTION && rest.is_empty() {
            return Parsed::Header(Body { before: Self::BETWEEN_SECTIONS, ..Body::default() });
        }
        let (address, flags) = (word - word % PAGE as u64, word % PAGE as u64);
        let (kind, is_named) = (flags & !Self::SAME_BLOCK, flags & Self::SAME_BLOCK == 0);
        if !matches!(kind, Self::ZERO | Self::DATA) || address >= Self::MAX_ADDRESS {
            return Parsed::Other;
        }
        let name_len = match rest.split_first() {
            _ if !is_named && self.blocks.is_empty() => return Parsed::Other,
            _ if !is_named => 0,
            None => return Parsed::Incomplete,
            Some((0, _)) => return Parsed::Other,
            Some((&length, name)) => {
                if !name.iter().take(length.into()).all(u8::is_ascii_graphic) {
                    return Parsed::Other;
                }
                1 + usize::from(length)
            }
        };
        // A zero page has one fill byte.
        let length = name_len + usize::from(kind == Self::ZERO);
        if rest.len() != length {
            return if rest.len() < length { Parsed::Incomplete } else { Parsed::Other };
        }
        // A pass visits each block once, in ascending order of addresses.
        self.is_resending = self.is_resending
            || match is_named {
                true => !self.enter(&rest[1..name_len]),
                false => address <= self.last_address,
            };
        self.last_address = address;
        match kind {
            Self::ZERO => Parsed::Zeros(PAGE as u64),
            _ if self.is_resending => Parsed::Header(Body { before: PAGE, ..Body::default() }),
            _ => Parsed::Header(Body { pages: 1, ..Body::default() }),
        }
    }

    /// Whether this is the first visit to a block.
    fn enter(&mut self, name: &[u8]) -> bool {
        self.blocks.len() < Self::MAX_BLOCKS && self.blocks.insert(name.to_vec())
    }
}

/// The most data that follows one message.
const CHUNK_BYTES: usize = 1 << 20;

/// The message before data of a running guest's disk: the disk's number, an offset and a length.
fn disk_write(bytes: &[u8]) -> Parsed {
    let [disk, offset, length] = match numbers(bytes, br#"{"Ok":{"Pages":["#, b"]}}") {
        Ok(numbers) => numbers,
        Err(parsed) => return parsed,
    };
    let length = length.min(CHUNK_BYTES as u64) as usize;
    let before = length.min((offset.wrapping_neg() % PAGE as u64) as usize);
    let (aligned, place) = (length - before, Some((disk, offset.div_ceil(PAGE as u64))));
    Parsed::Header(Body { before, pages: aligned / PAGE, after: aligned % PAGE, place })
}

/// The message before a chunk of a file. The last chunk may be shorter, which misaligns the next megabyte.
fn file_chunk(bytes: &[u8]) -> Parsed {
    match numbers(bytes, br#"{"Ok":{"Data":"#, b"}}") {
        Ok([_]) => Parsed::Header(Body { pages: CHUNK_BYTES / PAGE, ..Body::default() }),
        Err(parsed) => parsed,
    }
}

/// The numbers of a message that has only those, with commas, between its `start` and its `end`.
fn numbers<const N: usize>(bytes: &[u8], start: &[u8], end: &[u8]) -> Result<[u64; N], Parsed> {
    const MAX_DIGITS: usize = 20;
    let lacks = |is_prefix| if is_prefix { Parsed::Incomplete } else { Parsed::Other };
    let rest = bytes.strip_prefix(start).ok_or_else(|| lacks(start.starts_with(bytes)))?;
    let is_listed = |byte: &&u8| byte.is_ascii_digit() || **byte == b',';
    let (list, rest) =
        rest.split_at(rest.iter().take(N * (MAX_DIGITS + 1)).take_while(is_listed).count());
    if rest != end {
        return Err(lacks(end.starts_with(rest)));
    }
    let parsed = list.split(|byte| *byte == b',').map(|it| str::from_utf8(it).ok()?.parse().ok());
    parsed.collect::<Option<Vec<u64>>>().and_then(|it| it.try_into().ok()).ok_or(Parsed::Other)
}
