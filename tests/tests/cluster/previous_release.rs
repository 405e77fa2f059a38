//! A cluster in which some hosts run the previous release. `OLD` names its binary.

use std::{
    ffi::OsStr,
    fs::{self, File},
    process::{Child, Command},
    time::Duration,
};

use anyhow::{Context, ensure};
use lifeboat::{
    api::{Request, Started, Terms},
    lifeline::Lifeline,
};
use lifeboat_protocol::{Directory, SiteId};
use lifeboat_tests::{Sketch, World, run, tell, until};
use serde_json::Value;

const WITHIN: Duration = Duration::from_secs(60);
const HOSTS: [&str; 4] = ["a1", "a2", "a3", "b1"];
const VMS: usize = 3;

/// Starts the old daemon without state. It ends with the lifeline.
fn start_old(world: &World, name: &str, old: &OsStr, lifeline: &Lifeline) -> anyhow::Result<Child> {
    fs::remove_dir_all(world.host_directory(name).join("state"))?;
    let host = world.cluster().host(name)?;
    let log = File::options().append(true).open(host.log())?;
    let mut command = Command::new(old);
    command.args(["node", "--config"]).arg(host.config()).envs([Lifeline::variable()]);
    command.stdin(lifeline.stdin()?).stdout(log.try_clone()?).stderr(log);
    command.spawn().with_context(|| format!("cannot start {}", old.display()))
}

/// The savings of an evacuation, once a host has those of all VMs.
async fn savings(world: &World, host: &str, id: &str) -> anyhow::Result<Value> {
    let request = Request::Report { id: Some(id.to_owned()) };
    until(&format!("{host} has all savings of {id}"), WITHIN, async || {
        // The daemon may be starting.
        let report: Value = world.cluster().ask(host, &request).await.unwrap_or_default();
        let vms = report["savings"]["vms"].as_object();
        Ok(vms.is_some_and(|vms| vms.len() == VMS).then(|| report["savings"].clone()))
    })
    .await
}

/// Moves all VMs and reopens their site. Returns the evacuation and its savings, on which all hosts agree.
async fn evacuate(
    world: &World,
    at: &str,
    from: &str,
    to: &str,
) -> anyhow::Result<(String, Value)> {
    let terms = Terms { from: vec![from.into()], to: vec![to.into()], deadline_ms: None };
    let Started { id, .. } = world.cluster().ask(at, &Request::Evacuate(terms)).await?;
    let expected = savings(world, at, &id).await?;
    ensure!(expected["total"]["compressed_bytes"].as_u64() > Some(0), "{expected}");
    for host in HOSTS {
        assert_eq!(savings(world, host, &id).await?, expected, "{host}");
        assert_eq!(world.done(host, &id, WITHIN).await?.arrived.len(), VMS, "{host}");
    }
    assert_eq!(world.settled_at(to).await?.len(), VMS);
    world.all_intact().await?;
    let cancel = Request::Cancel { id: Some(id.clone()), abort: false };
    world.cluster().ask::<Value>(at, &cancel).await?;
    until("all hosts see the site reopened", WITHIN, async || {
        for host in HOSTS {
            if !world.status(host).await?.hosts.iter().all(|it| it.takes_arrivals) {
                return Ok(None);
            }
        }
        Ok(Some(()))
    })
    .await?;
    Ok((id, expected))
}

fn sees_a_difference(world: &World, host: &str) -> anyhow::Result<bool> {
    Ok(world.lifeboat(host, &["status"])?.text.contains("[config-differs]"))
}

#[test]
fn old_and_new_hosts_evacuate_in_both_directions() {
    let Some(old) = std::env::var_os("OLD") else {
        return tell("previous_release: skipped, since OLD does not name that release's binary");
    };
    let vms = vec![8; VMS];
    let sketch = Sketch { sources: 3, destinations: 1, vms, memory: 64, ..Sketch::default() };
    let directory = Directory::new(&sketch.hosts(), &[]).expect("the hosts are valid");
    let [root, new] =
        [0, 1].map(|rank| directory.name(directory.stewards(SiteId::of("a"), 2)[rank]));
    run(sketch, async |world| {
        for host in HOSTS {
            world.cluster_mut().kill_node(host)?;
            world.cluster_mut().kill_carrier(host)?;
        }
        // The root of site a is old, so it relays the records of the two new hosts.
        let (lifeline, mut old_daemons) = (Lifeline::new()?, Vec::new());
        for host in HOSTS {
            if host == root || host == "b1" {
                old_daemons.push(start_old(world, host, &old, &lifeline)?);
            } else {
                world.cluster_mut().start_node(host)?;
            }
        }
        until("all daemons are up", WITHIN, async || Ok(world.all_vms_listed().await.ok())).await?;
        world.all_hosts_known().await?;

        let outward = evacuate(world, &new, "a", "b").await?;
        // The VMs must return to the new hosts.
        world.fill(&root, 60).await?;
        let back = evacuate(world, "b1", "b", "a").await?;
        for host in HOSTS {
            ensure!(!sees_a_difference(world, host)?, "{host} reports another configuration");
            for event in world.events(host).await? {
                let is_wrong = event.kind == "rejected" || event.text.contains("config-differs");
                ensure!(!is_wrong, "{host}: {}", event.text);
            }
        }

        // That proves something only if digests are compared across versions.
        world.set(&new, "[host]\n", "[timing]\ndead_after = \"4s\"\n\n[host]\n")?;
        for host in HOSTS {
            let sees = async || Ok(sees_a_difference(world, host)?.then_some(()));
            until(&format!("{host} sees the difference"), WITHIN, sees).await?;
        }

        // Upgraded and alone, b1 has the savings only from its old journal.
        for mut daemon in old_daemons {
            daemon.kill()?;
            daemon.wait()?;
        }
        for host in ["a1", "a2", "a3"] {
            world.cluster_mut().kill_host(host)?;
        }
        world.cluster_mut().start_node("b1")?;
        for (id, expected) in [outward, back] {
            assert_eq!(savings(world, "b1", &id).await?, expected);
        }
        Ok(())
    });
}
