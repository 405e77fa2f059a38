//! `lifeboat doctor --measure`, and the capacity that hosts remember.

use std::{fs, time::Duration};

use anyhow::{Context, ensure};
use lifeboat_tests::{Sketch, World, run, until};

/// The capacity of link `a>b` on a host, unless it is only assumed.
async fn capacity(world: &World, host: &str) -> anyhow::Result<Option<u64>> {
    let Ok(status) = world.status(host).await else { return Ok(None) };
    let link = status.links.into_iter().find(|link| link.name == "a>b").context("no link")?;
    Ok((!link.capacity_assumed).then_some(link.capacity_bytes_per_sec))
}

#[test]
fn a_measured_capacity_reaches_every_host_and_survives_restarts() {
    let sketch = Sketch { destinations: 1, vms: vec![16], capacity: 32, ..Sketch::default() };
    run(sketch, async |world| {
        let hosts = ["a1", "a2", "b1"];
        let plan = ["plan", "--from", "a", "--to", "b"];
        for words in [&["doctor"][..], &plan] {
            let ended = world.lifeboat("a2", words)?;
            ensure!(ended.text.contains("`lifeboat doctor --measure`"), "{ended:?}");
        }

        let ended = world.lifeboat("a1", &["doctor", "--measure", "--json"])?;
        ensure!(ended.code == Some(0) && ended.text.contains("slows other traffic"), "{ended:?}");
        ensure!(!ended.text.contains("gate-missing"), "these hosts have no libvirt: {ended:?}");
        let mut values = serde_json::Deserializer::from_str(&ended.text).into_iter();
        let json: serde_json::Value = values.next().context("no JSON")??;
        let result = &json["links"][0]["measurement"];
        let rate = result["bytes_per_sec"].as_u64().context("no rate")?;
        // The emulator bounds both figures on one side. A busy machine moves them to the other.
        ensure!((1_000_000..4_400_000).contains(&rate), "{result}");
        ensure!(result["round_trip_us"].as_u64() >= Some(19_000), "{result}");
        for host in hosts {
            ensure!(capacity(world, host).await? == Some(rate), "{host} lacks {rate}");
            world.cluster_mut().kill_node(host)?;
        }

        let file = world.cluster().host("a2")?.journal().with_file_name("links.json");
        ensure!(file.exists());
        fs::write(file, "{ damaged")?;
        for host in hosts {
            world.cluster_mut().start_node(host)?;
        }
        for host in hosts {
            let remembers = async || Ok((capacity(world, host).await? == Some(rate)).then_some(()));
            until("the capacity is remembered", Duration::from_secs(20), remembers).await?;
        }
        world.all_vms_listed().await?;
        let ended = world.lifeboat("a2", &plan)?;
        ensure!(ended.code == Some(0) && !ended.text.contains("not measured"), "{ended:?}");

        world.evacuate("a1").await?;
        let ended = world.lifeboat("a1", &["doctor", "--measure"])?;
        ensure!(ended.code == Some(1) && ended.text.contains("is moving VMs"), "{ended:?}");
        Ok(())
    });
}
