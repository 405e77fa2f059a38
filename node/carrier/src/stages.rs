//! Measures each serial stage of the data path alone, on one thread:
//! `cargo test --release -p lifeboat-carrier --lib stages -- --ignored --nocapture`.

use std::{
    hint::black_box,
    sync::{Arc, Mutex},
    time::Instant,
};

use tokio::sync::Notify;

use crate::{
    buffer::Buffer,
    decode::Decoder,
    dedup::{Backlog, Cache, Finder, Fingerprint, PAGE},
    pace::{Head, Link, Queue, Share},
    stripe::{Credit, Inbound, Outbound, Pool},
    wire::{Form, Frame, Header, Kind, MAX_BLOCK, sequenced_frame},
};

const BLOCKS: usize = 20_000;

fn report(stage: &str, began: Instant) {
    let bits = (BLOCKS * MAX_BLOCK * 8) as f64;
    println!("{stage}: {:.0} Gbit/s", bits / began.elapsed().as_secs_f64() / 1e9);
}

fn measure(stage: &str, mut block: impl FnMut(usize)) {
    let began = Instant::now();
    (0..BLOCKS).for_each(&mut block);
    report(stage, began);
}

/// A migration whose frames are acknowledged at once. No stage that it passes reads their payload.
struct Migration(Mutex<Outbound>, Notify);

impl Queue for Migration {
    fn head(&self) -> Head {
        self.0.lock().unwrap().head_len().map_or(Head::Empty, |_| Head::Ready(MAX_BLOCK))
    }

    fn dispatch(&self) -> usize {
        let mut outbound = self.0.lock().unwrap();
        outbound.take(1);
        let next = outbound.base() + 1;
        outbound.acknowledge(next);
        self.1.notify_one();
        MAX_BLOCK
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "a measurement"]
async fn stages_that_all_connections_share() {
    let link = Link::new(Share::EXEMPT);
    let migration = Arc::new(Migration(Mutex::default(), Notify::new()));
    link.join(migration.clone(), 1);
    tokio::spawn(link.clone().pace());
    let began = Instant::now();
    let send = tokio::spawn(async move {
        for _ in 0..BLOCKS {
            let frame = sequenced_frame(Kind::Data, 1, 1, Form::Raw, &[0]);
            migration.0.lock().unwrap().push(frame, MAX_BLOCK, false);
            link.wake();
            migration.1.notified().await;
        }
    });
    send.await.unwrap();
    report("the source's queue and pacer, woken for each frame", began);

    let (mut inbound, mut pool) = (Inbound::default(), Pool::default());
    let mut credit = Credit::open(&mut pool);
    let header = Frame::decode(&sequenced_frame(Kind::Data, 1, 1, Form::Raw, &[0])).header;
    measure("the destination's buffers, order and credit", |number| {
        let header = Header { number: number as u64, raw_len: MAX_BLOCK as u32, ..header };
        inbound.accept(Frame { header, payload: Buffer::with_capacity(MAX_BLOCK) }).unwrap();
        assert!(credit.admit(&inbound.pop().unwrap().header, &mut pool));
        credit.consume(MAX_BLOCK as u64, &mut pool);
    });

    let (cache, pages) = (Cache::default(), MAX_BLOCK / PAGE);
    let key = |page: usize| Fingerprint::of(&blake3::hash(&page.to_le_bytes()));
    let keys = Vec::from_iter((0..BLOCKS * pages).map(key));
    cache.set_limit(1 << 30);
    measure("the page cache, while pages are offered", |block| {
        for key in &keys[block * pages..][..pages] {
            black_box(cache.contains(*key));
            cache.write(*key, &[1; PAGE]);
        }
    });
}

#[test]
#[ignore = "a measurement"]
fn stages_of_one_connection() {
    let (bytes, mut finder, mut backlog) =
        (vec![1; MAX_BLOCK], Finder::default(), Backlog::default());
    let mut encode = || {
        black_box(finder.scan(&bytes, true));
        backlog.push(&bytes[..], &[]);
        backlog.pop().unwrap().into_frame(1, None, true)
    };
    let (first, cache) = (encode(), Cache::default());
    measure("copying, checksum and framing", |_| drop(black_box(encode())));
    measure("copying and verifying", |_| {
        black_box(Decoder::default().decode(Frame::decode(&first), &cache).unwrap());
    });
}
