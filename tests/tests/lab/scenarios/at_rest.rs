//! Guests that do not run, and a link of which nobody has told what it carries.

use std::time::Duration;

use anyhow::ensure;
use serde_json::{Value, json};

use crate::{CAPACITY, PATIENCE, cluster::Cluster, guests, verdict, wait::until};

const WITHIN: Duration = Duration::from_secs(150);
const PAUSED: &str = "paused";
const SHUT_OFF: &str = "shut-off";

/// One more guest is paused and another shut off, with a policy; both arrive as they are. The links are configured
/// as `lifeboat init` writes them.
pub(super) fn paused_and_shut_off(cluster: &mut Cluster) -> anyhow::Result<()> {
    cluster.set(&format!("\nceiling = \"{CAPACITY}\"\n"), "\n")?;
    let home = cluster.lab.hosts_of(&cluster.home)[0].clone();
    let options = ["--memory", "128", "--beat", "50", "--pass", "3000"];
    let policy = ["--priority", "90", "--group", "pair"];
    for (order, guest) in [("boot", PAUSED), ("define", SHUT_OFF)] {
        cluster.lab.run(
            &[&["vm", order, &home, guest][..], &options, guests::SHARED_DISK, &policy].concat(),
        )?;
    }
    cluster.virsh(&home, &["suspend", PAUSED])?;
    cluster.guests += 2;
    super::all_current(cluster)?;
    let id = cluster.evacuate()?;
    let witness = cluster.lab.hosts_of(&cluster.away())[1].clone();
    verdict::measures(&cluster.done(&witness, &id, WITHIN)?);
    for (guest, state) in [(PAUSED, "paused"), (SHUT_OFF, "shut off")] {
        let copies = verdict::everywhere(cluster)?.remove(guest).unwrap_or_default();
        let [(host, now)] = copies.as_slice() else { anyhow::bail!("{guest} is here: {copies:?}") };
        let arrived = cluster.lab.hosts_of(&cluster.away()).contains(host);
        ensure!(arrived && now == state, "{guest}: {now} at {host}");
        // The source's last inventory may still list it.
        until(&format!("{host} lists {guest} once, with its policy"), PATIENCE, || {
            let vms = cluster.ask(host, &json!({"op": "vms"}))?;
            let all = vms.as_array().into_iter().flatten();
            let listed: Vec<&Value> = all.filter(|vm| vm["name"] == guest).collect();
            let keeps = |vm: &&Value| vm["priority"] == 90 && vm["group"] == "pair";
            ensure!(listed.len() == 1 && listed.iter().all(keeps), "{listed:?}");
            Ok(Some(()))
        })?;
        println!("   {guest} is {state} at {host}, and its policy came with it");
        // From now on it is a guest like all others.
        cluster.virsh(host, &[if guest == PAUSED { "resume" } else { "start" }, guest])?;
        until(&format!("{guest} speaks"), PATIENCE, || {
            Ok(guests::story(cluster, guest).ok().filter(|story| story.last == *host))
        })?;
    }
    verdict::all_arrived(cluster)?;
    cluster.close(&id)
}
