//! What a carrier decodes, for the fuzzer: bytes in, nothing out, no panic.
//!
//! The functions take what would come from a socket
//! and do what the carrier does with it, short of its effects.

use std::collections::BTreeMap;

use futures::FutureExt;

use crate::{
    buffer::Buffer,
    compression::StreamCompressor,
    control::{CloseReason, Line, Lines, fuzz_line, fuzz_seeds},
    decode::{Decoded, Decoder},
    dedup::{Backlog, Cache, Finder, PAGE},
    stripe::{Credit, Inbound, Outbound, Pool},
    wire::{self, Form, Frame, Header, Kind, MAX_BLOCK, control_frame, sequenced_frame},
};

/// What arrives on an open stream: frames, put in order, counted against their credit, expanded.
///
/// # Panics
/// If a header that was read is not written the same, or an order is broken.
pub fn frames(mut bytes: &[u8]) {
    let mut end = End { cache: Cache::with_segments_of(1), ..End::default() };
    end.cache.set_limit(3 * PAGE as u64);
    (0..3).for_each(|_| end.outbound.push(Buffer::zeroed(Header::LENGTH), 0, false));
    while let Some((head, rest)) = bytes.split_first_chunk::<{ Header::LENGTH }>() {
        let Ok(header) = Header::decode(head) else { return };
        assert_eq!(header.encode(), *head, "a header is written as it was read");
        let Some((payload, rest)) = rest.split_at_checked(header.wire_len as usize) else { return };
        bytes = rest;
        if !end.take(Frame { header, payload: payload.into() }) {
            return;
        }
    }
}

/// One end of a move, as far as a peer can change it.
#[derive(Default)]
struct End {
    inbound: Inbound,
    outbound: Outbound,
    pool: Pool,
    substreams: BTreeMap<u32, (Credit, Decoder)>,
    cache: Cache,
}

impl End {
    /// Takes a frame; `false` if the stream would be closed.
    fn take(&mut self, frame: Frame) -> bool {
        match frame.header.kind {
            Kind::Open
            | Kind::Data
            | Kind::Offer
            | Kind::Reply
            | Kind::Patch
            | Kind::Fin
            | Kind::Reset => self.sequenced(frame),
            Kind::Ack => self.outbound.acknowledge(frame.header.number),
            Kind::Window => {
                self.pool.set_window(frame.header.number);
                true
            }
            Kind::Credit | Kind::Ping | Kind::Pong => true,
            Kind::Close => {
                drop(serde_json::from_slice::<CloseReason>(&frame.payload));
                false
            }
        }
    }

    fn sequenced(&mut self, frame: Frame) -> bool {
        let mut expected = self.inbound.next();
        if self.inbound.accept(frame).is_err() {
            return false;
        }
        while let Some(frame) = self.inbound.pop() {
            assert_eq!(frame.header.number, expected, "frames come in order");
            expected += 1;
            if !self.in_order(frame) {
                return false;
            }
        }
        true
    }

    fn in_order(&mut self, frame: Frame) -> bool {
        let header = frame.header;
        let number = header.substream;
        match header.kind {
            Kind::Open => {
                let known = self.substreams.contains_key(&number) || self.substreams.len() > 64;
                if !known {
                    self.substreams
                        .insert(number, (Credit::open(&mut self.pool), Decoder::default()));
                }
                !known && std::str::from_utf8(&frame.payload).is_ok()
            }
            Kind::Data | Kind::Offer | Kind::Patch => {
                let Some((credit, decoder)) = self.substreams.get_mut(&number) else { return true };
                if !credit.admit(&header, &mut self.pool) {
                    return false;
                }
                let Ok(decoded) = decoder.decode(frame, &self.cache) else { return false };
                assert!(self.cache.held_bytes() <= self.cache.limit_bytes());
                if let Decoded::Block(raw) = decoded {
                    let is_whole =
                        header.kind == Kind::Patch || raw.len() == header.raw_len as usize;
                    assert!(is_whole, "a block has the length that was announced");
                    if header.number.is_multiple_of(2) {
                        credit.consume(raw.len() as u64, &mut self.pool);
                    }
                }
                true
            }
            Kind::Reply => {
                let mut backlog = Backlog::default();
                backlog.push(vec![1; 2 * PAGE], &[0, PAGE]);
                backlog.answer(&frame.payload).is_ok() && backlog.pop().is_some()
            }
            _ => {
                if let Some((credit, _)) = self.substreams.remove(&number) {
                    credit.close(&mut self.pool);
                }
                true
            }
        }
    }
}

/// What a hypervisor sends, and so partly a guest: it is cut into blocks, deduplicated, compressed and decoded.
///
/// The first byte chooses the size of the blocks. Each 0xff after it stands for a kilobyte, so that short inputs
/// hold pages.
///
/// # Panics
/// If other bytes come out than went in.
pub fn pages(bytes: &[u8]) {
    let Some((size, bytes)) = bytes.split_first() else { return };
    let stretch = |byte: &u8| std::iter::repeat_n(*byte, if *byte == 0xff { 1024 } else { 1 });
    let stream: Vec<u8> = bytes.iter().flat_map(stretch).take(MAX_BLOCK).collect();
    let (_, decoded) = transfer(&stream, 1000 + usize::from(*size) * 97);
    assert!(decoded == stream, "the stream is unchanged");
}

/// The frames of a stream that is read `size` bytes at a time, and what the destination makes of them.
fn transfer(stream: &[u8], size: usize) -> (Vec<Buffer>, Vec<u8>) {
    let cache = Cache::with_segments_of(1);
    cache.set_limit(3 * PAGE as u64);
    let (mut finder, mut backlog, mut decoder) =
        (Finder::default(), Backlog::default(), Decoder::default());
    let mut compressor = StreamCompressor::default();
    let (mut frames, mut decoded) = (Vec::new(), Vec::new());
    let mut deliver = |encoded: Buffer| {
        let frame = Frame::decode(&encoded);
        frames.push(encoded);
        decoder.decode(frame, &cache).expect("the frame is valid")
    };
    let (mut from, mut to) = (0, 0);
    while to < stream.len() {
        to = stream.len().min(to + size);
        let found = finder.scan(&stream[from..to], to == stream.len());
        let block = stream[from..][..found.scanned].to_vec();
        from += found.scanned;
        if block.is_empty() {
            continue;
        }
        if let Some(offer) = backlog.push(block, &found.pages) {
            let offer = sequenced_frame(Kind::Offer, 1, found.scanned, Form::Raw, &offer);
            let Decoded::Reply(reply) = deliver(offer) else { panic!("an offer gets a reply") };
            backlog.answer(&reply).expect("the reply is valid");
        }
        let block = backlog.pop().expect("the block is answered");
        let packed = (!block.bytes.is_empty()).then(|| compressor.compress(&block.bytes)).flatten();
        let frame = block.into_frame(1, packed.map(|packed| (Form::Stream, packed)), true);
        let Decoded::Block(bytes) = deliver(frame) else { panic!("a block is decoded") };
        decoded.extend_from_slice(&bytes);
    }
    (frames, decoded)
}

/// The first words of either end on a new stream.
pub fn greeting(bytes: &[u8]) {
    let mut rest = bytes;
    if let Some(Ok(hello)) = wire::read_message::<_, wire::Hello>(&mut rest).now_or_never() {
        let mut written = Vec::new();
        let done = wire::write_message(&mut written, &hello).now_or_never();
        if matches!(done, Some(Ok(()))) && written.len() < 4096 {
            let again = wire::read_message::<_, wire::Hello>(&mut &written[..]).now_or_never();
            let again = again.and_then(Result::ok).expect("a greeting is read as it was written");
            assert_eq!(format!("{again:?}"), format!("{hello:?}"));
        }
        drop(wire::read_confirmation(&mut rest).now_or_never());
    }
    drop(wire::read_message::<_, wire::Answer>(&mut &bytes[..]).now_or_never());
}

/// Lines on the control socket, as either end reads them.
pub fn control(bytes: &[u8]) {
    let mut lines = Lines::new(bytes);
    while let Some(Ok(Line::Text(line))) = lines.next().now_or_never() {
        fuzz_line(&line);
    }
}

/// A stream of frames and the greetings before it, for seeds.
pub fn seeds() -> Seeds {
    let text = b"abcd".repeat(100);
    let packed = zstd::bulk::compress(&text, 1).expect("zstd starts");
    let mut blocks = vec![
        sequenced_frame(Kind::Open, 1, 0, Form::Raw, b"memory"),
        sequenced_frame(Kind::Data, 1, 9, Form::Raw, b"raw bytes"),
        sequenced_frame(Kind::Data, 1, text.len(), Form::Block, &packed),
        sequenced_frame(Kind::Reply, 1, 0, Form::Raw, &[1; 40]),
    ];
    let [memory, ..] = streams(&[0xff; PAGE]);
    blocks.extend(transfer(&memory, PAGE + 100).0);
    blocks.push(sequenced_frame(Kind::Fin, 1, 0, Form::Raw, &[]));
    let mut frames = Vec::new();
    for (number, mut block) in (0..).zip(blocks) {
        wire::stamp(&mut block, number);
        frames.extend_from_slice(&block);
    }
    for kind in [Kind::Ack, Kind::Credit, Kind::Window, Kind::Ping, Kind::Pong] {
        frames.extend(control_frame(kind, 1, 1 << 20, &[]));
    }
    frames.extend(control_frame(Kind::Close, 0, 0, b"\"requested\""));
    let hello = wire::Hello {
        version: wire::VERSION,
        move_id: "one".to_owned(),
        session: 7,
        lane: wire::LaneKey::Data(3),
        generation: 2,
        next: 1 << 40,
    };
    let answers = [
        wire::Answer::Welcome {
            session: 9,
            next: 0,
            features: Some(wire::Features { cache: true, checksums: true }),
        },
        wire::Answer::Refused(wire::Refusal::Closed(CloseReason::PeerGone)),
    ];
    let mut greetings = vec![encoded(&hello)];
    greetings[0].push(1);
    greetings.extend(answers.iter().map(encoded));
    Seeds { frames, greetings, lines: fuzz_seeds() }
}

/// Seeds for [`pages`].
pub fn page_seeds() -> Vec<Vec<u8>> {
    streams(&[0xff; PAGE / 1024]).map(|stream| [&[40], &stream[..]].concat()).into()
}

/// A stream of each known format that holds the same page twice.
fn streams(page: &[u8]) -> [Vec<u8>; 3] {
    let word = u64::to_be_bytes;
    let memory: [&[u8]; 8] = [
        b"QEVM\0\0\0\x03\x07\0\0\0\x02pc",
        &word(0x08),
        b"\x03ram",
        page,
        &word(0x1022),
        &[0],
        &word(0x2028),
        page,
    ];
    let disk: [&[u8]; 3] = [b"\0\0\0\x1e{\"Ok\":{\"Pages\":[0,4096,8192]}}", page, page];
    let file: [&[u8]; 3] = [b"\0\0\0\x11{\"Ok\":{\"Data\":0}}", page, page];
    [memory.concat(), disk.concat(), file.concat()]
}

fn encoded(message: &impl serde::Serialize) -> Vec<u8> {
    let mut bytes = Vec::new();
    wire::write_message(&mut bytes, message)
        .now_or_never()
        .expect("memory is ready")
        .expect("fits");
    bytes
}

/// Real bytes of each kind.
#[derive(Debug)]
pub struct Seeds {
    /// For [`frames()`].
    pub frames: Vec<u8>,
    /// For [`greeting`].
    pub greetings: Vec<Vec<u8>>,
    /// For [`control`].
    pub lines: Vec<Vec<u8>>,
}
