//! The demo of a battery that is too short: site a loses power at a deadline, and guests may be restarted before that.

use std::{
    path::{Path, PathBuf},
    time::Duration,
};

use lifeboat_embedded::hypervisor::protocol::Definition;
use tokio::{
    process::Command,
    sync::oneshot,
    time::{Instant, timeout},
};

use super::{
    DemoOptions, Screen, announcement, cluster::Cluster, guests, layout, verdict,
    wait_until_the_link_is_issued,
};
use crate::{api::demo::Fate, render::words, units::format_duration};

/// Whether every VM runs at site b afterwards.
pub(super) async fn play(
    options: &DemoOptions,
    battery: Duration,
    guests: &[(String, Definition)],
    directory: &Path,
    viewer: Option<oneshot::Sender<PathBuf>>,
    is_verbose: bool,
) -> anyhow::Result<(bool, Cluster)> {
    let (screen, layout) = (Screen::Plain { told: None }, layout(options, guests, directory)?);
    screen.say(&announcement(options, guests))?;
    let program = layout.program.clone();
    let mut cluster = Cluster::start_with_permits(layout).await?;
    wait_until_the_link_is_issued(&cluster).await?;
    let (before, socket) = (verdict::before(&cluster).await?, cluster.host("a1")?.socket());
    let lifeboat = |arguments: &str| {
        let mut command = Command::new(&program);
        command.args(arguments.split(' ')).arg("--socket").arg(&socket).kill_on_drop(true);
        command
    };
    lifeboat("doctor --measure").output().await?;
    let evacuate = format!(
        "evacuate --from a --to b --deadline {}s --restart if-late --yes{}",
        battery.as_secs(),
        if is_verbose { " --verbose" } else { "" }
    );
    screen.say(&format!(
        "\nThe battery lasts {}. A VM that could not migrate live in that time is restarted instead:\nit \
         shuts down and boots at site b, so that its memory need not be sent.\nOn a1: lifeboat {evacuate}\n",
        format_duration(battery)
    ))?;
    if let Some(viewer) = viewer {
        // The demo runs also if the viewer has gone.
        let _ = viewer.send(cluster.host("b1")?.socket());
    }
    let began = Instant::now();
    timeout(battery, lifeboat(&evacuate).status()).await.ok().transpose()?;
    let took = began.elapsed();
    let sources = Vec::from_iter(options.host_names().into_iter().filter(|(_, site)| site == "a"));
    sources.iter().try_for_each(|(host, _)| cluster.kill_node(host))?;
    let fates = verdict::fates(&cluster, before).await?;
    sources.iter().try_for_each(|(host, _)| cluster.kill_hypervisor(host))?;
    let live = fates.iter().filter(|it| matches!(it, Fate::Intact { .. })).count();
    let restarted = fates.iter().filter(|it| matches!(it, Fate::Rebooted { .. })).count();
    let lost = fates.len() - live - restarted;
    screen.say(&format!("\nSite a is off. As the hypervisors tell: {live} migrated live, {restarted} restarted, {lost} did not make it."))?;
    if restarted > 0 {
        screen.say(&why_restarted(restarted, guests::bound(options, guests), battery, took))?;
    }
    Ok((lost == 0, cluster))
}

/// `live`: how long it takes to send the memory of all VMs.
fn why_restarted(count: usize, live: Duration, battery: Duration, took: Duration) -> String {
    let [live, battery, took] =
        [live, battery, took].map(|it| format_duration(Duration::from_secs(it.as_secs())));
    format!(
        "Migrating every VM live takes at least {live}, and the battery lasted {battery}, so Lifeboat restarted {}.\n\
         It starts a restart a minute before the end, since a real guest may need that long to shut down.\n\
         These guests stop at once, so the evacuation took only {took}.",
        words::vms(count)
    )
}
