//! Waits for the driver's events.

use std::collections::VecDeque;

use tokio::{sync::mpsc::UnboundedReceiver, time::timeout};

use super::DEADLINE;
use crate::{HypervisorEvent, VmId};

/// The events of one host.
pub(super) struct Events {
    receiver: UnboundedReceiver<HypervisorEvent>,
    /// Results that [`ended`] has not returned yet. A job's result and libvirt's lifecycle events come from different
    /// threads, in either order.
    results: VecDeque<(VmId, Result<(), String>)>,
}

impl From<UnboundedReceiver<HypervisorEvent>> for Events {
    fn from(receiver: UnboundedReceiver<HypervisorEvent>) -> Self {
        Self { receiver, results: VecDeque::new() }
    }
}

pub(super) async fn next(events: &mut Events) -> HypervisorEvent {
    let event = timeout(DEADLINE, events.receiver.recv()).await.expect("an event in time").unwrap();
    eprintln!("{event:?}");
    if let HypervisorEvent::JobEnded(vm, result) = &event {
        events.results.push_back((*vm, result.clone()));
    }
    event
}

pub(super) async fn expect(events: &mut Events, expected: &HypervisorEvent) {
    while next(events).await != *expected {}
}

/// The result of the VM's next migration job, which may have ended already.
pub(super) async fn ended(events: &mut Events, vm: VmId) -> Result<(), String> {
    loop {
        if let Some(place) = events.results.iter().position(|(of, _)| *of == vm) {
            return events.results.remove(place).unwrap().1;
        }
        next(events).await;
    }
}
