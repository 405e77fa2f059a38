//! Pages that the destination has cached do not cross the link.

use std::time::Duration;

use lifeboat_carrier::{Compress, GuestState, Savings, SetMove, Usage};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::UnixStream,
};

use crate::{
    relay::Relay,
    world::{FOR_EVER, World, hear, noise, say, soon, until},
};

pub(crate) const PAGE: usize = 4096;
const SIZE: u64 = 4 << 20;
/// Slow enough that the link is the limit on a busy machine too.
const SHARE: u64 = 8_000_000;

/// A migration stream with one zero page, then a page of noise for each seed.
pub(crate) fn guest(seeds: impl IntoIterator<Item = u64>) -> Vec<u8> {
    let mut stream = b"QEVM\0\0\0\x03\x07\0\0\0\x02pc\0\0\0\0\0\0\0\x02\x06pc.ram\0".to_vec();
    for (index, seed) in (1_u64..).zip(seeds) {
        stream.extend((index << 12 | 0x28).to_be_bytes());
        stream.extend(noise(seed, PAGE));
    }
    stream
}

fn sibling() -> Vec<u8> {
    guest(0..SIZE / PAGE as u64)
}

pub(crate) async fn world() -> World {
    let mut world = World::new().await;
    world.compress = Compress::Auto;
    world.share(SHARE, FOR_EVER).await;
    world.to.set_cache_limit(64 << 20).await.expect("set");
    world
}

/// Opens a move whose only channel has its name.
async fn open(world: &World, id: &str, deduplicate: bool) -> (UnixStream, UnixStream) {
    let listener = world.hypervisor(id);
    world.agree(id, &[id], 1).await;
    if deduplicate {
        world.from.deduplicate(id).await.expect("allowed");
    }
    world.connect(id, &listener).await
}

pub(crate) async fn finish(
    world: &World,
    id: &str,
    ends: (UnixStream, UnixStream),
    bytes: &[u8],
) -> Savings {
    let (_, heard) = tokio::join!(say(ends.0, bytes), hear(ends.1));
    assert!(heard == bytes, "{id} arrives unchanged");
    world.from.status_and_usage().await.expect("a status").1.savings[id]
}

async fn migrate(world: &World, id: &str, bytes: &[u8]) -> Savings {
    finish(world, id, open(world, id, true).await, bytes).await
}

async fn cache(world: &World) -> Usage {
    world.to.status_and_usage().await.expect("a status").1
}

async fn pause(world: &World, id: &str) {
    let guest = Some(GuestState::Paused);
    let request = SetMove { move_id: id.to_owned(), guest, ..SetMove::default() };
    world.from.set_move(request).await.expect("set");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_sibling_from_another_source_host_sends_only_its_own_pages() {
    let mut world = world().await;
    let first = migrate(&world, "first", &sibling()).await;
    assert_eq!((first.deduplicated_bytes, first.zero_bytes), (0, PAGE as u64));

    world.replace_source().await;
    world.share(SHARE, FOR_EVER).await;
    let own_quarter = (0..1024).map(|seed| if seed % 4 == 0 { seed + 5000 } else { seed });
    let second = migrate(&world, "second", &guest(own_quarter)).await;
    assert!((SIZE * 6 / 10..=SIZE * 3 / 4).contains(&second.deduplicated_bytes), "{second:?}");
    let status = world.move_status(&world.from, "second").await.expect("the move");
    let expected = status.local_in_bytes - second.deduplicated_bytes;
    assert!(status.wire_sent_bytes < expected + SIZE / 50, "{status:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_guest_that_opted_out_neither_fills_nor_reads_the_cache() {
    let world = world().await;
    finish(&world, "private", open(&world, "private", false).await, &sibling()).await;
    assert_eq!(cache(&world).await.cache_bytes, 0);
    assert_eq!(migrate(&world, "public", &sibling()).await.deduplicated_bytes, 0);
    let again = finish(&world, "again", open(&world, "again", false).await, &sibling()).await;
    assert_eq!(again.deduplicated_bytes, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_unknown_format_passes_through() {
    let world = world().await;
    for id in ["first", "second"] {
        assert_eq!(migrate(&world, id, &sibling()[1..]).await, Savings::default());
    }
    assert_eq!(cache(&world).await.cache_bytes, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_cache_keeps_its_limit_and_is_dropped_in_flight() {
    let world = world().await;
    world.to.set_cache_limit(SIZE / 2).await.expect("set");
    migrate(&world, "first", &sibling()).await;
    assert!((1..=SIZE / 2).contains(&cache(&world).await.cache_bytes));

    let drop_cache = async {
        let before = world.received().await;
        until("it flows", || async { (world.received().await > before + 300_000).then_some(()) })
            .await;
        world.to.set_cache_limit(0).await.expect("set");
        until("it is empty", || async { (cache(&world).await.cache_bytes == 0).then_some(()) })
            .await;
    };
    let bytes = sibling();
    tokio::join!(migrate(&world, "second", &bytes), drop_cache);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_retry_after_a_killed_source_carrier_reuses_what_arrived() {
    let mut world = world().await;
    let (bytes, mut half) = (sibling(), vec![0; SIZE as usize / 2]);
    let (mut near, mut far) = open(&world, "first", true).await;
    let said = bytes.clone();
    tokio::spawn(async move { near.write_all(&said).await });
    soon("half arrives", far.read_exact(&mut half)).await.expect("read");
    world.source.restart();
    world.from = world.source.client().await;
    world.to.close_move("first").await.expect("closed");
    assert!(bytes.starts_with(&[half, hear(far).await].concat()));

    world.share(SHARE, FOR_EVER).await;
    let retry = migrate(&world, "retry", &bytes).await;
    assert!(retry.deduplicated_bytes > SIZE / 3, "{retry:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_killed_destination_carrier_leaves_a_prefix_and_an_empty_cache() {
    let mut world = world().await;
    let (bytes, mut half) = (sibling(), vec![0; SIZE as usize / 2]);
    migrate(&world, "first", &bytes).await;
    let (mut near, mut far) = open(&world, "second", true).await;
    let said = bytes.clone();
    tokio::spawn(async move { near.write_all(&said).await });
    soon("half arrives", far.read_exact(&mut half)).await.expect("read");
    world.destination.restart();
    world.to = world.destination.client().await;
    assert!(bytes.starts_with(&[half, hear(far).await].concat()));

    world.to.set_cache_limit(64 << 20).await.expect("set");
    assert_eq!(migrate(&world, "retry", &bytes).await.deduplicated_bytes, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn offers_and_replies_survive_broken_connections() {
    let mut world = world().await;
    let relay = Relay::with_delay(world.destination.address, Duration::from_millis(5)).await;
    world.address = relay.address;
    let bytes = guest((0..3072).map(|index| if index % 2 == 0 { index } else { index % 100 }));
    let resets = async {
        for megabytes in 1..=3 {
            let enough = || async { (world.received().await > megabytes << 20).then_some(()) };
            until("it flows", enough).await;
            relay.reset();
        }
    };
    let (savings, ()) = tokio::join!(migrate(&world, "vm", &bytes), resets);
    assert!(savings.deduplicated_bytes > SIZE / 2, "{savings:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_paused_guest_makes_no_offers() {
    let world = world().await;
    let ends = open(&world, "paused", true).await;
    pause(&world, "paused").await;
    finish(&world, "paused", ends, &sibling()).await;
    assert_eq!(cache(&world).await.cache_bytes, 0);
}

/// The destination answers offers in the order of the stream, so none is answered while its hypervisor is stuck.
#[tokio::test(flavor = "multi_thread")]
async fn a_pause_sends_the_blocks_that_wait_for_replies() {
    let world = world().await;
    let (mut near, _stuck) = open(&world, "vm", true).await;
    tokio::spawn(async move { near.write_all(&sibling()).await });
    let unsent = async || {
        let status = world.move_status(&world.from, "vm").await.expect("the move");
        (status.local_in_bytes, status.local_in_bytes - status.acked_bytes)
    };
    until("blocks wait", || async {
        let before = unsent().await;
        tokio::time::sleep(Duration::from_millis(200)).await;
        (before.1 > 0 && unsent().await == before).then_some(())
    })
    .await;
    pause(&world, "vm").await;
    until("all that was read is sent", || async { (unsent().await.1 == 0).then_some(()) }).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn siblings_that_move_together_send_a_common_page_once() {
    let mut world = world().await;
    let relay = Relay::with_delay(world.destination.address, Duration::from_millis(10)).await;
    world.address = relay.address;
    let (ends, bytes) = ([open(&world, "a", true).await, open(&world, "b", true).await], sibling());
    let [a, b] = ends;
    let (a, b) = tokio::join!(finish(&world, "a", a, &bytes), finish(&world, "b", b, &bytes));
    assert!(a.deduplicated_bytes + b.deduplicated_bytes > SIZE * 3 / 4, "{a:?} {b:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_sibling_does_not_wait_for_ever_for_the_pages_of_a_stuck_migration() {
    let world = world().await;
    let (mut near, _stuck) = open(&world, "stuck", true).await;
    tokio::spawn(async move { near.write_all(&sibling()).await });
    until("it flows", || async { (world.received().await > 300_000).then_some(()) }).await;
    migrate(&world, "second", &sibling()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_share_faster_than_hashing_is_not_deduplicated() {
    let world = world().await;
    world.share(5_000_000_000, FOR_EVER).await;
    migrate(&world, "vm", &sibling()).await;
    assert_eq!(cache(&world).await.cache_bytes, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stream_that_stops_inside_a_page_is_not_held_back() {
    let world = world().await;
    let (mut near, mut far) = open(&world, "vm", true).await;
    let mut start = guest(0..1)[..2000].to_vec();
    near.write_all(&start).await.expect("written");
    soon("it arrives", far.read_exact(&mut start)).await.expect("read");
    assert_eq!(start, guest(0..1)[..2000]);
}
