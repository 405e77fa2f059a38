//! Hosts that lose their journals.

use std::{fs, time::Duration};

use anyhow::{Context, ensure};

use crate::{cluster::Cluster, wait::until};

const WITHIN: Duration = Duration::from_secs(240);
const GUEST: &str = "split";

/// Both ends of a post-copy migration restart without a journal. Only their carriers still know of it.
pub(super) fn lost_in_post_copy(cluster: &mut Cluster) -> anyhow::Result<()> {
    let source = cluster.lab.hosts_of(&cluster.home).remove(0);
    let options = [
        "--dirty",
        "40MB/s",
        "--post-copy",
        "yes",
        "--auto-converge",
        "no",
        "--stop-and-copy",
        "no",
    ];
    let more = ["--max-downtime-escalated-ms", "300", "--priority", "100"];
    let options = [&options[..], &more].concat();
    super::boot_one_more(cluster, &source, GUEST, &options)?;
    let neighbours = cluster.active_at(&source)?;
    super::evacuate_forgetting(cluster, WITHIN, true, |cluster, _| {
        until("the guest is in post-copy", WITHIN, || {
            let events = cluster.lifeboat(&source, &["events", "--json"])?;
            let entered = |line: &str| line.contains(GUEST) && line.contains("entered post-copy");
            Ok(events.lines().any(entered).then_some(()))
        })?;
        cluster.kill_daemon(&source)?;
        let has_guest =
            |host: &str| cluster.active_at(host).is_ok_and(|all| all.iter().any(|it| it == GUEST));
        let mut destinations = cluster.lab.hosts_of(&cluster.away()).into_iter();
        let destination = destinations.find(|host| has_guest(host)).context("its destination")?;
        cluster.kill_daemon(&destination)?;
        for host in [&source, &destination] {
            fs::remove_file(cluster.lab.path(host, "/var/lib/lifeboat/journal.redb"))?;
        }
        ensure!(has_guest(&source), "the migration ended before the journals were lost");
        // Only the two journals recorded what has migrated between these hosts before it.
        let mut forgotten = cluster.active_at(&destination)?;
        forgotten.retain(|name| name != GUEST && neighbours.contains(name));
        [&source, &destination].into_iter().try_for_each(|host| cluster.start_daemon(host))?;
        Ok(forgotten)
    })?;
    super::end_one(cluster, GUEST)
}
