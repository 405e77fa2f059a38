//! The guests: booting them, and what they say of themselves.

use std::{thread, time::Duration};

use anyhow::{Context, ensure};
use serde::{Deserialize, Serialize};

use crate::{PATIENCE, cluster::Cluster, wait::until};

/// What a guest printed, on all hosts: see `lab check`.
#[derive(Debug, Clone, Deserialize)]
pub(crate) struct Story {
    pub(crate) boots: u32,
    pub(crate) last: String,
    pub(crate) passes: u64,
    pub(crate) disk_writes: u64,
    pub(crate) corrupt: u64,
    pub(crate) panics: u64,
    pub(crate) both: u64,
}

/// Of every guest, in its policy: how long it may be paused.
pub(crate) const MAX_DOWNTIME_MS: &str = "300";

/// A disk that the guest writes and verifies. All hosts see the image, and QEMU locks it.
pub(crate) const SHARED_DISK: &[&str] = &["--disk", "2", "--verify", "shared"];
/// The same with an image that only the guest's host has.
pub(crate) const LOCAL_DISK: &[&str] = &["--disk", "8", "--verify", "local"];

/// A guest that rewrites memory and checks all of it every three seconds.
#[derive(Debug, Clone, Copy, Serialize)]
pub(crate) struct Guest {
    pub(crate) name: &'static str,
    pub(crate) memory_mib: u64,
    pub(crate) dirty_mb_per_sec: u64,
}

/// Boots guests, spread over the hosts of the first site, with further options of `lab vm boot`.
pub(crate) fn boot(cluster: &Cluster, guests: &[Guest], options: &[&str]) -> anyhow::Result<()> {
    let hosts = cluster.lab.hosts_of(&cluster.home);
    thread::scope(|scope| {
        let boots: Vec<_> = guests
            .iter()
            .zip(hosts.iter().cycle())
            .map(|(guest, host)| {
                let memory = guest.memory_mib.to_string();
                let dirty = format!("{}MB/s", guest.dirty_mb_per_sec);
                scope.spawn(move || {
                    let mut words = vec!["vm", "boot", host.as_str(), guest.name];
                    words.extend(["--memory", &memory, "--dirty", &dirty]);
                    words.extend(["--max-downtime-ms", MAX_DOWNTIME_MS]);
                    words.extend(["--beat", "50", "--pass", "3000"]);
                    words.extend(options);
                    cluster.lab.run(&words)
                })
            })
            .collect();
        boots.into_iter().try_for_each(|boot| {
            boot.join().map_err(|_| anyhow::anyhow!("booting panicked"))?.map(drop)
        })
    })
}

pub(crate) fn story(cluster: &Cluster, name: &str) -> anyhow::Result<Story> {
    let printed = cluster.lab.run(&["check", name])?;
    serde_json::from_str(&printed).with_context(|| printed)
}

/// The guest's first reports of corruption, which name the page or block. Its console is deleted with the lab.
fn first_faults(cluster: &Cluster, name: &str) -> String {
    let console = cluster.lab.run(&["console", name]).unwrap_or_default();
    let faults = console.lines().filter(|line| line.contains("CORRUPT"));
    faults.take(10).collect::<Vec<_>>().join("\n")
}

/// Every guest never ran twice, never rebooted, lost nothing, and goes on checking its memory and
/// disk on the host that it is expected on.
pub(crate) fn are_well(cluster: &Cluster, runs_on: &[(String, String)]) -> anyhow::Result<()> {
    let before: Vec<Story> =
        runs_on.iter().map(|(name, _)| story(cluster, name)).collect::<anyhow::Result<_>>()?;
    for ((name, host), before) in runs_on.iter().zip(before) {
        // The second pass from now on began, and ended, after the arrival.
        let within = PATIENCE + Duration::from_secs(6);
        let now = until(&format!("{name} checks all its memory on {host}"), within, || {
            let now = story(cluster, name)?;
            Ok((now.passes >= before.passes + 2 || now.corrupt > 0).then_some(now))
        })?;
        ensure!(
            now.boots == 1 && now.corrupt == 0 && now.panics == 0 && now.both == 0,
            "{name}: {now:?}\n{}",
            first_faults(cluster, name)
        );
        ensure!(
            before.disk_writes == 0 || now.disk_writes > before.disk_writes,
            "{name} no longer writes to its disk"
        );
        ensure!(now.last == *host, "{name} runs on {host} and speaks on {}", now.last);
    }
    Ok(())
}
