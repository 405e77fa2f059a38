//! The demo of a shared battery that is too short, and that lasts because empty hosts switch off.

mod ups;

use std::{
    path::{Path, PathBuf},
    time::Duration,
};

use lifeboat_embedded::hypervisor::protocol::Definition;
use tokio::{
    process::Command,
    sync::oneshot,
    time::{Instant, sleep},
};

use self::ups::Ups;
use super::{
    DemoOptions, Screen, announcement,
    cluster::{Cluster, Ownership},
    guests, layout, verdict, wait_until_the_link_is_issued,
};
use crate::{
    api::{Report, Request, Started, Terms, demo::Fate},
    render::words,
    units::format_duration,
};

/// Unless the user chooses a runtime, sending every byte takes so many times as long.
const SHORTFALL: f64 = 1.12;
const STEP: Duration = Duration::from_millis(250);

/// Whether every VM runs at site b afterwards. `runtime` is that with all hosts on.
pub(super) async fn play(
    options: &DemoOptions,
    runtime: Option<Duration>,
    guests: &[(String, Definition)],
    directory: &Path,
    viewer: Option<oneshot::Sender<PathBuf>>,
) -> anyhow::Result<(bool, Cluster)> {
    let (screen, layout) = (Screen::Plain { told: None }, layout(options, guests, directory)?);
    screen.say(&announcement(options, guests))?;
    let runtime = runtime.unwrap_or_else(|| guests::bound(options, guests).div_f64(SHORTFALL));
    let ups = Ups::start(runtime).await?;
    let power = format!("\n[power]\nups = \"ups@{}\"\nswitch_off = true\n", ups.address());
    let mut cluster = Cluster::start_configured(layout, Ownership::Permits, ("a", &power)).await?;
    wait_until_the_link_is_issued(&cluster).await?;
    let before = verdict::before(&cluster).await?;
    let (program, socket) = (cluster.program().to_owned(), cluster.host("b1")?.socket());
    let lifeboat = |arguments: &str, socket: &Path| {
        let mut command = Command::new(&program);
        command.args(arguments.split(' ')).arg("--socket").arg(socket).kill_on_drop(true);
        command
    };
    lifeboat("doctor --measure", &cluster.host("a1")?.socket()).output().await?;
    screen.say(&format!(
        "\nThe power fails. The hosts of site a share a UPS that lasts {}, and have switch_off = true.\n",
        seconds(runtime)
    ))?;
    if let Some(viewer) = viewer {
        // The demo runs also if the viewer has gone.
        let _ = viewer.send(socket);
    }
    let sources = options.host_names().into_iter().filter(|(_, site)| site == "a");
    let mut on = Vec::from_iter(sources.map(|(host, _)| host));
    let (lasted, by_then) = evacuate(&mut cluster, &ups, &mut on, &screen).await?;
    on.iter().try_for_each(|host| cluster.kill_node(host))?;
    let fates = verdict::fates(&cluster, before).await?;
    options
        .host_names()
        .iter()
        .filter(|it| it.1 == "a")
        .try_for_each(|it| cluster.kill_host(&it.0))?;
    let live = fates.iter().filter(|it| matches!(it, Fate::Intact { .. })).count();
    screen.say(&format!(
        "\nSite a is off after {}. As the hypervisors tell: {live} migrated live, {} did not make it.",
        seconds(lasted),
        fates.len() - live
    ))?;
    if let Some(arrived) = by_then {
        screen.say(&format!(
            "With all hosts on, the battery would have ended after {}, when {} had left.",
            seconds(runtime),
            words::vms(arrived)
        ))?;
    }
    Ok((live == fates.len(), cluster))
}

/// Runs until the battery is empty, or no host is `on`. Returns how long that took, and how many VMs had arrived at
/// the end of the first runtime, if it came to that.
async fn evacuate(
    cluster: &mut Cluster,
    ups: &Ups,
    on: &mut Vec<String>,
    screen: &Screen,
) -> anyhow::Result<(Duration, Option<usize>)> {
    let (hosts, runtime) = (on.len(), ups.battery().runtime());
    ups.battery().discharge(Duration::ZERO, 1.0);
    let terms = Terms { from: vec!["a".into()], to: vec!["b".into()], deadline_ms: None };
    let Started { id, .. } = cluster.ask("b1", &Request::Evacuate(terms)).await?;
    let (began, mut last, mut by_then) = (Instant::now(), Instant::now(), None);
    while !on.is_empty() && !ups.battery().runtime().is_zero() {
        sleep(STEP).await;
        let off = Vec::from_iter(on.extract_if(.., |host| cluster.has_stopped(host)));
        let elapsed = std::mem::replace(&mut last, Instant::now()).elapsed();
        ups.battery().discharge(elapsed, on.len() as f64 / hosts as f64);
        for host in off {
            let (at, left) = (began.elapsed(), ups.battery().runtime());
            screen.say(&format!(
                "{:>7}  {host} is empty and has switched off. The battery now ends after {}.",
                seconds(at),
                seconds(at + left)
            ))?;
        }
        if by_then.is_none() && began.elapsed() >= runtime {
            let report: Report =
                cluster.ask("b1", &Request::Report { id: Some(id.clone()) }).await?;
            by_then = Some(report.arrived.len());
        }
    }
    Ok((began.elapsed(), by_then))
}

fn seconds(time: Duration) -> String {
    format_duration(Duration::from_secs(time.as_secs()))
}
