//! The [`Session`] of each protected VM of this host, and how its rounds have gone since the daemon started.

use std::{collections::BTreeMap, sync::Mutex, time::Duration};

use lifeboat_hypervisor::{VmId, replicas::Protected};
use lifeboat_protocol::time::milliseconds;
use lifeboat_replica::{
    round::{Outcome, Task},
    session::{Facts, Next, Session, Ticket},
};

use crate::{
    drivers::{
        lock,
        standby::{Status, files::now_ms},
    },
    problem::Problem,
};

#[derive(Default)]
pub(super) struct Sessions(Mutex<BTreeMap<VmId, Entry>>);

#[derive(Default)]
struct Entry {
    session: Session,
    /// Whether the scheduler has yet to learn of a request.
    is_new: bool,
    /// Whether its last point was not taken together with its group.
    is_apart: bool,
    /// The result of the last verification, which later rounds do not replace.
    repaired_bytes: Option<u64>,
    problem: Option<Problem>,
}

/// A VM whose rounds may be scheduled.
pub(crate) struct Due {
    pub(crate) vm: VmId,
    pub(crate) host: String,
    /// One of the two is zero.
    pub(crate) due_in: Duration,
    pub(crate) overdue_by: Duration,
    /// Whether an operator has just asked for a round.
    pub(crate) is_new: bool,
    pub(crate) is_grouped: bool,
    pub(crate) is_background: bool,
}

/// The VMs that are being checked for one replica host, each with the time of its recovery point.
#[derive(Default)]
pub(super) struct Check(BTreeMap<VmId, u64>);

/// A round. It counts as interrupted if this is dropped without a result.
pub(super) struct Running<'a> {
    sessions: &'a Sessions,
    vm: VmId,
    ticket: Ticket,
    is_invited: bool,
    outcome: Option<Outcome>,
}

/// `None` for a VM that is no longer protected.
fn facts(protected: &Protected) -> Option<Facts<'_>> {
    let every = Duration::from_secs(protected.terms.as_ref()?.every_s);
    Some(Facts::new(every, protected.last.map(|it| it.captured_at_ms), &protected.verification))
}

fn is_paused(protected: &Protected) -> bool {
    protected.terms.as_ref().is_some_and(|it| it.is_paused)
}

impl Sessions {
    fn with<T>(&self, vm: VmId, change: impl FnOnce(&mut Entry) -> T) -> T {
        change(lock(&self.0).entry(vm).or_default())
    }

    pub(super) fn request(&self, vm: VmId, verify: bool) {
        self.with(vm, |entry| {
            entry.session.request(verify);
            (entry.is_new, entry.problem, entry.repaired_bytes) = (true, None, None);
        });
    }

    pub(super) fn is_requested(&self, vm: VmId) -> bool {
        self.with(vm, |entry| entry.session.is_requested())
    }

    pub(super) fn invite(&self, vm: VmId) {
        self.with(vm, |entry| entry.session.invite());
    }

    /// Notes whether a point was taken apart from the VM's group. True if it is the first such point.
    pub(super) fn falls_apart(&self, vm: VmId, is_apart: bool) -> bool {
        self.with(vm, |entry| !std::mem::replace(&mut entry.is_apart, is_apart) && is_apart)
    }

    /// Says when each VM that `is_current` needs a round, and begins the checks that are due, by replica host.
    pub(super) fn poll(
        &self,
        protected: &[Protected],
        is_current: impl Fn(VmId) -> bool,
    ) -> (Vec<Due>, BTreeMap<String, Check>) {
        let (now_ms, mut all) = (now_ms(), lock(&self.0));
        all.retain(|vm, it| {
            it.session.is_running()
                || protected.iter().any(|one| one.vm == *vm && one.terms.is_some())
        });
        let current = protected.iter().filter(|it| is_current(it.vm));
        let current =
            Vec::from_iter(current.filter_map(|it| Some((it, it.terms.as_ref()?, facts(it)?))));
        let (mut due, mut checks) = (Vec::new(), BTreeMap::<String, Check>::new());
        for (one, terms, facts) in &current {
            let Entry { session, is_new, .. } = all.entry(one.vm).or_default();
            if one.is_new_template && !session.is_requested() {
                session.request(false);
            }
            if let Some(bytes) = one.pending_bytes {
                session.note_left(now_ms, bytes);
            }
            let (due_in, overdue_by) = match session.poll(now_ms, facts) {
                // It stays listed, so that an evacuation still prefers the replica's host.
                _ if terms.is_paused => (facts.every, Duration::ZERO),
                Next::Wait(time) => (time, Duration::ZERO),
                Next::Round(waited) => (Duration::ZERO, waited),
                _ => {
                    checks.entry(terms.host.clone()).or_default();
                    (facts.every, Duration::ZERO)
                }
            };
            due.push(Due {
                vm: one.vm,
                host: terms.host.clone(),
                due_in,
                overdue_by,
                is_new: std::mem::take(is_new),
                is_grouped: !terms.together.is_empty()
                    && one.last.is_some()
                    && !session.is_behind(),
                is_background: session.is_background(one.is_off, facts.point_ms),
            });
        }
        for (one, terms, facts) in &current {
            let session = &mut all.entry(one.vm).or_default().session;
            if let Some((check, point_ms)) = checks.get_mut(&terms.host).zip(facts.point_ms)
                && !terms.is_paused
                && session.joins_check(now_ms, facts)
            {
                session.begin_check();
                check.0.insert(one.vm, point_ms);
            }
        }
        (due, checks)
    }

    /// Takes the VMs out of a check for which it `ends`. With `current_at_ms`, the replica's host has confirmed them.
    pub(super) fn end_check(
        &self,
        check: &mut Check,
        current_at_ms: Option<u64>,
        ends: impl Fn(&VmId) -> bool,
    ) {
        for (vm, point_ms) in check.0.extract_if(.., |vm, _| ends(vm)) {
            self.with(vm, |entry| entry.session.end_check(point_ms, current_at_ms));
        }
    }

    /// `all` are this host's protected VMs.
    pub(super) fn begin_round(
        &self,
        protected: &Protected,
        all: &[Protected],
    ) -> Option<(Running<'_>, Task)> {
        let (now_ms, vm, facts) = (now_ms(), protected.vm, facts(protected)?);
        let verifying = all.iter().filter(|it| it.verification.is_due(now_ms)).count();
        let (is_invited, (ticket, task)) = self.with(vm, |Entry { session, .. }| {
            (session.is_invited(), session.begin_round(now_ms, &facts, verifying))
        });
        Some((Running { sessions: self, vm, ticket, is_invited, outcome: None }, task))
    }

    pub(super) fn status(&self, mut protected: Protected) -> Status {
        let (now_ms, all, none) = (now_ms(), lock(&self.0), Entry::default());
        let Entry { session, repaired_bytes, problem, .. } =
            all.get(&protected.vm).unwrap_or(&none);
        protected.last.iter_mut().for_each(|last| last.repaired_bytes = *repaired_bytes);
        let facts = facts(&protected);
        let age_ms = facts.and_then(|it| session.age(now_ms, &it)).map(milliseconds);
        let time_left = protected.pending_bytes.and_then(|bytes| session.time_left(now_ms, bytes));
        // The driver records the end of a verification a moment before its result is known here.
        let is_requested = session.is_requested()
            || session.awaits_verdict()
            || protected.verification.is_requested()
            || age_ms.is_none();
        Status {
            age_ms,
            is_due: !is_paused(&protected)
                && facts.is_none_or(|it| matches!(session.peek(now_ms, &it), Next::Round(_))),
            is_running: session.is_running(),
            is_requested,
            problem: problem.clone(),
            time_left_ms: time_left.filter(|_| !is_paused(&protected)).map(milliseconds),
            long_job_ms: session.long_capture(now_ms).map(milliseconds),
            verified_age_ms: protected.verification.age_ms(now_ms),
            protected,
        }
    }
}

impl Check {
    pub(super) fn vms(&self) -> Vec<VmId> {
        self.0.keys().copied().collect()
    }
}

impl Running<'_> {
    /// Whether another member of its group has asked for it.
    pub(super) fn is_invited(&self) -> bool {
        self.is_invited
    }

    pub(super) fn succeed(mut self, outcome: Outcome) {
        self.outcome = Some(outcome);
    }

    /// True if the problem is new.
    pub(super) fn fail(self, problem: &Problem) -> bool {
        self.sessions.with(self.vm, |entry| {
            let is_new = entry.problem.as_ref() != Some(problem);
            // A later request is judged by its own round.
            entry.problem = entry.session.is_latest(self.ticket).then(|| problem.clone());
            is_new
        })
    }
}

impl Drop for Running<'_> {
    fn drop(&mut self) {
        self.sessions.with(self.vm, |entry| {
            entry.session.end_round(now_ms(), self.ticket, self.outcome.as_ref());
            if let Some(outcome) = &self.outcome {
                entry.problem = None;
                let verdict = outcome.verdict.filter(|_| entry.session.is_latest(self.ticket));
                entry.repaired_bytes = verdict.or(entry.repaired_bytes);
            }
        });
    }
}
