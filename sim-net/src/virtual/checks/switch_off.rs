//! A host that switches off takes no VM with it, and the setting costs no VM of the highest priority.

use super::{Check, Violation, World};
use crate::r#virtual::{MILLISECOND, scenario::Spec, world::Ended};

impl World {
    /// `dead_before`: how many VMs had died with their hosts until this one went off.
    pub(crate) fn check_switched_off_empty(&mut self, host: usize, dead_before: usize) {
        if self.died_with_host.len() > dead_before {
            let what = format!("{} switched off with the only copy of a VM", self.hosts[host].name);
            self.checks.object(Check::Lost, self.now, what);
        }
    }

    /// How many VMs of the highest priority have died with their hosts.
    pub(crate) fn lost_of_highest_priority(&self) -> usize {
        let priority = |vm| self.vms[vm].spec.priority;
        let top = self.vms.keys().map(priority).max();
        self.died_with_host.iter().filter(|vm| Some(priority(vm)) == top).count()
    }

    /// Compares this run of a scenario with one in which no host may switch off.
    #[doc(hidden)]
    pub fn check_highest_priority(&self, spec: &Spec) -> Option<Violation> {
        let lost = self.lost_of_highest_priority();
        if lost == 0 || spec.batteries.iter().all(|it| it.switch_off.is_empty()) {
            return None;
        }
        let mut without = World::from_spec(&spec.clone().without_switching_off()).ok()?;
        // A run that a check ends early has yet to lose its VMs.
        while let Ended::Violated(_) = without.run() {
            without.checks.found = None;
        }
        let before = without.lost_of_highest_priority();
        let what = format!(
            "{lost} VMs of the highest priority are lost, and {before} without switching off"
        );
        (lost > before).then_some(Violation {
            check: Check::Lost,
            at_ms: self.now / MILLISECOND,
            what,
        })
    }
}
