//! What the drivers report to the daemon's loop: inputs for the protocol, and the hypervisor's events.
//!
//! Invariant: an event never overtakes an input that was sent before it. Otherwise a busy loop would read old lists of
//! VMs after the end of a migration, and conclude that the VM had been started here again.

use lifeboat_hypervisor::HypervisorEvent;
use lifeboat_protocol::Input;
use tokio::sync::mpsc::UnboundedReceiver;

pub(super) struct Reports {
    inputs: UnboundedReceiver<Input>,
    events: UnboundedReceiver<HypervisorEvent>,
}

/// To be handled in the order of its fields.
pub(super) struct Batch {
    pub(super) inputs: Vec<Input>,
    pub(super) event: Option<HypervisorEvent>,
}

impl Reports {
    pub(super) fn new(
        inputs: UnboundedReceiver<Input>,
        events: UnboundedReceiver<HypervisorEvent>,
    ) -> Self {
        Self { inputs, events }
    }

    /// Waits for an input or an event. Cancel safe.
    pub(super) async fn next(&mut self) -> Option<Batch> {
        let first = tokio::select! {
            Some(input) = self.inputs.recv() => Batch { inputs: vec![input], event: None },
            Some(event) = self.events.recv() => Batch { inputs: Vec::new(), event: Some(event) },
            else => return None,
        };
        Some(self.with_waiting_inputs(first))
    }

    /// The next event, if one is waiting.
    pub(super) fn waiting_event(&mut self) -> Option<Batch> {
        let event = Some(self.events.try_recv().ok()?);
        Some(self.with_waiting_inputs(Batch { inputs: Vec::new(), event }))
    }

    fn with_waiting_inputs(&mut self, mut batch: Batch) -> Batch {
        let waiting = self.inputs.len();
        batch.inputs.extend(std::iter::from_fn(|| self.inputs.try_recv().ok()).take(waiting));
        batch
    }
}

#[cfg(test)]
mod tests {
    use lifeboat_hypervisor::VmId;
    use tokio::sync::mpsc::unbounded_channel;

    use super::*;

    /// Two lists, and then the end of a migration, as a busy loop finds them.
    fn behind() -> Reports {
        let ((lists, inputs), (ends, events)) = (unbounded_channel(), unbounded_channel());
        lists.send(Input::Vms(Vec::new())).unwrap();
        lists.send(Input::Vms(Vec::new())).unwrap();
        ends.send(HypervisorEvent::SourceGone(VmId([1; 16]))).unwrap();
        Reports::new(inputs, events)
    }

    #[tokio::test]
    async fn an_event_does_not_overtake_older_lists() {
        let batch = behind().waiting_event().unwrap();
        assert_eq!((batch.inputs.len(), batch.event.is_some()), (2, true));
        // `select!` chooses at random.
        for _ in 0..64 {
            assert_eq!(behind().next().await.unwrap().inputs.len(), 2);
        }
    }
}
