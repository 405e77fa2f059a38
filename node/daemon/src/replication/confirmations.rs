//! Tells a replica's host which recovery points are still current, for all unchanged VMs at once.
//!
//! That host's clock is read before the VMs are checked. So a message that arrives late makes no data seem newer.

use lifeboat_hypervisor::{VmId, replicas::Current};
use lifeboat_protocol::NodeId;

use super::{Replication, sessions::Check};
use crate::drivers::{
    hypervisor::convert,
    requests::Client,
    standby::{ANSWER_WITHIN, Request, ask, files},
};

impl Replication {
    /// A VM that `host` does not confirm gets a round. An earlier release confirms none.
    pub(super) async fn check(&self, client: &Client, host: &str, mut check: Check) {
        // The round of a VM that has changed need not wait for the other host.
        let unchanged = self.local.driver().unchanged(check.vms()).await;
        self.sessions.end_check(&mut check, None, |vm| unchanged.iter().all(|it| it.vm != *vm));
        let began_ms = files::now_ms();
        let current = self.ask_to_confirm(client, host, check.vms()).await.unwrap_or_default();
        self.sessions.end_check(&mut check, Some(began_ms), |vm| current.contains(vm));
        self.sessions.end_check(&mut check, None, |_| true);
    }

    async fn ask_to_confirm(
        &self,
        client: &Client,
        host: &str,
        vms: Vec<VmId>,
    ) -> Option<Vec<VmId>> {
        if vms.is_empty() || !self.local.is_reachable(host) {
            return None;
        }
        let at_ms = ask(client, host, Request::Clock, ANSWER_WITHIN).await.ok()?;
        let request = Request::Confirm { at_ms, points: self.local.driver().unchanged(vms).await };
        ask(client, host, request, ANSWER_WITHIN).await.ok()
    }

    /// As for a round, the sender must be the VM's only owner.
    pub(crate) async fn confirm(
        &self,
        from: String,
        at_ms: u64,
        mut points: Vec<Current>,
    ) -> Vec<VmId> {
        let source = NodeId::of(&from);
        let points = self.local.decider.read(move |node, _| {
            points.retain(|it| node.stands_by_for(convert::vm_id(it.vm), source));
            points
        });
        self.local.driver().confirm(from, at_ms, points.await).await
    }
}
