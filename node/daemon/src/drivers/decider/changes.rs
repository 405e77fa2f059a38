//! All that a task can ask the event loop to change in the protocol, beside its inputs.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use lifeboat_protocol::{
    Input, Instant, MoveId, Node, NodeId, VmId,
    failover::{Plan, Shutdown},
    input::ArrivalEvent,
    leases::{Answer, Finding, Grantor, Inquiry, List, Report, Version, Wishes},
    membership::Liveness,
    ownership::{Cause, Exposed, Fence, RecoveryOrder, Refusal},
    view::NodeView,
};
use lifeboat_recovery::{Fences, unfence};
use tokio::sync::oneshot;

use super::{Calls, Decider, Kind, answered};

/// Gives each change a variant, a method of [`Decider`] that sends it, and its effect.
macro_rules! changes {
    (|$node:ident, $now:ident, $calls:ident| $(
        $(#[$doc:meta])*
        $variant:ident: fn $name:ident($($field:ident: $type:ty),*) -> $result:ty $effect:block
    )+) => {
        pub(super) enum Change {
            $($variant { $($field: $type,)* result: oneshot::Sender<$result> },)+
        }

        impl Change {
            pub(super) fn apply(self, $node: &mut Node, $now: Instant, $calls: &mut Calls) {
                match self {
                    $(Self::$variant { $($field,)* result } => _ = result.send($effect),)+
                }
            }
        }

        /// Changes are made in the order of these calls, whether or not their results are awaited.
        impl Decider {
            $($(#[$doc])*
            pub(crate) fn $name(&self, $($field: $type),*) -> impl Future<Output = $result> + use<> {
                let (result, receiver) = oneshot::channel();
                self.send(Kind::Change(Change::$variant { $($field,)* result }));
                answered(receiver)
            })+
        }
    };
}

changes! { |node, now, calls|
    /// An incoming VM runs.
    Resumed: fn resumed(id: MoveId) -> () {
        node.note_resumed(now, id)
    }
    /// `can_return`: after a failure, its guest has certainly not run.
    Booted: fn booted(id: MoveId, outcome: Result<(), String>, can_return: bool) -> () {
        match outcome {
            Err(reason) if can_return => node.boot_refused(now, id, reason),
            outcome => node.handle(now, Input::Arrival(id, ArrivalEvent::Resumed(outcome))),
        }
    }

    /// Whether this host could recover each of these VMs.
    StandBy: fn stand_by(vms: Vec<(VmId, bool)>) -> () {
        vms.into_iter().for_each(|(vm, is_standby)| node.stand_by(now, vm, is_standby))
    }
    Recover: fn recover(order: RecoveryOrder) -> Result<(), Refusal> {
        node.recover(now, order)
    }
    EndRecovery: fn end_recovery(vm: VmId) -> () {
        node.end_recovery(now, vm)
    }
    /// A power cut between a VM's definition and its first boot leaves it held for its lost host. The order confirms what
    /// `unfence` would. Returns whether that has released it.
    EndHold: fn end_hold(order: RecoveryOrder) -> bool {
        awaits_boot(node, order.vm)
            && is_held_for_confirmed(node, now, &order)
            && unfence::begin(node, now, order.vm, order.is_not_held).is_ok()
    }
    /// Ends a conflict in favour of this host. Can be repeated.
    KeepInstance: fn keep_instance(vm: VmId) -> Result<(), Refusal> {
        if is_owned_by(node, vm, Cause::Chosen) { Ok(()) } else { node.keep_instance(now, vm) }
    }

    TakeWishes: fn take_wishes() -> Wishes {
        node.take_wishes(now)
    }
    LeaseReport: fn set_lease_report(report: Report, answers_wishes: bool) -> () {
        node.set_lease_report(now, report, answers_wishes)
    }
    /// Also returns the grants, which must be stored before the answer is sent.
    RenewLease: fn renew_lease(from: NodeId, version: Version, list: Option<List>) -> (Answer, Grantor) {
        (node.renew_lease(now, from, version, list), node.grants().clone())
    }
    TakeInquiry: fn take_inquiry() -> Option<(NodeId, Inquiry)> {
        node.take_inquiry(now)
    }
    ArbiterAnswered: fn arbiter_answered(from: NodeId, finding: Finding) -> () {
        node.arbiter_answered(now, from, finding)
    }
    ArbiterRefused: fn arbiter_refused(why: String) -> () {
        node.arbiter_refused(why)
    }
    SetFailoverPlans: fn set_failover_plans(plans: BTreeMap<VmId, Plan>) -> () {
        node.set_failover_plans(now, plans)
    }
    SetFenceAgents: fn set_fence_agents(agents: BTreeMap<NodeId, BTreeSet<NodeId>>) -> () {
        node.set_fence_agents(agents)
    }
    IntendFailover: fn intend_failover(vm: VmId, data_age: Option<Duration>) -> () {
        node.intend_failover(now, vm, data_age)
    }
    NoteShutdown: fn note_shutdown(host: NodeId, shutdown: Shutdown) -> () {
        node.note_shutdown(host, shutdown)
    }
    PromiseAbsence: fn promise_absence() -> BTreeSet<NodeId> {
        node.promise_absence(now)
    }
    NoteReturn: fn note_return(host: NodeId, incarnation: lifeboat_protocol::Incarnation) -> () {
        node.note_return(host, incarnation)
    }
    ReturnAcknowledged: fn return_acknowledged(host: NodeId) -> () {
        node.return_acknowledged(host)
    }
    Fenced: fn fenced(host: NodeId, off_at: Option<Instant>) -> () {
        node.fenced(now, host, off_at)
    }
    RecoverUnattended: fn recover_unattended(order: RecoveryOrder) -> Result<(), Refusal> {
        node.recover_unattended(now, order)
    }

    /// The fences that the gate has. `None` until the protocol has decided.
    Fences: fn fences() -> Option<Fences> {
        calls.fences().cloned()
    }
    Exposed: fn set_exposed(names: BTreeSet<String>) -> () {
        calls.change_facts(node, |facts| facts.exposed = Exposed::Named(names))
    }
}

pub(crate) fn is_owned_by(node: &Node, vm: VmId, cause: Cause) -> bool {
    node.owner_view(vm)
        .is_some_and(|view| view.owners == [(node.directory().name(node.id()), cause)])
}

pub(crate) fn awaits_boot(node: &Node, vm: VmId) -> bool {
    node.owner_view(vm).is_some_and(|it| it.awaits_boot_from.is_some())
}

/// Whether the VM is held after a boot of this host, and only for silent hosts that the operator has vouched for.
pub(crate) fn is_held_for_confirmed(node: &Node, now: Instant, order: &RecoveryOrder) -> bool {
    let is_confirmed = |host: &String| {
        let id = NodeId::of(host);
        let is_up = |it: &NodeView| {
            it.id == id && matches!(it.liveness, Liveness::Alive | Liveness::Suspected)
        };
        (order.lost.contains(&id) || order.without.contains(&id))
            && !node.nodes_view(now).iter().any(is_up)
    };
    node.fences(now).into_iter().flatten().any(|(vm, fence)| {
        vm == order.vm && matches!(fence, Fence::Held(hosts) if !hosts.is_empty() && hosts.iter().all(is_confirmed))
    })
}
