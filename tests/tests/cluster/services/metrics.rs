//! `/metrics`, `/health` and the alert rules, checked with `promtool`.

use std::{
    fs::{self, File},
    net::TcpListener,
    path::Path,
    process::Command,
};

use anyhow::ensure;
use lifeboat::demo::cluster::free_port;
use lifeboat_tests::{Sketch, run, until};

use super::{WITHIN, configure, get, installed, scraped, status_says, value};

fn passes(command: &mut Command) -> anyhow::Result<()> {
    let output = command.output()?;
    let text = [output.stdout, output.stderr].concat();
    ensure!(output.status.success(), "{command:?}: {}", String::from_utf8_lossy(&text));
    Ok(())
}

#[test]
fn the_alert_rules_fire_and_use_documented_metrics() -> anyhow::Result<()> {
    let Some(promtool) = installed("promtool") else { return Ok(()) };
    let docs = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs");
    for words in [["check", "rules", "alerts.yml"], ["test", "rules", "alerts.test.yml"]] {
        passes(Command::new(&promtool).args(words).current_dir(docs.join("prometheus")))?;
    }
    let manual = fs::read_to_string(docs.join("monitoring.md"))?;
    for rest in fs::read_to_string(docs.join("prometheus/alerts.yml"))?.split("lifeboat_").skip(1) {
        let name: String = rest.chars().take_while(|c| c.is_alphanumeric() || *c == '_').collect();
        ensure!(manual.contains(&format!("`{name}`")), "there is no metric lifeboat_{name}");
    }
    Ok(())
}

#[test]
fn metrics_follow_an_evacuation() {
    let Some(promtool) = installed("promtool") else { return };
    // vm-3 fits nowhere.
    let (vms, memory, capacity) = (vec![16, 16, 90], 128, 50);
    let sketch = Sketch { sources: 1, destinations: 1, vms, memory, capacity, ..Sketch::default() };
    run(sketch, async |world| {
        world.fill("b1", 64).await?;
        let (a1, b1) = (free_port()?, free_port()?);
        let taken = TcpListener::bind(a1)?;
        for (host, address) in [("a1", a1), ("b1", b1)] {
            let section = format!("[monitoring]\nlisten = '{address}'\nreadiness_interval = '1s'");
            configure(world, host, &section).await?;
        }
        status_says(world, "a1", &["[monitoring-failed]"]).await?;
        drop(taken);
        world.told("a1", "member", &["serving metrics"]).await?;
        let idle = scraped(a1, "vms_not_ready", |vms| vms == 1.0).await?;
        ensure!(value(&idle, "ready ") == Some(0.0) && !idle.contains("lifeboat_evacuation_"));
        scraped(a1, "site_estimate_blocked_vms{site=\"a\"}", |vms| vms == 1.0).await?;
        until("a1 is healthy", WITHIN, async || Ok((get(a1, "/health")?.0 == 200).then_some(())))
            .await?;
        ensure!(get(a1, "/")?.0 == 404);

        let words = ["evacuate", "--from", "a", "--to", "b", "--deadline", "1h", "-y", "--detach"];
        let started = world.lifeboat("a1", &words)?;
        ensure!(started.code == Some(0), "{started:?}");
        let busy = scraped(a1, "evacuation_slack_seconds", |s| s > 3000.0 && s < 3600.0).await?;
        for series in ["link_share_ratio{link=\"a>b\"}", "evacuation_remaining_bytes"] {
            ensure!(value(&busy, series) > Some(0.0), "{series}: {busy}");
        }
        scraped(b1, "vm_arrivals_total", |vms| vms == 2.0).await?;
        let late = scraped(a1, "evacuation_arrived_vms", |vms| vms == 2.0).await?;
        for series in ["evacuation_sent_bytes", "evacuation_downtime_max_seconds"] {
            ensure!(value(&late, series) > Some(0.0), "{series}: {late}");
        }
        scraped(a1, "evacuation_blocked_vms", |vms| vms == 1.0).await?;
        for page in [idle, busy, late] {
            let file = world.host_directory("a1").join("metrics");
            fs::write(&file, page)?;
            passes(Command::new(&promtool).args(["check", "metrics"]).stdin(File::open(file)?))?;
        }

        world.cluster_mut().kill_hypervisor("a1")?;
        until("a1 is unhealthy", WITHIN, async || {
            let (code, body) = get(a1, "/health")?;
            Ok((code == 503 && body.contains("hypervisor")).then_some(()))
        })
        .await
    });
}
