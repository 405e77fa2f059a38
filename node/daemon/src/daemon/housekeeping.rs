//! Starts the work that follows from the protocol's state and not from an output: clean-ups, checks and rounds.

use std::time::Duration;

use lifeboat_protocol::{
    Input, Node,
    input::DepartureEvent::{Progress, Saved, Sent},
    vm::Vm,
};
use tokio::time::Instant;

use super::Daemon;
use crate::drivers::{
    clock,
    decider::{News, RECONCILE_EVERY},
};

/// Without news, it is done in the first turn of the event loop after this time.
const DUE_AFTER: Duration = Duration::from_millis(250);
const SHORTEST_GAP: Duration = Duration::from_millis(10);
/// With many VMs, it is followed by a pause of so many times its duration.
const GAP_FACTOR: u32 = 20;

pub(super) struct Housekeeping {
    news: News,
    done_at: Instant,
    is_due: bool,
    gap: Duration,
    /// Whether time alone makes work due soon.
    is_timed: bool,
    /// The hypervisor's last list.
    vms: Vec<Vm>,
}

impl Housekeeping {
    pub(super) fn new(news: News) -> Self {
        let (done_at, gap, vms) = (Instant::now(), SHORTEST_GAP, Vec::new());
        Self { news, done_at, is_due: true, gap, is_timed: false, vms }
    }

    /// Returns when it is due. Cancel safe.
    pub(super) async fn next(&mut self) {
        let within = if self.is_timed { DUE_AFTER } else { RECONCILE_EVERY };
        self.news.next_within(self.gap, within).await;
        self.is_due = true;
    }

    /// Whether an input may give tasks work. What routine ones change is journalled, and is news once that is durable.
    pub(super) fn is_news(&mut self, input: &Input, node: &Node) -> bool {
        match input {
            Input::Vms(vms) if *vms != self.vms => {
                self.vms.clone_from(vms);
                true
            }
            Input::Vms(_) => node.hypervisor_down().is_some(),
            Input::Wake | Input::Received { .. } => node.has_permits() && node.is_handing_over(),
            Input::Host(_)
            | Input::Link(_)
            | Input::Departure(_, Progress(_) | Sent(_) | Saved(_)) => false,
            _ => true,
        }
    }
}

impl Daemon {
    pub(super) fn keep_house(&mut self) {
        let began = Instant::now();
        if !self.housekeeping.is_due && began < self.housekeeping.done_at + DUE_AFTER {
            return;
        }
        self.report_incompatible_hosts();
        if self.hypervisor.has_preflight() {
            let is_evacuating = self.node.emptied_for(clock::now()).is_some();
            self.hypervisor.set_urgency(is_evacuating, self.node.awaits_guest());
            self.hypervisor.clean_up(&self.node);
            self.checks.start_due(&self.node);
        }
        let has_rounds = self.standby.schedule(&mut self.node);
        let it = &mut self.housekeeping;
        (it.done_at, it.is_due, it.is_timed) = (began, false, has_rounds);
        it.gap = (began.elapsed() * GAP_FACTOR).clamp(SHORTEST_GAP, DUE_AFTER);
    }
}
