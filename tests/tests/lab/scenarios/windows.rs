//! Faults inside the switchover, where libvirt by itself leaves a guest frozen, or running twice.
//!
//! Each evacuation is disturbed at its first switchovers, at another moment each time; a guest that
//! had to stay is moved again.

use std::{
    collections::BTreeMap,
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context, ensure};

use crate::{
    PATIENCE,
    cluster::Cluster,
    triggers::{COMPLETE, Event, Events, Hangman, LOCKED_OUT, PAUSED, RAN_ON, Scissors, Tripwires},
    wait::until,
};

const WITHIN: Duration = Duration::from_secs(240);
/// Longer than the carriers' patience with a silent peer while the guest is paused.
const OUTAGE: Duration = Duration::from_secs(3);
/// The carriers give up after 1.5 s; the rest is libvirt's and this busy machine's.
const THAW_WITHIN: Duration = Duration::from_secs(4);
const RESTART: Duration = Duration::from_secs(1);
/// The state of a source after [`LOCKED_OUT`].
const RESUME_FAILED: &str = "paused (api error)";

/// The link is cut when a guest is paused: it runs on at the source within seconds, or is complete at the destination
/// already.
pub(super) fn cut_while_paused(cluster: &mut Cluster) -> anyhow::Result<()> {
    cut_with_data_in_flight(cluster)?;
    // These may come before or after the last byte.
    super::evacuate(cluster, WITHIN, false, |cluster, _| {
        let events = Events::of(cluster, &cluster.lab.hosts_of(&cluster.home))?;
        let mut scissors = Scissors::new(&cluster.lab)?;
        for offset_ms in [0, 30, 150] {
            let paused = next(&events, PAUSED)?;
            thread::sleep(Duration::from_millis(offset_ms));
            cut_after(&paused, &events, &mut scissors)?;
        }
        Ok(())
    })
    .map(drop)
}

fn cut_with_data_in_flight(cluster: &mut Cluster) -> anyhow::Result<()> {
    const GUEST: &str = "patient";
    let sources = cluster.lab.hosts_of(&cluster.home);
    // All of its memory fits into the pause that it allows, so it is paused with over ten seconds of data left.
    let pause = ["--max-downtime-ms", "120000", "--max-downtime-escalated-ms", "120000"];
    let options = [&["--memory", "448", "--fill", "320"][..], &pause].concat();
    super::boot_one_more(cluster, &sources[0], GUEST, &options)?;
    let events = Events::of(cluster, &sources)?;
    super::evacuate(cluster, WITHIN, false, |cluster, _| {
        let mut scissors = Scissors::new(&cluster.lab)?;
        let paused =
            events.next(PAUSED, WITHIN, |it| it.guest == GUEST && it.what.starts_with(PAUSED))?;
        let end = cut_after(&paused, &events, &mut scissors)?;
        ensure!(end.what.starts_with(RAN_ON), "{GUEST} did not run on: {}", end.what);
        Ok(())
    })?;
    super::end_one(cluster, GUEST)
}

/// Cuts the link for an [`OUTAGE`]. Returns the event that has ended the guest's pause.
fn cut_after(paused: &Event, events: &Events, scissors: &mut Scissors) -> anyhow::Result<Event> {
    scissors.cut()?;
    let cut = Instant::now();
    let end = events.next("the guest runs on", OUTAGE + THAW_WITHIN, |event| {
        event.guest == paused.guest
            && (event.what.starts_with(RAN_ON)
                || event.what.starts_with(LOCKED_OUT)
                || event.what.starts_with("Stopped Migrated"))
    })?;
    let after = end.at.saturating_duration_since(cut);
    println!(
        "   {} cut {} ms after its pause: {} at {} {} ms later",
        paused.guest,
        cut.duration_since(paused.at).as_millis(),
        end.what,
        end.host,
        after.as_millis()
    );
    ensure!(after < THAW_WITHIN, "{} stood still for too long", paused.guest);
    thread::sleep(OUTAGE.saturating_sub(cut.elapsed()));
    scissors.heal()?;
    Ok(end)
}

/// The link is cut when the copy is complete and before its source knows: libvirt by itself then
/// leaves the guest running on both hosts, or paused on both if its image is shared and locked.
pub(super) fn cut_at_the_handover(cluster: &mut Cluster) -> anyhow::Result<()> {
    let tripwires = Tripwires::arm(&cluster.lab, cluster.lab.hosts_of(&cluster.away()))?;
    super::evacuate(cluster, WITHIN, false, |cluster, _| {
        let events = Events::of(cluster, &cluster.lab.hosts_of(&cluster.away()))?;
        let mut scissors = Scissors::new(&cluster.lab)?;
        let (_, guest) = tripwires.tripped(WITHIN)?;
        scissors.cut()?;
        drop(tripwires);
        let seen = until("both hosts have the guest", PATIENCE, || {
            let seen = copies(cluster, &guest);
            ensure!(is_kept_by_source(&seen) && seen.contains("paused (user)"), "{seen}");
            Ok(Some(seen))
        })?;
        println!("   {guest} cut at its handover: {seen}");
        scissors.heal()?;
        // These may come before or after the source's word.
        for offset_ms in [0, 20] {
            let complete = next(&events, COMPLETE)?;
            thread::sleep(Duration::from_millis(offset_ms));
            scissors.cut()?;
            thread::sleep(OUTAGE);
            let seen = copies(cluster, &complete.guest);
            println!("   {} cut {offset_ms} ms after it was complete: {seen}", complete.guest);
            scissors.heal()?;
        }
        Ok(())
    })
    .map(drop)
}

/// A libvirtd is killed at moments of the handover. If it is the destination's, libvirt by itself
/// then leaves the guest running on both hosts without any fault of the network; if it is the
/// source's, the source's copy is left paused although the destination's is the true one.
pub(super) fn libvirtd_killed_at_the_handover(cluster: &mut Cluster) -> anyhow::Result<()> {
    let moments = [
        (End::Destination, PAUSED, 0),
        (End::Source, PAUSED, 60),
        (End::Source, COMPLETE, 0),
        (End::Destination, COMPLETE, 0),
        (End::Source, COMPLETE, 15),
    ];
    let tripwires = Tripwires::arm(&cluster.lab, cluster.lab.hosts_of(&cluster.away()))?;
    super::evacuate(cluster, WITHIN, false, |cluster, _| {
        let (host, guest) = tripwires.tripped(WITHIN)?;
        cluster.lab.run(&["libvirtd", &host, "kill"])?;
        drop(tripwires);
        until("the source keeps the guest", PATIENCE, || {
            let seen = copies(cluster, &guest);
            ensure!(is_kept_by_source(&seen), "{seen}");
            Ok(Some(()))
        })?;
        cluster.lab.run(&["libvirtd", &host, "start"])?;
        println!(
            "   {guest}: libvirtd of {host} killed at its handover: {}",
            copies(cluster, &guest)
        );
        let all: Vec<String> = cluster.lab.hosts().map(str::to_owned).collect();
        for (end, trigger, offset_ms) in moments {
            kill_libvirtd(cluster, &all, end, trigger, offset_ms)?;
        }
        Ok(())
    })
    .map(drop)
}

/// Whether these [`copies`] show that the source's libvirt has given a migration up after its pause.
fn is_kept_by_source(copies: &str) -> bool {
    copies.contains("running (migration canceled)") || copies.contains(RESUME_FAILED)
}

/// Kills the libvirtd at one end of the next move that comes to this point, and starts it again.
fn kill_libvirtd(
    cluster: &Cluster,
    all: &[String],
    end: End,
    trigger: &str,
    offset_ms: u64,
) -> anyhow::Result<()> {
    // Those of the last round ended with the libvirtd that was killed.
    let events = Events::of(cluster, all)?;
    let mut hangmen = BTreeMap::new();
    for host in all {
        hangmen.insert(host.clone(), Hangman::of_libvirtd(&cluster.lab, host)?);
    }
    let seen = next(&events, trigger)?;
    let host = host_at(end, cluster, &seen)?;
    thread::sleep(Duration::from_millis(offset_ms));
    hangmen.remove(&host).context("a host of the lab")?.kill()?;
    thread::sleep(RESTART);
    let before = copies(cluster, &seen.guest);
    cluster.lab.run(&["libvirtd", &host, "start"])?;
    println!(
        "   {}: libvirtd of {host}, its {end:?}, killed {offset_ms} ms after {trigger:?}: {before}; with \
         libvirtd again: {}",
        seen.guest,
        copies(cluster, &seen.guest)
    );
    Ok(())
}

/// One end of a guest's move.
#[derive(Debug, Clone, Copy)]
enum End {
    Source,
    Destination,
}

fn next(events: &Events, what: &str) -> anyhow::Result<Event> {
    // What happened before is not waited for.
    while events.stream.try_recv().is_ok() {}
    events.next(what, PATIENCE, |event| event.what.starts_with(what))
}

/// The host at one end of the move that an event is of.
fn host_at(end: End, cluster: &Cluster, event: &Event) -> anyhow::Result<String> {
    let site = match end {
        End::Source => cluster.home.clone(),
        End::Destination => cluster.away(),
    };
    if cluster.lab.site_of(&event.host) == site {
        return Ok(event.host.clone());
    }
    let pid_file = format!("run/libvirt/qemu/{}.pid", event.guest);
    let hosts = cluster.lab.hosts_of(&site);
    let found = hosts.into_iter().find(|host| cluster.lab.path(host, &pid_file).exists());
    found.with_context(|| format!("{} is at no {end:?}", event.guest))
}

/// What every host has of a guest, in libvirt's words.
fn copies(cluster: &Cluster, guest: &str) -> String {
    let of = |host: &str| {
        let state = cluster.virsh(host, &["domstate", "--reason", guest]).ok()?;
        Some(format!("{} at {host}", state.trim()))
    };
    let all: Vec<String> = cluster.lab.hosts().filter_map(of).collect();
    all.join(", ")
}
