//! `lifeboat policy`.

use std::time::Duration;

use anyhow::ensure;
use lifeboat_sim_net::live::hypervisor::protocol::Request;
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

/// Defines a shut-off VM, and waits until b1 knows it. Returns its UUID.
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
    until("b1 lists it", WITHIN, async || {
        Ok((world.lifeboat("b1", &["vms", &uuid])?.code == Some(0)).then_some(()))
    })
    .await?;
    Ok(uuid)
}

#[test]
fn any_host_shows_and_changes_a_policy() {
    let policies = json!({ "priority": 70, "stop_and_copy": true });
    let sketch = Sketch { destinations: 1, vms: vec![8, 8], policy: policies, ..Sketch::default() };
    run(sketch, async |world| {
        let flags = "--group <R&D> --max-downtime 500ms --max-downtime-escalated 2s \
                     --auto-converge no --post-copy yes --migrate never";
        let stored = shown(world, &format!("vm-1 {flags}"))?;
        let expect = json!([{
            "id": "5afe0000-0000-4000-8000-000000000001", "name": "vm-1", "host": "a1",
            "migrate": "never", "priority": 70, "group": "<R&D>", "max_downtime_ms": 500,
            "max_downtime_escalated_ms": 2000, "auto_converge": false, "post_copy": true,
            "stop_and_copy": true, "problem": null,
        }]);
        assert_eq!(stored, expect);
        let all = shown(world, "")?;
        assert_eq!((&all[0], &all[1]["group"]), (&expect[0], &Value::Null));
        let reset = shown(world, "vm-1 vm-2 --reset priority,migrate")?;
        assert_eq!((&reset[0]["migrate"], &reset[0]["group"]), (&json!("auto"), &json!("<R&D>")));
        assert_eq!((&reset[0]["priority"], &reset[1]["priority"]), (&json!(50), &json!(50)));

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
        assert_eq!(shown(world, &twin)?[0]["migrate"], "never");
        policy(world, &format!("{twin} --priority 1"), 1, "stored, but the policy is invalid")?;

        world.cluster_mut().kill_node("a1")?;
        policy(world, "vm-1 --priority 1", 1, "[host-unreachable]")?;
        let rest = policy(world, "", 1, "[host-unreachable]")?;
        ensure!(rest.contains("vm-2"), "{rest}");
        Ok(())
    });
}

#[test]
fn a_change_during_an_evacuation_reorders_and_pins_the_waiting_vms() {
    // The smallest leaves first, so vm-6 would be last.
    let vms = vec![8, 9, 10, 11, 12, 13];
    let sketch = Sketch { sources: 1, destinations: 1, vms, capacity: 16, ..Sketch::default() };
    run(sketch, async |world| {
        let id = world.evacuate("a1").await?;
        world.flowing(1).await?;
        // The link holds the running migrations, however slow the commands are.
        world.cut().await?;
        let at_a1 = |words: &[&str]| world.lifeboat("a1", &[&["policy"], words].concat());
        let refused = at_a1(&["vm-1", "--priority", "1"])?;
        ensure!(refused.code == Some(1) && refused.text.contains("is migrating"), "{refused:?}");
        for words in [["vm-6", "--priority", "90"], ["vm-5", "--migrate", "never"]] {
            let ended = at_a1(&words)?;
            ensure!(ended.code == Some(0), "{ended:?}");
        }
        world.heal().await?;
        let arrived = until("five VMs have arrived", WITHIN, async || {
            Ok(Some(world.report("a1", &id).await?.arrived).filter(|all| all.len() == 5))
        })
        .await?;
        let start =
            |name: &str| arrived.iter().find(|one| one.name == name).map(|one| one.start_ms);
        ensure!(start("vm-6") < start("vm-4") && start("vm-5").is_none(), "{arrived:#?}");
        let stays = world.lifeboat("a1", &["vms", "vm-5"])?.text;
        ensure!(stays.contains("[vm-pinned]"), "{stays}");
        let moved = until("b1 has vm-6", WITHIN, async || {
            Ok(shown(world, "vm-6").ok().filter(|all| all[0]["host"] == "b1"))
        });
        assert_eq!(moved.await?[0]["priority"], 90, "the policy travels with the VM");
        policy(world, "vm-5 --migrate auto", 0, "auto")?;
        world.all_arrive_intact(WITHIN).await
    });
}
