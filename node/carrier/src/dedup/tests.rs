//! Properties of the finder, the cache and the exchange, without sockets.

use std::collections::VecDeque;

use proptest::{collection::vec, prelude::*};

use super::{messages::Fingerprint, *};
use crate::{
    buffer::Buffer,
    decode::{Decoded, Decoder},
    wire::{Form, Frame, Kind, sequenced_frame},
};

fn page(kind: u8) -> Vec<u8> {
    let mut page = vec![0; PAGE];
    blake3::Hasher::new().update(&[kind]).finalize_xof().fill(&mut page);
    page
}

fn key(page: &[u8]) -> Fingerprint {
    Fingerprint::of(&blake3::hash(page))
}

fn cache_of(pages: u64) -> Cache {
    let cache = Cache::with_segments_of(2);
    cache.set_limit(pages * (PAGE as u64 + 100));
    cache
}

/// A stream, and where its pages are.
#[derive(Debug, Default, Clone)]
struct Stream {
    bytes: Vec<u8>,
    pages: Vec<usize>,
    zero_bytes: u64,
}

impl Stream {
    fn add(&mut self, bytes: impl AsRef<[u8]>) -> &mut Self {
        self.bytes.extend(bytes.as_ref());
        self
    }

    fn add_page(&mut self, kind: u8) {
        self.pages.push(self.bytes.len());
        self.add(page(kind));
    }
}

/// The start of a stream of QEMU 10.0, up to its first page.
const QEMU_SETUP: &[u8] = b"QEVM\0\0\0\x03\x07\0\0\0\x0epc-i440fx-10.0\x01\0\0\0\x02\x03ram\0\0\0\0\0\0\0\x04\
    \0\0\0\0\x18\x08\x20\x04\x06pc.ram\0\0\0\0\x18\0\0\0\x07pc.bios\0\0\0\0\0\x04\0\0\x06pc.rom\0\0\0\0\0\x02\0\0\
    \x12/rom@etc/acpi/rsdp\0\0\0\0\0\0\x10\0\0\0\0\0\0\0\0\x10\x7e\0\0\0\x02\x02\0\0\0\x02";
const NEXT_SECTION: &[u8] = b"\0\0\0\0\0\0\0\x10\x7e\0\0\0\x02\x02\0\0\0\x02";
/// With the command that announces the switchover.
const LAST_SECTION: &[u8] = b"\0\0\0\0\0\0\0\x10\x7e\0\0\0\x02\x08\0\x0b\0\0\x03\0\0\0\x02";

/// One pass over a guest's memory. Kind 0 is a zero page.
fn memory(kinds: &[u8]) -> Stream {
    let mut stream = Stream::default();
    stream.add(QEMU_SETUP);
    for (index, &kind) in (0_u64..).zip(kinds) {
        let flags = if kind == 0 { 0x02 } else { 0x08 } | if index == 0 { 0 } else { 0x20 };
        stream.add((index << 12 | flags).to_be_bytes());
        stream.add(if index == 0 { &b"\x06pc.ram"[..] } else { b"" });
        match kind {
            0 => stream.add([0]).zero_bytes += PAGE as u64,
            _ => stream.add_page(kind),
        }
        stream.add([NEXT_SECTION, b"", b"", LAST_SECTION, b""][index as usize % 5]);
    }
    stream
}

/// Writes of one page each, that start 512 bytes before a page boundary.
fn disk(kinds: &[u8]) -> Stream {
    let mut stream = Stream::default();
    stream.add(b"\0\0\0\x0b{\"Ok\":null}");
    for (index, &kind) in (1_u64..).zip(kinds) {
        let (name, offset) = (if kind == 0 { "Zeros" } else { "Pages" }, index * 8192 - 512);
        let message = format!(r#"{{"Ok":{{"{name}":[{},{offset},5120]}}}}"#, index % 2);
        stream.add((message.len() as u32).to_be_bytes()).add(message);
        if kind != 0 {
            stream.add([kind; 512]).add_page(kind);
            stream.add([kind; 512]);
        }
    }
    stream
}

fn file(kinds: &[u8]) -> Stream {
    let mut stream = Stream::default();
    stream.add(b"\0\0\0\x0b{\"Ok\":null}\0\0\0\x12{\"Ok\":{\"Data\":12}}");
    kinds.iter().for_each(|kind| stream.add_page(*kind));
    stream
}

fn streams() -> impl Strategy<Value = Stream> {
    (vec(0..12_u8, 0..40), 0..3_usize)
        .prop_map(|(kinds, format)| [memory, disk, file][format](&kinds))
}

/// What the finder makes of a stream that arrives in pieces of these sizes.
fn find(bytes: &[u8], sizes: &[usize]) -> Stream {
    let (mut finder, mut seen, mut to) = (Finder::default(), Stream::default(), 0);
    for size in sizes.iter().cycle() {
        to = bytes.len().min(to + size);
        let from = seen.bytes.len();
        let found = finder.scan(&bytes[from..to], to == bytes.len());
        seen.pages.extend(found.pages.iter().map(|offset| from + offset));
        seen.zero_bytes += found.zero_bytes;
        seen.add(&bytes[from..][..found.scanned]);
        if to == bytes.len() {
            break;
        }
    }
    seen
}

/// Both ends of a substream, with the frames and replies between them.
#[derive(Default)]
struct Exchange {
    finder: Finder,
    backlog: Backlog,
    decoder: Decoder,
    read: usize,
    scanned: usize,
    frames: VecDeque<Buffer>,
    replies: VecDeque<Vec<u8>>,
    saved: usize,
    output: Vec<u8>,
}

#[derive(Debug, Clone, Copy)]
enum Step {
    Read {
        size: usize,
        to_end: bool,
        offer: bool,
    },
    Send,
    Deliver,
    Answer,
    StopWaiting,
    Limit(u64),
    /// Puts other bytes under the key of this page.
    Corrupt(u8),
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let often = proptest::bool::weighted;
    let step = prop_oneof![
        3 => (1..20_000_usize, often(0.1), often(0.9)).prop_map(|(size, to_end, offer)| Step::Read { size, to_end, offer }),
        4 => Just(Step::Send),
        8 => Just(Step::Deliver),
        4 => Just(Step::Answer),
        1 => Just(Step::StopWaiting),
        1 => (0..16_u64).prop_map(Step::Limit),
        1 => (0..12_u8).prop_map(Step::Corrupt),
    ];
    vec(step, 0..150)
}

impl Exchange {
    fn step(&mut self, step: Step, input: &[u8], cache: &Cache) {
        match step {
            Step::Read { size, to_end, offer } => {
                self.read = input.len().min(self.read + size);
                let found = self.finder.scan(&input[self.scanned..self.read], to_end);
                let block = input[self.scanned..][..found.scanned].to_vec();
                self.scanned += found.scanned;
                let pages = if offer { &found.pages[..] } else { &[] };
                if !block.is_empty()
                    && let Some(offer) = self.backlog.push(block, pages)
                {
                    self.frames.push_back(sequenced_frame(
                        Kind::Offer,
                        0,
                        found.scanned,
                        Form::Raw,
                        &offer,
                    ));
                }
            }
            Step::Send => {
                if let Some(block) = self.backlog.pop() {
                    self.saved += block.saved_bytes();
                    self.frames.push_back(block.into_frame(0, None, true));
                }
            }
            Step::Deliver => {
                let Some(frame) = self.frames.pop_front() else { return };
                match self.decoder.decode(Frame::decode(&frame), cache).unwrap() {
                    Decoded::Reply(reply) => self.replies.push_back(reply),
                    Decoded::Block(bytes) => self.output.extend_from_slice(&bytes),
                }
            }
            Step::Answer => {
                if let Some(reply) = self.replies.pop_front() {
                    self.backlog.answer(&reply).unwrap();
                }
            }
            Step::StopWaiting => self.backlog.stop_waiting(),
            Step::Limit(pages) => {
                cache.set_limit(pages * PAGE as u64);
                cache.shrink_to(cache.limit_bytes());
            }
            Step::Corrupt(kind) => cache.write(key(&page(kind)), &page(kind + 1)),
        }
        assert!(cache.held_bytes() <= cache.limit_bytes());
    }

    fn finish(&mut self, input: &[u8], cache: &Cache) {
        for _ in 0..1000 {
            let to_end = self.read == input.len();
            let read = Step::Read { size: 10_000, to_end, offer: true };
            for step in [read, Step::Deliver, Step::Answer, Step::Send, Step::Deliver] {
                self.step(step, input, cache);
            }
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(128))]

    #[test]
    fn every_page_is_found_however_the_stream_is_cut(stream in streams(), sizes in vec(1..9000_usize, 1..5)) {
        let found = find(&stream.bytes, &sizes);
        prop_assert_eq!((found.pages, found.zero_bytes), (stream.pages, stream.zero_bytes));
    }

    #[test]
    fn the_output_is_the_input_whatever_happens(
        stream in streams(),
        damage in vec(any::<(prop::sample::Index, u8)>(), 0..3),
        steps in steps(),
    ) {
        let mut input = stream.bytes;
        for (index, byte) in damage {
            input.insert(index.index(input.len()), byte);
        }
        let (cache, mut exchange) = (cache_of(6), Exchange::default());
        for step in steps {
            exchange.step(step, &input, &cache);
        }
        exchange.finish(&input, &cache);
        prop_assert!(exchange.output == input);
    }

    #[test]
    fn an_interrupted_stream_is_a_prefix_and_spoils_no_retry(stream in streams(), steps in steps()) {
        let (cache, mut first, mut retry) = (cache_of(16), Exchange::default(), Exchange::default());
        for step in steps {
            first.step(step, &stream.bytes, &cache);
        }
        prop_assert!(stream.bytes.starts_with(&first.output));
        retry.finish(&stream.bytes, &cache);
        prop_assert!(retry.output == stream.bytes);
    }

    #[test]
    fn a_cache_returns_the_right_page_or_none(kinds in vec(0..40_u8, 0..300), limit in 0..12_u64) {
        let (cache, mut found) = (cache_of(limit), vec![0; PAGE]);
        for page in kinds.into_iter().map(page) {
            match cache.read(key(&page), &mut found) {
                Some(_) => prop_assert!(found == page),
                None => cache.write(key(&page), &page),
            }
            prop_assert!(cache.held_bytes() <= cache.limit_bytes());
        }
    }
}

#[test]
fn pages_from_any_kind_of_stream_are_left_out_of_the_others() {
    let (cache, kinds) = (cache_of(16), [1, 2, 3, 4, 5]);
    let saved = [disk, memory, file].map(|format| {
        let mut exchange = Exchange::default();
        exchange.finish(&format(&kinds).bytes, &cache);
        exchange.saved / PAGE
    });
    assert_eq!(saved, [0, 5, 5]);
}

#[test]
fn an_unknown_format_and_a_second_pass_have_no_pages() {
    let mut stream = memory(&[1, 2, 3]);
    assert!(find(&stream.bytes[1..], &[5000]).pages.is_empty());
    for word in [0x1028_u64, 0x9028] {
        stream.add(word.to_be_bytes()).add(page(7));
    }
    assert_eq!(find(&stream.bytes, &[5000]).pages, stream.pages);
}

#[test]
fn another_page_with_the_same_fingerprint_is_not_used() {
    let mut backlog = Backlog::default();
    backlog.push(page(1), &[0]).unwrap();
    backlog.answer(&messages::Reply::new([(0, blake3::hash(&page(2)))]).encode()).unwrap();
    assert!(*backlog.pop().unwrap().bytes == page(1));
}

#[test]
fn a_patch_cannot_refer_to_a_page_that_is_not_cached() {
    let (cache, mut assembler) = (cache_of(2), Assembler::default());
    let offer = Backlog::default().push(page(1), &[0]).unwrap();
    assert_eq!(assembler.offer(&offer, PAGE, &cache, &Default::default()), Ok(Vec::new()));
    let mut first = PageSet::default();
    first.insert(0);
    assert_eq!(assembler.patch(first, &[], &cache).err(), Some(Invalid("patch")));
}

#[test]
fn a_scan_of_twice_the_cache_leaves_most_of_its_first_pages() {
    let (cache, mut found) = (cache_of(64), vec![0; PAGE]);
    (0..128).map(page).for_each(|page| cache.write(key(&page), &page));
    let mut kept = |kinds: std::ops::Range<u8>| {
        kinds.filter(|kind| cache.read(key(&page(*kind)), &mut found).is_some()).count()
    };
    assert_eq!((kept(0..64), kept(64..128)), (56, 8));
    cache.shrink_to(0);
    assert_eq!((kept(0..128), cache.held_bytes()), (0, 0));
}
