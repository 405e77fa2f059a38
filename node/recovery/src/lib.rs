//! Carries out the protocol's decisions about where VMs run, as one state machine that the daemon and the walks execute.
//!
//! A driver owns a [`Recovery`] and the protocol's [`Node`]. It passes each [`Event`] to [`Recovery::handle`], and then
//! takes the outputs of both. It sends [`Event::Turn`] after each change of the node, and at
//! [`Recovery::next_deadline`].
//!
//! Invariants:
//! - there is no clock, file, socket or task. Every effect is a [`Job`], which ends in one [`Event::Done`];
//! - the state is lost in a crash, so whatever must outlast one is in the journal or is stored by a job.
//!
//! This crate is no public interface.
#![no_std]
#![forbid(unsafe_code)]
#![allow(missing_docs)]

extern crate alloc;

/// `?` for a function that returns `None` while it waits, and then a `Result`.
macro_rules! ok {
    ($result:expr) => {
        match $result {
            Ok(value) => value,
            Err(why) => return Some(Err(why)),
        }
    };
}

mod context;
mod duties;
mod gate;
mod held;
mod jobs;
mod requests;
mod starts;
pub mod unfence;

use alloc::collections::BTreeMap;

use lifeboat_protocol::{Instant, Node, output::Notice, ownership::Facts};

use self::{
    context::{Context, Io},
    duties::Duties,
    gate::Gate,
    held::HeldStarts,
    requests::Task,
};
pub use self::{
    gate::{Fences, Guarded, Marks},
    jobs::{Failure, Job, JobId, ListedVm, Outcome, Value},
    requests::{Request, RequestId},
};

#[derive(Debug)]
pub enum Event {
    /// The node may have changed, or a deadline has come. This costs little.
    Turn,
    /// The node may have decided something new about a VM. This reads all VMs, so the driver limits how often it comes.
    News,
    /// The libvirt hook or a command has changed the [`Marks`]. They are listed with the next news.
    MarksChanged,
    Request(RequestId, Request),
    Done(JobId, Outcome),
}

#[derive(Debug, Clone, Hash)]
pub enum Output {
    Job(JobId, Job),
    /// The job's result is no longer needed. End it early, and report that as its failure.
    Cancel(JobId),
    /// Each request gets one.
    Answer(RequestId, Outcome),
    Notice(Notice),
    /// The node has learnt something new about the gate.
    FactsChanged,
}

#[derive(Debug, Clone, Hash)]
pub struct Recovery {
    io: Io,
    gate: Gate,
    held: HeldStarts,
    duties: Duties,
    tasks: BTreeMap<RequestId, Task>,
}

impl Recovery {
    /// The node gets the `facts` with the first [`Self::change_facts`].
    pub fn new(now: Instant, facts: Facts) -> Self {
        Self {
            io: Io::default(),
            gate: Gate::new(now, facts),
            held: HeldStarts::default(),
            duties: Duties::default(),
            tasks: BTreeMap::new(),
        }
    }

    /// What the node has been told about this host and its gate.
    pub fn facts(&self) -> &Facts {
        self.gate.facts()
    }

    /// Changes the facts about this host. Those about the gate's files are not the driver's to change.
    pub fn change_facts(&mut self, now: Instant, node: &mut Node, change: impl FnOnce(&mut Facts)) {
        self.gate.change_facts(&mut Context::new(now, node, &mut self.io), change);
        node.track_owners(now, self.facts().clone());
    }

    /// The fences that were last published. `None` until the first are.
    pub fn fences(&self) -> Option<&Fences> {
        self.gate.fences()
    }

    pub fn handle(&mut self, now: Instant, node: &mut Node, event: Event) {
        match event {
            Event::Turn => {}
            Event::News => {
                self.gate.note_news();
                self.duties.note_news();
            }
            Event::MarksChanged => self.gate.note_marks_changed(),
            Event::Request(id, request) => {
                self.tasks.insert(id, Task::new(now, id, request, &mut self.gate));
            }
            Event::Done(id, outcome) => self.io.finish(id, outcome),
        }
        self.io.clear_deadline();
        let (cx, gate) = (&mut Context::new(now, node, &mut self.io), &mut self.gate);
        loop {
            gate.advance(cx);
            self.held.advance(cx, gate);
            self.duties.advance(cx);
            self.tasks.retain(|id, task| {
                task.poll(cx, gate).map(|it| cx.output(Output::Answer(*id, it))).is_none()
            });
            if !gate.take_new_flush() {
                break;
            }
        }
    }

    pub fn poll_output(&mut self) -> Option<Output> {
        self.io.poll_output()
    }

    /// `None` if only an event can make something due. A late or spurious turn is harmless.
    pub fn next_deadline(&self) -> Option<Instant> {
        self.io.deadline()
    }
}
