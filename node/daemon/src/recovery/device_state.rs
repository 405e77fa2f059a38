//! Fetches a VM's firmware variables and TPM state from its replica, for a recovery on a host that has only its disks.

use lifeboat_hypervisor::{
    VmId,
    replicas::{Definition, DeviceState},
};

use super::Recovery;
use crate::drivers::{
    hypervisor::convert,
    requests::{Client, RequestError},
    standby::{Request, WORK_WITHIN, ask},
};

/// The code of a finding about such a file that a recovery would lack.
const STATE_LOST: &str = "state-lost";

impl Recovery {
    /// Adds what the host in [`Definition::state_from`] has, if this one lacks any. A check needs no contents.
    pub(crate) async fn with_device_state(
        &self,
        client: &Client,
        kept: Option<Box<Definition>>,
        has_contents: bool,
    ) -> Result<Option<Definition>, RequestError> {
        let Some(mut kept) = kept.map(|it| *it) else { return Ok(None) };
        let Some(holder) = kept.state_from.clone().filter(|it| *it != client.config().name) else {
            return Ok(Some(kept));
        };
        let vm = kept.summary.vm;
        let findings = self.local.driver().check_recovery(vm, Some(kept.clone())).await?.findings;
        if findings.iter().any(|it| it.code == STATE_LOST) {
            match ask(client, &holder, Request::DeviceState { vm, has_contents }, WORK_WITHIN).await
            {
                Ok(files) => kept.device_state = files,
                // The plan has warned of the loss.
                Err(RequestError::Unsupported(_)) => {}
                Err(why) => {
                    return Err(RequestError::failed(format!(
                        "cannot get its NVRAM and TPM state from {holder}: {why}"
                    )));
                }
            }
        }
        Ok(Some(kept))
    }

    /// The contents go only to a host that is recovering the VM.
    pub(crate) async fn device_state(
        &self,
        from: &str,
        vm: VmId,
        has_contents: bool,
    ) -> Result<Vec<DeviceState>, RequestError> {
        let view =
            self.local.decider.read(move |node, _| node.owner_view(convert::vm_id(vm))).await;
        let mut owners = view.into_iter().flat_map(|it| it.owners).map(|(host, _)| host);
        if let Some(host) =
            owners.find(|it| has_contents && it != from && self.local.is_reachable(it))
        {
            return Err(RequestError::failed(format!("{host} has the VM, and is reachable")));
        }
        Ok(self.local.driver().device_state(vm, has_contents).await?)
    }
}
