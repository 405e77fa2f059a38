//! Requests to this host's own daemon.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::PathBuf,
    time::Duration,
};

use anyhow::Context;
use serde::{Serialize, de::DeserializeOwned};
use serde_json::Value;

use crate::{
    api::{
        EvacuationInfo, HostInfo, Request, Status, outage::Outage, peer_data::FullStatus,
        recovered::Recovered,
    },
    control::ControlClient,
    problem::Problem,
};

const TIMEOUT: Duration = Duration::from_secs(5);

pub(super) struct Client {
    pub(super) socket: PathBuf,
}

/// The daemon's status.
pub(super) struct View {
    pub(super) status: Status,
    pub(super) daemon_problems: Vec<Problem>,
    /// Ids of the evacuations that move only selected VMs.
    pub(super) partial: BTreeSet<String>,
    pub(super) recoveries: Vec<Recovered>,
    /// By evacuation id.
    pub(super) vms_recovered: BTreeMap<String, usize>,
    pub(super) conflicts: usize,
    pub(super) outage: Outage,
}

impl Client {
    pub(super) async fn ask<T: DeserializeOwned>(&self, request: &Request) -> anyhow::Result<T> {
        self.ask_within(request, TIMEOUT).await
    }

    pub(super) async fn ask_within<T: DeserializeOwned>(
        &self,
        request: &impl Serialize,
        limit: Duration,
    ) -> anyhow::Result<T> {
        let call = async { ControlClient::connect(&self.socket).await?.call(request).await };
        let answer = tokio::time::timeout(limit, call).await;
        Ok(serde_json::from_value(answer.ok().context("the daemon does not answer")??)?)
    }

    pub(super) async fn view(&self) -> anyhow::Result<View> {
        View::parse(self.ask(&Request::Status).await?)
    }
}

impl View {
    fn parse(answer: Value) -> anyhow::Result<Self> {
        let evacuations = answer["evacuations"].as_array().into_iter().flatten();
        let partial = evacuations.filter(|one| one["partial"] == true);
        let partial = partial.filter_map(|one| Some(one["id"].as_str()?.to_owned())).collect();
        let FullStatus { status, peers, .. } = serde_json::from_value(answer)?;
        Ok(Self {
            status,
            daemon_problems: peers.daemon_problems,
            partial,
            recoveries: peers.recoveries,
            vms_recovered: peers.vms_recovered,
            conflicts: peers.conflicts.len(),
            outage: peers.outage,
        })
    }

    /// By site, then by name.
    pub(super) fn reachable(&self) -> impl Iterator<Item = &HostInfo> {
        self.status.hosts.iter().filter(|host| matches!(&*host.state, "alive" | "suspected"))
    }
}

/// Whether an evacuation was stopped, as opposed to being active or done.
pub(super) fn is_cancelled(evacuation: &EvacuationInfo) -> bool {
    matches!(&*evacuation.state, "cancelled" | "aborted")
}

#[cfg(test)]
pub(super) mod tests {
    use serde_json::json;

    use super::*;

    fn with(mut value: Value, changes: &Value) -> Value {
        value.as_object_mut().unwrap().extend(changes.as_object().unwrap().clone());
        value
    }

    /// What a2 sees of a1, a2 and b1. Each evacuation is given by how it differs from a new one of site a to b.
    pub(in crate::daemon::services) fn view(evacuations: &[Value]) -> View {
        let hosts = ["a1", "a2", "b1"].map(|name| {
            json!({
                "name": name, "site": name[..1], "state": "alive", "steward": false,
                "vms_told": true, "memory_total_bytes": 0, "memory_free_bytes": 0,
                "cpu_free_permille": 0, "nic_sent_bytes_per_sec": 0,
                "nic_received_bytes_per_sec": 0, "hypervisor_up": true, "takes_arrivals": true,
                "vms_left": 0, "vms_stuck": 0,
            })
        });
        let new = json!({
            "id": "1", "initiator": "a1", "from": ["a"], "to": ["b"], "state": "active",
            "age_ms": 0, "sources": ["a1", "a2"], "vms_left": 0, "vms_stuck": 0, "vms_unknown": 0,
            "vms_not_heard": 0, "vms_arrived": 0, "bytes_left": 0, "silent": [], "distant": [],
            "hypervisor_down": [],
        });
        let evacuations: Vec<Value> = evacuations.iter().map(|it| with(new.clone(), it)).collect();
        let status = json!({
            "node": "a2", "site": "a", "carrier_up": true, "uncertain": [], "doubles": [],
            "hosts": hosts, "links": [], "evacuations": evacuations,
        });
        View::parse(status).unwrap()
    }
}
