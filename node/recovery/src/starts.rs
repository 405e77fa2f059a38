//! Gets the permit for a start that an administrator or a manager has begun, while the libvirt hook waits.
//!
//! libvirt has locked the domain until the hook returns, so no job here may ask this host's libvirt about it.

use core::time::Duration;

use lifeboat_protocol::{
    Instant, VmId,
    ownership::{Progress, Refusal, StartKind},
};

use crate::{
    Job, JobId, RequestId,
    context::Context,
    gate::{Flush, Gate},
};

/// Longer than the protocol waits for the VM's owner.
const DECIDED_WITHIN: Duration = Duration::from_secs(45);
/// How long the end of the last handover may take to reach both of its hosts.
const HANDOVER_ENDS_WITHIN: Duration = Duration::from_secs(5);
const ASKED_EVERY: Duration = Duration::from_millis(100);
/// The time between two reports that a comparison of disks goes on.
const COMPARING_EVERY: Duration = Duration::from_secs(1);

#[derive(Debug, Clone, Hash)]
pub(crate) struct Start {
    request: RequestId,
    vm: VmId,
    kind: StartKind,
    stage: Stage,
    deadline: Instant,
}

#[derive(Debug, Clone, Copy, Hash)]
enum Stage {
    /// With the time of the next attempt.
    Asking(Instant),
    /// With a flush since this host has got the permit.
    Deciding(Option<Flush>),
    /// With the time of the next report.
    Comparing(JobId, Instant),
}

impl Start {
    pub(crate) fn new(now: Instant, request: RequestId, vm: VmId, kind: StartKind) -> Self {
        Self { request, vm, kind, stage: Stage::Asking(now), deadline: now + HANDOVER_ENDS_WITHIN }
    }

    /// Ends once the guest may come, or the gate has let the VM go.
    pub(crate) fn poll(
        &mut self,
        cx: &mut Context,
        gate: &mut Gate,
    ) -> Option<Result<(), Refusal>> {
        let (vm, now) = (self.vm, cx.now);
        loop {
            self.stage = match self.stage {
                Stage::Asking(at) => {
                    cx.reached(at)?;
                    let has_ended = cx.node.arrivals().get(vm).is_none()
                        && cx.node.departures().get(vm).is_none();
                    match cx.node.request_start(now, vm, self.kind) {
                        Ok(()) => self.decide(now),
                        Err(Refusal::Migrating(_)) if has_ended && now < self.deadline => {
                            Stage::Asking(now + ASKED_EVERY)
                        }
                        Err(why) => return Some(Err(why)),
                    }
                }
                Stage::Deciding(flush) => match (cx.node.start_progress(vm, self.kind), flush) {
                    (Progress::Owned, _) if self.kind == StartKind::Incoming => {
                        return Some(Ok(()));
                    }
                    (Progress::Owned, None) => Stage::Deciding(Some(gate.flush(now))),
                    (Progress::Owned, Some(flush))
                        if gate.flushed(cx, flush) == Some(Ok(()))
                            && gate.fences().is_some_and(|it| !it.contains_key(&vm)) =>
                    {
                        return Some(Ok(()));
                    }
                    (Progress::Refused(why), _) => return Some(Err(why)),
                    (Progress::CompareDisks(owner), _) => {
                        let job = cx.run(Job::CompareDisks { request: self.request, vm, owner });
                        Stage::Comparing(job, now + COMPARING_EVERY)
                    }
                    _ => return cx.reached(self.deadline).map(|()| Err(Refusal::NotReady)),
                },
                Stage::Comparing(job, at) => match cx.result(job) {
                    Some(are_current) => {
                        cx.node.disks_compared(now, vm, are_current == Ok(true));
                        self.decide(now)
                    }
                    None if cx.reached(at).map(|()| cx.node.comparing_disks(now, vm))? => {
                        Stage::Comparing(job, now + COMPARING_EVERY)
                    }
                    None => {
                        cx.cancel(job);
                        self.decide(now)
                    }
                },
            };
        }
    }

    fn decide(&mut self, now: Instant) -> Stage {
        self.deadline = now + DECIDED_WITHIN;
        Stage::Deciding(None)
    }
}
