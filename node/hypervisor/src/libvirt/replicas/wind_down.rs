//! Leaves no guest frozen or slowed when the daemon stops.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use tokio::time::sleep;
use virt::{domain::Domain, sys};

use super::{Replication, agent};
use crate::libvirt::{
    api::{calls::QUICK, domain::outgoing_job, raw},
    transfer::batches::leftovers,
};

const ROUNDS_END_WITHIN: Duration = Duration::from_secs(5);
const ROUND_POLL: Duration = Duration::from_millis(20);
/// systemd kills a service that takes 90 s to stop.
const THAWS_WITHIN: Duration = Duration::from_secs(60);
const THAW_POLL: Duration = Duration::from_millis(250);

impl Replication {
    pub(crate) async fn wind_down(self: &Arc<Self>) {
        let (asked, host) = (Instant::now(), &self.host);
        let leaving = host.activity.outgoing.leave_unattended();
        let holds_guest = || {
            host.activity.any_winds_down()
                || leaving.iter().any(|vm| leftovers::is_copying(host, *vm))
        };
        while holds_guest() && asked.elapsed() < ROUNDS_END_WITHIN {
            sleep(ROUND_POLL).await;
        }
        // No migration makes progress without a daemon.
        let abort_if_throttled = |domain: &Domain| {
            let is_throttled = outgoing_job(domain)?.is_some_and(|it| it.is_throttled)
                && raw::state(domain)?.0 == sys::VIR_DOMAIN_RUNNING;
            Ok(is_throttled.then(|| raw::abort_job(domain)).transpose()?)
        };
        for vm in leaving.iter().copied().take_while(|_| asked.elapsed() < THAWS_WITHIN / 2) {
            let what = "end the migration of a throttled guest";
            if let Err(error) = host.client.ask_qemu(vm, what, QUICK, abort_if_throttled).await {
                tracing::info!(%vm, %error, "cannot {what}");
            }
        }
        let frozen = || {
            host.records.protections.vms().into_iter().filter(|vm| agent::may_be_frozen(host, *vm))
        };
        while frozen().next().is_some() && asked.elapsed() < THAWS_WITHIN {
            frozen().for_each(|vm| agent::thaw_soon(host, vm));
            sleep(THAW_POLL).await;
        }
        frozen().for_each(|vm| tracing::warn!(%vm, "its guest agent does not answer, so its file systems may stay frozen; run `virsh domfsthaw {vm}`"));
    }
}
