//! The carrier's news that the daemon's loop has yet to handle.
//!
//! Invariant: a loop that is slower than the samples does not fall behind them. Otherwise the confirmation of a
//! migration, which waits here for its final counters, would come too late, and raise a false alarm.

use tokio::sync::mpsc::UnboundedReceiver;

use super::CarrierNews;

pub(crate) struct Inbox(UnboundedReceiver<CarrierNews>);

impl Inbox {
    pub(super) fn new(receiver: UnboundedReceiver<CarrierNews>) -> Self {
        Self(receiver)
    }

    /// Waits for news, and returns all that there is. Cancel safe.
    pub(crate) async fn next(&mut self) -> Option<Vec<CarrierNews>> {
        let first = self.0.recv().await?;
        Some(self.with_waiting(vec![first]))
    }

    pub(crate) fn waiting(&mut self) -> Vec<CarrierNews> {
        self.with_waiting(Vec::new())
    }

    /// Counters only grow, so the newest sample stands for the others.
    fn with_waiting(&mut self, mut all: Vec<CarrierNews>) -> Vec<CarrierNews> {
        let waiting = self.0.len();
        all.extend(std::iter::from_fn(|| self.0.try_recv().ok()).take(waiting));
        let is_sample = |it: &CarrierNews| matches!(it, CarrierNews::Status(..));
        let newest = all.iter().rposition(is_sample);
        let kept = all.into_iter().enumerate();
        kept.filter(|(at, it)| !is_sample(it) || Some(*at) == newest).map(|it| it.1).collect()
    }
}

#[cfg(test)]
mod tests {
    use lifeboat_carrier::{Status, Usage};
    use lifeboat_protocol::Input;
    use tokio::sync::mpsc::unbounded_channel;

    use super::*;

    #[tokio::test]
    async fn a_confirmation_does_not_wait_behind_old_samples() {
        let (sender, receiver) = unbounded_channel();
        for at_ns in 1..=40 {
            let status = Status { at_ns, ..Status::default() };
            sender.send(CarrierNews::Status(Box::new(status), Usage::default())).unwrap();
            if at_ns == 30 {
                sender.send(CarrierNews::Deferred(Box::new(Input::Wake))).unwrap();
            }
        }
        let mut inbox = Inbox::new(receiver);
        let all = inbox.next().await.unwrap();
        assert!(
            matches!(&all[..], [CarrierNews::Deferred(_), CarrierNews::Status(it, _)] if it.at_ns == 40)
        );
        assert!(inbox.waiting().is_empty());
    }
}
