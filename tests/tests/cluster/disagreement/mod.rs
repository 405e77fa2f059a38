//! Hosts whose configurations differ.

use std::time::Duration;

use anyhow::{Context, ensure};
use lifeboat_tests::{Sketch, World, run, run_program, until};

const WITHIN: Duration = Duration::from_secs(60);
const TERMS: [&str; 4] = ["--from", "a", "--to", "b"];

fn sketch() -> Sketch {
    Sketch { sources: 2, destinations: 1, vms: vec![8, 8], ..Sketch::default() }
}

/// Waits until `status` on a host says all of this.
async fn shows(world: &World, host: &str, texts: &[&str]) -> anyhow::Result<()> {
    until(&format!("{host} shows {texts:?}"), WITHIN, async || {
        let status = world.lifeboat(host, &["status"])?;
        let says_all = texts.iter().all(|text| status.text.contains(text));
        ensure!(!says_all || status.code == Some(0), "{status:?}");
        Ok(says_all.then_some(()))
    })
    .await
}

fn fails(world: &World, host: &str, words: &[&str], text: &str) -> anyhow::Result<()> {
    let ended = world.lifeboat(host, words)?;
    let names_it = ended.text.contains(text) && ended.text.contains("config-differs");
    ensure!(ended.code == Some(1) && names_it, "{words:?}: {ended:?}");
    Ok(())
}

#[test]
fn no_command_reports_success_over_a_forgotten_host() {
    run(sketch(), async |world| {
        let config = std::fs::read_to_string(world.cluster().host("b1")?.config())?;
        let from = config.find("[[node]]\nname = \"a2\"").context("a2 is listed")?;
        let entry: String = config[from..].split_inclusive('\n').take(5).collect();
        world.set("b1", &entry, "")?;
        let missing = "a2 is listed on a1 but not on b1";
        shows(world, "b1", &[missing, "[config-differs]", "[unknown-peer]"]).await?;
        shows(world, "a2", &["the configuration of b1 differs: a2 is listed on a2"]).await?;

        fails(world, "b1", &[&["evacuate", "--yes"], &TERMS[..]].concat(), missing)?;
        fails(world, "b1", &["report", "--follow"], missing)?;
        fails(world, "b1", &["doctor", "--json"], missing)?;
        fails(world, "a1", &[&["plan"], &TERMS[..]].concat(), missing)?;
        // b1 could not ask a2 before a later recovery, so it gets no permit.
        ensure!(world.settled_at("b").await?.is_empty(), "a VM has moved to b1");
        let events = world.lifeboat("a1", &["events"])?;
        ensure!(events.text.contains("it does not list a2"), "{events:?}");
        world.all_intact().await
    });
}

#[test]
fn settings_are_named_and_a_passing_difference_fails_nothing() {
    run(sketch(), async |world| {
        let changed = "[timing]\ndead_after = \"4s\"\n\n[[link]]\nfrom = \"a\"\nto = [\"b\"]\n\
                       ceiling = \"150Mbit/s\"\n\n[host]\n";
        world.set("a2", "[host]\n", changed)?;
        shows(world, "a1", &["[config-differs]"]).await?;
        let config = world.cluster().host("a1")?.config().display().to_string();
        let plan = std::thread::spawn(move || {
            run_program(&[&["plan", "--config", &config], &TERMS[..]].concat())
        });
        world.set("a2", changed, "[host]\n")?;
        let plan = plan.join().expect("the thread does not panic")?;
        ensure!(plan.code == Some(0) && !plan.text.contains("config-differs"), "{plan:?}");

        world.set("a2", "[host]\n", changed)?;
        let timing = "dead_after is 4000ms on a2 and 3000ms on a1";
        let ceiling = "ceiling of link a>b is 150Mbit/s on a2 and not set on a1";
        shows(world, "a1", &[timing, ceiling]).await
    });
}
