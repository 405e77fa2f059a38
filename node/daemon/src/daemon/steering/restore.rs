//! Reopens an evacuation's sources, and starts a partial evacuation that returns its VMs.

use std::collections::{BTreeMap, BTreeSet};

use lifeboat_protocol::{
    EvacuationId, NodeId, SiteId, VmId,
    command::Command,
    evacuation::{Record, State},
    message::VmState,
    plan::Terms,
    selection::Selection,
    view::{EvacuationView, Fall, VmView},
    vm::RunState,
};

use super::Refusal;
use crate::{
    api::steering::{Restore, Returning},
    daemon::{answer::Handler, ids},
    drivers::clock,
    problem,
};

impl Handler<'_> {
    pub(super) fn restore(&mut self, id: Option<&str>, dry_run: bool) -> Result<Restore, Refusal> {
        let views = self.node.evacuations_view(clock::now());
        let of = self.to_restore(id, &views)?;
        let cancels = self.reopening(self.twins(of), &views)?;
        let index = views.iter().position(|view| view.id == of).expect("it is one of them");
        let (vms, missing) = self.returning(&views[index], &views[index..]);
        let terms = self.way_back(&vms, &cancels)?;
        let mut started = None;
        if !dry_run {
            cancels.iter().for_each(|id| self.command(Command::Cancel { id: *id, abort: false }));
            if !vms.is_empty() {
                started = Some(self.start_return(Selection::MovedBy(self.node.movers(of)), terms)?);
            }
        }
        Ok(Restore {
            of: Some(of.to_string()),
            more_ids: Vec::new(),
            has_others: false,
            staying: Vec::new(),
            cancels: cancels.iter().map(ToString::to_string).collect(),
            vms,
            missing,
            id: started.map(|id| id.to_string()),
        })
    }

    /// Those of these evacuations that must be cancelled before their VMs can return.
    pub(super) fn reopening(
        &self,
        ids: Vec<EvacuationId>,
        views: &[EvacuationView],
    ) -> Result<Vec<EvacuationId>, Refusal> {
        let is_busy = |view: &&EvacuationView| {
            view.state == State::Active && view.vms_left > 0 || self.has_moves(view)
        };
        if let Some(busy) = views.iter().filter(|view| ids.contains(&view.id)).find(is_busy) {
            return Err(Refusal::not_now(format!(
                "evacuation {0} is still migrating VMs; wait for it, or run `lifeboat cancel {0}` \
                 and wait for the migrations in progress",
                busy.id
            )));
        }
        Ok(ids.into_iter().filter(|id| self.node.goes_on(*id)).collect())
    }

    pub(super) fn restore_all(
        &mut self,
        id: Option<&str>,
        dry_run: bool,
    ) -> Result<Restore, Refusal> {
        let mut recovered = self.recovered();
        let has_evacuation = id.is_some()
            || recovered.is_empty()
            || self.to_restore(None, &self.node.evacuations_view(clock::now())).is_ok();
        let mut all = if has_evacuation { self.restore(id, true)? } else { Restore::default() };
        recovered.retain(|_, it| all.vms.iter().all(|known| known.id != it.id));
        if let Some(of) = all.of.as_deref() {
            // One that was recovered at the site that it had left is back already.
            let of = self.to_restore(Some(of), &self.node.evacuations_view(clock::now()))?;
            let site = |host: &str| self.node.directory().site_of(NodeId::of(host));
            for moved in self.node.outcomes_view(of) {
                let is_back = |it: &Returning| {
                    site(&it.from) == site(&moved.from) && site(&it.to) != site(&moved.from)
                };
                recovered.retain(|vm, it| *vm != moved.vm || !is_back(it));
            }
        }
        let vms = Vec::from_iter(recovered.values().cloned());
        let cancels = self
            .node
            .evacuation_records()
            .map(|it| it.id)
            .filter(|id| all.cancels.contains(&id.to_string()));
        let terms = self.way_back(&vms, &Vec::from_iter(cancels))?;
        if !dry_run && has_evacuation {
            all = self.restore(id, false)?;
        }
        let homes = Vec::from_iter(
            recovered.iter().filter(|_| !dry_run).map(|(vm, it)| (*vm, NodeId::of(&it.to))),
        );
        for some in homes.chunks(Selection::MOST_RETURNING) {
            let id =
                self.start_return(Selection::Returning(some.into()), terms.clone())?.to_string();
            all.more_ids.extend(all.id.replace(id));
        }
        all.has_others = !vms.is_empty();
        all.vms.extend(vms);
        Ok(all)
    }

    /// The VMs that are still where they were recovered, if they have a host to return to.
    pub(super) fn recovered(&self) -> BTreeMap<VmId, Returning> {
        // An earlier release could not read the selection.
        let listed = self
            .node
            .vms_view(clock::now())
            .into_iter()
            .filter(|it| self.node.can_restart() && it.heard && !it.vm.vm.is_pinned());
        let returning = |VmView { host: from, vm, .. }| {
            let is_owner =
                self.node.owner_view(vm.vm.id)?.owners.iter().any(|(owner, _)| *owner == from);
            let to = self.home(self.node.recovered_from(vm.vm.id)?, &from);
            (is_owner && to != from).then_some(())?;
            self.node.directory().site_of(NodeId::of(&to))?;
            Some((vm.vm.id, Returning { id: vm.vm.id.to_string(), name: vm.vm.name, from, to }))
        };
        listed.filter_map(returning).collect()
    }

    /// A VM's original host, or if that has been removed, a reachable one of its site. The VM is on `at` now.
    pub(super) fn home(&self, original: &str, at: &str) -> String {
        let is_removed = self.node.directory().site_of(NodeId::of(original)).is_none();
        let site = self.former.iter().find(|(name, _)| is_removed && name == original);
        let successor = site.and_then(|(_, site)| self.node.successor(clock::now(), site, at));
        successor.unwrap_or_else(|| original.to_owned())
    }

    fn to_restore(
        &self,
        id: Option<&str>,
        views: &[EvacuationView],
    ) -> Result<EvacuationId, Refusal> {
        if let Some(id) = id {
            return ids::resolve(id, views.iter().map(|view| view.id)).map_err(Refusal::wrong);
        }
        let is_restore = |id| self.node.selection(id).returns();
        let has_moved =
            |view: &EvacuationView| view.arrived > 0 || !self.node.recovered_in(view.id).is_empty();
        let newest = views.iter().rev().find(|view| has_moved(view) && !is_restore(view.id));
        let none =
            "no evacuation has moved a VM; to reopen drained hosts, run `lifeboat cancel ID`";
        newest.map(|view| view.id).ok_or_else(|| Refusal::not_now(none))
    }

    /// An evacuation, and those that were merged with it.
    pub(super) fn twins(&self, of: EvacuationId) -> Vec<EvacuationId> {
        let movers = self.node.movers(of);
        let all = self.node.evacuation_records().map(|record| record.id);
        all.filter(|id| self.node.movers(*id).iter().any(|one| movers.contains(one))).collect()
    }

    /// The moved and recovered VMs that are not on their original hosts, and the names of those that are nowhere.
    /// `since` is that evacuation and the later ones.
    pub(super) fn returning(
        &self,
        of: &EvacuationView,
        since: &[EvacuationView],
    ) -> (Vec<Returning>, Vec<String>) {
        let outcomes = since.iter().flat_map(|view| self.node.outcomes_view(view.id));
        let mut arrived = BTreeMap::from_iter(outcomes.map(|it| (it.vm, it.to)));
        let listed = locate(self.node.vms_view(clock::now()), &arrived);
        let is_gone =
            |vm| of.fallen.iter().any(|one| one.outcome.vm == vm && one.fall == Fall::Gone);
        let (mut vms, mut missing) = (Vec::new(), Vec::new());
        for moved in self.node.outcomes_view(of.id) {
            let from = match listed.get(&moved.vm) {
                Some(now) if now.vm.vm.is_pinned() => continue,
                Some(now) => now.host.clone(),
                None if is_gone(moved.vm) => {
                    missing.push(moved.name);
                    continue;
                }
                None => arrived.remove(&moved.vm).unwrap_or(moved.to),
            };
            let to = self.home(&moved.from, &from);
            if from != to {
                vms.push(Returning { id: moved.vm.to_string(), name: moved.name, from, to });
            }
        }
        for one in self.node.recovered_in(of.id) {
            // The lost host may still list the copy that the recovery has replaced.
            let owner = self.node.owner_view(one.vm).and_then(|mut view| view.owners.pop());
            let original = self.node.origin(of.id, one.vm).unwrap_or(&one.from);
            let to = self.home(original, owner.as_ref().map_or("", |it| &it.0));
            let is_pinned = listed.get(&one.vm).is_some_and(|now| now.vm.vm.is_pinned());
            match owner {
                Some((from, _)) if from == to || is_pinned => {}
                Some((from, _)) => {
                    vms.push(Returning { id: one.vm.to_string(), name: one.name, from, to })
                }
                None => missing.push(one.name),
            }
        }
        // One that has returned to another host of its site is as good as home, unless that is where it was drained to.
        let site = |host: &str| self.node.directory().site_of(NodeId::of(host));
        let went_to = self.record(of.id).map(|record| record.to.clone()).unwrap_or_default();
        vms.retain(|vm| {
            site(&vm.from) != site(&vm.to) || site(&vm.from).is_some_and(|it| went_to.contains(&it))
        });
        vms.sort_by(|one, other| one.name.cmp(&other.name));
        (vms, missing)
    }

    fn record(&self, id: EvacuationId) -> Option<&Record> {
        self.node.evacuation_records().find(|record| record.id == id)
    }

    pub(super) fn way_back(
        &self,
        vms: &[Returning],
        cancels: &[EvacuationId],
    ) -> Result<Terms, Refusal> {
        let from_hosts: BTreeSet<NodeId> = vms.iter().map(|vm| NodeId::of(&vm.from)).collect();
        let to: BTreeSet<SiteId> =
            vms.iter().filter_map(|vm| self.node.directory().site_of(NodeId::of(&vm.to))).collect();
        if to.is_empty() && !vms.is_empty() {
            let why = "the original hosts have been removed, and no other host of their site is reachable; add one with `lifeboat join`";
            return Err(Refusal::not_now(why));
        }
        let still_drains = |record: &&Record| {
            self.node.goes_on(record.id)
                && !cancels.contains(&record.id)
                && *self.node.selection(record.id) == Selection::All
                && record.from_sites.iter().any(|site| to.contains(site))
        };
        if let Some(Record { id, .. }) = self.node.evacuation_records().find(still_drains) {
            return Err(Refusal::NotNow(problem!(
                HostDrained,
                "evacuation {id} drains the original site too, so nothing was changed; run \
                 `lifeboat cancel {id}` first"
            )));
        }
        let (from_hosts, to) = (from_hosts.into_iter().collect(), to.into_iter().collect());
        Ok(Terms { from_hosts, to, ..Terms::default() })
    }

    /// Starts the return, unless it is under way already.
    pub(super) fn start_return(
        &mut self,
        selection: Selection,
        terms: Terms,
    ) -> Result<EvacuationId, Refusal> {
        let is_same = |record: &&Record| {
            self.node.goes_on(record.id)
                && match (self.node.selection(record.id), &selection) {
                    (Selection::Returning(all), Selection::Returning(some)) => some
                        .iter()
                        .all(|it| all.contains(it) && self.node.origin(record.id, it.0).is_none()),
                    (earlier, now) => earlier == now,
                }
                && terms.from_hosts.iter().all(|host| record.from_hosts.contains(host))
        };
        if let Some(record) = self.node.evacuation_records().find(is_same) {
            return Ok(record.id);
        }
        let id = self.new_id();
        self.node.evacuate(clock::now(), id, terms, selection);
        let refused = || Refusal::not_now("the restore was refused; see `lifeboat events`");
        self.node.knows_of(id).then_some(id).ok_or_else(refused)
    }
}

/// Chooses one listing of each VM, given the hosts where they last `arrived`. The two ends of a migration report
/// at different times, and its source may still have a definition.
pub(super) fn locate(
    mut listed: Vec<VmView>,
    arrived: &BTreeMap<VmId, String>,
) -> BTreeMap<VmId, VmView> {
    let has_arrived = |one: &VmView| arrived.get(&one.vm.vm.id) == Some(&one.host);
    listed.retain(|one| match one.vm.state {
        VmState::Arriving => has_arrived(one),
        VmState::Switching | VmState::Committing => false,
        _ => true,
    });
    listed.sort_by_key(|one| (one.heard, one.vm.vm.state != RunState::ShutOff, has_arrived(one)));
    listed.into_iter().map(|it| (it.vm.vm.id, it)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::daemon::infos::tests::sample;

    #[test]
    fn a_source_that_reports_late_does_not_keep_a_vm() {
        let on = |host: &str, run_state, state| VmView {
            host: host.into(),
            ..sample(run_state, state, true)
        };
        let host = |listed: [VmView; 2]| {
            let vm = listed[0].vm.vm.id;
            locate(listed.into(), &[(vm, "a1".into())].into())[&vm].host.clone()
        };
        for late in [VmState::Resting, VmState::Queued, VmState::Moving, VmState::Committing] {
            for state in [VmState::Resting, VmState::Arriving] {
                assert_eq!(
                    host([on("a1", RunState::Running, state), on("b1", RunState::Running, late)]),
                    "a1"
                );
            }
        }
        // `virsh migrate` has taken it away since.
        let left = on("a1", RunState::ShutOff, VmState::Resting);
        assert_eq!(host([on("b1", RunState::Running, VmState::Resting), left]), "b1");
    }
}
