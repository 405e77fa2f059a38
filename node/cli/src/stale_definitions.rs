//! Checks that the sources have undefined the migrated VMs. They do so just after each arrival.

use std::time::Duration;

use super::{connect::Daemon, failure::Failure};
use crate::{
    api::compat::is_unknown_op,
    api::{MovedInfo, steering::SteeringRequest},
    problem,
};

/// Long enough for libvirt to restart, and for the source to try again.
pub(super) const REMOVED_WITHIN: Duration = Duration::from_secs(30);

/// Fails while a reachable source still defines a VM that the evacuation has moved.
pub(super) async fn check(daemon: &Daemon, id: &str) -> Result<(), Failure> {
    let request = SteeringRequest::StaleDefinitions { id: id.to_owned() };
    let stale: Vec<MovedInfo> = match daemon.ask(&request).await {
        Err(Failure::Refused(why)) if is_unknown_op(&why) => Vec::new(),
        answer => answer?,
    };
    if stale.is_empty() {
        return Ok(());
    }
    let names = Vec::from_iter(stale.iter().map(|vm| format!("{} on {}", vm.name, vm.from)));
    Err(Failure::NotDone(problem!(
        StaleDefinition,
        "all VMs have arrived, but these old definitions are not removed yet: {}. Do not start \
         them. Their hosts keep trying; `journalctl -u lifeboat` there shows why it fails",
        names.join(", ")
    )))
}
