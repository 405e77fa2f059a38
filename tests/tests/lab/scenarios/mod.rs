//! What happens while the guests leave.

mod aborted;
mod at_rest;
mod cuts;
mod deaths;
mod journals;
mod outrun;
mod settings;
mod stored;
mod undisturbed;
mod windows;

use std::time::Duration;

use anyhow::Context;
use serde_json::{Value, json};

use crate::{PATIENCE, cluster::Cluster, guests, shares::Meter, verdict, wait::until};

pub(crate) type Scenario = fn(&mut Cluster) -> anyhow::Result<()>;

/// In the order in which they run.
pub(crate) const ALL: &[(&str, Scenario)] = &[
    ("undisturbed", undisturbed::undisturbed),
    ("initiator-killed", deaths::initiator_killed),
    ("destination-libvirtd-killed", deaths::destination_libvirtd_killed),
    ("source-libvirtd-killed", deaths::source_libvirtd_killed),
    ("source-daemon-restarted", deaths::source_daemon_restarted),
    ("link-cut", cuts::link_cut),
    ("cut-while-paused", windows::cut_while_paused),
    ("cut-at-the-handover", windows::cut_at_the_handover),
    ("libvirtd-killed-at-the-handover", windows::libvirtd_killed_at_the_handover),
    ("source-carrier-killed", deaths::source_carrier_killed),
    ("destination-carrier-killed", deaths::destination_carrier_killed),
    ("aborted-and-started-again", aborted::aborted_and_started_again),
    ("outrun", outrun::outrun),
    ("journals-lost-in-post-copy", journals::lost_in_post_copy),
    ("without-a-carrier", settings::without_a_carrier),
    ("disk-copied", settings::disk_copied),
    ("paused-and-shut-off", at_rest::paused_and_shut_off),
];

/// Those that run again with disks that are copied.
pub(crate) const COPIED: &[(&str, Scenario)] = &[
    ("copied-link-cut", cuts::link_cut),
    ("copied-source-libvirtd-killed", deaths::source_libvirtd_killed),
    ("copied-cut-at-the-handover", windows::cut_at_the_handover),
    ("copied-libvirtd-killed-at-the-handover", windows::libvirtd_killed_at_the_handover),
    ("copied-destination-carrier-killed", deaths::destination_carrier_killed),
    ("copied-aborted-and-started-again", aborted::aborted_and_started_again),
];

/// Boots a guest at a host for one scenario, which ends it.
fn boot_one_more(
    cluster: &mut Cluster,
    host: &str,
    name: &str,
    options: &[&str],
) -> anyhow::Result<()> {
    let boot = ["vm", "boot", host, name, "--beat", "50", "--pass", "3000"];
    cluster.lab.run(&[&boot[..], guests::SHARED_DISK, options].concat())?;
    cluster.guests += 1;
    for other in cluster.lab.hosts() {
        until(&format!("{other} lists {name}"), PATIENCE, || {
            let vms = cluster.ask(other, &json!({"op": "vms"}))?;
            let listed = vms.as_array().into_iter().flatten().any(|vm| vm["name"] == name);
            Ok(listed.then_some(()))
        })?;
    }
    Ok(())
}

/// Ends such a guest, which runs where the guests are now.
fn end_one(cluster: &mut Cluster, name: &str) -> anyhow::Result<()> {
    let copies = verdict::everywhere(cluster)?.remove(name).unwrap_or_default();
    let [(host, _)] = copies.as_slice() else { anyhow::bail!("{name} is here: {copies:?}") };
    cluster.virsh(host, &["destroy", name])?;
    cluster.virsh(host, &["undefine", name])?;
    cluster.guests -= 1;
    Ok(())
}

/// Evacuates the guests' site while `disturb` does its worst, asks everything, and leaves the lab
/// as it was but for the guests, which are at the other site.
fn evacuate(
    cluster: &mut Cluster,
    within: Duration,
    lossless: bool,
    disturb: impl FnOnce(&Cluster, &str) -> anyhow::Result<()>,
) -> anyhow::Result<Value> {
    cluster.all_heard()?;
    let meter = Meter::start(cluster)?;
    let id = cluster.evacuate()?;
    disturb(cluster, &id).context("while it was disturbed")?;
    let witness = cluster.lab.hosts_of(&cluster.away())[1].clone();
    let report = cluster.done(&witness, &id, within)?;
    let counted = meter.stop(cluster)?;
    verdict::measures(&report);
    verdict::all_arrived(cluster)?;
    counted.judge(lossless)?;
    cluster.close(&id)?;
    Ok(report)
}
