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
    drivers::{hypervisor::convert, requests::Client, standby::files},
    gate::{self, Gate},
};

const EVERY: Duration = Duration::from_secs(1);

#[derive(Default, Serialize, Deserialize)]
struct Running {
    /// The kernel's identifier of the boot.
    boot: String,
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

fn store(state_dir: &Path, vms: BTreeMap<VmId, String>) -> io::Result<()> {
    let path = path(state_dir);
    match vms.is_empty() {
        true => lifeboat_store::remove::<Running>(&path)?,
        false => lifeboat_store::write(&path, &Running { boot: gate::boot_id(), vms }, PUBLIC)?,
    }
    Ok(())
}

/// Hands the VMs of an earlier boot to [`interrupted`], and returns those of this boot. Blocks.
fn open(state_dir: &Path) -> io::Result<BTreeMap<VmId, String>> {
    let Running { boot, vms } = lifeboat_store::read(&path(state_dir))?.unwrap_or_default();
    if vms.is_empty() || boot == gate::boot_id() {
        return Ok(vms);
    }
    interrupted::add(state_dir, vms)?;
    store(state_dir, BTreeMap::new()).map(|()| BTreeMap::new())
}

impl Replication {
    /// Call it before [`Self::start_interrupted`].
    pub(super) async fn open_running(&self, client: &Client) -> BTreeMap<VmId, String> {
        let state_dir = client.config().state_dir.clone();
        let opened = files::blocking(move || open(&state_dir)).await;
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
            let (state_dir, written) = (client.config().state_dir.clone(), vms.clone());
            match files::blocking(move || store(&state_dir, written)).await {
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
        let config = client.config();
        let has_stopped = |(vm, _, state): &(_, _, RunState)| {
            *state == RunState::ShutOff && before.contains_key(&convert::hypervisor_id(*vm))
        };
        let gate = Gate::new(&config.state_dir, &config.run_dir);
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
