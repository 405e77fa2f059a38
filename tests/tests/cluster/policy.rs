//! `lifeboat policy`.

use std::time::Duration;

use anyhow::{Context, ensure};
use lifeboat_embedded::hypervisor::protocol::Request;
use lifeboat_tests::{Sketch, World, run, until};
use serde_json::{Value, json};

const WITHIN: Duration = Duration::from_secs(90);

/// Runs `lifeboat policy` on b1, which has none of the VMs at first.
fn policy(world: &World, words: &str, code: i32, says: &str) -> anyhow::Result<String> {
    let words: Vec<&str> = ["policy"].into_iter().chain(words.split_whitespace()).collect();
    let ended = world.lifeboat("b1", &words)?;
    ensure!(ended.code == Some(code) && ended.text.contains(says), "{words:?}: {ended:?}");
    Ok(ended.text)
}

fn shown(world: &World, words: &str) -> anyhow::Result<Value> {
    Ok(serde_json::from_str(&policy(world, &format!("{words} --json"), 0, "")?)?)
}

/// Defines a shut-off VM, and names it at once on b1. Returns its UUID.
async fn define(
    world: &World,
    host: &str,
    name: &str,
    number: u8,
    policy: Value,
) -> anyhow::Result<String> {
    let uuid = format!("dddd0000-0000-4000-8000-{number:012}");
    let definition = json!({ "uuid": uuid, "name": name, "memory": 4096, "policy": policy });
    let request = Request::Define { definition: serde_json::from_value(definition)? };
    world.cluster().ask_hypervisor::<Value>(host, &request).await?;
    let listed = world.lifeboat("b1", &["vms", &uuid])?;
    ensure!(listed.code == Some(0), "a command waits for a new VM: {listed:?}");
    Ok(uuid)
}

#[test]
fn any_host_shows_and_changes_a_policy() {
    let policies = json!({ "priority": 70, "stop_and_copy": true });
    let sketch = Sketch { destinations: 1, vms: vec![8, 8], policy: policies, ..Sketch::default() };
    run(sketch, async |world| {
        let flags = "--group <R&D> --max-downtime 500ms --max-downtime-escalated 2s \
                     --auto-converge no --post-copy yes --migrate never --deduplicate no --quiesce no --restart if-late";
        let stored = shown(world, &format!("vm-1 {flags}"))?;
        let expect = json!([{
            "id": "5afe0000-0000-4000-8000-000000000001", "name": "vm-1", "host": "a1",
            "migrate": "never", "priority": 70, "group": "<R&D>", "max_downtime_ms": 500,
            "max_downtime_escalated_ms": 2000, "auto_converge": false, "post_copy": true,
            "stop_and_copy": true, "deduplicate": false, "problem": null,
            "quiesce": false, "track_changes": null, "restart": "if-late",
            "ready": null, "ready_timeout_ms": null, "after": [], "addresses": [],
        }]);
        assert_eq!(stored, expect);
        let all = shown(world, "")?;
        assert_eq!((&all[0], &all[1]["group"]), (&expect[0], &Value::Null));
        let reset = shown(world, "vm-1 vm-2 --reset priority,migrate")?;
        assert_eq!((&reset[0]["migrate"], &reset[0]["group"]), (&json!("auto"), &json!("<R&D>")));
        assert_eq!((&reset[0]["priority"], &reset[1]["priority"]), (&json!(50), &json!(50)));
        assert_eq!(
            (&reset[0]["deduplicate"], &reset[1]["deduplicate"]),
            (&json!(false), &json!(true))
        );

        let twin = define(world, "b1", "vm-2", 1, json!({ "migrate": "nevr", "x": 1 })).await?;
        for (words, says) in [
            ("vm-1 vm-2 --priority 1", "several VMs are called \"vm-2\""),
            ("vm-1 nobody --priority 1", "no host has reported a VM \"nobody\""),
            ("--priority 1", "name the VMs"),
            ("vm-1 --priority 101", "101"),
            ("vm-1 --priority 1 --max-downtime 1h", "1 ms to 2000 s"),
            ("vm-1 --priority 1 --reset priority", "not both"),
        ] {
            policy(world, words, 2, says)?;
        }
        assert_eq!(shown(world, "vm-1")?[0], reset[0], "a refused command changes nothing");
        assert_eq!(shown(world, "vm-1 --deduplicate yes")?[0]["deduplicate"], true);
        let invalid = shown(world, &twin)?;
        assert_eq!(
            (&invalid[0]["migrate"], &invalid[0]["deduplicate"]),
            (&json!("never"), &json!(false))
        );
        policy(world, &format!("{twin} --priority 1"), 1, "stored, but the policy is invalid")?;

        world.cluster_mut().kill_node("a1")?;
        policy(world, "vm-1 --priority 1", 1, "[host-unreachable]")?;
        let rest = policy(world, "", 1, "[host-unreachable]")?;
        ensure!(rest.contains("vm-2"), "{rest}");
        Ok(())
    });
}

/// The VMs that a1 has in these states.
fn at_a1(world: &World, states: &str) -> anyhow::Result<Vec<String>> {
    let ended = world.lifeboat("a1", &["vms", "--host", "a1", "--state", states, "--json"])?;
    ensure!(ended.code == Some(0), "{ended:?}");
    // Remarks on other hosts may surround the array.
    let array = ended.text.find("[\n").map_or("[]", |start| &ended.text[start..]);
    let vms: Vec<Value> =
        serde_json::Deserializer::from_str(array).into_iter().next().context("no array")??;
    Ok(vms.iter().filter_map(|vm| vm["name"].as_str().map(str::to_owned)).collect())
}

#[test]
fn a_change_during_an_evacuation_reorders_and_pins_the_waiting_vms() {
    // Equal VMs leave in the order of their numbers.
    let (vms, dirty_rate) = (vec![8; 9], 0);
    let sketch =
        Sketch { sources: 1, destinations: 1, vms, dirty_rate, capacity: 8, ..Sketch::default() };
    run(sketch, async |world| {
        // At the default initial capacity, most of them would start together.
        world.configure_capacity().await?;
        world.evacuate("a1").await?;
        world.flowing(1).await?;
        policy(world, "vm-8 --priority 90", 0, "90")?;

        // A VM may start or arrive between the two commands; then the next one is tried.
        let pin = |vm: &str| world.lifeboat("a1", &["policy", vm, "--migrate", "never"]);
        until("a migrating VM is refused", WITHIN, async || {
            let Some(vm) = at_a1(world, "moving")?.pop() else { return Ok(None) };
            let ended = pin(&vm)?;
            Ok((ended.code == Some(1) && ended.text.contains("it is migrating")).then_some(()))
        })
        .await?;
        until("vm-8 has arrived", WITHIN, async || {
            Ok(world.find_vms().await?["vm-8"].iter().any(|home| home.host == "b1").then_some(()))
        })
        .await?;
        let waiting = at_a1(world, "queued,reserved")?;
        ensure!(waiting.contains(&"vm-7".to_owned()), "vm-8 did not overtake: {waiting:?}");

        let pinned = until("a reserved VM is pinned", WITHIN, async || {
            let Some(vm) = at_a1(world, "reserved")?.pop() else { return Ok(None) };
            Ok((pin(&vm)?.code == Some(0)).then_some(vm))
        })
        .await?;
        ensure!(!at_a1(world, "reserved,moving")?.contains(&pinned), "{pinned} still leaves");
        let moved = until("b1 lists vm-8", WITHIN, async || {
            Ok(shown(world, "vm-8").ok().filter(|all| all[0]["host"] == "b1"))
        });
        assert_eq!(moved.await?[0]["priority"], 90, "the policy travels with the VM");
        Ok(())
    });
}
