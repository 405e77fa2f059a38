//! Starts the VMs that libvirt was asked to start while they were held, most urgent first.

use alloc::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    format,
    string::String,
    vec::Vec,
};
use core::{cmp::Reverse, time::Duration};

use lifeboat_protocol::{Instant, Node, VmId, codes::Code, output::NoticeKind};

use crate::{
    Job, JobId, ListedVm,
    context::Context,
    gate::{Flush, Gate},
    unfence::{Unfence, may_have_run_elsewhere},
};

const LOOK_EVERY: Duration = Duration::from_millis(200);
/// The time between two lists of the hypervisor while no VM may start.
const LISTED_EVERY: Duration = Duration::from_secs(2);
/// A start can fail for a moment. After the last attempt, an administrator may be working on the VM.
const ATTEMPTS: u32 = 5;
const TRIED_EVERY: Duration = Duration::from_secs(10);

#[derive(Debug, Clone, Default, Hash)]
pub(crate) struct HeldStarts {
    stage: Stage,
    /// What the present round has yet to do.
    queue: VecDeque<Work>,
    looked_at: Instant,
    listed_at: Instant,
    /// The wanted VMs that did not start: how often, and when last. They keep their marks, so a later daemon knows them.
    failures: BTreeMap<VmId, (u32, Instant)>,
}

#[derive(Debug, Clone, Hash)]
enum Work {
    Release(String),
    List,
    Start(VmId, String),
    Forget(VmId),
}

#[derive(Debug, Clone, Default, Hash)]
enum Stage {
    #[default]
    Idle,
    ListingMarks(Flush),
    Releasing(String, Unfence),
    ListingVms(JobId),
    Flushing(VmId, String, Flush),
    Starting(VmId, String, JobId),
    Forgetting(JobId),
}

/// The wanted VMs that do not wait for their fence to go.
fn due(gate: &Gate) -> BTreeSet<VmId> {
    let fence = |vm: &VmId| gate.fences()?.get(vm);
    let is_due = |vm: &&VmId| fence(vm).is_none_or(|(_, it)| may_have_run_elsewhere(it));
    gate.marks().wanted.iter().filter(is_due).copied().collect()
}

fn belongs_to_another(node: &Node, vm: VmId) -> bool {
    let me = node.directory().name(node.id());
    let owners = node.owner_view(vm).map(|view| view.owners).unwrap_or_default();
    !owners.is_empty() && owners.iter().all(|(host, _)| *host != me)
}

impl HeldStarts {
    pub(crate) fn advance(&mut self, cx: &mut Context, gate: &mut Gate) {
        while let Some(next) = self.step(cx, gate) {
            self.stage = next;
        }
    }

    fn step(&mut self, cx: &mut Context, gate: &mut Gate) -> Option<Stage> {
        Some(match &mut self.stage {
            Stage::Idle => match self.queue.pop_front() {
                Some(Work::Start(vm, _)) if self.must_wait(cx, vm) => Stage::Idle,
                Some(work) => begin(cx, gate, work),
                None => {
                    self.forget_failures(cx, gate);
                    self.has_work(cx, gate)?.then(|| Stage::ListingMarks(gate.flush(cx.now)))?
                }
            },
            Stage::ListingMarks(flush) => {
                // The gate reports its own failures.
                _ = gate.flushed(cx, *flush)?;
                self.queue.extend(gate.marks().released.iter().cloned().map(Work::Release));
                self.queue.push_back(Work::List);
                Stage::Idle
            }
            Stage::Releasing(name, unfence) => match unfence.poll(cx, gate)? {
                Err(why) if why.is_unknown => Stage::Idle,
                _ => Stage::Forgetting(cx.run(Job::ForgetReleased(name.clone()))),
            },
            Stage::ListingVms(job) => {
                cx.result(*job)?.into_iter().for_each(|vms| self.queue_starts(vms, due(gate)));
                (self.listed_at, self.looked_at) = (cx.now, cx.now);
                Stage::Idle
            }
            Stage::Flushing(vm, name, flush) => {
                // If the gate cannot be written, the hook's refusal is reported below.
                _ = gate.flushed(cx, *flush)?;
                Stage::Starting(*vm, name.clone(), cx.run(Job::Start(*vm)))
            }
            Stage::Starting(vm, name, job) => match cx.result(*job)? {
                Ok(()) => {
                    let text = format!("{name} is no longer held, and has started");
                    cx.notify(NoticeKind::Vm, None, text);
                    Stage::Forgetting(cx.run(Job::ForgetWanted(*vm)))
                }
                Err(why) => {
                    let attempt = self.failures.get(vm).map_or(0, |(count, _)| *count) + 1;
                    self.failures.insert(*vm, (attempt, cx.now));
                    let text = Code::VmHeld.tag(format_args!(
                        "{name} is no longer held, but did not start at attempt {attempt} of {ATTEMPTS} ({}); \
                         see `lifeboat status`",
                        why.text
                    ));
                    cx.notify(NoticeKind::Failed, None, text);
                    gate.change_facts(cx, |facts| _ = facts.unstarted.insert(*vm, why.text));
                    Stage::Idle
                }
            },
            Stage::Forgetting(job) => {
                _ = cx.result::<()>(*job)?;
                gate.note_marks_changed();
                gate.note_news();
                Stage::Idle
            }
        })
    }

    fn must_wait(&self, cx: &Context, vm: VmId) -> bool {
        let is_early =
            |(count, at): &(u32, Instant)| *count >= ATTEMPTS || cx.now < *at + TRIED_EVERY;
        self.failures.get(&vm).is_some_and(is_early) && !belongs_to_another(cx.node, vm)
    }

    fn forget_failures(&mut self, cx: &mut Context, gate: &mut Gate) {
        let before = self.failures.len();
        self.failures.retain(|vm, _| gate.marks().wanted.contains(vm));
        if self.failures.len() < before {
            gate.change_facts(cx, |it| it.unstarted.retain(|vm, _| self.failures.contains_key(vm)));
        }
    }

    fn has_work(&mut self, cx: &mut Context, gate: &Gate) -> Option<bool> {
        let (marks, now) = (gate.marks(), cx.now);
        if marks.released.is_empty() && marks.wanted.is_empty() {
            return None;
        }
        cx.reached(self.looked_at + LOOK_EVERY)?;
        self.looked_at = now;
        cx.reached(now + LOOK_EVERY);
        let is_stale = now.since(self.listed_at) >= LISTED_EVERY;
        let may_start = |vm| cx.node.may_start(now, vm) && !self.must_wait(cx, vm);
        let can_act = |vm| is_stale || may_start(vm) || belongs_to_another(cx.node, vm);
        Some(!marks.released.is_empty() || due(gate).into_iter().any(can_act))
    }

    fn queue_starts(&mut self, mut vms: Vec<ListedVm>, mut due: BTreeSet<VmId>) {
        vms.sort_by_key(|vm| Reverse(vm.priority));
        vms.retain(|vm| vm.is_shut_off && due.remove(&vm.id) && !vm.is_migrating);
        self.queue.extend(due.into_iter().map(Work::Forget));
        self.queue.extend(vms.into_iter().map(|vm| Work::Start(vm.id, vm.name)));
    }
}

fn begin(cx: &mut Context, gate: &mut Gate, work: Work) -> Stage {
    match work {
        Work::Release(name) => {
            Stage::Releasing(name.clone(), Unfence::new(name, true, gate.flush(cx.now)))
        }
        Work::List => Stage::ListingVms(cx.run(Job::ListVms)),
        Work::Start(vm, name) if !belongs_to_another(cx.node, vm) => {
            match cx.node.may_start(cx.now, vm) {
                true => Stage::Flushing(vm, name, gate.flush(cx.now)),
                false => Stage::Idle,
            }
        }
        Work::Start(vm, _) | Work::Forget(vm) => Stage::Forgetting(cx.run(Job::ForgetWanted(vm))),
    }
}
