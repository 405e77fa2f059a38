//! Finds what depends on this host, for [`crate::switch_off`].

use alloc::{collections::BTreeMap, vec::Vec};
use core::time::Duration;

use super::Node;
use crate::{
    ids::NodeId,
    switch_off::{Obstacle, Outage},
    time::Instant,
    vm::Vm,
};

/// A host may learn of an outage so much later than whoever has started the evacuation.
const NOTICED_WITHIN: Duration = Duration::from_secs(5);

impl Node {
    /// Whether anything keeps this host on at this instant. `outage` is `None` on mains, and if the UPS cannot be read.
    ///
    /// # Errors
    /// The first obstacle.
    pub fn check_switch_off(&self, now: Instant, outage: Option<Outage>) -> Result<(), Obstacle> {
        let outage = outage.ok_or(Obstacle::NotOnBattery)?;
        let evacuated_for = self.requests.evacuated_for(now).ok_or(Obstacle::NotEvacuated)?;
        if outage.lasted < evacuated_for.saturating_sub(NOTICED_WITHIN).min(outage.flicker) {
            return Err(Obstacle::OutageTooShort);
        }
        self.check_empty(now)?;
        let destinations = self.requests.destinations().unwrap_or_default();
        let is_destination = |host| {
            let site = self.local.directory.site_of(host);
            site != Some(self.local.site) && site.is_some_and(|it| destinations.contains(&it))
        };
        if !self.cluster.observed().up(now).any(|(host, _)| is_destination(host)) {
            return Err(Obstacle::CutOff);
        }
        self.check_copies(now)
    }

    /// Whether it would stay on once all VMs that can leave have left.
    pub(super) fn is_needed_when_evacuated(&self, now: Instant) -> bool {
        self.host.vms().values().any(Vm::is_pinned) || self.check_copies(now).is_err()
    }

    /// Whether all VMs have durably left.
    pub(super) fn check_empty(&self, now: Instant) -> Result<(), Obstacle> {
        let (migration, permits) = (self.migration(), self.permits());
        if self.host.hypervisor_down().is_some() || self.host.journal_fault_text().is_some() {
            return Err(Obstacle::Faulty);
        }
        if self.report().scheduler.queue_report(now).vms > 0
            || migration.arrivals().all().next().is_some()
            || migration.count_in_doubt(now) > 0
        {
            return Err(Obstacle::Migrating);
        }
        if let Some(vm) = self.host.vms().values().find(|vm| !migration.is_stale_definition(vm)) {
            return Err(Obstacle::VmStays(vm.name.clone()));
        }
        match permits.is_idle() {
            true => Ok(()),
            false => Err(Obstacle::Migrating),
        }
    }

    /// The disks that a VM has just left here may be its only replica. They do not count while its new host is
    /// reachable, or no host with protected VMs would ever switch off.
    fn check_copies(&self, now: Instant) -> Result<(), Obstacle> {
        let (me, permits) = (self.local.me, self.permits());
        let is_up = |host: NodeId| host != me && self.cluster.is_up(now, host);
        let evacuations = self.requests.evacuations().draining(me, self.local.site);
        let evacuations = Vec::from_iter(evacuations.map(|it| it.record.id));
        let name = self.local.directory.name(me);
        let evacuated = (self.requests.outcomes().iter())
            .filter(|((id, _), outcome)| evacuations.contains(id) && outcome.from == name);
        let evacuated = BTreeMap::from_iter(evacuated.map(|((_, vm), outcome)| (*vm, outcome)));
        for (vm, outcome) in &evacuated {
            if !is_up(permits.roles(*vm).map_or(NodeId::of(&outcome.to), |it| it.owner)) {
                return Err(Obstacle::CopyNeeded(outcome.name.clone()));
            }
        }
        for vm in permits.standing_by().into_iter().filter(|vm| !evacuated.contains_key(vm)) {
            let Some(roles) = permits.roles(vm).filter(|it| is_up(it.owner)) else {
                return Err(Obstacle::CopyNeeded(permits.name(vm)));
            };
            if !roles.takers.into_iter().any(is_up) {
                return Err(Obstacle::OnlyReplica(permits.name(vm)));
            }
        }
        Ok(())
    }
}
