//! Copies the node's decisions to the files that the libvirt hook reads, and tells the node what those say.
//!
//! Invariants:
//! - the marks are listed after the fences are published. The hook marks a start before it reads the fences, so either
//!   the start sees the fence, or the node learns of the start;
//! - while a file changes, the node is told only what both its old and its new contents say.

use alloc::{
    collections::{BTreeMap, BTreeSet},
    string::{String, ToString},
};
use core::{cell::LazyCell, mem, time::Duration};

use lifeboat_protocol::{
    Instant, Node, VmId,
    codes::Code,
    output::NoticeKind,
    ownership::{Facts, Fence, Probe, Refusal},
};

use crate::{Failure, Job, JobId, Output, context::Context};

/// How long a listing of the marks is used if no change is reported.
const LISTED_EVERY: Duration = Duration::from_secs(5);
const RETRY: Duration = Duration::from_secs(2);
/// How long a VM is held before that raises an alarm.
const ALARM_AFTER: Duration = Duration::from_secs(30);
/// How long a change of owner may take to reach the journal.
const DECIDED_WITHIN: Duration = Duration::from_secs(8);

/// The VMs that must not start, each with its name.
pub type Fences = BTreeMap<VmId, (String, Fence)>;

/// A VM that is held after a boot.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Guarded {
    pub name: String,
    /// `None` if only the daemon can release it.
    pub probe: Option<Probe>,
    /// Whether an incoming migration needs the daemon's consent.
    pub needs_permit: bool,
}

/// What the libvirt hook and commands have left for the daemon.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub struct Marks {
    /// The VMs whose start may have passed the gate unseen by the daemon.
    pub starting: BTreeSet<VmId>,
    /// The VMs whose start was refused for a reason that may pass.
    pub wanted: BTreeSet<VmId>,
    /// The names of the VMs that were unfenced in this boot while no daemon answered.
    pub released: BTreeSet<String>,
}

/// A wait until the files have every decision so far, and the marks are listed anew.
#[derive(Debug, Clone, Copy, Hash)]
pub(crate) struct Flush {
    number: u64,
    deadline: Instant,
}

/// The writing of one set of decisions.
#[derive(Debug, Clone, Hash)]
struct Update {
    fences: Fences,
    guarded: BTreeMap<VmId, Guarded>,
    /// The last flush before it.
    flush: u64,
    stage: Stage,
    job: Option<JobId>,
}

#[derive(Debug, Clone, Copy, Hash)]
enum Stage {
    Publishing,
    Listing,
    Storing,
}

#[derive(Debug, Clone, Default, Hash)]
pub(crate) struct Gate {
    facts: Facts,
    started_at: Instant,
    update: Option<Update>,
    is_due: bool,
    /// The last that were published, and whether the file is known to have them.
    fences: Option<Fences>,
    is_published: bool,
    /// `None` unless the file is known to have them.
    guarded: Option<BTreeMap<VmId, Guarded>>,
    marks: Marks,
    /// `None` if they may have changed.
    listed_at: Option<Instant>,
    flushes: u64,
    has_new_flush: bool,
    /// The last flush that has ended.
    flushed: u64,
    /// Why the last update has failed, and when.
    failure: Option<(String, Instant)>,
    alarms: BTreeSet<String>,
}

impl Gate {
    pub(crate) fn new(now: Instant, facts: Facts) -> Self {
        Self { facts, started_at: now, is_due: true, ..Self::default() }
    }

    pub(crate) fn facts(&self) -> &Facts {
        &self.facts
    }

    pub(crate) fn change_facts(&mut self, cx: &mut Context, change: impl FnOnce(&mut Facts)) {
        let before = self.facts.clone();
        change(&mut self.facts);
        if self.facts != before {
            cx.node.track_owners(cx.now, self.facts.clone());
            cx.output(Output::FactsChanged);
        }
    }

    pub(crate) fn fences(&self) -> Option<&Fences> {
        self.fences.as_ref()
    }

    pub(crate) fn marks(&self) -> &Marks {
        &self.marks
    }

    pub(crate) fn note_news(&mut self) {
        self.is_due = true;
    }

    pub(crate) fn note_marks_changed(&mut self) {
        self.listed_at = None;
    }

    pub(crate) fn flush(&mut self, now: Instant) -> Flush {
        (self.is_due, self.listed_at) = (true, None);
        (self.flushes, self.has_new_flush) = (self.flushes + 1, true);
        Flush { number: self.flushes, deadline: now + DECIDED_WITHIN }
    }

    pub(crate) fn take_new_flush(&mut self) -> bool {
        mem::take(&mut self.has_new_flush)
    }

    pub(crate) fn flushed(&self, cx: &mut Context, flush: Flush) -> Option<Result<(), Failure>> {
        if self.flushed >= flush.number {
            return Some(self.failure.as_ref().map_or(Ok(()), |it| Err(Failure::unknown(&it.0))));
        }
        cx.reached(flush.deadline).filter(|()| self.update.is_none())?;
        Some(Err(Failure::unknown(Refusal::NotReady)))
    }

    pub(crate) fn advance(&mut self, cx: &mut Context) {
        while let Some(mut update) = self.update.take().or_else(|| self.begin(cx)) {
            let Some(result) = self.write(cx, &mut update) else {
                return self.update = Some(update);
            };
            self.flushed = update.flush;
            self.failure = result.err().map(|why| (why.text, cx.now));
            self.raise_alarms(cx, &update.fences);
        }
    }

    fn begin(&mut self, cx: &mut Context) -> Option<Update> {
        if !self.is_due {
            cx.reached(self.failure.as_ref()?.1 + RETRY)?;
        }
        let (fences, guarded) = decisions(cx.node, cx.now)?;
        self.is_due = false;
        self.change_facts(cx, |facts| {
            facts.closed.retain(|vm| fences.contains_key(vm));
            facts.gated.retain(|vm| guarded.contains_key(vm));
            facts.held.retain(|vm| guarded.get(vm).is_some_and(|it| it.probe.is_none()));
        });
        Some(Update { fences, guarded, flush: self.flushes, stage: Stage::Publishing, job: None })
    }

    /// Each stage runs its job only if the file differs, because every step of a handover comes through here.
    fn write(&mut self, cx: &mut Context, update: &mut Update) -> Option<Result<(), Failure>> {
        let Update { fences, guarded, stage, job, .. } = update;
        loop {
            match (*stage, *job) {
                (Stage::Publishing, None)
                    if !self.is_published || self.fences.as_ref() != Some(fences) =>
                {
                    self.is_published = false;
                    *job = Some(cx.run(Job::PublishFences(fences.clone())));
                }
                (Stage::Publishing, None) => *stage = Stage::Listing,
                (Stage::Publishing, Some(id)) => {
                    ok!(cx.result::<()>(id)?);
                    (self.fences, self.is_published) = (Some(fences.clone()), true);
                    self.listed_at = None;
                    (*stage, *job) = (Stage::Listing, None);
                }
                (Stage::Listing, None)
                    if self.listed_at.is_none_or(|at| cx.now.since(at) >= LISTED_EVERY) =>
                {
                    (self.listed_at, *job) = (Some(cx.now), Some(cx.run(Job::ListMarks)));
                }
                (Stage::Listing, id) => {
                    if let Some(id) = id {
                        self.marks = ok!(cx.result(id)?.inspect_err(|_| self.listed_at = None));
                    }
                    let is_closed = |name: &String| !self.marks.released.contains(name);
                    let closed = fences.iter().filter(|(_, it)| is_closed(&it.0)).map(|it| *it.0);
                    let known = (closed.collect(), self.marks.starting.clone());
                    self.change_facts(cx, |facts| (facts.closed, facts.starting) = known);
                    (*stage, *job) = (Stage::Storing, None);
                }
                (Stage::Storing, None) if self.guarded.as_ref() != Some(guarded) => {
                    self.guarded = None;
                    *job = Some(cx.run(Job::StoreGuarded(guarded.clone())));
                }
                (Stage::Storing, id) => {
                    if let Some(id) = id {
                        ok!(cx.result::<()>(id)?);
                    }
                    let held = guarded.iter().filter(|(_, it)| it.probe.is_none()).map(|it| *it.0);
                    let known = (guarded.keys().copied().collect(), held.collect());
                    self.change_facts(cx, |facts| (facts.gated, facts.held) = known);
                    self.guarded = Some(mem::take(guarded));
                    return Some(Ok(()));
                }
            }
        }
    }

    fn raise_alarms(&mut self, cx: &mut Context, fences: &Fences) {
        let current = match &self.failure {
            Some((why, _)) => BTreeSet::from([Code::GateMissing.tag(format_args!(
                "cannot store which VMs to hold, so no further VM becomes recoverable: {why}; check state_dir and \
                 run_dir"
            ))]),
            None if cx.now.since(self.started_at) < ALARM_AFTER => return,
            None => {
                let refused = self.marks.wanted.iter().filter_map(|vm| fences.get(vm));
                refused.map(|(name, fence)| fence.text(name)).collect()
            }
        };
        cx.notify_new(NoticeKind::Alarm, &mut self.alarms, current);
    }
}

/// What the files are to say, unless the node has yet to decide.
fn decisions(node: &Node, now: Instant) -> Option<(Fences, BTreeMap<VmId, Guarded>)> {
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
    Some((fences.collect(), guarded.collect()))
}
