//! All that a task can ask the event loop to change in the protocol, beside its inputs.

use std::{
    cell::LazyCell,
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use lifeboat_protocol::{
    Input, Instant, MoveId, Node, NodeId, VmId,
    failover::Shutdown,
    input::ArrivalEvent,
    leases::{Answer, Finding, Grantor, Inquiry, List, Report, Version, Wishes},
    membership::Liveness,
    ownership::{Cause, Exposed, Fence, RecoveryOrder, Refusal, StartKind},
    view::NodeView,
};
use tokio::sync::oneshot;

use super::{Calls, Decider, Kind, answered};
use crate::gate::{Fences, Guarded};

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
            && unfence(node, now, order.vm, order.is_not_held).is_ok()
    }
    Unfence: fn unfence(vm: VmId, is_not_held: bool) -> Result<(), Refusal> {
        unfence(node, now, vm, is_not_held)
    }
    /// Ends a conflict in favour of this host. Can be repeated.
    KeepInstance: fn keep_instance(vm: VmId) -> Result<(), Refusal> {
        if is_owned_by(node, vm, Cause::Chosen) { Ok(()) } else { node.keep_instance(now, vm) }
    }
    Retired: fn retired(vm: VmId) -> () {
        node.retired(now, vm)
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
    IntendFailover: fn intend_failover(vm: VmId, data_age: Option<Duration>) -> () {
        node.intend_failover(now, vm, data_age)
    }
    NoteShutdown: fn note_shutdown(host: NodeId, shutdown: Shutdown) -> () {
        node.note_shutdown(host, shutdown)
    }
    Fenced: fn fenced(host: NodeId, off_at: Option<Instant>) -> () {
        node.fenced(now, host, off_at)
    }
    RecoverUnattended: fn recover_unattended(order: RecoveryOrder) -> Result<(), Refusal> {
        node.recover_unattended(now, order)
    }

    RequestStart: fn request_start(vm: VmId, kind: StartKind) -> Result<(), Refusal> {
        node.request_start(now, vm, kind)
    }
    /// Returns whether the result is still wanted.
    ComparingDisks: fn comparing_disks(vm: VmId) -> bool {
        node.comparing_disks(now, vm)
    }
    DisksCompared: fn disks_compared(vm: VmId, are_current: bool) -> () {
        node.disks_compared(now, vm, are_current)
    }

    /// Returns what the gate's files are to say, unless the protocol has yet to decide.
    GateChanging: fn gate_changing() -> Option<(BTreeMap<VmId, Guarded>, Fences)> {
        decisions(node, now).inspect(|(guarded, fences)| {
            // While a file changes, only what both its old and its new contents say counts.
            calls.change_facts(node, |facts| {
                facts.closed.retain(|vm| fences.contains_key(vm));
                facts.gated.retain(|vm| guarded.contains_key(vm));
                facts.held.retain(|vm| guarded.get(vm).is_some_and(Guarded::needs_daemon));
            })
        })
    }
    /// No start of the `closed` VMs passes the gate, and those of the `starting` ones may have.
    GateClosed: fn gate_closed(closed: BTreeSet<VmId>, starting: BTreeSet<VmId>) -> () {
        calls.change_facts(node, |facts| (facts.closed, facts.starting) = (closed, starting))
    }
    /// The gate holds the `gated` VMs after a boot. Only the daemon can release the `held` ones.
    GateStored: fn gate_stored(gated: BTreeSet<VmId>, held: BTreeSet<VmId>) -> () {
        calls.change_facts(node, |facts| (facts.gated, facts.held) = (gated, held))
    }
    Starting: fn set_starting(vms: BTreeSet<VmId>) -> () {
        calls.change_facts(node, |facts| facts.starting = vms)
    }
    Exposed: fn set_exposed(names: BTreeSet<String>) -> () {
        calls.change_facts(node, |facts| facts.exposed = Exposed::Named(names))
    }
}

fn unfence(node: &mut Node, now: Instant, vm: VmId, is_not_held: bool) -> Result<(), Refusal> {
    if is_not_held { node.unfence_not_held(now, vm) } else { node.unfence(now, vm) }
}

fn decisions(node: &Node, now: Instant) -> Option<(BTreeMap<VmId, Guarded>, Fences)> {
    let name = |vm: VmId| node.owner_view(vm).map_or_else(|| vm.to_string(), |view| view.name);
    // An exposed VM is held before it has a record.
    let listed = LazyCell::new(|| node.vms_view(now));
    let fences = node.fences(now)?.into_iter().map(|(vm, fence)| {
        let is_unrecorded = matches!(fence, Fence::Held(_)) && node.owner_view(vm).is_none();
        let own = is_unrecorded.then(|| {
            let me = node.directory().name(node.id());
            listed.iter().find(|it| it.vm.vm.id == vm && it.host == me)
        });
        (vm, (own.flatten().map_or_else(|| name(vm), |it| it.vm.vm.name.clone()), fence))
    });
    let guarded = node.guarded_vms().into_iter().map(|vm| {
        (vm, Guarded { name: name(vm), probe: node.probe(vm), needs_permit: node.has_permits() })
    });
    Some((guarded.collect(), fences.collect()))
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
