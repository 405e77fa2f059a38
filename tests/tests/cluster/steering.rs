//! Drills, drains within a site, restores, and changes during an evacuation.

use std::{collections::BTreeMap, time::Duration};

use anyhow::ensure;
use lifeboat_tests::{Sketch, World, run, until};
use serde_json::json;

use crate::mock::{Mock, check};

fn lifeboat(world: &World, host: &str, line: &str, code: i32) -> anyhow::Result<String> {
    let ended = world.lifeboat(host, &line.split(' ').collect::<Vec<_>>())?;
    ensure!(ended.code == Some(code), "{line}: {:?}\n{}", ended.code, ended.text);
    Ok(ended.text)
}

/// The host of each VM, in the order of their names.
async fn hosts(world: &World) -> anyhow::Result<Vec<String>> {
    let found: BTreeMap<_, _> = world.find_vms().await?;
    let hosts = found.values().map(|homes| homes.iter().map(|home| &*home.host).collect());
    Ok(hosts.collect())
}

/// Waits until a host's `status` contains a text.
async fn shows(world: &World, host: &str, line: &str, text: &str) -> anyhow::Result<()> {
    until(text, Duration::from_secs(20), async || {
        Ok(lifeboat(world, host, line, 0)?.contains(text).then_some(()))
    })
    .await
}

#[test]
fn a_restore_returns_only_what_its_evacuation_moved() {
    run(Sketch { vms: vec![8; 4], ..Sketch::default() }, async |world| {
        let typo = lifeboat(world, "a1", "evacuate --from a --to b --exclude vm1 --yes", 2)?;
        ensure!(typo.contains("--exclude \"vm1\" matches no VM"), "{typo}");
        let plan = lifeboat(world, "b2", "plan --from a --to b --vm vm-* --exclude vm-2,vm-3", 0)?;
        ensure!(plan.contains("vm-4") && plan.contains("2 VMs can migrate"), "{plan}");

        // The drill makes vm-1 a VM of the safe site, and drains nothing.
        let drill = lifeboat(world, "b1", "evacuate --from a --to b --vm vm-1 --yes", 0)?;
        ensure!(!drill.contains("Still drained"), "{drill}");
        let after_drill = hosts(world).await?;
        ensure!(after_drill[0].starts_with('b') && after_drill[1..] == ["a2", "a1", "a2"]);
        ensure!(world.status("a2").await?.hosts.iter().all(|host| host.takes_arrivals));
        shows(world, "a2", "status --verbose", "covers: --vm vm-1").await?;

        lifeboat(world, "a2", "evacuate --from a --to b --yes", 0)?;
        ensure!(world.settled_at("b").await?.len() == 4);
        lifeboat(world, "a2", "restore", 2)?;
        lifeboat(world, "a2", "restore --yes", 0)?;
        ensure!(hosts(world).await? == after_drill, "{:?}", hosts(world).await?);
        let report = lifeboat(world, "a2", "report", 0)?;
        ensure!(report.starts_with("restore "), "{report}");
        let all = world.status("a2").await?.evacuations;
        let undone = all.iter().find(|it| it.state == "cancelled").unwrap();
        shows(world, "a2", &format!("report {}", undone.id), ": restored, started").await?;
        let again = lifeboat(world, "a2", "restore --yes", 0)?;
        ensure!(again.contains("No VM of evacuation"), "{again}");
        world.all_intact().await
    });
}

#[test]
fn a_restore_that_ends_without_a_planned_vm_fails() {
    run(Sketch { vms: vec![8], sources: 1, destinations: 1, ..Sketch::default() }, async |world| {
        // The mock answers with a real report, in which only vm-1 has arrived.
        let id = world.evacuate("a1").await?;
        let report = world.done("a1", &id, Duration::from_secs(60)).await?;
        let vm = |id: &str, name| json!({ "id": id, "name": name, "from": "a1", "to": "b1" });
        let vms = [vm(&report.arrived[0].id, "vm-1"), vm("2", "vm-2")];
        let passed_over = "the restore ended without vm-2 (on a1): [evacuation-incomplete]";
        for (failure, code, says) in [(Some(passed_over), 1, passed_over), (None, 0, "started")] {
            let plan = json!({ "of": "1", "id": id, "vms": vms, "cancels": [], "missing": [] });
            let (mut report, status) = (json!(report), json!(world.status("a1").await?));
            report["restore"] = json!({ "not_returned": [], "missing": [], "failure": failure });
            let mock = Mock::new(move |request| match request["op"].as_str() {
                Some("restore_all") => plan.clone(),
                Some("report") => report.clone(),
                Some("status") => status.clone(),
                // As a daemon of an earlier release answers.
                Some("stale_definitions") => json!("invalid request: unknown variant"),
                _ => json!("not mocked"),
            });
            check(&mock.run("restore --yes"), code, &[says]);
        }
        Ok(())
    });
}

#[test]
fn the_daemon_fails_a_detached_restore_that_has_passed_over_a_vm() {
    run(Sketch { vms: vec![8], sources: 1, destinations: 2, ..Sketch::default() }, async |world| {
        lifeboat(world, "b1", "evacuate --from a --to b --yes", 0)?;
        let host = hosts(world).await?.remove(0);
        // The restore waits for a1, and meanwhile the VM moves to a host that it does not cover.
        world.cluster_mut().kill_host("a1")?;
        shows(world, &host, "status", "Site a has been unreachable").await?;
        let started = lifeboat(world, &host, "restore --yes --detach --json", 0)?;
        let started: serde_json::Value = serde_json::from_str(started.lines().nth(1).unwrap())?;
        let id = started["started"]["id"].as_str().unwrap();
        lifeboat(world, &host, &format!("evacuate --from {host} --to b --vm vm-1 --yes"), 0)?;
        shows(world, &host, "status", "the restore ended without vm-1").await?;
        let followed = lifeboat(world, &host, &format!("report --follow {id}"), 1)?;
        ensure!(followed.contains("the restore ended without vm-1"), "{followed}");
        Ok(())
    });
}

#[test]
fn a_restore_waits_for_hosts_that_return_one_by_one() {
    run(Sketch { vms: vec![8], destinations: 1, ..Sketch::default() }, async |world| {
        lifeboat(world, "b1", "evacuate --from a --to b --yes", 0)?;
        // Only the daemons end, since an embedded hypervisor would start with its first VMs again.
        ["a1", "a2"].into_iter().try_for_each(|it| world.cluster_mut().kill_node(it))?;
        shows(world, "b1", "status", "Site a has been unreachable").await?;
        world.cluster_mut().start_node("a2")?;
        shows(world, "b1", "status", "Host a1 has been unreachable").await?;
        lifeboat(world, "b1", "restore --yes --detach", 0)?;
        // Longer than a restore waits for a home that is lost beside hosts that were never off.
        tokio::time::sleep(Duration::from_secs(10)).await;
        let listed = world.lifeboat("b1", &["vms", "--host", "b1", "--json"])?.text;
        let is_waiting = listed.contains("\"queued\"") && listed.contains("\"reasons\": []");
        ensure!(is_waiting, "it is not blocked, since a2 will take it: {listed}");
        world.cluster_mut().start_node("a1")?;
        lifeboat(world, "b1", "report --follow", 0)?;
        ensure!(hosts(world).await? == ["a1"], "{:?}", hosts(world).await?);
        world.all_intact().await
    });
}

#[test]
fn a_vm_whose_host_stays_away_returns_to_another_and_is_named() {
    run(Sketch { vms: vec![8], destinations: 1, ..Sketch::default() }, async |world| {
        lifeboat(world, "b1", "evacuate --from a --to b --yes", 0)?;
        world.cluster_mut().kill_host("a1")?;
        shows(world, "b1", "status", "Host a1 has been unreachable").await?;
        lifeboat(world, "b1", "restore --yes --detach", 0)?;
        until("the report names it", Duration::from_secs(120), async || {
            Ok(lifeboat(world, "b1", "report", 0)?.contains("vm-1 (on a2, not a1)").then_some(()))
        })
        .await
    });
}

#[test]
fn an_evacuation_succeeds_without_a_pinned_vm() {
    run(
        Sketch { vms: vec![8; 2], sources: 1, destinations: 1, ..Sketch::default() },
        async |world| {
            lifeboat(world, "a1", "policy vm-2 --migrate never", 0)?;
            shows(world, "b1", "plan --from a --to b", "STAYING, as their policy says: vm-2")
                .await?;
            lifeboat(world, "b1", "evacuate --from a --to b --vm vm-2 --yes", 2)?;
            lifeboat(world, "b1", "evacuate --from a --to b --yes", 0)?;
            ensure!(hosts(world).await? == ["b1", "a1"], "{:?}", hosts(world).await?);
            Ok(())
        },
    );
}

#[test]
fn a_host_is_drained_within_its_site_and_restored() {
    run(Sketch { vms: vec![8; 3], destinations: 1, ..Sketch::default() }, async |world| {
        lifeboat(world, "b1", "evacuate --from a1 --to a --yes", 0)?;
        ensure!(hosts(world).await? == ["a2"; 3], "{:?}", hosts(world).await?);
        lifeboat(world, "b1", "restore --yes", 0)?;
        ensure!(hosts(world).await? == ["a1", "a2", "a1"], "{:?}", hosts(world).await?);
        world.all_intact().await
    });
}

#[test]
fn deadline_and_ceiling_change_on_every_host() {
    let sketch = Sketch { vms: vec![64; 4], capacity: 100, ..Sketch::default() };
    run(sketch, async |world| {
        lifeboat(world, "a1", "adjust --deadline 5m", 1)?;
        let id = world.evacuate("a1").await?;
        shows(world, "b2", "status", &id).await?;
        lifeboat(world, "b2", "adjust --ceiling 8Mbit/s --link b>a", 2)?;
        lifeboat(world, "b2", "adjust --deadline 1h --ceiling 8Mbit/s", 0)?;
        let refused = lifeboat(world, "b2", "restore --yes --json", 1)?;
        ensure!(refused.contains("evacuation"), "{refused}");
        for host in ["a1", "a2", "b1"] {
            until("the changes have arrived", Duration::from_secs(20), async || {
                let status = world.status(host).await?;
                let link = status.links.iter().find(|link| link.name == "a>b");
                let left = status.evacuations.first().and_then(|one| one.deadline_left_ms);
                let is_limited = link.is_some_and(|link| link.capacity_bytes_per_sec <= 1_000_000);
                Ok((is_limited && left.is_some_and(|left| left > 3_000_000)).then_some(()))
            })
            .await?;
        }
        lifeboat(world, "a2", "adjust --deadline none --ceiling configured", 0)?;
        world.all_arrive_intact(Duration::from_secs(120)).await?;
        ensure!(world.evacuation("b1", &id).await?.deadline_ms.is_none());
        Ok(())
    });
}
