//! The demo of unattended failover: a cut link moves nothing, and the loss of site a boots its VMs at site b.
//!
//! The demo gives commands only to set failover up. After that it causes the faults and plays the watchdog hardware.

mod census;
mod commands;
mod events;
mod stage;
mod watchdog;

use std::{
    collections::BTreeSet,
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::{bail, ensure};
use lifeboat_embedded::{hypervisor::protocol::Definition, wan::protocol::Request as AskWan};
use tokio::{sync::oneshot, time::Instant};

use super::{DemoOptions, cluster::Cluster, layout};
use crate::{render::words, units::format_duration};
use census::Census;
use commands::Arbiter;
use stage::Stage;

/// Far below the default, so that the demo takes about a minute.
const LEASE: Duration = Duration::from_secs(9);
/// Long enough for a lease to expire, and for a wrong failover to follow.
const CUT_FOR: Duration = Duration::from_secs(20);
const ARMED_WITHIN: Duration = Duration::from_secs(60);
const RECOVERED_WITHIN: Duration = Duration::from_secs(120);
/// How long the demo looks for a second instance after the last boot.
const WATCHED_FOR: Duration = Duration::from_secs(3);

/// Whether the cut link disturbed no VM, and every VM runs exactly once after the loss of site a.
pub(super) async fn play(
    options: &DemoOptions,
    guests: &[(String, Definition)],
    directory: &Path,
    viewer: Option<oneshot::Sender<PathBuf>>,
    is_verbose: bool,
) -> anyhow::Result<(bool, Cluster, Arbiter)> {
    let vms: Vec<&str> = guests.iter().map(|(_, guest)| guest.name.as_str()).collect();
    let announcement = announcement(options, vms.len());
    let mut stage =
        Stage::start(layout(options, guests, directory)?, LEASE, &announcement, is_verbose).await?;
    if let Some(viewer) = viewer {
        // The demo runs also if the viewer has gone.
        let _ = viewer.send(stage.cluster().host("b1")?.socket());
    }
    let arbiter = Arbiter::start(stage.cluster(), "b1", &directory.join("arbiter")).await?;
    stage.tell("the arbiter has joined: lifeboat arbiter join, lifeboat arbiter run")?;
    opt_in(&mut stage, &vms).await?;
    let disturbed = cut_link(&mut stage, &vms).await?;
    let doubled = lose_site(&mut stage, &vms).await?;
    let is_good = judge(&stage, &vms, &disturbed, &doubled).await?;
    Ok((is_good, stage.into_cluster(), arbiter))
}

fn announcement(options: &DemoOptions, vms: usize) -> String {
    format!(
        "Two sites, a and b, of {} {} each, and an arbiter, as processes on this machine.\nSite a \
         runs {}. A lease lasts {}, and each host has a simulated watchdog.\nStarting {} hosts ...\n",
        options.hosts,
        if options.hosts == 1 { "host" } else { "hosts" },
        words::vms(vms),
        format_duration(LEASE),
        options.hosts * 2,
    )
}

async fn opt_in(stage: &mut Stage, vms: &[&str]) -> anyhow::Result<()> {
    let enable = format!("failover enable {} --max-data-loss 1m --yes", vms.join(" "));
    let deadline = Instant::now() + ARMED_WITHIN;
    // It is refused until the hosts have heard of the arbiter and the VMs.
    while let Err(error) = commands::on_host(stage.cluster(), "a1", &enable).await {
        ensure!(Instant::now() < deadline, error);
        stage.pause().await?;
    }
    stage.tell(&format!("on a1: lifeboat {enable}"))?;
    await_armed(stage, vms).await?;
    stage.tell("failover is armed. On b1: lifeboat failover")?;
    stage.say(&format!("\n{}", commands::on_host(stage.cluster(), "b1", "failover").await?))
}

async fn await_armed(stage: &mut Stage, vms: &[&str]) -> anyhow::Result<()> {
    let deadline = Instant::now() + ARMED_WITHIN;
    loop {
        let states = commands::states(stage.cluster(), "b1").await?;
        let unarmed = vms.iter().find_map(|vm| match states.iter().find(|it| it.name == *vm) {
            Some(it) if it.state == "armed" => None,
            Some(it) => Some(format!("{vm} is {}", it.describe())),
            None => Some(format!("b1 does not list {vm}")),
        });
        let Some(unarmed) = unarmed else { return Ok(()) };
        if Instant::now() > deadline {
            bail!("failover is not armed after {}: {unarmed}", format_duration(ARMED_WITHIN));
        }
        stage.pause().await?;
    }
}

/// Returns the VMs that stopped, paused, rebooted or started elsewhere.
async fn cut_link<'a>(stage: &mut Stage, vms: &[&'a str]) -> anyhow::Result<BTreeSet<&'a str>> {
    let before = Census::take(stage.cluster()).await?;
    let changed = |now: Census| {
        let is_changed =
            |vm: &&str| now.only_host(vm).is_none() || now.instances(vm) != before.instances(vm);
        Vec::from_iter(vms.iter().copied().filter(is_changed))
    };
    let cut = AskWan::Cut { from: None, to: None, one_way: false };
    stage.cluster().ask_wan::<()>(&cut).await?;
    stage.tell(&format!(
        "*** the link between the sites is cut for {}; both still reach the arbiter ***",
        format_duration(CUT_FOR)
    ))?;
    let (end, mut disturbed) = (Instant::now() + CUT_FOR, BTreeSet::new());
    while Instant::now() < end {
        stage.pause().await?;
        disturbed.extend(changed(Census::take(stage.cluster()).await?));
    }
    let heal = AskWan::Heal { from: None, to: None, one_way: false };
    stage.cluster().ask_wan::<()>(&heal).await?;
    stage.tell("*** the link is back ***")?;
    stage.cluster().wait_until_all_hear_all().await?;
    await_armed(stage, vms).await?;
    disturbed.extend(changed(Census::take(stage.cluster()).await?));
    if disturbed.is_empty() {
        stage.tell("no VM has stopped or moved, and failover is still armed\n")?;
    }
    Ok(disturbed)
}

/// Returns the VMs that had several instances at some time.
async fn lose_site<'a>(stage: &mut Stage, vms: &[&'a str]) -> anyhow::Result<BTreeSet<&'a str>> {
    stage.power_off("a")?;
    stage.tell("*** site a loses power; no command is given from here on ***")?;
    let lost_at = Instant::now();
    let mut end = lost_at + RECOVERED_WITHIN;
    let (mut booted, mut doubled) = (BTreeSet::new(), BTreeSet::new());
    while Instant::now() < end {
        stage.pause().await?;
        let census = Census::take(stage.cluster()).await?;
        doubled.extend(vms.iter().filter(|vm| census.instances(vm).len() > 1));
        for vm in vms {
            let Some(host) = census.only_host(vm).filter(|_| booted.insert(vm)) else { continue };
            let after = lost_at.elapsed().as_secs_f64();
            stage.tell(&format!("{vm} runs on {host}, {after:.1} s after the power cut"))?;
            if booted.len() == vms.len() {
                end = Instant::now() + WATCHED_FOR;
            }
        }
    }
    Ok(doubled)
}

async fn judge(
    stage: &Stage,
    vms: &[&str],
    disturbed: &BTreeSet<&str>,
    doubled: &BTreeSet<&str>,
) -> anyhow::Result<bool> {
    let census = Census::take(stage.cluster()).await?;
    let mut faults = Vec::new();
    for vm in vms {
        if disturbed.contains(vm) {
            faults.push(format!("{vm} stopped or moved while the link was cut"));
        }
        if doubled.contains(vm) || census.instances(vm).len() > 1 {
            faults.push(format!("{vm} ran on several hosts at once"));
        } else if census.only_host(vm).is_none() {
            faults.push(format!("{vm} does not run"));
        }
    }
    let verdict = match faults.is_empty() {
        true => "the cut link disturbed no VM, and every VM runs exactly once, at site b".into(),
        false => faults.join("; "),
    };
    stage.say(&format!("\nAs the hypervisors tell: {verdict}."))?;
    Ok(faults.is_empty())
}
