//! Finds the VMs that are away from home, and returns them all.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use lifeboat_protocol::{
    EvacuationId, NodeId, VmId, command::Command, selection::Selection, view::EvacuationView,
    vm::Outcome,
};

use super::{
    Refusal,
    journey::{Journey, Reason},
    restore::locate,
};
use crate::{
    api::steering::{Restore, Returning, Whereabouts},
    daemon::answer::Handler,
    drivers::clock,
};

/// How long it may take until every host knows that an arrived guest runs.
const LISTED_WITHIN: Duration = Duration::from_secs(5);

impl Handler<'_> {
    /// The VMs that an evacuation moved, or that were recovered in its place, each with both hosts.
    fn moves(&self, id: EvacuationId) -> impl Iterator<Item = (VmId, String, String)> {
        let migrated = self.node.outcomes_view(id).into_iter().map(|it| (it.vm, it.from, it.to));
        migrated.chain(self.node.recovered_in(id).into_iter().map(|it| (it.vm, it.from, it.to)))
    }

    pub(super) fn away(&self, views: &[EvacuationView]) -> BTreeMap<VmId, Returning> {
        let site = |host: &str| self.node.directory().site_of(NodeId::of(host));
        let same_site = |one: &str, other: &str| site(one) == site(other);
        let recovered = self.recovered();
        // Recoveries outside evacuations have no time, so each goes where it explains a gap.
        let earlier = self.node.recoveries().filter(|it| !recovered.contains_key(&it.vm));
        let earlier = BTreeMap::from_iter(earlier.map(|it| ((it.vm, it.to.clone()), &it.from)));
        let mut journeys = BTreeMap::<VmId, Journey>::new();
        for view in views {
            let returns = self.node.selection(view.id).returns();
            let reason = if returns { Reason::Other } else { Reason::Escape };
            for (vm, from, to) in self.moves(view.id) {
                let journey = journeys.entry(vm).or_default();
                let lost = earlier.get(&(vm, from.clone())).filter(|_| journey.at() != Some(&from));
                if let Some(lost) = lost {
                    journey.add((lost, &from), Reason::Escape, same_site);
                }
                journey.add((&from, &to), reason, same_site);
            }
        }
        for (vm, Returning { from: at, to: lost, .. }) in &recovered {
            let journey = journeys.entry(*vm).or_default();
            if journey.at() != Some(at) {
                journey.add((lost, at), Reason::Escape, same_site);
            }
        }
        let last = journeys.iter().filter_map(|(vm, it)| Some((*vm, it.at()?.to_owned())));
        let mut listed = self.node.vms_view(clock::now());
        // A lost host still lists the copy that a recovery has replaced.
        listed.retain(|it| recovered.get(&it.vm.vm.id).is_none_or(|now| now.from == it.host));
        let mut listed = locate(listed, &last.collect());
        let returning = |(vm, mut journey): (VmId, Journey)| {
            let now = listed.remove(&vm).filter(|it| !it.vm.vm.is_pinned())?;
            let last = journey.at()?.to_owned();
            journey.add((&last, &now.host), Reason::Other, same_site);
            let to = Some(self.home(journey.home()?, &now.host)).filter(|it| *it != now.host)?;
            Some((vm, Returning { id: vm.to_string(), name: now.vm.vm.name, from: now.host, to }))
        };
        journeys.into_iter().filter_map(returning).collect()
    }

    pub(in crate::daemon) fn whereabouts(&self) -> Whereabouts {
        let views = self.node.evacuations_view(clock::now());
        let (mut found, mut returned) = (Whereabouts::default(), BTreeSet::new());
        for view in views.iter().rev() {
            let mut vms = self.moves(view.id).map(|it| it.0);
            if self.node.selection(view.id).returns() {
                found.restores.insert(view.id.to_string());
                returned.extend(vms);
            } else if vms.any(|vm| returned.contains(&vm)) {
                found.undone.insert(view.id.to_string());
            }
        }
        let just_resumed = views.iter().flat_map(|view| {
            let is_new =
                move |it: &Outcome| Duration::from_millis(it.end_ms) + LISTED_WITHIN > view.age;
            self.node.outcomes_view(view.id).into_iter().filter(move |it| it.ran && is_new(it))
        });
        found.just_resumed = just_resumed.map(|it| (it.vm.to_string(), it.to)).collect();
        found.recovered = self.recovered().into_values().map(|it| it.id).collect();
        found.away = by_name(self.away(&views));
        found
    }

    pub(super) fn with_staying(&self, mut restore: Restore) -> Restore {
        restore.staying = by_name(self.away(&self.node.evacuations_view(clock::now())));
        restore.staying.retain(|vm| restore.vms.iter().all(|it| it.id != vm.id));
        restore
    }

    pub(super) fn restore_away(&mut self, dry_run: bool) -> Result<Restore, Refusal> {
        if !self.node.can_restart() {
            let why = "a host's release is too old for --all; restore each evacuation by its ID";
            return Err(Refusal::not_now(why));
        }
        let views = self.node.evacuations_view(clock::now());
        let away = self.away(&views);
        let movers = views.iter().map(|it| it.id).filter(|id| {
            !self.node.selection(*id).returns()
                && self.moves(*id).any(|it| away.contains_key(&it.0))
        });
        let movers = BTreeSet::from_iter(movers.flat_map(|id| self.twins(id)));
        let cancels = self.reopening(movers.into_iter().collect(), &views)?;
        // One restore for each site, so that no VM can end up at the home of another.
        let mut sites = BTreeMap::<_, Vec<(VmId, Returning)>>::new();
        for (vm, one) in &away {
            let site = self.node.directory().site_of(NodeId::of(&one.to));
            sites.entry(site).or_default().push((*vm, one.clone()));
        }
        let mut returns = Vec::new();
        for some in sites.values().flat_map(|it| it.chunks(Selection::MOST_RETURNING)) {
            let vms = Vec::from_iter(some.iter().map(|it| it.1.clone()));
            let homes = some.iter().map(|(vm, it)| (*vm, NodeId::of(&it.to))).collect();
            returns.push((Selection::Returning(homes), self.way_back(&vms, &cancels)?));
        }
        let mut ids = Vec::new();
        if !dry_run {
            cancels.iter().for_each(|id| self.command(Command::Cancel { id: *id, abort: false }));
            for (selection, terms) in returns {
                ids.push(self.start_return(selection, terms)?.to_string());
            }
        }
        Ok(Restore {
            cancels: cancels.iter().map(ToString::to_string).collect(),
            vms: by_name(away),
            id: ids.pop(),
            more_ids: ids,
            ..Restore::default()
        })
    }
}

fn by_name(vms: BTreeMap<VmId, Returning>) -> Vec<Returning> {
    let mut all = Vec::from_iter(vms.into_values());
    all.sort_by(|one, other| one.name.cmp(&other.name));
    all
}
