//! Gets the permit for a start that an administrator or a manager has begun, while libvirt's hook waits.
//!
//! libvirt has locked the domain until the hook returns, so nothing here may ask this host's libvirt about it.

use std::time::Duration;

use lifeboat_hypervisor::replicas::Definition;
use lifeboat_protocol::{
    Node, VmId,
    ownership::{Progress, Refusal, StartKind},
    vm::RunState,
};
use tokio::time::{Instant, sleep};

use super::{ANSWER_WITHIN, Request, Service, ask, files};
use crate::{
    drivers::{
        hypervisor::convert,
        requests::{Client, RequestError},
    },
    gate::LastWrites,
};

const POLL: Duration = Duration::from_millis(25);
/// Longer than the protocol waits for the VM's owner.
const DECIDED_WITHIN: Duration = Duration::from_secs(45);
const ENDS_WITHIN: Duration = Duration::from_secs(5);

fn now_s() -> i64 {
    i64::try_from(files::now_ms() / 1000).unwrap_or(i64::MAX)
}

impl Service {
    /// Returns once the guest may come, or the gate has let the VM go. `definition` is what libvirt is starting.
    pub(crate) async fn permit(
        &self,
        client: &Client,
        vm: VmId,
        kind: StartKind,
        definition: &str,
    ) -> Result<(), Refusal> {
        let request = move |node: &mut Node, now| match node.arrivals().get(vm) {
            // Its migration has a reservation already.
            Some(it) if kind == StartKind::Incoming && it.vm.state != RunState::ShutOff => {
                Ok(false)
            }
            _ => node.request_start(now, vm, kind).map(|()| true),
        };
        // The end of the last handover may take a moment to reach both of its hosts.
        let ends_soon = move |node: &mut Node, _| {
            node.arrivals().get(vm).is_none() && node.departures().get(vm).is_none()
        };
        let patience = Instant::now() + ENDS_WITHIN;
        loop {
            match self.decider.with(request).await {
                Ok(false) => return Ok(()),
                Ok(true) => break,
                Err(Refusal::Migrating(_))
                    if Instant::now() < patience && self.decider.with(ends_soon).await =>
                {
                    sleep(POLL).await
                }
                Err(why) => return Err(why),
            }
        }
        let deadline = Instant::now() + DECIDED_WITHIN;
        while Instant::now() < deadline {
            // Each step may wait for the gate.
            let is_stored = self.gatekeeper.update().await.is_ok_and(|it| it.is_some());
            match self.decider.with(move |node, _| node.start_progress(vm, kind)).await {
                Progress::Owned if kind == StartKind::Incoming => return Ok(()),
                Progress::Owned
                    if is_stored && !self.gatekeeper.fences().await.contains_key(&vm) =>
                {
                    return Ok(());
                }
                Progress::Refused(why) => return Err(why),
                Progress::CompareDisks(owner) => {
                    let compared = self.has_current_disks(client, &owner, vm, definition).await;
                    let are_current = compared.unwrap_or_else(|why| {
                        tracing::warn!(%vm, owner, %why, "cannot compare the VM's disks");
                        false
                    });
                    self.decider
                        .with(move |node, now| node.disks_compared(now, vm, are_current))
                        .await;
                }
                _ => sleep(POLL).await,
            }
        }
        Err(Refusal::NotReady)
    }

    /// Whether each disk is shared with the VM's owner, or was copied after the last write there.
    async fn has_current_disks(
        &self,
        client: &Client,
        owner: &str,
        vm: VmId,
        definition: &str,
    ) -> Result<bool, RequestError> {
        let vm = convert::hypervisor_id(vm);
        let disks = self.driver().local_disks(vm, Some(definition.to_owned())).await?;
        if disks.is_empty() {
            return Ok(true);
        }
        let theirs: Option<Definition> = if self.is_reachable(owner) {
            let last: LastWrites =
                ask(client, owner, Request::LastWrites { vm }, ANSWER_WITHIN).await?;
            if files::blocking(move || Ok(last.are_in(&disks, now_s()))).await? {
                return Ok(true);
            }
            ask(client, owner, Request::Describe { vm }, ANSWER_WITHIN).await?
        } else {
            let (kept, owner) = (self.kept.clone(), owner.to_owned());
            Some(files::blocking(move || kept.fetch(&owner, vm)).await?)
        };
        Ok(match theirs {
            Some(theirs) => self.shares_storage(&theirs).await,
            None => false,
        })
    }

    pub(super) async fn last_writes(
        &self,
        vm: lifeboat_hypervisor::VmId,
    ) -> Result<LastWrites, RequestError> {
        let (disks, gate) =
            (self.driver().local_disks(vm, None).await?, self.gatekeeper.gate().clone());
        files::blocking(move || Ok(gate.last_writes(convert::vm_id(vm), &disks, now_s()))).await
    }
}
