//! A person plans and starts an evacuation: what is asked, what the answer does, and how the plan turns out.

use std::time::Duration;

use anyhow::{Context, ensure};
use lifeboat::api::PlanInfo;
use lifeboat_tests::{Sketch, World, run, tell};
use serde_json::Value;

const EVACUATE: [&str; 5] = ["evacuate", "--from", "a", "--to", "b"];

#[test]
fn nothing_starts_without_a_yes_and_the_plan_comes_true() {
    let sketch = Sketch { vms: Vec::new(), capacity: 100, ..Sketch::default() };
    run(sketch, async |world| {
        // A plan assumes no savings and no probes of the capacity, which start waiting VMs early.
        for (host, memory_mib) in [("a1", 48), ("a2", 24), ("a1", 24), ("a2", 24)] {
            world.start_incompressible(host, memory_mib).await?;
        }
        world.configure_capacity().await?;
        world.tokens_can_be_granted().await?;
        for (words, code, said) in [
            (&["evacuate", "--from", "a", "--to", "y", "--yes"][..], 2, "no site \"y\""),
            (&["plan", "--from", "x", "--to", "b"], 2, "no site or host \"x\""),
            (&EVACUATE, 2, "add --yes"),
            (&["vms", "vm-1", "nobody"], 2, "no host has reported a VM \"nobody\""),
        ] {
            let ended = world.lifeboat("a1", words)?;
            ensure!(ended.code == Some(code) && ended.text.contains(said), "{words:?}: {ended:?}");
        }
        let refused = world.lifeboat_at_terminal("a1", &EVACUATE, "n\n")?;
        let asked = refused.text.contains("Start this evacuation? [y/N]");
        let not_started = refused.text.contains("nothing was started");
        ensure!(asked && not_started && refused.code == Some(1), "{refused:?}");
        ensure!(world.status("a1").await?.evacuations.is_empty(), "one was started");

        let plan = world.lifeboat("a1", &["plan", "--from", "a", "--to", "b", "--json"])?;
        let plan: PlanInfo = serde_json::from_str(&plan.text)?;
        let done = world.lifeboat_at_terminal("a1", &EVACUATE, "y\n")?;
        ensure!(done.code == Some(0), "{done:?}");
        world.all_arrive_intact(Duration::from_secs(1)).await?;
        comes_true(world, &plan).await
    });
}

#[test]
fn a_detached_evacuation_prints_its_plan_and_id_and_can_be_aborted_and_started_again() {
    let sketch = Sketch { vms: vec![24, 24], capacity: 100, ..Sketch::default() };
    run(sketch, async |world| {
        world.tokens_can_be_granted().await?;
        let unseen =
            world.lifeboat("a1", &[&EVACUATE[..], &["--yes", "--detach", "--json"]].concat())?;
        let told: Vec<Value> =
            unseen.text.lines().map(serde_json::from_str).collect::<Result<_, _>>()?;
        let is_all = told.len() == 2 && told[0]["plan"].is_object();
        let id = told.last().and_then(|one| one["started"]["id"].as_str()).unwrap_or_default();
        ensure!(is_all && unseen.code == Some(0) && !id.is_empty(), "{unseen:?}");
        ensure!(world.lifeboat("a1", &["cancel", id, "--abort"])?.code == Some(0));

        let done = world.lifeboat("a1", &[&EVACUATE[..], &["--yes"]].concat())?;
        ensure!(done.code == Some(0), "{done:?}");
        world.all_arrive_intact(Duration::from_secs(1)).await?;
        Ok(())
    });
}

/// Holds what was predicted against what was: which VM goes first, and when each starts and has left. How exact it
/// is, is measured elsewhere: here it must not be another world.
async fn comes_true(world: &World, plan: &PlanInfo) -> anyhow::Result<()> {
    let last =
        world.status("a1").await?.evacuations.into_iter().rev().find(|one| one.state == "done");
    let report = world.report("a1", &last.context("one is done")?.id).await?;
    ensure!(plan.vms.len() == 4 && report.arrived.len() == 4, "{plan:?} {report:?}");
    let took = report.arrived.iter().map(|one| one.end_ms).max().unwrap_or_default();
    tell(&format!("planned: {} ms; it took {took} ms", plan.total_ms));
    // The link sets a minimum for `took`, and a busy machine only adds to it.
    ensure!(plan.total_ms < took + took / 4, "{plan:?} {report:?}");
    let close =
        |planned: u64, was: u64| planned < 2 * was + took / 2 && was < 2 * planned + took / 2;
    for planned in &plan.vms {
        let was = report.arrived.iter().find(|one| one.id == planned.id);
        let is_true = was.is_some_and(|was| {
            close(planned.start_ms, was.start_ms) && close(planned.finish_ms, was.end_ms)
        });
        ensure!(is_true, "{planned:?} came out as {was:?}");
        let pause = planned.downtime_ms;
        ensure!(pause > 0 && pause < planned.finish_ms - planned.start_ms, "{planned:?}");
    }
    Ok(())
}
