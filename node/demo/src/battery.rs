//! The demo of a battery that is too short: site a loses power at a deadline, and guests may be restarted before that.

use std::{
    path::{Path, PathBuf},
    time::Duration,
};

use lifeboat_embedded::hypervisor::protocol::Definition;
use tokio::{process::Command, sync::oneshot, time::timeout};

use super::{
    DemoOptions, Screen, announcement, cluster::Cluster, layout, verdict,
    wait_until_the_link_is_issued,
};
use crate::{api::demo::Fate, units::format_duration};

/// Whether every VM runs at site b afterwards.
pub(super) async fn play(
    options: &DemoOptions,
    battery: Duration,
    guests: &[(String, Definition)],
    directory: &Path,
    viewer: Option<oneshot::Sender<PathBuf>>,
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
        "evacuate --from a --to b --deadline {}s --restart if-late --yes",
        battery.as_secs()
    );
    screen.say(&format!(
        "\nThe battery lasts {}. On a1: lifeboat {evacuate}\n",
        format_duration(battery)
    ))?;
    if let Some(viewer) = viewer {
        // The demo runs also if the viewer has gone.
        let _ = viewer.send(cluster.host("b1")?.socket());
    }
    timeout(battery, lifeboat(&evacuate).status()).await.ok().transpose()?;
    let sources = Vec::from_iter(options.host_names().into_iter().filter(|(_, site)| site == "a"));
    sources.iter().try_for_each(|(host, _)| cluster.kill_node(host))?;
    let fates = verdict::fates(&cluster, before).await?;
    sources.iter().try_for_each(|(host, _)| cluster.kill_hypervisor(host))?;
    let live = fates.iter().filter(|it| matches!(it, Fate::Intact { .. })).count();
    let restarted = fates.iter().filter(|it| matches!(it, Fate::Rebooted { .. })).count();
    let lost = fates.len() - live - restarted;
    screen.say(&format!("\nSite a is off. As the hypervisors tell: {live} migrated live, {restarted} restarted, {lost} did not make it."))?;
    Ok((lost == 0, cluster))
}
