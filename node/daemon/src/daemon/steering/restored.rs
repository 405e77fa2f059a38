//! Decides whether a restore that has nothing left to move has returned all of its VMs.
//!
//! It may not have. During a partition, a host that has not learnt where a VM came from ends the restore without it.
//! So does a host from which something else has moved the VM.

use std::{collections::BTreeSet, time::Duration};

use lifeboat_protocol::{
    EvacuationId, evacuation::State, selection::Selection, view::EvacuationView, vm::Outcome,
};

use crate::{
    api::steering::{Restored, Returning},
    daemon::answer::Handler,
    drivers::clock,
    legible, problem,
    problem::Problem,
};

/// `status` shows an ended evacuation for as long.
const REPORTED_FOR: Duration = Duration::from_secs(3600);

impl Handler<'_> {
    /// `None` unless the evacuation with this whole ID is a restore.
    pub(in crate::daemon) fn restore_id(&self, id: &str) -> Option<EvacuationId> {
        let mut all = self.node.evacuation_records().map(|it| it.id);
        all.find(|it| it.to_string() == id).filter(|it| self.node.selection(*it).returns())
    }

    /// `None` unless it is also done.
    pub(in crate::daemon) fn restored(&self, id: &str) -> Option<Restored> {
        let id = self.restore_id(id)?;
        let views = self.node.evacuations_view(clock::now());
        self.judge(views.iter().position(|it| it.id == id)?, &views)
    }

    /// The failure of the newest restore, for an operator who has not followed it.
    pub(in crate::daemon) fn failed_restores(&self) -> Option<Problem> {
        let restores =
            self.node.evacuation_records().filter(|it| self.node.selection(it.id).returns());
        let id = restores.map(|it| it.id).max()?;
        let views = self.node.evacuations_view(clock::now());
        let index = views.iter().position(|it| it.id == id && it.age <= REPORTED_FOR)?;
        Some(self.judge(index, &views)?.failure?.about(format_args!("restore {id}")))
    }

    fn judge(&self, index: usize, views: &[EvacuationView]) -> Option<Restored> {
        let view = Some(&views[index]).filter(|it| it.done && it.state != State::Aborted)?;
        let (mut not_returned, missing) = match self.node.selection(view.id) {
            Selection::MovedBy(movers) => {
                let of = views.iter().rposition(|it| self.node.movers(it.id) == *movers)?;
                self.returning(&views[of], &views[of..])
            }
            Selection::Returning(homes) => {
                let mut away = self.away(views);
                (homes.iter().filter_map(|(vm, _)| away.remove(vm)).collect(), Vec::new())
            }
            _ => return None,
        };
        // A VM that has returned, or that was at home, may have left again since.
        let arrived = self.node.outcomes_view(view.id).into_iter().map(|it| it.vm.to_string());
        let arrived = BTreeSet::from_iter(arrived);
        let later = views[index + 1..].iter().flat_map(|it| self.node.outcomes_view(it.id));
        let left = BTreeSet::from_iter(later.map(|it| (it.vm.to_string(), it.from)));
        not_returned.retain(|vm| {
            !arrived.contains(&vm.id) && !left.contains(&(vm.id.clone(), vm.to.clone()))
        });
        let names =
            Vec::from_iter(not_returned.iter().map(|vm| format!("{} (on {})", vm.name, vm.from)));
        let failure = match (&names[..], &missing[..]) {
            ([], []) => None,
            ([], missing) => Some(problem!(
                VmMissing,
                "not restored, since no host lists them: {}; see `lifeboat vms`",
                legible::name(&missing.join(", "))
            )),
            (names, _) => Some(problem!(
                EvacuationIncomplete,
                "the restore ended without {}: hosts could not reach each other, or something else moved a VM \
                 meanwhile; run `lifeboat restore` again",
                legible::name(&names.join(", "))
            )),
        };
        Some(Restored { not_returned, missing, misplaced: self.misplaced(view.id), failure })
    }

    fn misplaced(&self, restore: EvacuationId) -> Vec<Returning> {
        let misplaced = |Outcome { vm, name, to: at, .. }| {
            let home = self.node.home_in(restore, vm).filter(|home| *home != at)?;
            Some(Returning { id: vm.to_string(), name: legible::name(&name), from: at, to: home })
        };
        self.node.outcomes_view(restore).into_iter().filter_map(misplaced).collect()
    }
}
