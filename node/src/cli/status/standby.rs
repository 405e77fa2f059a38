//! The part of `status` about replicas and held VMs.

use std::time::Duration;

use serde::Serialize;

use crate::{
    api::owners::Fence,
    cli::{
        connect::Daemon,
        standby::{gate::refusal_trouble, overview::Overview},
    },
    gate::Gate,
    legible,
    render::replicas::{evacuation_time, replica_table},
};

/// Enough for a round trip to another site.
const PATIENCE: Duration = Duration::from_millis(700);
const REPLICAS_SHOWN: usize = 10;

#[derive(Debug, Default, Serialize)]
pub(super) struct Standby {
    #[serde(flatten)]
    overview: Overview,
    /// The VMs of this host that wait for another site's answer.
    held_vms: Vec<String>,
    #[serde(skip)]
    pub(super) problems: Vec<String>,
}

impl Standby {
    pub(super) async fn take(daemon: &Daemon, gate: Option<Gate>) -> Self {
        let overview = Overview::take(daemon, PATIENCE).await;
        let mut refused = gate.map(|gate| gate.refused()).unwrap_or_default();
        let of_gate =
            refused.iter().map(|(vm, refusal)| refusal_trouble(vm, refusal.clone()).to_string());
        let problems = of_gate.chain(overview.problems()).collect();
        refused.retain(|_, refusal| matches!(refusal, Fence::Held(_)));
        Self { overview, held_vms: refused.into_keys().collect(), problems }
    }

    /// Empty without replicas.
    pub(super) fn section(&self) -> String {
        let Overview { replicas, replicas_unknown_on, evacuation_times } = &self.overview;
        if replicas.is_empty() {
            return String::new();
        }
        let mut lines = vec![replica_table(replicas.iter().take(REPLICAS_SHOWN))];
        if replicas.len() > REPLICAS_SHOWN {
            let (all, overdue) = (replicas.len(), replicas.iter().filter(|it| it.overdue).count());
            lines.push(format!("{overdue} of {all} are overdue; `lifeboat replicas` lists all."));
        }
        if !replicas_unknown_on.is_empty() {
            let hosts = legible::name(&replicas_unknown_on.join(", "));
            lines.push(format!("The list may be incomplete: no answer from {hosts}."));
        }
        lines.extend(evacuation_times.iter().map(evacuation_time));
        format!("\nREPLICAS\n{}\n", lines.join("\n"))
    }
}
