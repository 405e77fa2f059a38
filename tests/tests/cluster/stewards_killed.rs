//! All token issuers of the destination site lose power during an evacuation.

use std::time::{Duration, Instant};

use anyhow::ensure;
use lifeboat::api::Status;
use lifeboat_tests::{Sketch, run, tell};

#[test]
fn a_survivor_takes_over_and_all_vms_arrive() {
    let sketch = Sketch { destinations: 5, vms: vec![32; 4], capacity: 80, ..Sketch::default() };
    run(sketch, async |world| {
        world.tokens_can_be_granted().await?;
        let status = world.lifeboat("a1", &["status", "--json"])?.text;
        let status: Status = serde_json::from_str(&status)?;
        let stewards = status.hosts.into_iter().filter(|host| host.site == "b" && host.steward);
        let stewards: Vec<String> = stewards.map(|host| host.name).collect();
        ensure!(stewards.len() == 3, "the stewards of site b are {stewards:?}");

        let id = world.evacuate("a1").await?;
        world.flowing(1 << 20).await?;
        ensure!(world.settled_at("b").await?.is_empty(), "a VM arrived before the failure");
        for steward in &stewards {
            world.cluster_mut().kill_host(steward)?;
        }
        let killed = Instant::now();

        // The stewards' hypervisors are gone, so every VM found at site b runs on a survivor.
        world.all_arrive_intact(Duration::from_secs(90)).await?;
        tell(&format!("stewards killed: all VMs arrived after {:.1?}", killed.elapsed()));
        let report = world.done("a1", &id, Duration::from_secs(10)).await?;
        ensure!(report.arrived.len() == 4, "{report:?}");
        ensure!(report.arrived.iter().all(|vm| !stewards.contains(&vm.to)), "{report:?}");
        Ok(())
    });
}
