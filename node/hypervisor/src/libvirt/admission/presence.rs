//! Blocks what would forget or hide a replica whose storage is not mounted or cannot be read.

use std::path::Path;

use lifeboat_replica::target::Unavailable;

use crate::{
    VmId,
    files::local::LocalFiles,
    libvirt::{host::Host, records::replica::Replica},
    preflight::Finding,
};

/// A blocker if a file of the recovery point cannot be read, and may come back.
pub(crate) fn check(host: &Host, vm: VmId, replica: &Replica) -> Option<Finding> {
    let history = host.records.histories.get(vm);
    replica.unavailable(&LocalFiles, &host.settings().host, &history).map(blocker)
}

/// A blocker if `path` lies in a directory that has replaced one with replicas, as an empty mount point does.
pub(crate) fn check_target(host: &Host, path: &Path) -> Option<Finding> {
    let (replicas, name) = (&host.records.replicas, &host.settings().host);
    let mut all = replicas.vms().into_iter().filter_map(|vm| replicas.get(vm));
    all.find_map(|replica| replica.hidden_by(&LocalFiles, name, path)).map(blocker)
}

fn blocker(Unavailable { problem, fix, .. }: Unavailable) -> Finding {
    Finding::blocker(Unavailable::CODE, problem, fix)
}
