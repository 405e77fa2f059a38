//! Guests that rewrite their memory faster than the link carries it: what is done for each is what its policy allows.

use std::{thread, time::Duration};

use anyhow::{Context, ensure};

use crate::{cluster::Cluster, wait::until};

const WITHIN: Duration = Duration::from_secs(240);
/// Name, what its policy allows, at which host it is, and what is said of it then.
const GUESTS: [(&str, &str, usize, &str); 3] = [
    ("slowed", "--auto-converge", 0, "throttle"),
    ("ahead", "--post-copy", 1, "entered post-copy"),
    ("stopped", "--stop-and-copy", 0, "pausing it to copy the rest"),
];
/// Longer than a grant is good for: nothing flows of a guest any more that misses memory.
const AWAY: Duration = Duration::from_secs(6);

/// One of each kind: slowed down, ahead of its memory, and paused until all is sent. The daemon of the second dies while
/// its guest runs on one host and most of its memory is on another.
pub(super) fn outrun(cluster: &mut Cluster) -> anyhow::Result<()> {
    let home = cluster.lab.hosts_of(&cluster.home);
    for (name, allowed, at, _) in GUESTS {
        // At full throttle, a guest on a fast processor can still write in one pass what the link carries in 300 ms.
        let downtime_ms = if allowed == "--auto-converge" { "600" } else { "300" };
        let mut options = vec!["--dirty", "40MB/s", "--max-downtime-escalated-ms", downtime_ms];
        for (_, one, _, _) in GUESTS {
            options.extend([one, if one == allowed { "yes" } else { "no" }]);
        }
        super::boot_one_more(cluster, &home[at], name, &options)?;
    }
    let told = |cluster: &Cluster, (name, _, at, words): (&str, &str, usize, &str)| {
        until(&format!("{} tells that {name} {words}", home[at]), WITHIN, || {
            let events = cluster.lifeboat(&home[at], &["events", "--json"])?;
            let is_told = |line: &str| line.contains(name) && line.contains(words);
            Ok(events.lines().any(is_told).then_some(()))
        })
    };
    let report = super::evacuate(cluster, WITHIN, true, |cluster, _| {
        told(cluster, GUESTS[1])?;
        cluster.kill_daemon(&home[1])?;
        thread::sleep(AWAY);
        cluster.start_daemon(&home[1])
    })?;
    told(cluster, GUESTS[0])?;
    told(cluster, GUESTS[2])?;
    for (name, _, _, words) in GUESTS {
        let arrived = report["arrived"].as_array().into_iter().flatten();
        let one = arrived.clone().find(|one| one["name"] == name).context("it has arrived")?;
        ensure!(one["attempts"].as_u64() <= Some(2), "{one}");
        println!("   {name}: {words}; it stood still for {} ms", one["downtime_ms"]);
        super::end_one(cluster, name)?;
    }
    Ok(())
}
