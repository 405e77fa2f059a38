//! Compression of one substream's blocks, when it pays.

use std::{io, time::Instant};

use crate::{control::Compress, wire::Header};

/// zstd's levels, the stronger one for a share that leaves time for it. Measured on libraries and documents, in
/// blocks of 64 KiB: 34 and 32 % are left over, at 300 and 190 MB/s; noise passes at more than 2 GB/s, so there is no
/// need to find out what does not shrink.
const LEVELS: [i32; 2] = [1, 3];
/// Compressing must be this many times as fast as the share for each level, so that it never holds the
/// bytes back; for the stronger one it takes an eighth of a processor at most.
const HEADROOM: [u64; 2] = [2, 8];
/// Assumed until measured: about what one slow core does.
const FIRST_GUESS_BYTES_PER_SEC: u64 = 200_000_000;

/// The compressor of one direction of one substream, with what it has learned of its speed.
pub(crate) struct Squeezer {
    mode: Compress,
    compressor: zstd::bulk::Compressor<'static>,
    speed_bytes_per_sec: u64,
}

impl Squeezer {
    pub(crate) fn new(mode: Compress) -> io::Result<Self> {
        Ok(Self {
            mode,
            compressor: zstd::bulk::Compressor::new(LEVELS[0])?,
            speed_bytes_per_sec: FIRST_GUESS_BYTES_PER_SEC,
        })
    }

    /// Whether the next block should be tried at this share.
    pub(crate) fn worth_a_try(&self, share_bytes_per_sec: u64) -> bool {
        match self.mode {
            Compress::Never => false,
            Compress::Always => true,
            Compress::Auto => self.keeps_up(share_bytes_per_sec, HEADROOM[0]),
        }
    }

    fn keeps_up(&self, share_bytes_per_sec: u64, headroom: u64) -> bool {
        share_bytes_per_sec < self.speed_bytes_per_sec / headroom
    }

    /// Compresses what follows the spare header in `block`; `None` if it does not shrink. Takes a fraction of a
    /// millisecond: not for the runtime's threads.
    pub(crate) fn squeeze(&mut self, block: &[u8], share_bytes_per_sec: u64) -> Option<Vec<u8>> {
        let raw = &block[Header::LENGTH..];
        let level = LEVELS[usize::from(self.keeps_up(share_bytes_per_sec, HEADROOM[1]))];
        self.compressor.set_compression_level(level).ok()?;
        let began = Instant::now();
        // A block that does not fit into less than its own size is an error to zstd, and no use to us.
        let mut packed = vec![0; block.len() - 1];
        let written = self.compressor.compress_to_buffer(raw, &mut packed[Header::LENGTH..]).ok();
        self.learn(raw.len(), began.elapsed().as_nanos());
        packed.truncate(Header::LENGTH + written?);
        Some(packed)
    }

    fn learn(&mut self, raw: usize, took_ns: u128) {
        let speed = raw as u128 * 1_000_000_000 / took_ns.max(1);
        let speed = u64::try_from(speed).unwrap_or(u64::MAX / 8).min(u64::MAX / 8);
        self.speed_bytes_per_sec = (7 * self.speed_bytes_per_sec + speed) / 8;
    }
}

/// Undoes [`Squeezer::squeeze`]; the result has exactly `raw_len` bytes.
pub(crate) fn expand(packed: &[u8], raw_len: usize) -> io::Result<Vec<u8>> {
    let raw = zstd::bulk::decompress(packed, raw_len)?;
    if raw.len() == raw_len {
        Ok(raw)
    } else {
        Err(io::Error::new(io::ErrorKind::InvalidData, "block length differs from its header"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn noise(length: usize) -> Vec<u8> {
        let mut state = 1_u64;
        std::iter::repeat_with(|| {
            state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            (state >> 56) as u8
        })
        .take(length)
        .collect()
    }

    #[test]
    fn shrinks_and_expands() {
        let mut squeezer = Squeezer::new(Compress::Always).expect("zstd starts");
        let block = [vec![0; Header::LENGTH], b"abcd".repeat(10_000)].concat();
        let packed = squeezer.squeeze(&block, 1_000_000).expect("it shrinks");
        let raw = expand(&packed[Header::LENGTH..], 40_000).expect("it expands");
        assert_eq!(raw, block[Header::LENGTH..]);
        assert!(expand(&packed[Header::LENGTH..], 39_999).is_err());
        assert!(expand(&packed[Header::LENGTH..], 40_001).is_err());
    }

    #[test]
    fn noise_goes_raw_and_hides_nothing_behind_it() {
        let mut squeezer = Squeezer::new(Compress::Auto).expect("zstd starts");
        let noise = noise(65_560);
        let text = [vec![0; Header::LENGTH], b"abcd".repeat(10_000)].concat();
        for _ in 0..50 {
            assert!(squeezer.squeeze(&noise, 1_000_000).is_none());
        }
        assert!(squeezer.worth_a_try(1_000_000));
        assert!(squeezer.squeeze(&text, 1_000_000).is_some());
    }

    #[test]
    fn a_thin_share_is_compressed_harder() {
        let mut squeezer = Squeezer::new(Compress::Auto).expect("zstd starts");
        let word = |byte: u8| format!("{:x} ", u32::from(byte).wrapping_mul(2_654_435_761));
        let text: String = noise(8_000).into_iter().map(word).collect();
        let block = [&[0; Header::LENGTH], text.as_bytes()].concat();
        let wide = squeezer.squeeze(&block, u64::MAX).expect("it shrinks").len();
        assert!(squeezer.squeeze(&block, 1).expect("it shrinks").len() < wide);
    }

    #[test]
    fn a_wide_share_is_not_worth_it() {
        let squeezer = Squeezer::new(Compress::Auto).expect("zstd starts");
        assert!(!squeezer.worth_a_try(1 << 40));
        assert!(squeezer.worth_a_try(1_000_000));
    }

    #[test]
    fn random_bytes_never_panic() {
        let bytes = noise(100_000);
        for at in (0..90_000).step_by(97) {
            assert!(expand(&bytes[at..at + at % 1000], 65_536).is_err());
        }
    }
}
