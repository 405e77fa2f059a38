//! Turns the frames of one substream back into its bytes. No I/O.

use std::io;

use crate::{
    dedup::{Assembler, Cache, Invalid, PageSet},
    squeeze::Expander,
    wire::{Frame, Kind},
};

/// What a frame gives.
#[derive(Debug)]
pub(crate) enum Decoded {
    /// The next bytes of the substream.
    Block(Vec<u8>),
    /// The payload of the reply to an offer.
    Reply(Vec<u8>),
}

/// The receiving state of one substream.
#[derive(Default)]
pub(crate) struct Decoder {
    expander: Expander,
    assembler: Assembler,
}

impl Decoder {
    /// Takes the next `Data`, `Offer` or `Patch` frame. After an error the substream cannot continue.
    pub(crate) fn decode(&mut self, frame: Frame, cache: &Cache) -> io::Result<Decoded> {
        let Frame { header, payload } = frame;
        let raw_len = header.raw_len as usize;
        let invalid = |error: Invalid| io::Error::new(io::ErrorKind::InvalidData, error);
        let block = match header.kind {
            Kind::Offer => {
                let reply = self.assembler.offer(&payload, raw_len, cache);
                return reply.map(Decoded::Reply).map_err(invalid);
            }
            Kind::Patch => {
                let (left_out, rest) = PageSet::decode(&payload).map_err(invalid)?;
                let expanded = self.expander.expand(header.form, rest, raw_len)?;
                let rest = expanded.as_deref().unwrap_or(rest);
                self.assembler.patch(left_out, rest, cache).map_err(invalid)?
            }
            _ => self.expander.expand(header.form, &payload, raw_len)?.unwrap_or(payload),
        };
        Ok(Decoded::Block(block))
    }
}
