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
    /// In a write to a disk, the number of its first whole page there.
    pub(super) disk_page: Option<u64>,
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
    /// What an NBD client sends.
    Disk {
        has_written: bool,
    },
    /// The hypervisor crate's file transfer.
    Files,
}

impl Format {
    pub(super) fn parse(&mut self, bytes: &[u8]) -> Parsed {
        match self {
            Self::Undecided if bytes.len() < SIGNATURE_BYTES => Parsed::Incomplete,
            Self::Undecided => {
                *self = match bytes.split_at(4) {
                    (b"QEVM", _) => Self::Memory(Ram::default()),
                    (_, b"IHAVEOPT") => Self::Disk { has_written: false },
                    (_, rest) if rest.starts_with(br#"{"Ok":"#) => Self::Files,
                    _ => Self::Unknown,
                };
                Parsed::Other
            }
            Self::Unknown => Parsed::Header(Body { before: usize::MAX, ..Body::default() }),
            Self::Memory(ram) => ram.parse(bytes),
            Self::Disk { has_written } => nbd_request(bytes, has_written),
            Self::Files => file_chunk(bytes),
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
            Self::Undecided | Self::Disk { .. } | Self::Files => true,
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

/// A request of the NBD protocol, with the compact or the extended header: magic, flags, command, cookie, offset,
/// length.
fn nbd_request(bytes: &[u8], has_written: &mut bool) -> Parsed {
    const WRITE: u64 = 1;
    const WRITE_ZEROES: u64 = 6;
    let header_len = match bytes {
        [0x25, 0x60, 0x95, 0x13, ..] => 28,
        [0x21, 0xe4, 0x1c, 0x71, ..] => 32,
        [_, _, _, _, ..] => return Parsed::Other,
        _ => return Parsed::Incomplete,
    };
    if bytes.len() < header_len {
        return Parsed::Incomplete;
    }
    let number = |from: usize, to: usize| {
        bytes[from..to].iter().fold(0, |number: u64, byte| number << 8 | u64::from(*byte))
    };
    let (offset, length) = (number(16, 24), number(24, header_len));
    match (number(6, 8), usize::try_from(length)) {
        (WRITE, Ok(length)) => {
            *has_written = true;
            let before = length.min((offset.wrapping_neg() % PAGE as u64) as usize);
            let aligned = length - before;
            let disk_page = Some(offset.div_ceil(PAGE as u64));
            Parsed::Header(Body { before, pages: aligned / PAGE, after: aligned % PAGE, disk_page })
        }
        // QEMU first zeroes the whole disk, which saves nothing, and then each hole again.
        (WRITE_ZEROES, _) if *has_written => Parsed::Zeros(length),
        _ => Parsed::Header(Body::default()),
    }
}

/// The message before a chunk of a file. The last chunk may be shorter, which misaligns the next megabyte.
fn file_chunk(bytes: &[u8]) -> Parsed {
    const START: &[u8] = br#"{"Ok":{"Data":"#;
    const CHUNK_BYTES: usize = 1 << 20;
    const MAX_DIGITS: usize = 20;
    let Some(rest) = bytes.strip_prefix(START) else {
        return if START.starts_with(bytes) { Parsed::Incomplete } else { Parsed::Other };
    };
    let digits = rest.iter().take(MAX_DIGITS).take_while(|byte| byte.is_ascii_digit()).count();
    match &rest[digits..] {
        b"}}" => Parsed::Header(Body { pages: CHUNK_BYTES / PAGE, ..Body::default() }),
        b"" | b"}" => Parsed::Incomplete,
        _ => Parsed::Other,
    }
}
