//! The limit of a destination's page cache follows the evacuation.

use std::{fs, time::Duration};

use anyhow::{Context, ensure};
use lifeboat_carrier::Client;
use lifeboat_tests::{Sketch, World, run, until};
use rustix::process::{Pid, Signal, kill_process};
use tokio::net::UnixStream;

const WITHIN: Duration = Duration::from_secs(60);

/// The limit at b1 in MiB, if its carrier answers.
async fn limit(world: &World) -> Option<u64> {
    let client = Client::connect(world.host_directory("b1").join("run/carrier.sock")).await.ok()?;
    Some(client.status_and_usage().await.ok()?.1.cache_limit_bytes >> 20)
}

async fn becomes(world: &World, mib: u64) -> anyhow::Result<()> {
    let what = format!("the limit is {mib} MiB");
    until(&what, WITHIN, async || Ok((limit(world).await == Some(mib)).then_some(()))).await
}

/// Gives b1 the configuration `base` with this cache, by SIGHUP.
async fn reload(world: &World, base: &str, cache: &str) -> anyhow::Result<()> {
    let host = world.cluster().host("b1")?;
    fs::write(host.config(), format!("{base}\n[deduplication]\ncache = '{cache}'\n"))?;
    let daemon = UnixStream::connect(host.socket()).await?.peer_cred()?.pid();
    Ok(kill_process(daemon.and_then(Pid::from_raw).context("no daemon")?, Signal::HUP)?)
}

#[test]
fn it_lasts_from_the_first_arrival_until_nothing_more_comes() {
    let (sources, destinations) = (1, 1);
    let sketch = Sketch { sources, destinations, vms: vec![2, 8], memory: 16, ..Sketch::default() };
    run(sketch, async |world| {
        // vm-2 does not fit, and keeps the evacuation unfinished.
        world.fill("b1", 10).await?;
        until("b1 knows how full it is", WITHIN, async || {
            let hosts = world.status("b1").await?.hosts;
            let is_full = hosts.iter().any(|it| it.name == "b1" && it.memory_free_bytes == 6 << 20);
            Ok(is_full.then_some(()))
        })
        .await?;
        assert_eq!(limit(world).await, Some(0));
        let id = world.evacuate("a1").await?;
        until("a migration is open", WITHIN, async || Ok(world.flows_of("a1").await?.pop()))
            .await?;
        assert_eq!(limit(world).await, Some(1), "a sixteenth of the memory");

        let base = fs::read_to_string(world.cluster().host("b1")?.config())?;
        reload(world, &base, "off").await?;
        becomes(world, 0).await?;
        reload(world, &base, "1GiB").await?;
        let unpromised = 16 - 10 - 2;
        becomes(world, unpromised).await?;
        world.cluster_mut().kill_carrier("b1")?;
        world.told("b1", "failed", &["the local carrier died"]).await?;
        becomes(world, unpromised).await?;

        world.cluster_mut().kill_node("b1")?;
        world.cluster_mut().start_node("b1")?;
        until("the new daemon sees the evacuation", WITHIN, async || {
            assert_eq!(limit(world).await, Some(unpromised), "a restart keeps the cache");
            Ok(world.evacuation("b1", &id).await.ok().filter(|info| info.vms_stuck == 1))
        })
        .await?;

        let pinned = world.lifeboat("a1", &["policy", "vm-2", "--migrate", "never"])?;
        ensure!(pinned.code == Some(0), "{pinned:?}");
        becomes(world, 0).await?;
        assert_eq!(world.evacuation("b1", &id).await?.state, "done");
        Ok(())
    });
}
