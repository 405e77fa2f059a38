//! Starts the protected VMs again that the host's last shutdown has stopped, or a [power cut](super::running).
//!
//! A VM stays on the list until its start has been tried, so another reboot while it is held forgets nothing.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    path::{Path, PathBuf},
    time::Duration,
};

use lifeboat_hypervisor::{Vm, VmId};
use lifeboat_protocol::output::NoticeKind;
use lifeboat_store::{Format, PUBLIC};
use serde::{Deserialize, Serialize};
use tokio::time::sleep;

use super::Replication;
use crate::{
    drivers::{hypervisor::convert, requests::Client, standby::files, systemd},
    gate::{Domain, Gate},
    problem,
};

const POLL: Duration = Duration::from_millis(500);

#[derive(Default, Serialize, Deserialize)]
struct Interrupted {
    /// With their names.
    vms: BTreeMap<VmId, String>,
}

impl Format for Interrupted {
    const KIND: &'static str = "interrupted";
    const VERSION: u32 = 1;
}

fn path(state_dir: &Path) -> PathBuf {
    state_dir.join("interrupted.json")
}

/// Whether the file is readable, and what follows from giving it up. Blocks.
pub(crate) fn check(state_dir: &Path) -> (Result<(), lifeboat_store::Error>, &'static str) {
    let read = lifeboat_store::read::<Interrupted>(&path(state_dir));
    (read.map(drop), "then start the protected VMs that were running before the last shutdown")
}

/// Gives the list as it is afterwards. Blocks.
fn change(path: &Path, change: impl FnOnce(&mut Interrupted)) -> io::Result<Interrupted> {
    let mut list: Interrupted = lifeboat_store::read(path)?.unwrap_or_default();
    change(&mut list);
    match list.vms.is_empty() {
        true => lifeboat_store::remove::<Interrupted>(path)?,
        false => lifeboat_store::write(path, &list, PUBLIC)?,
    }
    Ok(list)
}

/// Blocks.
pub(super) fn add(state_dir: &Path, vms: BTreeMap<VmId, String>) -> io::Result<()> {
    change(&path(state_dir), |it| it.vms.extend(vms)).map(drop)
}

impl Replication {
    /// These VMs were running when the shutdown began. Gives those that are dealt with: the hypervisor may not answer yet.
    pub(super) async fn note_interrupted(
        &self,
        client: &Client,
        vms: &BTreeSet<VmId>,
        listed: &[Vm],
    ) -> BTreeSet<VmId> {
        vms.iter().for_each(|vm| self.local.driver().set_interrupted(*vm, true));
        let opted_in =
            self.local.decider.read(|node, _| node.failover_settings().vms.clone()).await;
        let protected = self.local.driver().protected();
        let (mut noted, mut owed) = (BTreeSet::new(), BTreeMap::new());
        for vm in listed.iter().filter(|it| vms.contains(&it.id)) {
            let is_covered = opted_in.contains_key(&convert::vm_id(vm.id))
                || protected.iter().any(|it| it.vm == vm.id && it.terms.is_some());
            // A manager has its own rules for a boot.
            if is_covered {
                let Ok(is_managed) = self.local.driver().is_managed(vm.id).await else { continue };
                owed.extend((!is_managed).then(|| (vm.id, vm.name.clone())));
            }
            noted.insert(vm.id);
        }
        if owed.is_empty() {
            return noted;
        }
        let state_dir = client.config().state_dir.clone();
        if let Err(why) = files::blocking(move || add(&state_dir, owed)).await {
            let text = problem!(
                VmHeld,
                "cannot store which VMs were running ({why}); after the boot, start those without autostart by hand"
            );
            self.local.notify(NoticeKind::Failed, text);
        }
        noted
    }

    /// Returns when each VM has been started, or is no longer this host's. `status` reports a list that cannot be read.
    pub(super) async fn start_interrupted(&self, client: &Client) {
        let config = client.config();
        let (path, gate) = (path(&config.state_dir), Gate::new(&config.state_dir, &config.run_dir));
        let Ok(Some(Interrupted { mut vms })) = lifeboat_store::read(&path) else { return };
        if systemd::stops_this_host().await {
            return;
        }
        for (vm, name) in &vms {
            self.local.driver().set_interrupted(*vm, true);
            let domain = Domain { name: name.clone(), id: Some(convert::vm_id(*vm)) };
            if let Err(error) = gate.want(&domain) {
                return tracing::warn!(%vm, %error, "cannot start the VMs that the shutdown has stopped");
            }
        }
        while !vms.is_empty() && !self.is_shutting_down() {
            let listed = gate.clone();
            let marks = files::blocking(move || listed.marked()).await;
            let wanted = marks.unwrap_or_default().wanted;
            let done =
                Vec::from_iter(vms.extract_if(.., |vm, _| !wanted.contains(&convert::vm_id(*vm))));
            if !done.is_empty() && !self.is_shutting_down() {
                done.iter().for_each(|(vm, _)| self.local.driver().set_interrupted(*vm, false));
                let (path, left) = (path.clone(), vms.clone());
                // After a failure, the next daemon starts them once more.
                let _ = files::blocking(move || change(&path, |it| it.vms = left)).await;
            }
            sleep(POLL).await;
        }
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_stored_list_opens_whole() {
        lifeboat_store::testing::check_unreleased::<super::Interrupted>();
    }
}
