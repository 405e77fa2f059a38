//! A guest's page cache is taken from the disk that its migration has just copied, although the cache has none of it.

use std::io;

use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::UnixStream,
    task::JoinHandle,
};

use crate::{
    dedup::{PAGE, finish, guest, world},
    world::{FOR_EVER, MOVE, World, noise, soon},
};

/// How the destination's export answers reads.
#[derive(Debug, Clone, Copy, PartialEq)]
enum Export {
    Works,
    Fails,
    Hangs,
    /// The guest has overwritten the disk since.
    HasOtherData,
}

/// The first pass through disk 3, whose page `n` is the noise of seed `n`.
fn pass(pages: u64) -> Vec<u8> {
    let mut stream = b"\0\0\0\x0b{\"Ok\":null}".to_vec();
    for first in (0..pages).step_by(256) {
        let message = format!(r#"{{"Ok":{{"Pages":[3,{},{}]}}}}"#, first << 12, 256 * PAGE);
        stream.extend((message.len() as u32).to_be_bytes());
        stream.extend(message.bytes());
        (first..first + 256).for_each(|page| stream.extend(noise(page, PAGE)));
    }
    stream
}

/// Serves reads until the client closes its connection.
async fn serve(mut client: UnixStream, pages: u64, export: Export) -> io::Result<()> {
    client.write_all(b"NBDMAGICIHAVEOPT\0\x03").await?;
    let mut option = [0; 20];
    client.read_exact(&mut option).await?;
    assert_eq!(option, *b"\0\0\0\x03IHAVEOPT\0\0\0\x01\0\0\0\0");
    client.write_all(&[&(pages << 12).to_be_bytes()[..], &[0, 1]].concat()).await?;
    loop {
        assert_eq!(client.read_u64().await?, 0x2560_9513_0000_0000, "it only reads");
        let (cookie, first) = (client.read_u64().await?, client.read_u64().await? >> 12);
        let asked = first..first + u64::from(client.read_u32().await? >> 12);
        assert!(asked.end <= pages);
        let error = u64::from(export == Export::Fails) * 5;
        let mut reply = [0x6744_6698_0000_0000 | error, cookie].map(u64::to_be_bytes).concat();
        match export {
            Export::Works => asked.for_each(|page| reply.extend(noise(page, PAGE))),
            Export::HasOtherData => asked.for_each(|page| reply.extend(noise(!page, PAGE))),
            Export::Fails => {}
            Export::Hangs => continue,
        }
        client.write_all(&reply).await?;
    }
}

/// Copies a disk. Returns its open connection, and the task that serves the carrier's reads.
async fn copy_disk(
    world: &World,
    pages: u64,
    export: Export,
) -> ((UnixStream, UnixStream), JoinHandle<io::Result<()>>) {
    let disks = world.hypervisor("files3");
    let (mut near, mut far) = world.connect("files", &world.hypervisor("files")).await;
    let server = tokio::spawn(async move { serve(disks.accept().await?.0, pages, export).await });
    let bytes = pass(pages);
    let mut arrived = vec![0; bytes.len()];
    let copy = async { tokio::try_join!(near.write_all(&bytes), far.read_exact(&mut arrived)) };
    soon("the disk arrives", copy).await.expect("it is copied");
    assert!(arrived == bytes);
    ((near, far), server)
}

/// The pages that are taken from a disk, of a guest that has these in its memory.
async fn saved_pages(disk_pages: u64, cached: impl Iterator<Item = u64>, export: Export) -> u64 {
    let world = world().await;
    // Too little for one segment of the cache, so the index has only its least size.
    world.to.set_cache_limit(4096).await.expect("set");
    world.agree(MOVE, &["files", "memory"], 1).await;
    world.from.deduplicate(MOVE).await.expect("allowed");
    world.share(30_000_000, FOR_EVER).await;
    let (_copy, _server) = copy_disk(&world, disk_pages, export).await;
    // The memory then lasts for seconds, so a read that is late on a busy machine loses little.
    world.share(2_000_000, FOR_EVER).await;
    let ends = world.connect("memory", &world.hypervisor("memory")).await;
    finish(&world, MOVE, ends, &guest(cached)).await.deduplicated_bytes / PAGE as u64
}

#[tokio::test(flavor = "multi_thread")]
async fn memory_is_taken_from_the_copied_disk() {
    let scattered = (0..2048).map(|index| index * 77 % 2048);
    let saved = saved_pages(2048, scattered, Export::Works).await;
    assert!(saved > 1024, "{saved}");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_end_of_a_disk_that_outgrows_its_index_supplies_pages_too() {
    let saved = saved_pages(24_576, 22_528..24_576, Export::Works).await;
    assert!(saved > 1024, "{saved}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_faulty_export_only_costs_savings() {
    for export in [Export::Fails, Export::Hangs, Export::HasOtherData] {
        assert_eq!(saved_pages(2048, 0..256, export).await, 0, "{export:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_second_connection_ends_with_the_copy() {
    let world = world().await;
    world.agree(MOVE, &["files", "memory"], 1).await;
    world.from.deduplicate(MOVE).await.expect("allowed");
    world.to.set_cache_limit(4096).await.expect("set");
    let (copy, server) = copy_disk(&world, 2048, Export::Works).await;
    let (mut near, mut far) = world.connect("memory", &world.hypervisor("memory")).await;
    let memory = guest(0..256);
    let mut arrived = vec![0; memory.len()];
    let sent = async { tokio::try_join!(near.write_all(&memory), far.read_exact(&mut arrived)) };
    soon("the memory arrives", sent).await.expect("it is sent");
    assert!(!server.is_finished());
    drop(copy);
    let end = soon("the carrier disconnects", server).await.expect("it only reads");
    assert_eq!(end.expect_err("it is closed").kind(), io::ErrorKind::UnexpectedEof);
}
