//! Whether the results of a recovery or a test amount to all of its job.

use super::{
    points::{TestOutcome, Tests},
    replicas::{Recoveries, RecoveryOutcome},
};
use crate::legible;
use crate::{problem, problem::Problem};

fn vms(count: usize) -> String {
    format!("{count} {}", if count == 1 { "VM" } else { "VMs" })
}

impl Recoveries {
    /// `from`: the sites and hosts that the operator has named.
    pub fn failure(&self, from: &[String]) -> Option<Problem> {
        let is_left = |it| matches!(it, RecoveryOutcome::Blocked | RecoveryOutcome::Failed);
        let left = self.vms.iter().filter(|vm| is_left(vm.outcome)).count();
        let is_silent = self.vms.iter().flat_map(|vm| &vm.service).any(|it| it.failure.is_some());
        match (self.vms.len(), left) {
            (0, _) => Some(problem!(
                RecoveryFailed,
                "no reachable host knows a VM of {}, so nothing can be recovered; check the name, and \
                 that `lifeboat status` shows the other site's hosts as alive",
                legible::name(&from.join(", "))
            )),
            (_, 0) => is_silent.then(|| {
                problem!(
                    ServiceNotReady,
                    "the VMs are recovered, but not every service has answered; check their consoles and networks"
                )
            }),
            (total, _) => Some(problem!(
                RecoveryFailed,
                "{left} of {} blocked or failed; fix the causes shown, and repeat `lifeboat recover` for those",
                vms(total)
            )),
        }
    }
}

impl Tests {
    pub fn count(&self, outcome: TestOutcome) -> usize {
        self.vms.iter().filter(|vm| vm.outcome == outcome).count()
    }

    pub fn failure(&self) -> Option<Problem> {
        let booted = self.vms.iter().filter(|vm| vm.outcome.has_booted()).count();
        match (booted, self.count(TestOutcome::Failed)) {
            (0, 0) => {
                Some(problem!(TestFailed, "there is no replica to test; see `lifeboat replicas`"))
            }
            (_, 0) => None,
            (_, failed) => Some(problem!(
                TestFailed,
                "{} failed the test; fix the causes shown, and repeat it",
                vms(failed)
            )),
        }
    }
}
