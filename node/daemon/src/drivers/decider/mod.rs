//! How tasks reach the protocol, which belongs to the event loop.
//!
//! A task may read it, wait for a condition, or ask for one of the [`changes`]. It never gets to change it itself.

mod changes;
mod news;
mod recovery;

use std::{
    sync::{Arc, atomic::AtomicU64},
    time::Duration,
};

use lifeboat_protocol::{Instant, Node};
use lifeboat_recovery::{Event, Outcome, Request, RequestId};
use tokio::{
    sync::{
        mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel},
        oneshot, watch,
    },
    time::timeout,
};

use self::{changes::Change, recovery::Machine};
pub(crate) use self::{
    changes::{awaits_boot, is_held_for_confirmed, is_owned_by},
    news::{News, RECONCILE_EVERY},
};
use super::clock;

/// Runs in the event loop after each of its turns, until it returns true. It must not block.
type Reader = Box<dyn FnMut(&Node, Instant) -> bool + Send>;

pub(crate) struct Call(Kind);

enum Kind {
    Read(Reader),
    Change(Change),
    News,
    Recovery(Event),
    Request(RequestId, Request, oneshot::Sender<Outcome>),
}

/// The tasks' end. No call returns once the event loop has ended, so that no task acts without a decision.
#[derive(Clone)]
pub(crate) struct Decider {
    calls: UnboundedSender<Call>,
    news: watch::Receiver<()>,
    requests: Arc<AtomicU64>,
}

/// The event loop's end.
pub(crate) struct Calls {
    queue: UnboundedReceiver<Call>,
    readers: Vec<Reader>,
    /// `None` without a gate.
    machine: Option<Machine>,
    news: watch::Sender<()>,
}

pub(crate) fn connect() -> (Decider, Calls) {
    let ((calls, queue), (sender, news)) = (unbounded_channel(), watch::channel(()));
    (
        Decider { calls, news, requests: Arc::default() },
        Calls { queue, readers: Vec::new(), machine: None, news: sender },
    )
}

impl Decider {
    fn send(&self, call: Kind) {
        // Nobody listens once the daemon is stopping.
        let _ = self.calls.send(Call(call));
    }

    pub(crate) async fn read<T: Send + 'static>(
        &self,
        read: impl FnOnce(&Node, Instant) -> T + Send + 'static,
    ) -> T {
        let (sender, result) = oneshot::channel();
        let mut once = Some((sender, read));
        self.send(Kind::Read(Box::new(move |node, now| {
            if let Some((sender, read)) = once.take() {
                let _ = sender.send(read(node, now));
            }
            true
        })));
        answered(result).await
    }

    /// Whether a condition comes true in time.
    pub(crate) async fn until(
        &self,
        within: Duration,
        holds: impl Fn(&Node, Instant) -> bool + Send + 'static,
    ) -> bool {
        self.first(within, move |node, now| holds(node, now).then_some(())).await.is_some()
    }

    /// The first answer, if one comes in time. Use it rather than a second read: the protocol withholds its decisions
    /// whenever it has something to review or to journal, even for another VM.
    pub(crate) async fn first<T: Send + 'static>(
        &self,
        within: Duration,
        read: impl Fn(&Node, Instant) -> Option<T> + Send + 'static,
    ) -> Option<T> {
        let (sender, result) = oneshot::channel();
        let mut sender = Some(sender);
        self.send(Kind::Read(Box::new(move |node, now| {
            let is_awaited = sender.as_ref().is_some_and(|it| !it.is_closed());
            let Some(answer) = is_awaited.then(|| read(node, now)) else { return true };
            answer.and_then(|answer| Some(sender.take()?.send(answer))).is_some()
        })));
        timeout(within, answered(result)).await.ok()
    }

    /// Wakes all that wait for [`News`], because something has changed outside the protocol.
    pub(crate) fn announce(&self) {
        self.send(Kind::News);
    }

    pub(crate) fn news(&self) -> News {
        News::new(self.news.clone())
    }
}

async fn answered<T>(result: oneshot::Receiver<T>) -> T {
    match result.await {
        Ok(result) => result,
        Err(_) => std::future::pending().await,
    }
}

impl Calls {
    /// Cancel safe.
    pub(crate) async fn next(&mut self) -> Option<Call> {
        self.queue.recv().await
    }

    pub(crate) fn apply(&mut self, node: &mut Node, Call(call): Call) {
        match call {
            Kind::Read(mut reader) => {
                if !reader(node, clock::now()) {
                    self.readers.push(reader);
                }
            }
            Kind::Change(change) => change.apply(node, clock::now(), self),
            Kind::News => self.announce(),
            Kind::Recovery(event) => self.handle(node, event),
            Kind::Request(id, request, answer) => self.begin_request(node, id, request, answer),
        }
    }

    /// Applies the calls that have come so far.
    pub(crate) fn apply_waiting(&mut self, node: &mut Node) {
        for _ in 0..self.queue.len() {
            let Ok(call) = self.queue.try_recv() else { return };
            self.apply(node, call);
        }
    }

    /// Ends the waits whose conditions hold. Call it after each turn of the event loop.
    pub(crate) fn review(&mut self, node: &Node) {
        self.readers.retain_mut(|reader| !reader(node, clock::now()));
    }

    /// Wakes all that wait for [`News`].
    pub(crate) fn announce(&self) {
        self.news.send_replace(());
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use lifeboat_protocol::{Config, Directory, Incarnation, Input, NodeId};

    use super::*;

    fn node() -> Node {
        let directory = Directory::new(&[("a1".into(), "a".into())], &[]).unwrap();
        let (me, config) = (NodeId::of("a1"), Config::default());
        Node::new(clock::now(), me, Incarnation(1), config, directory, &[]).unwrap()
    }

    #[tokio::test]
    async fn a_wait_ends_with_the_turn_that_meets_its_condition() {
        let ((decider, mut calls), mut node) = (connect(), node());
        let is_down = |node: &Node, _| node.hypervisor_down() == Some("gone");
        let mut kept = Box::pin(decider.until(Duration::from_secs(3600), is_down));
        assert_eq!((&mut kept).now_or_never(), None);
        assert_eq!(decider.until(Duration::from_secs(3600), is_down).now_or_never(), None);
        while let Some(Some(call)) = calls.next().now_or_never() {
            calls.apply(&mut node, call);
        }
        assert_eq!(calls.readers.len(), 1, "a wait that was given up is forgotten");
        calls.review(&node);
        assert_eq!((&mut kept).now_or_never(), None);
        node.handle(clock::now(), Input::HypervisorDown("gone".into()));
        calls.review(&node);
        assert_eq!((kept.now_or_never(), calls.readers.len()), (Some(true), 0));
    }

    #[tokio::test]
    async fn the_first_answer_outlasts_later_turns() {
        let ((decider, mut calls), mut node) = (connect(), node());
        node.handle(clock::now(), Input::Vms(Vec::new()));
        let why = |node: &Node, _| node.hypervisor_down().map(str::to_owned);
        let mut first = Box::pin(decider.first(Duration::from_secs(3600), why));
        assert_eq!((&mut first).now_or_never(), None);
        let call = calls.next().await.unwrap();
        calls.apply(&mut node, call);
        for input in [Input::HypervisorDown("gone".into()), Input::Vms(Vec::new())] {
            node.handle(clock::now(), input);
            calls.review(&node);
        }
        assert_eq!(node.hypervisor_down(), None);
        assert_eq!(first.await.as_deref(), Some("gone"));
    }
}
