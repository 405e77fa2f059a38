//! Hosts that lose their journals.

use std::{fs, time::Duration};

use anyhow::{Context, ensure};
use serde_json::json;

use crate::{PATIENCE, cluster::Cluster, wait::until};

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
    let more = ["--max-downtime-escalated-ms", "300"];
    let options = [&options[..], &more].concat();
    // The others wait, because a journal that is lost during a switchover can leave that guest to an operator.
    set_migrate(cluster, "never")?;
    super::boot_one_more(cluster, &source, GUEST, &options)?;
    super::evacuate(cluster, WITHIN, true, |cluster, _| {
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
        [&source, &destination].into_iter().try_for_each(|host| cluster.start_daemon(host))?;
        cluster.all_heard()?;
        set_migrate(cluster, "auto")
    })?;
    super::end_one(cluster, GUEST)
}

/// Pins or unpins all other guests.
fn set_migrate(cluster: &Cluster, value: &str) -> anyhow::Result<()> {
    for host in cluster.lab.hosts_of(&cluster.home) {
        for guest in cluster.active_at(&host)?.iter().filter(|it| *it != GUEST) {
            until(&format!("{host} lists {guest}"), PATIENCE, || {
                let vms = cluster.ask(&host, &json!({"op": "vms"}))?;
                let mut vms = vms.as_array().into_iter().flatten();
                Ok(vms.any(|it| it["name"] == **guest).then_some(()))
            })?;
            cluster.lifeboat(&host, &["policy", guest, "--migrate", value])?;
        }
    }
    Ok(())
}
