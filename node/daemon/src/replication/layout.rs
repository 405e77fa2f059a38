//! Tells the protocol's [`Layout`] where the replicas are.

use futures::future::join_all;
use lifeboat_protocol::{
    NodeId,
    placement::{Candidate, Layout},
    view::NodeView,
};
use tokio::time::Instant;

use super::list::Reports;
use crate::drivers::{
    hypervisor::convert,
    policies,
    requests::Client,
    standby::{ANSWER_WITHIN, Report, snapshot::Snapshot},
};

/// A replica that is being moved counts on its new host, and one of a deleted VM on none.
pub(crate) fn of_replicas(seen: &Snapshot, reports: &Reports) -> Layout {
    let mut layout = Layout::default();
    for (host, report) in reports {
        for it in &report.replicas {
            layout.place(convert::vm_id(it.vm), NodeId::of(host), it.memory_bytes);
        }
    }
    let memory = seen.vms.iter().map(|it| (it.vm.vm.id, it.vm.vm.memory));
    let memory = std::collections::BTreeMap::from_iter(memory);
    for it in reports.values().flat_map(|it| &it.protected).map(|it| &it.protected) {
        let vm = convert::vm_id(it.vm);
        if let Some(terms) = &it.terms {
            layout.place(vm, NodeId::of(&terms.host), memory.get(&vm).copied().unwrap_or(0));
        }
    }
    layout
}

/// Leaves out the VMs of a host that does not answer.
pub(crate) async fn add_links(
    layout: &mut Layout,
    client: &Client,
    seen: &Snapshot,
    reports: &Reports,
) {
    let policies = reports.keys().map(|host| {
        let own = seen.vms.iter().filter(|it| it.host == *host);
        let vms = own.map(|it| convert::hypervisor_id(it.vm.vm.id)).collect();
        policies::read(client, host, vms, Instant::now() + ANSWER_WITHIN)
    });
    for (vm, policy) in join_all(policies).await.into_iter().flatten().flatten() {
        for needed in policy.service.after {
            layout.link(convert::vm_id(vm), convert::vm_id(needed));
        }
    }
}

/// A host with the memory that a recovery would find there. Test copies give way.
pub(crate) fn candidate(host: &NodeView, report: &Report) -> Candidate {
    let copies: u64 = report.holdings().filter_map(|it| it.copy_bytes).sum();
    Candidate::new(host.id, host.host.map_or(0, |it| it.memory_free) + copies)
}
