//! Processes die in the middle, and are started again as systemd would.

use std::{
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context, ensure};

use crate::{PATIENCE, cluster::Cluster, verdict, wait::until};

const WITHIN: Duration = Duration::from_secs(150);
/// systemd's pause before it starts a service again, with `RestartSec=` of the packages' units.
const RESTART: Duration = Duration::from_secs(1);

/// The daemon at which the evacuation was started is killed after the first arrival. It stays so until all
/// guests of the other host have left.
pub(super) fn initiator_killed(cluster: &mut Cluster) -> anyhow::Result<()> {
    // A site's first host initiates. The other must have guests left after the first arrival, whichever that is.
    let sources = cluster.lab.hosts_of(&cluster.home);
    if cluster.active_at(&sources[0])?.len() > cluster.active_at(&sources[1])?.len() {
        let home = cluster.lab.sites.iter_mut().find(|(site, _)| *site == cluster.home);
        home.context("the guests' site")?.1.reverse();
    }
    let others = cluster.active_at(&cluster.lab.hosts_of(&cluster.home)[1])?.len();
    super::evacuate(cluster, WITHIN, true, |cluster, id| {
        let sources = cluster.lab.hosts_of(&cluster.home);
        let (initiator, other) = (&sources[0], &sources[1]);
        let witness = cluster.lab.hosts_of(&cluster.away())[1].clone();
        let arrived = |from: &str| -> anyhow::Result<usize> {
            let report = cluster.report(&witness, id)?;
            let all = report["arrived"].as_array().into_iter().flatten();
            Ok(all.filter(|one| one["from"] == *from).count())
        };
        let any = || Ok((arrived(initiator)? + arrived(other)? > 0).then_some(()));
        until("the first guest arrives", PATIENCE, any)?;
        cluster.kill_daemon(initiator)?;
        let killed = Instant::now();
        let then = arrived(other)?;
        ensure!(then < others, "{other} was empty before {initiator}'s daemon was killed");
        until(&format!("all guests of {other} have arrived"), PATIENCE, || {
            Ok((arrived(other)? == others).then_some(()))
        })?;
        println!(
            "   {initiator}'s daemon was killed when {then} of {other}'s {others} guests had arrived; all have \
             {:.0} s later, when it is started again",
            killed.elapsed().as_secs_f64()
        );
        cluster.start_daemon(initiator)
    })
    .map(drop)
}

/// The libvirtd of a destination is killed while a guest is half way to it.
pub(super) fn destination_libvirtd_killed(cluster: &mut Cluster) -> anyhow::Result<()> {
    super::evacuate_disturbing_one(cluster, WITHIN, true, |cluster, guest, _, destination| {
        restart_libvirtd(cluster, &destination)?;
        println!("   {destination}'s libvirtd was killed while {guest} was half way");
        Ok(())
    })
    .map(drop)
}

/// The libvirtd of a source is killed while a guest is half way from it.
pub(super) fn source_libvirtd_killed(cluster: &mut Cluster) -> anyhow::Result<()> {
    super::evacuate_disturbing_one(cluster, WITHIN, true, |cluster, guest, source, _| {
        restart_libvirtd(cluster, &source)?;
        println!("   {source}'s libvirtd was killed while {guest} was half way");
        Ok(())
    })
    .map(drop)
}

/// The daemon of a source is killed while a guest is half way from it, and started again: it finds QEMU's
/// migration under way, and goes on with it.
pub(super) fn source_daemon_restarted(cluster: &mut Cluster) -> anyhow::Result<()> {
    const GUEST: &str = "large";
    let source = cluster.lab.hosts_of(&cluster.home)[0].clone();
    // It takes longer than a daemon that is started again. Its priority leaves other guests for that daemon.
    let options = ["--memory", "448", "--fill", "320", "--priority", "90"];
    super::boot_one_more(cluster, &source, GUEST, &options)?;
    let report = super::evacuate(cluster, WITHIN, true, |cluster, _| {
        let (guest, _, _) = cluster.on_its_way(Some(GUEST), 8)?;
        cluster.kill_daemon(&source)?;
        thread::sleep(RESTART);
        cluster.start_daemon(&source)?;
        println!("   {source}'s daemon was killed while {guest} was half way, and started again");
        Ok(())
    })?;
    let attempts = verdict::attempts(&report);
    ensure!(attempts.get(GUEST) == Some(&1), "it was not the same migration: {attempts:?}");
    super::end_one(cluster, GUEST)
}

fn restart_libvirtd(cluster: &Cluster, host: &str) -> anyhow::Result<()> {
    cluster.lab.run(&["libvirtd", host, "kill"])?;
    thread::sleep(RESTART);
    cluster.lab.run(&["libvirtd", host, "start"]).map(drop)
}

/// The carrier of a source is killed while it carries a guest; its daemon starts the next one.
pub(super) fn source_carrier_killed(cluster: &mut Cluster) -> anyhow::Result<()> {
    carrier_killed(cluster, |source, _| source)
}

/// The same at a destination.
pub(super) fn destination_carrier_killed(cluster: &mut Cluster) -> anyhow::Result<()> {
    carrier_killed(cluster, |_, destination| destination)
}

fn carrier_killed(
    cluster: &mut Cluster,
    whose: fn(String, String) -> String,
) -> anyhow::Result<()> {
    let report = super::evacuate_disturbing_one(
        cluster,
        WITHIN,
        false,
        |cluster, guest, source, destination| {
            let host = whose(source, destination);
            cluster.kill_carrier(&host)?;
            println!("   {host}'s carrier was killed while {guest} was half way");
            Ok(())
        },
    )?;
    let again = report["arrived"]
        .as_array()
        .into_iter()
        .flatten()
        .any(|one| one["attempts"].as_u64().is_some_and(|attempts| attempts > 1));
    ensure!(again, "no guest needed a second attempt: the carrier was killed too late");
    Ok(())
}
