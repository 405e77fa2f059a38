//! How tasks reach the state machine of [`lifeboat_recovery`], which the event loop runs beside the protocol.

use std::{collections::BTreeMap, sync::atomic::Ordering::Relaxed};

use lifeboat_protocol::{Instant, Node, ownership::Facts};
use lifeboat_recovery::{
    Event, Failure, Fences, Outcome, Output, Recovery, Request, RequestId, Value,
};
use tokio::sync::{
    mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel},
    oneshot,
};

use super::{Calls, Decider, Kind, answered};
use crate::{
    drivers::{clock, requests::RequestError},
    problem::Problem,
};

pub(super) struct Machine {
    recovery: Recovery,
    answers: BTreeMap<RequestId, oneshot::Sender<Outcome>>,
    /// For the task that executes the jobs.
    outputs: UnboundedSender<Output>,
}

impl From<RequestError> for Failure {
    fn from(error: RequestError) -> Self {
        let is_unknown = matches!(error, RequestError::OutcomeUnknown(_));
        let Problem { code, text, .. } = error.into();
        Self { code, text, is_unknown }
    }
}

impl From<Failure> for RequestError {
    fn from(Failure { code, text, is_unknown }: Failure) -> Self {
        let problem = Problem::new(code, text);
        if is_unknown { Self::OutcomeUnknown(problem) } else { Self::Refused(problem) }
    }
}

impl Decider {
    pub(crate) fn tell_recovery(&self, event: Event) {
        self.send(Kind::Recovery(event));
    }

    pub(crate) fn request_id(&self) -> RequestId {
        RequestId(self.requests.fetch_add(1, Relaxed))
    }

    pub(crate) async fn ask_recovery(&self, request: Request) -> Result<(), RequestError> {
        self.ask_recovery_as(self.request_id(), request).await
    }

    /// The request is carried out even if the future is dropped.
    pub(crate) async fn ask_recovery_as<T: From<Value>>(
        &self,
        id: RequestId,
        request: Request,
    ) -> Result<T, RequestError> {
        let (sender, answer) = oneshot::channel();
        self.send(Kind::Request(id, request, sender));
        Ok(answered(answer).await?.into())
    }
}

impl Calls {
    /// Has the protocol track owners from the first [`Self::change_facts`] on. Returns the jobs to execute.
    pub(crate) fn start_recovery(&mut self, facts: Facts) -> UnboundedReceiver<Output> {
        let (recovery, (outputs, jobs)) = (Recovery::new(clock::now(), facts), unbounded_channel());
        self.machine = Some(Machine { recovery, answers: BTreeMap::new(), outputs });
        jobs
    }

    /// `None` without a gate.
    pub(crate) fn facts(&self) -> Option<&Facts> {
        self.machine.as_ref().map(|it| it.recovery.facts())
    }

    pub(super) fn fences(&self) -> Option<&Fences> {
        self.machine.as_ref()?.recovery.fences()
    }

    /// Has no effect without a gate.
    pub(crate) fn change_facts(&mut self, node: &mut Node, change: impl FnOnce(&mut Facts)) {
        if let Some(machine) = &mut self.machine {
            machine.recovery.change_facts(clock::now(), node, change);
        }
    }

    /// When [`Event::Turn`] is due at the latest.
    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        self.machine.as_ref()?.recovery.next_deadline()
    }

    pub(super) fn begin_request(
        &mut self,
        node: &mut Node,
        id: RequestId,
        request: Request,
        answer: oneshot::Sender<Outcome>,
    ) {
        let machine = self.machine.as_mut().expect("only a host with a gate has requests for it");
        machine.answers.insert(id, answer);
        self.handle(node, Event::Request(id, request));
    }

    pub(crate) fn handle(&mut self, node: &mut Node, event: Event) {
        let Some(Machine { recovery, answers, outputs }) = &mut self.machine else { return };
        recovery.handle(clock::now(), node, event);
        while let Some(output) = recovery.poll_output() {
            // A task may have stopped waiting, and all have once the daemon is stopping.
            match output {
                Output::Answer(id, outcome) => drop(answers.remove(&id).map(|it| it.send(outcome))),
                Output::FactsChanged => self.news.send_replace(()),
                other => drop(outputs.send(other)),
            }
        }
    }
}
