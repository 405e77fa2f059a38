//! Waits until the hosts have cleaned up after an evacuation's migrations, so that they accept the next command.

use std::time::{Duration, Instant};

use tokio::time::sleep;

use super::{connect::Daemon, output::remark};
use crate::{
    api::{MovedInfo, steering::SteeringRequest},
    legible,
};

/// A clean-up that has failed is repeated after 10 s.
const CONCLUDED_WITHIN: Duration = Duration::from_secs(30);
const POLL: Duration = Duration::from_millis(100);

/// The VMs have arrived, so a clean-up that takes longer is no failure of the evacuation.
pub(super) async fn wait(daemon: &Daemon, id: &str) {
    let (began, request) = (Instant::now(), SteeringRequest::Unconcluded { id: id.to_owned() });
    loop {
        // An earlier release does not know the request.
        let left: Vec<MovedInfo> = daemon.ask(&request).await.unwrap_or_default();
        if left.is_empty() {
            return;
        }
        if began.elapsed() >= CONCLUDED_WITHIN {
            let names = Vec::from_iter(left.iter().map(|vm| legible::name(&vm.name))).join(", ");
            return remark(&format!(
                "warning: the hosts are still cleaning up after the migration of {names}, and may refuse \
                 changes until then; if this lasts, see `journalctl -u lifeboat` there"
            ));
        }
        sleep(POLL).await;
    }
}
