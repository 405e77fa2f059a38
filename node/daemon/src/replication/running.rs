//! Remembers which opted-in VMs run here, so that they start again after a power cut that no failover has followed.

use std::{
    collections::BTreeMap,
    io,
    path::{Path, PathBuf},
    time::Duration,
};

use lifeboat_hypervisor::VmId;
use lifeboat_protocol::vm::RunState;
use lifeboat_store::{Format, PUBLIC};
use serde::{Deserialize, Serialize};
use tokio::time::sleep;
use tracing::warn;

use super::{Replication, interrupted};
use crate::{
    config::Config,
    drivers::{hypervisor::convert, requests::Client, standby::files},
    gate::Gate,
};

const EVERY: Duration = Duration::from_secs(1);

#[derive(Default, Serialize, Deserialize)]
struct Running {
    /// As the gate identifies it.
    boot: u64,
    /// With their names.
    vms: BTreeMap<VmId, String>,
}

impl Format for Running {
    const KIND: &'static str = "running";
    const VERSION: u32 = 1;
}

fn path(state_dir: &Path) -> PathBuf {
    state_dir.join("running.json")
}

fn gate(config: &Config) -> Gate {
    Gate::new(&config.state_dir, &config.run_dir)
}

fn store(config: &Config, vms: BTreeMap<VmId, String>) -> io::Result<()> {
    let path = path(&config.state_dir);
    match vms.is_empty() {
        true => lifeboat_store::remove::<Running>(&path)?,
        false => {
            lifeboat_store::write(&path, &Running { boot: gate(config).boot()?, vms }, PUBLIC)?
        }
    }
    Ok(())
}

/// Hands the VMs of an earlier boot to [`interrupted`], and returns those of this boot. Blocks.
fn open(config: &Config) -> io::Result<BTreeMap<VmId, String>> {
    let Running { boot, vms } = lifeboat_store::read(&path(&config.state_dir))?.unwrap_or_default();
    if vms.is_empty() || boot == gate(config).boot()? {
        return Ok(vms);
    }
    interrupted::add(&config.state_dir, vms)?;
    store(config, BTreeMap::new()).map(|()| BTreeMap::new())
}

impl Replication {
    /// Call it before [`Self::start_interrupted`].
    pub(super) async fn open_running(&self, client: &Client) -> BTreeMap<VmId, String> {
        let config = client.config();
        let opened = files::blocking(move || open(&config)).await;
        opened
            .inspect_err(|why| {
                warn!("{why}; start the opted-in VMs that ran before the boot by hand")
            })
            .unwrap_or_default()
    }

    /// Never returns.
    pub(super) async fn follow_running(&self, client: &Client, mut stored: BTreeMap<VmId, String>) {
        let mut has_failed = false;
        loop {
            sleep(EVERY).await;
            let vms = self.running(client, &stored).await;
            let Some(vms) = vms.filter(|it| *it != stored) else { continue };
            let (config, written) = (client.config(), vms.clone());
            match files::blocking(move || store(&config, written)).await {
                Ok(()) => (stored, has_failed) = (vms, false),
                Err(why) if !std::mem::replace(&mut has_failed, true) => {
                    warn!("{why}; after a power cut, check which opted-in VMs run");
                }
                Err(_) => {}
            }
        }
    }

    /// `None` while the hypervisor does not say. A VM that its lease guard has stopped counts as running.
    async fn running(
        &self,
        client: &Client,
        before: &BTreeMap<VmId, String>,
    ) -> Option<BTreeMap<VmId, String>> {
        let listed = self.local.decider.read(|node, _| node.opted_in_vms()).await?;
        let has_stopped = |(vm, _, state): &(_, _, RunState)| {
            *state == RunState::ShutOff && before.contains_key(&convert::hypervisor_id(*vm))
        };
        let gate = gate(&client.config());
        let wanted = match listed.iter().any(has_stopped) {
            true => files::blocking(move || gate.marked()).await.ok()?.wanted,
            false => Default::default(),
        };
        let mut all = BTreeMap::new();
        for (id, name, state) in listed {
            let vm = convert::hypervisor_id(id);
            // A manager has its own rules for a boot.
            if (state != RunState::ShutOff || wanted.contains(&id))
                && (before.contains_key(&vm) || !self.local.driver().is_managed(vm).await.ok()?)
            {
                all.insert(vm, name);
            }
        }
        Some(all)
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_stored_list_opens_whole() {
        lifeboat_store::testing::check_unreleased::<super::Running>();
    }
}
