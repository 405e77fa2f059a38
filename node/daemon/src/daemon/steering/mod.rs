//! Answers the requests that select VMs, restore an evacuation, or change one.

mod adjust;
mod at_risk;
mod away;
mod failed_restarts;
mod journey;
mod restore;
mod restored;
pub(super) mod select;
mod stale_definitions;
mod unconcluded;
pub(super) mod way_back;

use std::collections::BTreeSet;

use lifeboat_protocol::{NodeId, message::VmState};

use super::{
    answer::Handler,
    reply::{Reply, later, now},
};
use crate::{
    api::{
        answer::Refusal,
        steering::{Returning, SteeringRequest, WayBack},
    },
    drivers::clock,
};

impl Handler<'_> {
    pub(super) fn steer(&mut self, request: SteeringRequest) -> Reply {
        match request {
            SteeringRequest::Restore { id, dry_run } => {
                let restore = self.restore(id.as_deref(), dry_run)?;
                now(self.with_staying(restore))
            }
            SteeringRequest::RestoreAll { id, dry_run } => {
                let restore = self.restore_all(id.as_deref(), dry_run)?;
                now(self.with_staying(restore))
            }
            SteeringRequest::RestoreAway { dry_run } => now(self.restore_away(dry_run)?),
            SteeringRequest::Whereabouts {} => now(self.whereabouts()),
            SteeringRequest::WayBack { vms } => self.check_way_back(vms),
            SteeringRequest::StaleDefinitions { id } => self.stale_definitions(&id),
            SteeringRequest::Unconcluded { id } => self.unconcluded(&id),
            SteeringRequest::DisksAtRisk { id } => self.disks_at_risk(&id),
            SteeringRequest::FailedRestarts { id } => self.failed_restarts(&id),
            SteeringRequest::HostsWithoutSurvives {} => self.hosts_without_survives(),
            SteeringRequest::Adjust { id, deadline_ms, ceiling_bytes_per_sec, link } => now(self
                .adjust(
                id.as_deref(),
                deadline_ms,
                ceiling_bytes_per_sec,
                link.as_deref(),
            )?),
            SteeringRequest::CheckDeclareDead { host } => now(self.check_declare_dead(&host)?),
        }
    }

    fn check_way_back(&self, mut vms: Vec<Returning>) -> Reply {
        // A check would find the files of their own migrations in the way.
        let listed = self.node.vms_view(clock::now());
        for one in listed.iter().filter(|it| it.vm.state == VmState::Moving) {
            vms.retain(|vm| vm.id != one.vm.vm.id.to_string());
        }
        let is_off = |vm: &mut Returning| self.node.is_absent(clock::now(), NodeId::of(&vm.to));
        let off = BTreeSet::from_iter(vms.extract_if(.., is_off).map(|vm| vm.to));
        let (client, has_preflight) = (self.checks.client(), self.hypervisor.has_preflight());
        let recovered = self.recovered().into_values().map(|it| it.id).collect();
        later(async move {
            let checked = way_back::check(&client, &vms, &recovered, has_preflight).await;
            Ok(WayBack { switched_off: off.into_iter().collect(), ..checked })
        })
    }
}
