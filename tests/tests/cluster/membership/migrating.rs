//! The membership changes during a migration.

use std::{os::unix::net::UnixStream, time::Duration};

use anyhow::ensure;
use lifeboat_tests::{Sketch, run, until};
use rustix::{
    net::sockopt::socket_peercred,
    process::{Signal, kill_process},
};

use super::hosts::{Hosts, says, token_of};

#[test]
fn a_migration_outlives_a_join_a_removal_and_a_reload() {
    let sketch =
        Sketch { sources: 2, destinations: 1, vms: vec![32], capacity: 20, ..Sketch::default() };
    run(sketch, async |world| {
        let token = token_of(&world.lifeboat("b1", &["invite"])?);
        let id = world.evacuate("a1").await?;
        let flow = world.flowing(1 << 20).await?;
        until("a2 knows of the evacuation", Duration::from_secs(20), async || {
            Ok(world.evacuation("a2", &id).await.ok())
        })
        .await?;
        for (at, host) in [("a1", "b1"), ("b1", "a1"), ("a2", "b1")] {
            says(&world.lifeboat(at, &["remove", host, "--yes"])?, 1, "was not removed");
        }
        let hosts = Hosts::new();
        says(&hosts.join_as("c1", &token, "c1", "c"), 0, "has joined");
        world.told("a1", "member", &["c1 joined"]).await?;
        says(&world.lifeboat("a1", &["remove", "c1", "--yes"])?, 0, "c1 is removed");
        for host in ["a1", "b1"] {
            let host = world.cluster().host(host)?;
            let daemon = socket_peercred(UnixStream::connect(host.socket())?)?.pid;
            kill_process(daemon, Signal::HUP)?;
            world.told(&host.name, "member", &["reloaded"]).await?;
        }
        world.all_arrive_intact(Duration::from_secs(90)).await?;
        world.done("b1", &id, Duration::from_secs(20)).await?;
        let flows = world.flows().await?;
        ensure!(flows.iter().map(|one| &one.id).eq([&flow.id]), "it was restarted: {flows:?}");
        Ok(())
    });
}

#[test]
fn a_forced_removal_aborts_the_migration_and_the_vm_goes_elsewhere() {
    let sketch =
        Sketch { sources: 1, destinations: 2, vms: vec![16], capacity: 20, ..Sketch::default() };
    run(sketch, async |world| {
        world.evacuate("a1").await?;
        let removed = world.flowing(1 << 20).await?.to;
        says(&world.lifeboat("a1", &["remove", &removed, "--yes", "--force"])?, 0, "is removed");
        world.all_arrive_intact(Duration::from_secs(90)).await?;
        let flows = world.flows().await?;
        ensure!(flows.iter().any(|flow| flow.to != removed), "{flows:?}");
        world.told(&removed, "failed", &["[host-removed]"]).await?;
        Ok(())
    });
}
