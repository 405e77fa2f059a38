//! Measurements, for people to read: `cargo test --release -p lifeboat-carrier -- --ignored --nocapture`.

use std::time::{Duration, Instant};

use lifeboat_carrier::Compress;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::{
    relay::Relay,
    world::{FOR_EVER, MOVE, World, hear, noise, say, soon},
};

const BYTES: usize = 2_000_000_000;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "a measurement"]
async fn throughput_on_loopback() {
    for streams in [1, 4, 8] {
        let mut world = World::new().await;
        world.streams = streams;
        let memory = world.hypervisor("memory");
        world.share(10_000_000_000, FOR_EVER).await;
        world.agree(MOVE, &["memory"], 1).await;
        let (mut near, mut far) = world.connect("memory", &memory).await;
        let (began, cpu) = (Instant::now(), cpu_seconds());
        let writing = tokio::spawn(async move {
            let block = noise(1, 1_000_000);
            for _ in 0..BYTES / block.len() {
                near.write_all(&block).await.expect("written");
            }
        });
        let mut block = vec![0; 1_000_000];
        for _ in 0..BYTES / block.len() {
            soon("bytes", far.read_exact(&mut block)).await.expect("read");
        }
        writing.await.expect("written");
        let (took, cpu) = (began.elapsed().as_secs_f64(), cpu_seconds() - cpu);
        let rate = BYTES as f64 / took / 1e6;
        let cores = cpu / took;
        println!(
            "{streams} streams: {rate:.0} MB/s, {cores:.2} cores for both carriers and the test"
        );
    }
}

/// Sends the files named in `LIFEBOAT_STREAMS`, separated by colons, one after the other at 100 Mbit/s and 40 ms.
/// QEMU writes such a stream with `migrate file:PATH`.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "a measurement"]
async fn savings_on_recorded_streams() {
    let paths = std::env::var_os("LIFEBOAT_STREAMS").unwrap_or_default();
    let mut world = World::new().await;
    let relay = Relay::with_delay(world.destination.address, Duration::from_millis(20)).await;
    (world.address, world.compress) = (relay.address, Compress::Auto);
    world.share(12_000_000, FOR_EVER).await;
    world.to.set_cache_limit(1 << 30).await.expect("set");
    for (index, path) in std::env::split_paths(&paths).filter(|path| path.is_file()).enumerate() {
        let (id, bytes) = (format!("vm-{index}"), std::fs::read(path).expect("a stream"));
        let listener = world.hypervisor(&id);
        world.agree(&id, &[&id], 1).await;
        world.from.deduplicate(&id).await.expect("allowed");
        let (near, far) = world.connect(&id, &listener).await;
        let (began, cpu) = (Instant::now(), cpu_seconds());
        let (_, heard) = tokio::join!(say(near, &bytes), hear(far));
        let (took, cpu) = (began.elapsed(), cpu_seconds() - cpu);
        assert!(heard == bytes);
        let wire = world.move_status(&world.from, &id).await.expect("the move").wire_sent_bytes;
        let savings = world.from.status_and_usage().await.expect("a status").1.savings[&id];
        println!("{} bytes as {wire} in {took:.1?}, {cpu:.1} s of CPU, {savings:?}", bytes.len());
    }
}

/// Run it alone: both carriers share this process.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "a measurement"]
async fn memory_at_ten_times_the_size() {
    let world = World::new().await;
    world.share(100_000_000, FOR_EVER).await;
    world.to.set_cache_limit(64 << 20).await.expect("set");
    for mib in [200, 2000] {
        let id = format!("vm-{mib}");
        let listener = world.hypervisor(&id);
        world.agree(&id, &[&id], 1).await;
        world.from.deduplicate(&id).await.expect("allowed");
        let (mut near, mut far) = world.connect(&id, &listener).await;
        tokio::spawn(async move {
            for chunk in 0..mib {
                let header = format!("\0\0\0\0{{\"Ok\":{{\"Data\":{chunk}}}}}");
                let seed = if chunk % 2 == 0 { chunk % 20 } else { chunk + mib };
                near.write_all(header.as_bytes()).await.expect("written");
                near.write_all(&noise(seed, 1 << 20)).await.expect("written");
            }
        });
        tokio::io::copy(&mut far, &mut tokio::io::sink()).await.expect("read");
        let savings = world.from.status_and_usage().await.expect("a status").1.savings[&id];
        let status = std::fs::read_to_string("/proc/self/status").expect("Linux");
        let peak = status.lines().find(|line| line.starts_with("VmHWM")).expect("a peak");
        println!("{mib} MiB, a cache of 64 MiB: {peak}, {savings:?}");
    }
}

/// User and system time of this process.
fn cpu_seconds() -> f64 {
    let time = rustix::time::clock_gettime(rustix::time::ClockId::ProcessCPUTime);
    time.tv_sec as f64 + time.tv_nsec as f64 / 1e9
}
