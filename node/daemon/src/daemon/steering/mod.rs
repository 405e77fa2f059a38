//! Answers the requests that select VMs, restore an evacuation, or change one.

mod adjust;
mod at_risk;
mod failed_restarts;
mod restore;
mod restored;
pub(super) mod select;
mod stale_definitions;
pub(super) mod way_back;

use serde_json::Value;

use super::answer::{Handler, finish, refuse, wrong};
use crate::{api::steering::SteeringRequest, control::Responder};

/// Why a request is not carried out.
enum Refusal {
    /// It cannot be meant as it is.
    Wrong(String),
    /// It is not possible now.
    NotNow(String),
}

impl Handler<'_> {
    pub(super) fn steer(&mut self, request: Value, responder: Responder) {
        let answer = match serde_json::from_value(request) {
            Ok(SteeringRequest::Restore { id, dry_run }) => {
                self.restore(id.as_deref(), dry_run).map(|answer| serde_json::json!(answer))
            }
            Ok(SteeringRequest::RestoreAll { id, dry_run }) => {
                self.restore_all(id.as_deref(), dry_run).map(|answer| serde_json::json!(answer))
            }
            Ok(SteeringRequest::WayBack { mut vms }) => {
                // A check would find the files of their own migrations in the way.
                let listed = self.node.vms_view(crate::drivers::clock::now());
                for one in listed
                    .iter()
                    .filter(|it| it.vm.state == lifeboat_protocol::message::VmState::Moving)
                {
                    vms.retain(|vm| vm.id != one.vm.vm.id.to_string());
                }
                let (client, has_preflight) =
                    (self.checks.client(), self.hypervisor.has_preflight());
                tokio::spawn(async move {
                    finish(responder, &way_back::check(&client, &vms, has_preflight).await)
                });
                return;
            }
            Ok(SteeringRequest::StaleDefinitions { id }) => {
                return self.stale_definitions(&id, responder);
            }
            Ok(SteeringRequest::DisksAtRisk { id }) => return self.disks_at_risk(&id, responder),
            Ok(SteeringRequest::FailedRestarts { id }) => {
                return self.failed_restarts(&id, responder);
            }
            Ok(SteeringRequest::HostsWithoutSurvives {}) => {
                return self.hosts_without_survives(responder);
            }
            Ok(SteeringRequest::Adjust { id, deadline_ms, ceiling_bytes_per_sec, link }) => self
                .adjust(id.as_deref(), deadline_ms, ceiling_bytes_per_sec, link.as_deref())
                .map(|answer| serde_json::json!(answer)),
            Ok(SteeringRequest::CheckDeclareDead { host }) => {
                return self.check_declare_dead(responder, &host);
            }
            Err(why) => Err(Refusal::NotNow(format!("invalid request: {why}"))),
        };
        match answer {
            Ok(answer) => finish(responder, &answer),
            Err(Refusal::Wrong(why)) => wrong(responder, why),
            Err(Refusal::NotNow(why)) => refuse(responder, why),
        }
    }
}
