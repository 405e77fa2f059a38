//! What each part of the state machine gets for one turn: the time, the node, and its way to jobs and deadlines.
//!
//! A part that has to wait returns `None`. It is polled again after each event.

use alloc::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    string::String,
};

use lifeboat_protocol::{
    Instant, Node, VmId,
    output::{Notice, NoticeKind},
};

use crate::{Failure, Job, JobId, Outcome, Output, Value};

#[derive(Debug, Clone, Default, Hash)]
pub(crate) struct Io {
    jobs: u64,
    results: BTreeMap<JobId, Outcome>,
    cancelled: BTreeSet<JobId>,
    outputs: VecDeque<Output>,
    deadline: Option<Instant>,
}

impl Io {
    pub(crate) fn finish(&mut self, id: JobId, outcome: Outcome) {
        if !self.cancelled.remove(&id) {
            self.results.insert(id, outcome);
        }
    }

    pub(crate) fn poll_output(&mut self) -> Option<Output> {
        self.outputs.pop_front()
    }

    pub(crate) fn deadline(&self) -> Option<Instant> {
        self.deadline
    }

    pub(crate) fn clear_deadline(&mut self) {
        self.deadline = None;
    }
}

pub(crate) struct Context<'a> {
    pub(crate) now: Instant,
    pub(crate) node: &'a mut Node,
    io: &'a mut Io,
}

impl<'a> Context<'a> {
    pub(crate) fn new(now: Instant, node: &'a mut Node, io: &'a mut Io) -> Self {
        Self { now, node, io }
    }

    /// The caller must take its result, or cancel it.
    pub(crate) fn run(&mut self, job: Job) -> JobId {
        self.io.jobs += 1;
        self.output(Output::Job(JobId(self.io.jobs), job));
        JobId(self.io.jobs)
    }

    pub(crate) fn result<T: From<Value>>(&mut self, id: JobId) -> Option<Result<T, Failure>> {
        Some(self.io.results.remove(&id)?.map(T::from))
    }

    pub(crate) fn cancel(&mut self, id: JobId) {
        if self.io.results.remove(&id).is_none() {
            self.io.cancelled.insert(id);
            self.output(Output::Cancel(id));
        }
    }

    /// `Some` once this time has come. Otherwise there is a turn then.
    pub(crate) fn reached(&mut self, at: Instant) -> Option<()> {
        if at > self.now {
            self.io.deadline = Some(self.io.deadline.map_or(at, |it| it.min(at)));
        }
        (at <= self.now).then_some(())
    }

    pub(crate) fn output(&mut self, output: Output) {
        self.io.outputs.push_back(output);
    }

    pub(crate) fn notify(&mut self, kind: NoticeKind, vm: Option<VmId>, text: String) {
        self.output(Output::Notice(Notice { kind, vm, evacuation: None, text }));
    }

    /// Logs the current problems that are not `known`, and remembers them there.
    pub(crate) fn notify_new(
        &mut self,
        kind: NoticeKind,
        known: &mut BTreeSet<String>,
        current: BTreeSet<String>,
    ) {
        current.difference(known).for_each(|text| self.notify(kind, None, text.clone()));
        *known = current;
    }
}
