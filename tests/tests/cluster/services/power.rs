//! The power rule, against Network UPS Tools.

use anyhow::ensure;
use lifeboat::demo::cluster::free_port;
use lifeboat_tests::{Sketch, World, run, until};

use super::{WITHIN, configure, nut::Nut, restart, scraped, status_says, value};

async fn runtime_ms(world: &World, seen_from: &str, host: &str) -> anyhow::Result<Option<u64>> {
    let hosts = world.status(seen_from).await?.hosts;
    Ok(hosts.into_iter().find(|one| one.name == host).and_then(|one| one.runtime_left_ms))
}

/// Waits until a1 has logged this for the given number of times.
async fn logged(world: &World, words: &str, times: usize) -> anyhow::Result<()> {
    until(&format!("a1 logs {words:?} {times} times"), WITHIN, async || {
        let events = world.events("a1").await?;
        Ok((events.iter().filter(|one| one.text.contains(words)).count() == times).then_some(()))
    })
    .await
}

#[test]
fn an_outage_makes_one_evacuation_and_a_cancel_holds() {
    let Some(mut nut) = Nut::new() else { return };
    let sketch = Sketch { sources: 3, destinations: 1, vms: vec![4; 3], ..Sketch::default() };
    run(sketch, async |world| {
        nut.start().await?;
        let metrics = free_port()?;
        let monitored = format!("{}[monitoring]\nlisten = '{metrics}'", nut.rule("1s"));
        configure(world, "a2", &monitored).await?;
        configure(world, "a3", &nut.rule("1s")).await?;
        // The host whose turn would be first.
        world.cluster_mut().kill_node("a1")?;
        for host in ["a2", "a3"] {
            status_says(world, host, &["! Host a1 has"]).await?;
        }
        let page = scraped(metrics, "ups_runtime_seconds", |seconds| seconds == 900.0).await?;
        ensure!(value(&page, "ups_on_battery") == Some(0.0), "{page}");
        ensure!(runtime_ms(world, "a2", "a2").await?.is_none(), "mains sets no deadline");

        nut.set("OB DISCHRG", 600)?;
        let id = until("b1 learns of an evacuation", WITHIN, async || {
            Ok(world.status("b1").await?.evacuations.pop().map(|one| one.id))
        })
        .await?;
        until("the VMs of a2 and a3 arrive", WITHIN, async || {
            Ok((world.settled_at("b").await?.len() == 2).then_some(()))
        })
        .await?;
        for host in ["a2", "a3"] {
            status_says(world, host, &["[on-battery]", &format!("follow evacuation {id}")]).await?;
        }
        nut.set("OB DISCHRG", 300)?;
        until("b1 sees the new runtime of a3", WITHIN, async || {
            let left = runtime_ms(world, "b1", "a3").await?;
            Ok(left.filter(|ms| (290_000..=300_000).contains(ms)))
        })
        .await?;
        let page = scraped(metrics, "ups_on_battery", |on| on == 1.0).await?;
        ensure!(value(&page, "ups_charge_ratio") == Some(0.8), "{page}");

        ensure!(world.lifeboat("b1", &["cancel", &id])?.code == Some(0));
        let holds = format!("evacuation {id} was cancelled");
        status_says(world, "a3", &[&holds]).await?;
        restart(world, "a2").await?;
        status_says(world, "a2", &[&holds]).await?;
        let known = world.status("b1").await?.evacuations;
        ensure!(known.len() == 1 && known[0].from == ["a"] && known[0].to == ["b"], "{known:?}");

        nut.set("OL CHRG", 300)?;
        until("the outage is over for a2", WITHIN, async || {
            let memo = std::fs::read_to_string(world.host_directory("a2").join("run/outage.json"))?;
            Ok(memo.ends_with(r#""data":null}"#).then_some(()))
        })
        .await?;
        nut.set("OB", 300)?;
        until("the next outage starts another", WITHIN, async || {
            Ok((world.status("b1").await?.evacuations.len() > 1).then_some(()))
        })
        .await
    });
}

#[test]
fn no_upsd_and_flapping_start_nothing_but_a_ups_that_dies_on_battery_does() {
    let Some(mut nut) = Nut::new() else { return };
    let sketch = Sketch { sources: 1, destinations: 1, vms: vec![4], ..Sketch::default() };
    run(sketch, async |world| {
        configure(world, "a1", &nut.rule("1h")).await?;
        status_says(world, "a1", &["upsd is unreachable", "[ups-unavailable]"]).await?;
        nut.start().await?;
        logged(world, "can be read again", 1).await?;
        for times in 1..=2 {
            nut.set("OB", 600)?;
            logged(world, "[on-battery]", times).await?;
            nut.set("OL", 600)?;
            logged(world, "on mains again", times).await?;
        }
        nut.set("OB", 600)?;
        logged(world, "[power-flapping]", 1).await?;
        let known = world.status("a1").await?.evacuations;
        ensure!(known.is_empty(), "{known:?}");
        nut.hang_driver()?;
        let problems = ["DATA-STALE", "last seen on battery", "[power-flapping]"];
        status_says(world, "a1", &problems).await?;
        until("it counts as low", WITHIN, async || {
            let left = runtime_ms(world, "b1", "a1").await?;
            Ok(world.status("a1").await?.evacuations.pop().filter(|_| left == Some(0)).map(drop))
        })
        .await
    });
}
