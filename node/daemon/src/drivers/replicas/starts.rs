//! Gets the permit for a start that an administrator or a manager has begun, while libvirt's hook waits.
//!
//! libvirt has locked the domain until the hook returns, so nothing here may ask this host's libvirt about it.

use std::{pin::pin, time::Duration};

use lifeboat_protocol::{
    Node, VmId,
    ownership::{Progress, Refusal, StartKind},
};
use tokio::time::{Instant, timeout};

use super::Service;
use crate::drivers::{hypervisor::convert, requests::Client};

/// How closely a start follows news, and how long it goes without.
const GAP: Duration = Duration::from_millis(10);
const LOOK_WITHIN: Duration = Duration::from_millis(100);
/// Longer than the protocol waits for the VM's owner.
const DECIDED_WITHIN: Duration = Duration::from_secs(45);
const ENDS_WITHIN: Duration = Duration::from_secs(5);
/// Time between two reports that a comparison of disks goes on.
const COMPARING_EVERY: Duration = Duration::from_secs(1);

impl Service {
    /// Returns once the guest may come, or the gate has let the VM go. `definition` is what libvirt is starting.
    pub(crate) async fn permit(
        &self,
        client: &Client,
        vm: VmId,
        kind: StartKind,
        definition: &str,
    ) -> Result<(), Refusal> {
        if kind == StartKind::Incoming && self.driver().is_own_arrival(convert::hypervisor_id(vm)) {
            return Ok(());
        }
        // The end of the last handover may take a moment to reach both of its hosts.
        let ends_soon = move |node: &Node, _| {
            node.arrivals().get(vm).is_none() && node.departures().get(vm).is_none()
        };
        let (patience, mut news) = (Instant::now() + ENDS_WITHIN, self.decider.news());
        loop {
            match self.decider.request_start(vm, kind).await {
                Ok(()) => break,
                Err(Refusal::Migrating(_))
                    if Instant::now() < patience && self.decider.read(ends_soon).await =>
                {
                    news.next_within(GAP, LOOK_WITHIN).await
                }
                Err(why) => return Err(why),
            }
        }
        let mut deadline = Instant::now() + DECIDED_WITHIN;
        while Instant::now() < deadline {
            let progress = self.decider.read(move |node, _| node.start_progress(vm, kind)).await;
            if progress == Progress::Owned && kind == StartKind::Incoming {
                return Ok(());
            }
            // Each step may wait for the gate.
            let is_stored = self.gatekeeper.update().await.is_ok_and(|it| it.is_some());
            match progress {
                Progress::Owned
                    if is_stored && !self.gatekeeper.fences().await.contains_key(&vm) =>
                {
                    return Ok(());
                }
                Progress::Refused(why) => return Err(why),
                Progress::CompareDisks(owner) => {
                    self.compare_disks(client, &owner, vm, definition).await;
                    deadline = Instant::now() + DECIDED_WITHIN;
                }
                _ => news.next_within(GAP, LOOK_WITHIN).await,
            }
        }
        Err(Refusal::NotReady)
    }

    /// Tells the node the result, unless it stops waiting for one.
    async fn compare_disks(&self, client: &Client, owner: &str, vm: VmId, definition: &str) {
        let id = convert::hypervisor_id(vm);
        let mut comparison = pin!(self.has_current_disks(client, owner, id, definition));
        let compared = loop {
            if let Ok(compared) = timeout(COMPARING_EVERY, &mut comparison).await {
                break compared;
            }
            if !self.decider.comparing_disks(vm).await {
                return;
            }
        };
        let are_current = compared.unwrap_or_else(|why| {
            tracing::warn!(%vm, owner, why, "cannot compare the VM's disks");
            false
        });
        self.decider.disks_compared(vm, are_current).await;
    }
}
