//! Compression of one substream's blocks, when it pays.
//!
//! A thin share leaves time for one zstd stream at level 3 across all blocks. On guest memory that is a tenth smaller
//! than compressing each block alone, at half the speed. A wider share gets level 1 for each block, or nothing.

use std::{io, time::Instant};

use zstd::stream::raw::{self, DParameter, InBuffer, Operation, OutBuffer};

use crate::{control::Compress, speed::Speed, wire::Form};

const BLOCK_LEVEL: i32 = 1;
const STREAM_LEVEL: i32 = 3;
/// Compression must be this many times as fast as the share, so that it never holds the bytes back.
const BLOCK_HEADROOM: u64 = 2;
const STREAM_HEADROOM: u64 = 6;
/// Assumed until measured: about what one slow core does.
const FIRST_GUESS_BYTES_PER_SEC: u64 = 200_000_000;
/// A peer's stream may refer back 8 MiB, which bounds the decoder's memory.
const MAX_WINDOW_LOG: u32 = 23;

/// The compressor of one direction of one substream, with what it has learned.
pub(crate) struct Squeezer {
    mode: Compress,
    blocks: Option<zstd::bulk::Compressor<'static>>,
    /// `None` after an error: the peer's decoder would lack part of its history.
    stream: Option<raw::Encoder<'static>>,
    speed: Speed,
    output_permille: usize,
}

impl Squeezer {
    pub(crate) fn new(mode: Compress) -> Self {
        Self {
            mode,
            blocks: zstd::bulk::Compressor::new(BLOCK_LEVEL).ok(),
            stream: raw::Encoder::new(STREAM_LEVEL).ok(),
            speed: Speed::assume(FIRST_GUESS_BYTES_PER_SEC),
            output_permille: 1000,
        }
    }

    /// The form to try for a block at this share. `may_stream`: the peer knows [`Form::Stream`].
    pub(crate) fn choose(
        &mut self,
        block: &[u8],
        share_bytes_per_sec: u64,
        may_stream: bool,
    ) -> Form {
        let keeps_up = |headroom| self.speed.exceeds(share_bytes_per_sec, headroom);
        let form = match self.mode {
            _ if block.is_empty() => return Form::Raw,
            Compress::Never => Form::Raw,
            Compress::Always => Form::Block,
            Compress::Auto if !keeps_up(BLOCK_HEADROOM) || looks_random(block) => Form::Raw,
            Compress::Auto if may_stream && keeps_up(STREAM_HEADROOM) => Form::Stream,
            Compress::Auto => Form::Block,
        };
        if form == Form::Raw {
            self.speed.skip(block.len());
            self.learn_ratio(1, 1);
        }
        form
    }

    /// How much of recent blocks was left.
    pub(crate) fn output_permille(&self) -> usize {
        self.output_permille
    }

    /// Compresses a block; `None` if it has to go as it is.
    pub(crate) fn squeeze(&mut self, block: &[u8], form: Form) -> Option<Vec<u8>> {
        let began = Instant::now();
        let packed = match form {
            Form::Raw => return None,
            Form::Block => {
                let packed = self.blocks.as_mut()?.compress(block).ok();
                packed.filter(|packed| packed.len() < block.len())
            }
            Form::Stream => self.continue_stream(block),
        };
        self.speed.learn(block.len(), began.elapsed());
        self.learn_ratio(packed.as_ref().map_or(block.len(), Vec::len), block.len());
        packed
    }

    /// The result has to be sent even if it is no smaller: later blocks refer to it.
    fn continue_stream(&mut self, block: &[u8]) -> Option<Vec<u8>> {
        let mut stream = self.stream.take()?;
        let mut packed = Vec::with_capacity(zstd::zstd_safe::compress_bound(block.len()));
        let (mut input, mut output) = (InBuffer::around(block), OutBuffer::around(&mut packed));
        stream.run(&mut input, &mut output).ok()?;
        let unwritten = stream.flush(&mut output).ok()?;
        if unwritten > 0 || input.pos() < block.len() {
            return None;
        }
        self.stream = Some(stream);
        Some(packed)
    }

    fn learn_ratio(&mut self, after: usize, before: usize) {
        let permille = (after * 1000).checked_div(before).unwrap_or(1000).min(1000);
        self.output_permille = (7 * self.output_permille + permille) / 8;
    }
}

/// Whether a sample of the block is as evenly distributed as encrypted or compressed data, by a chi-squared test.
fn looks_random(block: &[u8]) -> bool {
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

/// Undoes [`Squeezer::squeeze`] for the blocks of one substream, in order.
#[derive(Default)]
pub(crate) struct Expander {
    blocks: zstd::bulk::Decompressor<'static>,
    stream: Option<raw::Decoder<'static>>,
}

impl Expander {
    /// `None` for [`Form::Raw`], otherwise exactly `raw_len` bytes.
    pub(crate) fn expand(
        &mut self,
        form: Form,
        packed: &[u8],
        raw_len: usize,
    ) -> io::Result<Option<Vec<u8>>> {
        let raw = match form {
            Form::Raw => return Ok(None),
            Form::Block => self.blocks.decompress(packed, raw_len)?,
            Form::Stream => self.continue_stream(packed, raw_len)?,
        };
        if raw.len() == raw_len { Ok(Some(raw)) } else { Err(wrong_length()) }
    }

    fn continue_stream(&mut self, packed: &[u8], raw_len: usize) -> io::Result<Vec<u8>> {
        let stream = match &mut self.stream {
            Some(stream) => stream,
            none => {
                let mut stream = raw::Decoder::new()?;
                stream.set_parameter(DParameter::WindowLogMax(MAX_WINDOW_LOG))?;
                none.insert(stream)
            }
        };
        // One spare byte shows a block that is too long.
        let mut raw = Vec::with_capacity(raw_len + 1);
        let mut input = InBuffer::around(packed);
        stream.run(&mut input, &mut OutBuffer::around(&mut raw))?;
        if input.pos() == packed.len() { Ok(raw) } else { Err(wrong_length()) }
    }
}

fn wrong_length() -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, "block length differs from its header")
}

#[cfg(test)]
mod tests {
    use super::*;

    const THIN: u64 = 1_000;

    fn noise(length: usize) -> Vec<u8> {
        let mut state = 1_u64;
        std::iter::repeat_with(|| {
            state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            (state >> 56) as u8
        })
        .take(length)
        .collect()
    }

    fn squeezer() -> Squeezer {
        Squeezer::new(Compress::Auto)
    }

    #[test]
    fn shrinks_and_expands() {
        let block = b"abcd".repeat(10_000);
        for form in [Form::Block, Form::Stream] {
            let packed = squeezer().squeeze(&block, form).expect("it shrinks");
            let expand = |raw_len| Expander::default().expand(form, &packed, raw_len);
            assert_eq!(expand(40_000).expect("it expands"), Some(block.clone()));
            assert!(expand(39_999).is_err() && expand(40_001).is_err());
        }
    }

    #[test]
    fn noise_goes_raw_and_hides_nothing_behind_it() {
        let mut squeezer = squeezer();
        let mut block = noise(65_536);
        assert_eq!(squeezer.choose(&block, THIN, true), Form::Raw);
        assert!(squeezer.squeeze(&block, Form::Block).is_none());
        block[20_000..24_096].fill(0);
        assert_eq!(squeezer.choose(&block, THIN, true), Form::Stream, "one page in sixteen");
        let ramp: Vec<u8> = (0..=255).cycle().take(63_488).collect();
        assert_eq!(squeezer.choose(&ramp, THIN, true), Form::Stream);
    }

    #[test]
    fn a_stream_refers_to_earlier_blocks_across_others() {
        let (mut squeezer, mut expander) = (squeezer(), Expander::default());
        let (repeated, other) = (noise(30_000), b"abcd".repeat(1_000));
        let blocks = [(&repeated, Form::Stream), (&other, Form::Block), (&repeated, Form::Stream)];
        let sizes = blocks.map(|(block, form)| {
            let packed = squeezer.squeeze(block, form).expect("it is compressed");
            let raw = expander.expand(form, &packed, block.len()).expect("it expands");
            assert_eq!(raw.as_ref(), Some(block));
            packed.len()
        });
        assert!(sizes[0] >= 30_000 && sizes[2] < 1_000, "{sizes:?}");
    }

    #[test]
    fn the_form_follows_the_share_and_the_peer() {
        let text = b"abcd".repeat(10_000);
        assert_eq!(squeezer().choose(&text, THIN, true), Form::Stream);
        assert_eq!(squeezer().choose(&text, THIN, false), Form::Block);
        assert_eq!(squeezer().choose(&text, 50_000_000, true), Form::Block);
        assert_eq!(squeezer().choose(&text, 1 << 40, true), Form::Raw);
    }

    #[test]
    fn random_bytes_never_panic() {
        let bytes = noise(100_000);
        for at in (0..90_000).step_by(97) {
            for form in [Form::Block, Form::Stream] {
                let packed = &bytes[at..at + at % 1000];
                assert!(Expander::default().expand(form, packed, 65_536).is_err());
            }
        }
    }
}
