//! Takes a held or fenced VM on an operator's confirmation that it runs nowhere else.

use alloc::{collections::BTreeMap, string::String, vec::Vec};
use core::time::Duration;

use lifeboat_protocol::{
    Instant, Node, VmId,
    departures::Phase,
    ownership::{Fence, Progress, Refusal},
};

use crate::{
    Failure, Fences, Job, JobId, ListedVm,
    context::Context,
    gate::{Flush, Gate},
};

/// Longer than the protocol waits for the other hosts.
pub(crate) const DECIDED_WITHIN: Duration = Duration::from_secs(90);

/// The refusal of a name that [`ids`] lacks.
pub const UNKNOWN: &str = "it is neither held nor fenced on this host; check its name in `virsh list --all`, or see `lifeboat status` if it has migrated";

/// This host's VMs by name, with all that have a fence or are leaving. The hypervisor does not list what a migration has
/// left behind.
pub fn ids(node: &Node, fences: Option<&Fences>, listed: Vec<ListedVm>) -> BTreeMap<String, VmId> {
    let leaving = node.departures().all().map(|it| (it.vm.name.clone(), it.id.vm));
    let fenced = fences.into_iter().flatten().map(|(vm, (name, _))| (name.clone(), *vm));
    leaving.chain(fenced).chain(listed.into_iter().map(|it| (it.name, it.id))).collect()
}

/// Whether another host has had the VM since it last ran here.
pub(crate) fn may_have_run_elsewhere(fence: &Fence) -> bool {
    matches!(fence, Fence::Displaced | Fence::Elsewhere(_) | Fence::HandedOver(_) | Fence::Away(_))
}

/// Whether another host may have newer disks. A handover that began under the rules of release 0.2.0 has no fence.
pub fn may_roll_back(node: &Node, fences: Option<&Fences>, vm: VmId) -> bool {
    match fences.and_then(|it| it.get(&vm)) {
        Some((_, fence)) => may_have_run_elsewhere(fence),
        None => node.departures().get(vm).is_some_and(|it| matches!(it.phase, Phase::Gone { .. })),
    }
}

/// Begins the takeover.
///
/// # Errors
/// What forbids it.
pub fn begin(node: &mut Node, now: Instant, vm: VmId, is_not_held: bool) -> Result<(), Refusal> {
    if is_not_held { node.unfence_not_held(now, vm) } else { node.unfence(now, vm) }
}

#[derive(Debug, Clone, Hash)]
pub(crate) struct Unfence {
    name: String,
    is_not_held: bool,
    stage: Stage,
}

#[derive(Debug, Clone, Copy, Hash)]
enum Stage {
    Flushing(Flush),
    Listing(JobId),
    /// This comes before the takeover, because the VM may start as soon as it is unfenced.
    Preparing(VmId, Option<JobId>),
    Polling(VmId, Instant),
    Opening(Flush),
}

impl Unfence {
    pub(crate) fn new(name: String, is_not_held: bool, flush: Flush) -> Self {
        Self { name, is_not_held, stage: Stage::Flushing(flush) }
    }

    pub(crate) fn poll(
        &mut self,
        cx: &mut Context,
        gate: &mut Gate,
    ) -> Option<Result<(), Failure>> {
        loop {
            self.stage = match self.stage {
                Stage::Flushing(flush) => {
                    ok!(gate.flushed(cx, flush)?);
                    Stage::Listing(cx.run(Job::ListVms))
                }
                Stage::Listing(job) => {
                    let fences = gate.fences();
                    let listed = ok!(cx.result(job)?.map_err(|why| Failure::unknown(why.text)));
                    let vm = ids(cx.node, fences, listed).remove(&self.name);
                    let vm = ok!(vm.ok_or_else(|| Failure::refused(UNKNOWN)));
                    let rolls_back = may_roll_back(cx.node, fences, vm);
                    Stage::Preparing(vm, rolls_back.then(|| cx.run(Job::PrepareRollback(vm))))
                }
                Stage::Preparing(vm, job) => {
                    if let Some(job) = job {
                        ok!(cx.result::<()>(job)?.map_err(|why| Failure::refused(why.text)));
                    }
                    ok!(begin(cx.node, cx.now, vm, self.is_not_held).map_err(Failure::refused));
                    Stage::Polling(vm, cx.now + DECIDED_WITHIN)
                }
                Stage::Polling(vm, deadline) => match cx.node.recovery_progress(vm) {
                    _ if !cx.node.has_permits() => Stage::Opening(gate.flush(cx.now)),
                    Progress::Owned => Stage::Opening(gate.flush(cx.now)),
                    Progress::Refused(why) => return Some(Err(Failure::refused(why))),
                    _ => {
                        return cx
                            .reached(deadline)
                            .map(|()| Err(Failure::unknown(Refusal::NotReady)));
                    }
                },
                Stage::Opening(flush) => return gate.flushed(cx, flush),
            };
        }
    }
}
