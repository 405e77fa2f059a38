//! Evacuations by many real daemons. They keep both processors busy, so they have a test program of their own.

use std::{sync::Mutex, time::Duration};

use anyhow::ensure;
use lifeboat_tests::{Sketch, run, until};

const PATIENCE: Duration = Duration::from_secs(90);
static PROCESSORS: Mutex<()> = Mutex::new(());

/// Every source has a VM, and the initiator's daemon is killed. The hypervisors decide whether it worked.
fn evacuate_with_the_initiator_killed(hosts_per_site: usize) {
    let _alone = PROCESSORS.lock();
    let sketch = Sketch {
        sources: hosts_per_site,
        destinations: hosts_per_site,
        vms: vec![12; hosts_per_site],
        dirty_rate: 50_000,
        capacity: 50,
        ..Sketch::default()
    };
    run(sketch, async |world| {
        world.tokens_can_be_granted().await?;
        let id = world.evacuate("a1").await?;
        until("another host knows the evacuation", PATIENCE, async || {
            Ok(world.evacuation("b1", &id).await.ok())
        })
        .await?;
        world.cluster_mut().kill_node("a1")?;

        let hosts: Vec<String> =
            world.cluster().hosts().iter().map(|one| one.name.clone()).collect();
        until("the VMs of the other hosts have arrived", PATIENCE, async || {
            let arrived = world.settled_at("b").await?;
            Ok((arrived.iter().filter(|vm| *vm != "vm-1").count() == hosts_per_site - 1)
                .then_some(()))
        })
        .await?;
        if world.settled_at("b").await?.len() < hosts_per_site {
            for host in hosts.iter().filter(|host| *host != "a1") {
                let seen = world.evacuation(host, &id).await?;
                ensure!(seen.state == "active", "{host} reports success without vm-1: {seen:?}");
            }
        }

        world.cluster_mut().start_node("a1")?;
        world.all_arrive_intact(PATIENCE).await?;
        for host in &hosts {
            let report = world.done(host, &id, Duration::from_secs(20)).await?;
            ensure!(report.arrived.len() == hosts_per_site, "{host}: {report:?}");
        }
        let followed = world.lifeboat("a2", &["report", "--follow"])?;
        ensure!(followed.code == Some(0), "{followed:?}");
        Ok(())
    });
}

#[test]
fn eight_and_eight_hosts() {
    evacuate_with_the_initiator_killed(8);
}

#[test]
#[ignore = "slow; a long group of tests/run has it"]
fn seventeen_and_seventeen_hosts() {
    evacuate_with_the_initiator_killed(17);
}

/// The queue is longer than the scheduler's shortlist, and the inventories are too large for one round.
#[test]
fn a_long_queue() {
    const VMS: usize = 300;
    let _alone = PROCESSORS.lock();
    let sketch = Sketch {
        sources: 1,
        destinations: 2,
        vms: vec![1; VMS],
        dirty_rate: 0,
        capacity: 1000,
        ..Sketch::default()
    };
    run(sketch, async |world| {
        world.tokens_can_be_granted().await?;
        let id = world.evacuate("a1").await?;
        until("another host knows the evacuation", PATIENCE, async || {
            Ok(world.evacuation("b1", &id).await.ok())
        })
        .await?;
        let report = world.done("b1", &id, 3 * PATIENCE).await?;
        ensure!(report.arrived.len() == VMS, "it is done with {} VMs", report.arrived.len());
        world.all_arrive_intact(PATIENCE).await?;
        Ok(())
    });
}
