//! Turns the frames of one substream back into its bytes. No I/O.

use std::io;

use crate::{
    buffer::Buffer,
    checksum::Checksum,
    compression::Decompressor,
    dedup::{Assembler, Cache, Invalid, PageSet, Supplied},
    wire::{Frame, Kind},
};

/// What a frame gives.
#[derive(Debug)]
pub(crate) enum Decoded {
    /// The next bytes of the substream.
    Block(Buffer),
    /// The payload of the reply to an offer.
    Reply(Vec<u8>),
}

/// The receiving state of one substream.
#[derive(Default)]
pub(crate) struct Decoder {
    decompressor: Decompressor,
    assembler: Assembler,
    checksum: Checksum,
    supplied: Supplied,
}

impl Decoder {
    /// Adds to what the cache has, for the next offer.
    pub(crate) fn supply(&mut self, pages: Supplied) {
        self.supplied = pages;
    }

    /// Takes the next `Data`, `Offer` or `Patch` frame. After an error the substream cannot continue.
    pub(crate) fn decode(&mut self, frame: Frame, cache: &Cache) -> io::Result<Decoded> {
        let Frame { header, mut payload } = frame;
        let expected = payload.split_off(payload.len() - header.checksum_len());
        let raw_len = header.raw_len as usize;
        let invalid = |error: Invalid| io::Error::new(io::ErrorKind::InvalidData, error);
        let block = match header.kind {
            Kind::Offer => {
                let reply = self.assembler.offer(
                    &payload,
                    raw_len,
                    cache,
                    &std::mem::take(&mut self.supplied),
                );
                return reply.map(Decoded::Reply).map_err(invalid);
            }
            Kind::Patch => {
                let (left_out, rest) = PageSet::decode(&payload).map_err(invalid)?;
                let raw = self.decompressor.decompress(header.form, rest, raw_len)?;
                let rest = raw.as_deref().unwrap_or(rest);
                self.assembler.patch(left_out, rest, cache).map_err(invalid)?
            }
            _ => self.decompressor.decompress(header.form, &payload, raw_len)?.unwrap_or(payload),
        };
        self.checksum = self.checksum.after(&block);
        if header.checked && expected != self.checksum.encode() {
            return Err(io::Error::new(
                io::ErrorKind::InvalidData,
                "its checksum differs from the sender's; test the memory of both hosts",
            ));
        }
        Ok(Decoded::Block(block))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::dedup::Backlog;

    /// How many of three blocks are delivered after a fault.
    fn delivered(fault: fn(&mut Vec<Vec<u8>>)) -> usize {
        let (mut backlog, mut decoder) = (Backlog::default(), Decoder::default());
        let mut frames = Vec::from_iter((0..3).map(|byte| {
            backlog.push(vec![byte; 100], &[]);
            backlog.pop().unwrap().into_frame(1, None, true).to_vec()
        }));
        fault(&mut frames);
        let passes =
            |frame: &&Vec<u8>| decoder.decode(Frame::decode(frame), &Cache::default()).is_ok();
        frames.iter().take_while(passes).count()
    }

    #[test]
    fn nothing_is_delivered_from_a_changed_lost_or_repeated_block_on() {
        assert_eq!(delivered(|_| {}), 3);
        assert_eq!(delivered(|frames| frames[1][50] ^= 1), 1);
        assert_eq!(delivered(|frames| drop(frames.remove(1))), 1);
        assert_eq!(delivered(|frames| frames[2] = frames[1].clone()), 2);
    }

    #[test]
    fn the_checksum_is_xxh3() {
        assert_eq!(
            Checksum::default().after(b"").encode(),
            0x2d06_8005_38d3_94c2_u64.to_be_bytes()
        );
    }
}
