//! zstd, for single blocks and across the blocks of a substream.

use std::{cell::RefCell, io};

use zstd::stream::raw::{self, DParameter, InBuffer, Operation, OutBuffer};

use crate::{buffer::Buffer, wire::Form};

pub(super) const FAST_LEVEL: i32 = 1;
/// Higher levels save a few per cent at a third of the speed.
pub(super) const STRONG_LEVEL: i32 = 3;
/// A peer's stream may refer back 8 MiB, which bounds the decoder's memory.
const MAX_WINDOW_LOG: u32 = 23;

thread_local! {
    static BLOCKS: RefCell<zstd::bulk::Compressor<'static>> = RefCell::default();
    static OUTPUT: RefCell<Vec<u8>> = const { RefCell::new(Vec::new()) };
}

/// Lends this thread's output buffer, with room for the worst result from `length` bytes.
fn with_output<T>(length: usize, work: impl FnOnce(&mut Vec<u8>) -> T) -> T {
    OUTPUT.with_borrow_mut(|output| {
        output.clear();
        output.reserve(zstd::zstd_safe::compress_bound(length));
        work(output)
    })
}

/// The block in [`Form::Block`], or `None` if that is no smaller.
pub(super) fn compress_block(block: &[u8], level: i32) -> Option<Buffer> {
    with_output(block.len(), |output| {
        let length = BLOCKS.with_borrow_mut(|compressor| {
            compressor.set_compression_level(level)?;
            compressor.compress_to_buffer(block, output)
        });
        (length.ok()? < block.len()).then(|| output[..].into())
    })
}

/// Compresses blocks in [`Form::Stream`]. On guest memory that is a tenth smaller than single blocks.
pub(crate) struct StreamCompressor {
    /// `None` after an error, since the peer's decoder would lack part of its history.
    encoder: Option<raw::Encoder<'static>>,
}

impl Default for StreamCompressor {
    fn default() -> Self {
        Self { encoder: raw::Encoder::new(STRONG_LEVEL).ok() }
    }
}

impl StreamCompressor {
    /// The result must be sent even if it is no smaller, because later blocks refer to it.
    pub(crate) fn compress(&mut self, block: &[u8]) -> Option<Buffer> {
        let mut encoder = self.encoder.take()?;
        with_output(block.len(), |packed| {
            let (mut input, mut output) = (InBuffer::around(block), OutBuffer::around(packed));
            encoder.run(&mut input, &mut output).ok()?;
            if encoder.flush(&mut output).ok()? > 0 || input.pos() < block.len() {
                return None;
            }
            self.encoder = Some(encoder);
            Some(output.as_slice().into())
        })
    }
}

/// Whether a sample of the block is as evenly distributed as encrypted or compressed data, by a chi-squared test.
pub(super) fn looks_random(block: &[u8]) -> bool {
    const RUNS: usize = 64;
    const RUN_BYTES: usize = 32;
    /// Five standard deviations around the mean of random bytes, 18,424.
    const RANDOM: std::ops::Range<u32> = 17_500..19_350;
    if block.len() < RUNS * RUN_BYTES {
        return false;
    }
    let mut counts = [0_u32; 256];
    for run in block.chunks_exact(block.len() / RUNS).take(RUNS) {
        run[..RUN_BYTES].iter().for_each(|byte| counts[usize::from(*byte)] += 1);
    }
    RANDOM.contains(&counts.iter().map(|count| count * count).sum())
}

/// Decompresses the blocks of one substream, in order.
#[derive(Default)]
pub(crate) struct Decompressor {
    blocks: zstd::bulk::Decompressor<'static>,
    stream: Option<raw::Decoder<'static>>,
}

impl Decompressor {
    /// `None` for [`Form::Raw`], otherwise exactly `raw_len` bytes.
    pub(crate) fn decompress(
        &mut self,
        form: Form,
        packed: &[u8],
        raw_len: usize,
    ) -> io::Result<Option<Buffer>> {
        if form == Form::Raw {
            return Ok(None);
        }
        // One spare byte shows a block that is too long.
        let mut raw = Buffer::zeroed(raw_len + 1);
        let length = match form {
            Form::Stream => self.continue_stream(packed, &mut raw)?,
            _ => self.blocks.decompress_to_buffer(packed, &mut raw[..])?,
        };
        raw.truncate(length);
        if length == raw_len { Ok(Some(raw)) } else { Err(wrong_length()) }
    }

    fn continue_stream(&mut self, packed: &[u8], raw: &mut [u8]) -> io::Result<usize> {
        let stream = match &mut self.stream {
            Some(stream) => stream,
            none => {
                let mut stream = raw::Decoder::new()?;
                stream.set_parameter(DParameter::WindowLogMax(MAX_WINDOW_LOG))?;
                none.insert(stream)
            }
        };
        let (mut input, mut output) = (InBuffer::around(packed), OutBuffer::around(raw));
        stream.run(&mut input, &mut output)?;
        if input.pos() == packed.len() { Ok(output.pos()) } else { Err(wrong_length()) }
    }
}

fn wrong_length() -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, "block length differs from its header")
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    pub(in super::super) fn noise(length: usize) -> Vec<u8> {
        let mut state = 1_u64;
        std::iter::repeat_with(|| {
            state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            (state >> 56) as u8
        })
        .take(length)
        .collect()
    }

    fn compress(stream: &mut StreamCompressor, block: &[u8], form: Form) -> Buffer {
        match form {
            Form::Stream => stream.compress(block).unwrap(),
            _ => compress_block(block, FAST_LEVEL).unwrap(),
        }
    }

    #[test]
    fn a_block_is_restored_only_at_its_announced_length() {
        let block = b"abcd".repeat(10_000);
        for form in [Form::Block, Form::Stream] {
            let packed = compress(&mut StreamCompressor::default(), &block, form);
            let restore = |raw_len| Decompressor::default().decompress(form, &packed, raw_len);
            assert!(*restore(40_000).unwrap().unwrap() == block);
            assert!(restore(39_999).is_err() && restore(40_001).is_err());
        }
    }

    #[test]
    fn noise_is_recognised_and_hides_nothing_behind_it() {
        let mut block = noise(65_536);
        assert!(looks_random(&block) && compress_block(&block, FAST_LEVEL).is_none());
        block[20_000..24_096].fill(0);
        assert!(!looks_random(&block), "one page in sixteen");
        assert!(!looks_random(&Vec::from_iter((0..=255).cycle().take(63_488))));
    }

    #[test]
    fn a_stream_refers_to_earlier_blocks_across_others() {
        let (mut stream, mut decompressor) = (StreamCompressor::default(), Decompressor::default());
        let (repeated, other) = (noise(30_000), b"abcd".repeat(1_000));
        let blocks = [(&repeated, Form::Stream), (&other, Form::Block), (&repeated, Form::Stream)];
        let sizes = blocks.map(|(block, form)| {
            let packed = compress(&mut stream, block, form);
            let raw = decompressor.decompress(form, &packed, block.len()).unwrap();
            assert!(*raw.unwrap() == **block);
            packed.len()
        });
        assert!(sizes[0] >= 30_000 && sizes[2] < 1_000, "{sizes:?}");
    }

    #[test]
    fn random_bytes_never_panic() {
        let bytes = noise(100_000);
        for at in (0..90_000).step_by(97) {
            for form in [Form::Block, Form::Stream] {
                let packed = &bytes[at..at + at % 1000];
                assert!(Decompressor::default().decompress(form, packed, 65_536).is_err());
            }
        }
    }
}
