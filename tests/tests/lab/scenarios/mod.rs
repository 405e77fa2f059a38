//! What happens while the guests leave.
//!
//! No scenario may depend on which guest leaves first. A link's coordinator orders the guests of the hosts that have
//! reported, so a guest of any priority can start before the report of another host arrives.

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

use anyhow::{Context, ensure};
use serde_json::{Value, json};

use crate::{
    GUESTS, PATIENCE, RATE, cluster::Cluster, guests, shares::Meter, verdict, wait::until,
};

pub(crate) type Scenario = fn(&mut Cluster) -> anyhow::Result<()>;

/// In the order in which they run. The first [`WITH_ALL_GUESTS`] need many switchovers, or a queue on both hosts.
pub(crate) const ALL: &[(&str, Scenario)] = &[
    ("undisturbed", undisturbed::undisturbed),
    ("initiator-killed", deaths::initiator_killed),
    ("cut-while-paused", windows::cut_while_paused),
    ("cut-at-the-handover", windows::cut_at_the_handover),
    ("libvirtd-killed-at-the-handover", windows::libvirtd_killed_at_the_handover),
    ("destination-libvirtd-killed", deaths::destination_libvirtd_killed),
    ("source-libvirtd-killed", deaths::source_libvirtd_killed),
    ("source-daemon-restarted", deaths::source_daemon_restarted),
    ("link-cut", cuts::link_cut),
    ("source-carrier-killed", deaths::source_carrier_killed),
    ("destination-carrier-killed", deaths::destination_carrier_killed),
    ("aborted-and-started-again", aborted::aborted_and_started_again),
    ("outrun", outrun::outrun),
    ("journals-lost-in-post-copy", journals::lost_in_post_copy),
    ("disk-copied", settings::disk_copied),
    ("paused-and-shut-off", at_rest::paused_and_shut_off),
];

/// A guest then needs over half a minute, so it cannot arrive before the fault that is meant for it.
const SLOW_RATE: &str = "8mbit";
const WITH_ALL_GUESTS: usize = 5;
/// Enough for one guest that a fault hits, one beside it and one that waits.
const FEW_GUESTS: usize = 3;

/// Those that run again with disks that are copied.
pub(crate) const COPIED: &[(&str, Scenario)] = &[
    ("copied-link-cut", cuts::link_cut),
    ("copied-source-libvirtd-killed", deaths::source_libvirtd_killed),
    ("copied-cut-at-the-handover", windows::cut_at_the_handover),
    ("copied-libvirtd-killed-at-the-handover", windows::libvirtd_killed_at_the_handover),
    ("copied-destination-carrier-killed", deaths::destination_carrier_killed),
    ("copied-aborted-and-started-again", aborted::aborted_and_started_again),
];

/// Ends the guests that this scenario and the later ones do not need. Emulating them takes most of the lab's time.
pub(crate) fn end_spare_guests(cluster: &mut Cluster, scenario: &str) -> anyhow::Result<()> {
    if ALL[WITH_ALL_GUESTS..].iter().any(|(name, _)| *name == scenario) {
        let present = verdict::everywhere(cluster)?;
        for name in GUESTS[FEW_GUESTS..].iter().filter(|name| present.contains_key(**name)) {
            end_one(cluster, name)?;
        }
    }
    Ok(())
}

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

/// Waits until every daemon hears all others, and lists the guests as the hypervisors have them now.
fn all_current(cluster: &Cluster) -> anyhow::Result<()> {
    cluster.all_heard()?;
    until("every daemon lists the guests as libvirt does", PATIENCE, || {
        let mut actual = Vec::new();
        for (guest, copies) in verdict::everywhere(cluster)? {
            for (host, state) in copies {
                actual.push(json!([guest, host, state.replace(' ', "_")]));
            }
        }
        for host in cluster.lab.hosts() {
            let vms = cluster.ask(host, &json!({"op": "vms"}))?;
            let row = |vm: &Value| json!([vm["name"], vm["host"], vm["run_state"]]);
            let listed: Vec<Value> = vms.as_array().context("VMs")?.iter().map(row).collect();
            let same = listed.len() == actual.len() && actual.iter().all(|it| listed.contains(it));
            ensure!(same, "{host} lists {}, not {}", json!(listed), json!(actual));
        }
        Ok(Some(()))
    })
}

/// Evacuates the guests' site while `disturb` does its worst, asks everything, and leaves the lab
/// as it was but for the guests, which are at the other site.
fn evacuate(
    cluster: &mut Cluster,
    within: Duration,
    lossless: bool,
    disturb: impl FnOnce(&Cluster, &str) -> anyhow::Result<()>,
) -> anyhow::Result<Value> {
    all_current(cluster)?;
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

/// The same, where `disturb` gets a guest that is on its way, its source and its destination.
fn evacuate_disturbing_one(
    cluster: &mut Cluster,
    within: Duration,
    lossless: bool,
    disturb: impl FnOnce(&Cluster, String, String, String) -> anyhow::Result<()>,
) -> anyhow::Result<Value> {
    set_rate(cluster, SLOW_RATE)?;
    evacuate(cluster, within, lossless, |cluster, _| {
        let (guest, source, destination) = cluster.on_its_way(None, 9)?;
        disturb(cluster, guest, source, destination)?;
        set_rate(cluster, RATE)
    })
}

fn set_rate(cluster: &Cluster, rate: &str) -> anyhow::Result<()> {
    cluster.lab.run(&["wan", "set", "--rate", rate]).map(drop)
}
