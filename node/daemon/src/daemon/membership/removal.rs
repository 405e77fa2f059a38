//! Whether removing a host would endanger VMs.

use lifeboat_protocol::{
    Instant, Node, NodeId,
    evacuation::State,
    membership::Liveness,
    message::{Stage, VmState},
};

use crate::config::{Config, NodeConfig};

/// Whether this host has a migration open with `other`.
fn migrates_with(node: &Node, other: NodeId) -> bool {
    node.departures().all().any(|departure| departure.to == other)
        || node.arrivals().all().any(|arrival| arrival.id.source == other)
}

/// Why `host` must not be removed now, and what to do about it.
pub(super) fn danger(
    node: &Node,
    now: Instant,
    config: &Config,
    host: &NodeConfig,
) -> Option<String> {
    let (id, name) = (NodeId::of(&host.name), &host.name);
    let hosts = node.nodes_view(now);
    let is_up = |liveness| matches!(liveness, Liveness::Alive | Liveness::Suspected);
    let host_is_up = hosts.iter().any(|one| one.id == id && is_up(one.liveness));
    let mut vms = node.vms_view(now);
    vms.retain(|one| one.heard);

    // Reports do not name the other end of such a migration, and `--declare-dead` needs it to be a member.
    let mut unknown = vms.iter().filter(|one| one.vm.state == VmState::Unknown);
    if let Some(one) = unknown.find(|one| !host_is_up || one.host == *name) {
        return Some(format!(
            "the state of VM {} on {} is unknown; resolve it first, as `lifeboat status` says",
            one.vm.vm.name, one.host
        ));
    }
    let in_heads = hosts.iter().filter(|one| is_up(one.liveness)).any(|one| {
        let mut started = one.queue.head.iter().filter(|vm| vm.stage != Stage::Queued);
        started.any(|vm| one.id == id || vm.to == Some(id))
    });
    let is_still = |state| matches!(state, VmState::Resting | VmState::Queued | VmState::Failed);
    let in_inventory = vms.iter().any(|one| one.host == *name && !is_still(one.vm.state));
    if migrates_with(node, id) || in_heads || in_inventory {
        return Some(format!(
            "a migration with {name} is open; wait for it, or run `lifeboat cancel --abort`"
        ));
    }
    let evacuations = node.evacuations_view(now);
    let mut active = evacuations.iter().filter(|one| one.state == State::Active && !one.done);
    let needs_it = active.find(|one| {
        let is_source = one.from.contains(name) || one.from.contains(&host.site);
        let has_vms = host_is_up && vms.iter().any(|vm| vm.host == *name);
        let mut destinations = config.nodes.iter().filter(|to| one.to.contains(&to.site));
        let is_only_destination = one.to.contains(&host.site) && destinations.all(|to| to == host);
        (is_source && has_vms) || is_only_destination
    })?;
    Some(format!(
        "evacuation {0} needs {name}; wait for it, or run `lifeboat cancel {0}`",
        needs_it.id
    ))
}
