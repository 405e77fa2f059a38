//! Where each VM runs. It asks only the hypervisors, never a daemon.

use std::collections::BTreeMap;

use lifeboat_embedded::hypervisor::protocol::{Description, Inspection, Request, State};

use crate::{cluster::Cluster, verdict::is_live};

/// A guest that holds memory on a host.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Instance {
    pub(super) host: String,
    /// False if it is paused.
    pub(super) is_running: bool,
    boot_id: String,
}

/// The instances of each VM, by its name.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Census(BTreeMap<String, Vec<Instance>>);

impl Census {
    /// Asks the hypervisors that the demo has not powered off.
    pub(super) async fn take(cluster: &Cluster) -> anyhow::Result<Self> {
        let mut census = Self::default();
        for host in cluster.hosts().iter().filter(|it| it.has_hypervisor()).map(|it| &it.name) {
            let listed: Vec<Description> = cluster.ask_hypervisor(host, &Request::List).await?;
            for Description { definition, state, .. } in listed {
                if !is_live(state) {
                    continue;
                }
                let inspect =
                    Request::Inspect { vm: definition.uuid, digest: false, verify: false };
                let Inspection { boot_id, .. } = cluster.ask_hypervisor(host, &inspect).await?;
                let is_running = state == State::Running;
                let instance = Instance { host: host.clone(), is_running, boot_id };
                census.0.entry(definition.name).or_default().push(instance);
            }
        }
        Ok(census)
    }

    pub(super) fn instances(&self, vm: &str) -> &[Instance] {
        self.0.get(vm).map_or(&[], Vec::as_slice)
    }

    /// The host of a VM that has one instance, if that runs.
    pub(super) fn only_host(&self, vm: &str) -> Option<&str> {
        match self.instances(vm) {
            [only] if only.is_running => Some(&only.host),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_vm_runs_once_only_with_one_instance_that_is_not_paused() {
        let only_host = |instances: &[(&str, bool)]| {
            let instances = instances.iter().map(|&(host, is_running)| Instance {
                host: host.into(),
                is_running,
                boot_id: host.into(),
            });
            Census([("db".into(), instances.collect())].into()).only_host("db").map(str::to_owned)
        };
        assert_eq!(only_host(&[("b1", true)]).as_deref(), Some("b1"));
        assert_eq!(only_host(&[]), None);
        assert_eq!(only_host(&[("b1", false)]), None);
        assert_eq!(only_host(&[("b1", true), ("b2", false)]), None);
    }
}
