//! Moves replicas from this host to others of its site, while it lacks the memory to boot all of them.
//!
//! Invariant: a replica whose host the operator has named stays. So does each replica, until its successor is complete.

use std::time::Duration;

use lifeboat_protocol::{
    Node, NodeId, VmId,
    evacuation::State,
    output::NoticeKind,
    placement::{Candidate, Layout},
};
use tokio::time::sleep;

use super::{
    layout, list,
    protect::{self, Chooser},
};
use crate::{
    api::replicas::{Chosen, Protect},
    drivers::{
        hypervisor::convert,
        requests::Client,
        standby::{ANSWER_WITHIN, Local, snapshot::Snapshot},
    },
    legible,
};

const EVERY: Duration = Duration::from_secs(20);
/// A move takes a full copy, so memory must have been short at so many checks in a row.
const CHECKS: u32 = 3;

pub(super) async fn run(local: &Local, client: &Client) {
    let mut short_for = 0;
    loop {
        sleep(EVERY).await;
        short_for = if is_overbooked(local).await { short_for + 1 } else { 0 };
        if short_for >= CHECKS {
            short_for = 0;
            while move_one(local, client).await.is_some() {}
        }
    }
}

/// By what this host knows itself. False during an evacuation, which needs the link and changes the free memory.
async fn is_overbooked(local: &Local) -> bool {
    let replicas = local.driver().replicas().await.unwrap_or_default();
    let check = move |node: &Node, now| {
        let (me, mut layout) = (node.id(), Layout::default());
        replicas.iter().for_each(|it| layout.place(convert::vm_id(it.vm), me, it.memory_bytes));
        let own = node.nodes_view(now).into_iter().find(|it| it.id == me).and_then(|it| it.host);
        own.is_some_and(|it| layout.is_overbooked(&Candidate::new(me, it.memory_free)))
            && node.evacuations_view(now).iter().all(|it| it.done || it.state != State::Active)
    };
    local.decider.read(check).await
}

/// `None` if no move is due from this host, or it was refused. The verdict reports what remains.
async fn move_one(local: &Local, client: &Client) -> Option<()> {
    let seen = local.decider.read(|node, _| Snapshot::of(node, true, Vec::new())).await;
    let reports = list::reports(client, seen.reachable().map(|it| &*it.name), ANSWER_WITHIN).await;
    let me = seen.host(&seen.me)?;
    let hosts = seen.reachable().filter(|it| {
        it.site == me.site && it.host.is_some_and(|it| it.hypervisor_up && it.takes_arrivals)
    });
    let hosts = hosts.filter_map(|it| Some(layout::candidate(it, reports.get(&it.name)?)));
    let protected = |vm: VmId| {
        let mut all = reports.values().flat_map(|it| &it.protected).map(|it| &it.protected);
        all.find(|it| convert::vm_id(it.vm) == vm && it.terms.is_some() && !it.is_missing)
    };
    let terms = |vm| protected(vm)?.terms.as_ref();
    let may_move =
        |vm| terms(vm).is_some_and(|it| it.may_move && !it.is_paused && it.host == me.name);
    let mut layout = layout::of_replicas(&seen, &reports);
    layout::add_links(&mut layout, client, &seen, &reports).await;
    let (vm, to): (VmId, NodeId) = layout.next_move(&Vec::from_iter(hosts), may_move)?;
    let to = &seen.hosts.iter().find(|it| it.id == to)?.name;
    let chosen = Chosen { vms: vec![vm.to_string()], ..Chosen::default() };
    let request = Protect { chosen, to: Some(to.clone()), ..Protect::default() };
    let changed = protect::protect(client, &seen, request, Chooser::Lifeboat).await.ok()?;
    changed.replicas.iter().find(|it| it.replica_host == *to)?;
    let (name, me) = (legible::name(&protected(vm)?.name), &me.name);
    let text = format!(
        "the replica of {name} moves to {to}, because {me} lacks the memory to boot all of its replicas"
    );
    local.notify(NoticeKind::Vm, text);
    Some(())
}
