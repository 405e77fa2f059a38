//! The released default of the embedded hypervisor, in which hosts keep no ownership records.

use std::time::Duration;

use anyhow::ensure;
use lifeboat_tests::{Sketch, run};

const WITHIN: Duration = Duration::from_secs(90);

fn sketch() -> Sketch {
    Sketch { vms: vec![32, 16, 16], capacity: 100, permits: false, ..Sketch::default() }
}

#[test]
fn running_paused_and_shut_off_vms_arrive() {
    run(sketch(), async |world| {
        world.pause("a2", "vm-2").await?;
        world.define_shut_off("a1", 16).await?;
        world.all_vms_listed().await?;
        let id = world.evacuate("a1").await?;
        world.all_arrive_intact(WITHIN).await?;
        let report = world.done("b1", &id, Duration::from_secs(10)).await?;
        ensure!(report.arrived.len() == 4, "{:?}", report.arrived);
        Ok(())
    });
}

#[test]
fn a_migration_outlives_both_of_its_daemons() {
    run(sketch(), async |world| {
        let id = world.evacuate("a1").await?;
        let flow = world.flowing(2 << 20).await?;
        for host in [&flow.from, &flow.to] {
            world.cluster_mut().kill_node(host)?;
            world.cluster_mut().start_node(host)?;
        }
        world.all_arrive_intact(WITHIN).await?;
        let report = world.done(&flow.from, &id, Duration::from_secs(10)).await?;
        ensure!(report.arrived.len() == 3, "{:?}", report.arrived);
        Ok(())
    });
}
