//! An evacuation is given up in the middle, and started again.

use std::time::Duration;

use serde_json::json;

use crate::{PATIENCE, RATE, cluster::Cluster, verdict, wait::until};

const WITHIN: Duration = Duration::from_secs(150);

/// The guest that is on its way runs on where it is, and leaves with the others later.
pub(super) fn aborted_and_started_again(cluster: &mut Cluster) -> anyhow::Result<()> {
    super::all_current(cluster)?;
    super::set_rate(cluster, super::SLOW_RATE)?;
    let first = cluster.evacuate()?;
    let (guest, source, _) = cluster.on_its_way(None, 10)?;
    cluster.lifeboat(&source, &["cancel", &first, "--abort"])?;
    super::set_rate(cluster, RATE)?;
    let runs_there = vec![(source.clone(), "running".to_owned())];
    until(&format!("{guest} is at {source} alone"), PATIENCE, || {
        let copies = verdict::everywhere(cluster)?.remove(&guest);
        Ok((copies.as_ref() == Some(&runs_there)).then_some(()))
    })?;
    println!("   {guest} was on its way, and runs on at {source}");
    cluster.ended_everywhere(&first, "aborted")?;
    let second = cluster.evacuate()?;
    let witness = cluster.lab.hosts_of(&cluster.away())[1].clone();
    until("the second evacuation is done", WITHIN, || {
        let status = cluster.ask(&witness, &json!({"op": "status"}))?;
        let mut all = status["evacuations"].as_array().into_iter().flatten();
        Ok(all.any(|one| one["id"] == *second && one["state"] == "done").then_some(()))
    })?;
    verdict::all_arrived(cluster)?;
    cluster.close(&second)
}
