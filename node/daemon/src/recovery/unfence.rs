//! What `unfence` would do, for the question that it asks the operator.

use lifeboat_protocol::{
    VmId,
    ownership::{Fence, Refusal},
};
use lifeboat_recovery::{Request, unfence};

use super::Recovery;
use crate::drivers::{hypervisor::convert, requests::RequestError, standby::reason};

/// What an operator must know before a VM is released.
#[derive(Clone, Default)]
pub(super) struct Releasable {
    /// The host for which it needs `not_held`.
    pub(super) not_held_by: Option<String>,
    /// The host that has had it since it last ran here.
    pub(super) newer_on: Option<String>,
}

fn newer_on(fence: &Fence) -> Option<String> {
    match fence {
        Fence::Away(host)
        | Fence::HandedOver(host)
        | Fence::Elsewhere(host)
        | Fence::Migrating(host) => Some(host.clone()),
        Fence::Displaced => Some("the host that took it over".to_owned()),
        _ => None,
    }
}

impl Recovery {
    /// For these VMs, or for all that are held. Changes nothing.
    pub(super) async fn check_unfence(
        &self,
        names: Option<Vec<String>>,
    ) -> Result<Vec<(String, Result<Releasable, String>)>, RequestError> {
        let decider = &self.local.decider;
        decider.ask_recovery(Request::FlushGate).await?;
        let (listed, fences) = (self.list_vms().await?, decider.fences().await.unwrap_or_default());
        let (mut node, now) = decider.read(|node, now| (node.clone(), now)).await;
        let ids = unfence::ids(&node, Some(&fences), listed);
        let is_held = |vm| matches!(fences.get(vm), Some((_, Fence::Held(_) | Fence::Removed)));
        let held =
            || ids.iter().filter(|(_, vm)| is_held(*vm)).map(|(name, _)| name.clone()).collect();
        let mut checked = Vec::new();
        for name in names.unwrap_or_else(held) {
            let Some(&vm) = ids.get(&name) else {
                checked.push((name, Err(unfence::UNKNOWN.to_owned())));
                continue;
            };
            let rolls_back = unfence::may_roll_back(&node, Some(&fences), vm);
            let tried = match node.unfence(now, vm) {
                Err(Refusal::NotHeld(host)) => node.unfence_not_held(now, vm).map(|()| Some(host)),
                tried => tried.map(|()| None),
            };
            let tried = match tried.map_err(|why| why.to_string()) {
                Ok(host) if rolls_back => self.require_disks(vm).await.map(|()| host),
                tried => tried,
            };
            let newer_on = fences.get(&vm).and_then(|(_, fence)| newer_on(fence));
            checked.push((name, tried.map(|not_held_by| Releasable { not_held_by, newer_on })));
        }
        Ok(checked)
    }

    /// A definition that has outlived its disks must not displace the host that has them.
    pub(super) async fn require_disks(&self, vm: VmId) -> Result<(), String> {
        match self.local.driver().missing_disk(convert::hypervisor_id(vm)).await {
            Ok(None) => Ok(()),
            Ok(Some(disk)) => Err(format!(
                "its disk {disk} is missing here; mount or restore that, or run `lifeboat recover` if the VM's host is lost"
            )),
            Err(error) => Err(format!(
                "its disks cannot be checked ({}); repair that, and try again",
                reason(error)
            )),
        }
    }
}
