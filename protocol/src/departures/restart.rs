//! What a [restart](crate::restart) adds to the departure of a shut-off VM.

use super::{Departure, Phase};
use crate::{
    arrivals::{memory_needed, with_overhead},
    message::Stage,
    time::Instant,
    vm::RunState,
};

/// How far the guest is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum Step {
    Running,
    Stopping,
    /// It is off, and waits behind other restarts of this host.
    Off,
    /// Its changes may be sent.
    Due,
}

#[derive(Debug, Clone, Copy, Hash)]
pub(crate) struct Restart {
    pub(crate) step: Step,
    /// When its downtime began, if this incarnation saw that.
    pub(crate) down_since: Option<Instant>,
    pub(crate) is_forced: bool,
}

impl Departure {
    /// Whether the guest is shut down here and boots at the destination.
    pub fn is_restart(&self) -> bool {
        self.restart.is_some()
    }

    /// Files are exchanged on shared storage too, since device state may be local.
    pub(crate) fn make_restart(&mut self, step: Step) {
        self.restart = Some(Restart { step, down_since: None, is_forced: false });
        (self.vm.state, self.vm.disk, self.vm.policy.post_copy) =
            (RunState::ShutOff, self.vm.disk.max(1), false);
    }

    /// `None` for another kind of departure, and after a rollback.
    pub(crate) fn restart_step(&self) -> Option<Step> {
        self.restart.filter(|_| !matches!(self.phase, Phase::Kept { .. })).map(|it| it.step)
    }

    /// Like a switchover, a restart goes before all running guests.
    pub(super) fn restart_stage(&self, otherwise: Stage) -> Option<Stage> {
        match self.restart_step() {
            None => Some(otherwise),
            Some(step) => (step == Step::Due).then_some(Stage::Switching),
        }
    }

    /// Whether the guest is to run at the destination.
    pub(crate) fn runs_there(&self) -> bool {
        self.vm.state.resumes() || self.is_restart()
    }

    pub(crate) fn memory_needed(&self) -> u64 {
        if self.is_restart() { with_overhead(self.vm.memory) } else { memory_needed(&self.vm) }
    }
}
