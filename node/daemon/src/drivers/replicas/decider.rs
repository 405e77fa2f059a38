//! Lets tasks call the protocol, which belongs to the event loop.

use std::time::Duration;

use lifeboat_protocol::{Instant, Node};
use tokio::{
    sync::{
        mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel},
        oneshot,
    },
    time::{sleep, timeout},
};

const POLL: Duration = Duration::from_millis(50);

/// Runs in the event loop, and must not block.
pub(crate) type Call = Box<dyn FnOnce(&mut Node, Instant) + Send>;

#[derive(Clone)]
pub(crate) struct Decider(UnboundedSender<Call>);

impl Decider {
    pub(crate) fn new() -> (Self, UnboundedReceiver<Call>) {
        let (sender, calls) = unbounded_channel();
        (Self(sender), calls)
    }

    /// Never returns once the event loop has ended, so that no task acts without a decision.
    pub(crate) async fn with<T: Send + 'static>(
        &self,
        call: impl FnOnce(&mut Node, Instant) -> T + Send + 'static,
    ) -> T {
        let (sender, result) = oneshot::channel();
        // A call that is not delivered drops its sender.
        self.tell(move |node, now| drop(sender.send(call(node, now))));
        match result.await {
            Ok(result) => result,
            Err(_) => std::future::pending().await,
        }
    }

    /// The same without waiting for the call.
    pub(crate) fn tell(&self, call: impl FnOnce(&mut Node, Instant) + Send + 'static) {
        // Nobody listens once the daemon is stopping.
        let _ = self.0.send(Box::new(call));
    }

    /// Whether a condition comes true in time.
    pub(crate) async fn until(
        &self,
        within: Duration,
        holds: impl Fn(&Node, Instant) -> bool + Clone + Send + 'static,
    ) -> bool {
        let wait = async move {
            loop {
                let holds = holds.clone();
                if self.with(move |node, now| holds(node, now)).await {
                    return;
                }
                sleep(POLL).await;
            }
        };
        timeout(within, wait).await.is_ok()
    }
}
