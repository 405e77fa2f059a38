//! The hook's events, on both ends of an evacuation.

use std::fs;

use anyhow::ensure;
use lifeboat_tests::{Sketch, World, run, until};
use serde_json::Value;

use super::{WITHIN, configure, restart, status_says};

/// Waits until a host's hook has recorded this many runs, and returns their input.
async fn runs(world: &World, host: &str, count: usize) -> anyhow::Result<Vec<Value>> {
    until(&format!("the hook of {host} has run {count} times"), WITHIN, async || {
        let text = fs::read_to_string(world.host_directory(host).join("runs")).unwrap_or_default();
        let runs: Vec<Value> = text.lines().flat_map(serde_json::from_str).collect();
        Ok((runs.len() >= count).then_some(runs))
    })
    .await
}

fn events(runs: &[Value]) -> Vec<&str> {
    runs.iter().filter_map(|run| run["event"].as_str()).collect()
}

#[test]
fn it_runs_once_for_each_event_and_holds_up_nothing() {
    // vm-2 fits nowhere.
    let vms = vec![4, 96, 4];
    let sketch = Sketch { sources: 2, destinations: 1, vms, memory: 128, ..Sketch::default() };
    run(sketch, async |world| {
        world.fill("b1", 64).await?;
        // The hook of a1 hangs for as long as its daemon lives.
        let hangs = "while kill -0 $PPID; do sleep 1; done";
        for (host, then) in [("a1", hangs), ("a2", "echo no pager >&2; exit 3"), ("b1", "true")] {
            let file = world.host_directory(host).join("runs");
            let command = format!("['/bin/sh', '-c', 'cat >>{}; {then}']", file.display());
            configure(world, host, &format!("[hook]\ncommand = {command}\ntimeout = '1h'")).await?;
            let memo = world.host_directory(host).join("run/hook.json");
            until("the hook is set up", WITHIN, async || Ok(memo.exists().then_some(()))).await?;
        }
        world.all_hosts_known().await?;
        let id = world.evacuate("a1").await?;
        let at_b1 = runs(world, "b1", 3).await?;
        ensure!(events(&at_b1) == ["evacuation_started", "vm_arrived", "vm_arrived"], "{at_b1:?}");
        ensure!(at_b1.iter().all(|run| run["evacuation"]["id"] == *id && run["primary"] == true));
        for name in ["vm-1", "vm-3"] {
            ensure!(at_b1.iter().any(|run| run["vm"]["name"] == name), "{at_b1:?}");
        }
        ensure!(events(&runs(world, "a1", 1).await?) == ["evacuation_started"]);

        let at_a2 = runs(world, "a2", 2).await?;
        ensure!(events(&at_a2)[..2] == ["evacuation_started", "vm_failed"], "{at_a2:?}");
        ensure!(at_a2[0]["primary"] == false && at_a2[1]["vm"]["name"] == "vm-2", "{at_a2:?}");
        ensure!(at_a2[1]["code"].is_string(), "{at_a2:?}");
        let failure = ["vm_failed of vm-2", "exit status: 3", "no pager", "[hook-failed]"];
        status_says(world, "a2", &failure).await?;

        restart(world, "b1").await?;
        ensure!(world.lifeboat("a1", &["cancel", &id])?.code == Some(0));
        let at_b1 = runs(world, "b1", 4).await?;
        ensure!(events(&at_b1)[3..] == ["evacuation_ended"], "{at_b1:?}");
        ensure!(at_b1[3]["evacuation"]["state"] == "cancelled", "{at_b1:?}");
        Ok(())
    });
}
