//! Decides whether the sender of a request may ask it.

use std::collections::BTreeSet;

use lifeboat_hypervisor::VmId;
use lifeboat_protocol::codes::Code;

use super::Components;
use crate::{
    config::{Config, access::Trust},
    drivers::{
        hypervisor::convert,
        requests::RequestError,
        standby::{PointRequest, Request},
    },
};

/// What a request needs, unless an operator has signed it.
#[derive(Clone, Copy)]
pub(in crate::daemon) enum Need {
    /// It changes nothing, or only what is stored for the sender, or has a check of its own.
    Nothing,
    /// On a confined host: the sender's site has the VM or its replica, or is this host's.
    Part(VmId),
    /// The same, or the sender has owned the VM before.
    FormerPart(VmId),
    /// As [`Self::Part`], and the signature if this host lists operators.
    Recovery(VmId),
}

impl From<&Request> for Need {
    fn from(request: &Request) -> Self {
        use {PointRequest as P, Request as R};
        match request {
            R::TakeOver { order, .. } | R::TakeOverAt { order, .. } | R::GiveUpOf { order, .. } => {
                Self::Recovery(convert::hypervisor_id(order.vm))
            }
            R::KeepInstance { vm } => Self::Recovery(convert::hypervisor_id(*vm)),
            R::MayRecover { vm } | R::RemoveKeptDisk { vm, .. } => Self::Recovery(*vm),
            R::SetTerms { vm, .. }
            | R::DeleteReplica { vm, .. }
            | R::NoteTest { vm, .. }
            | R::ForgetTest { vm }
            | R::DeviceState { vm, .. }
            | R::Relay { vm, .. } => Self::Part(*vm),
            // The operator has given the key when the VM opted in.
            R::TakeOverUnattended { order, .. } => Self::Part(convert::hypervisor_id(order.vm)),
            R::Inherit { vm, .. } => Self::FormerPart(*vm),
            R::Points(request) => match **request {
                P::Delete { vm }
                | P::Export { vm, .. }
                | P::StartTest { vm, .. }
                | P::TestConsole { vm }
                | P::EndTest { vm, .. } => Self::Part(vm),
                P::List { .. }
                | P::CheckRecovery { .. }
                | P::PlanTest { .. }
                | P::RenewTest { .. }
                | P::CheckTest { .. } => Self::Nothing,
            },
            R::Report
            | R::Accept { .. }
            | R::AcceptRelay { .. }
            | R::CheckRelay { .. }
            | R::AssessRelay(_)
            | R::Warnings { .. }
            | R::Index(_)
            | R::Keep(_)
            | R::Listing { .. }
            | R::Fetch { .. }
            | R::CheckRecovery { .. }
            | R::Describe { .. }
            | R::Boots
            | R::KeptDisks
            | R::FailedRestarts { .. }
            | R::LastWrites { .. }
            | R::Contents { .. }
            | R::Readiness { .. }
            | R::Join { .. }
            | R::Meet { .. }
            | R::Operations
            | R::Returns
            | R::Clock
            | R::Failover { .. }
            | R::Fence { .. }
            | R::Shutdown(_)
            | R::Returned { .. }
            | R::RememberedPolicies { .. }
            | R::Names { .. }
            | R::Confirm { .. }
            | R::IsRecovering { .. }
            | R::LastScreen { .. }
            | R::Claim {}
            | R::Withdraw {}
            | R::Claims {} => Self::Nothing,
        }
    }
}

pub(in crate::daemon) async fn check(
    need: Need,
    from: &str,
    trust: &Trust,
    config: &Config,
    components: Option<&Components>,
) -> Result<(), RequestError> {
    let (me, site) = (&config.name, &config.own_node().site);
    let sender = config.node(from).map_or("", |it| &it.site);
    let need = match need {
        Need::FormerPart(vm) if has_owned(from, vm, components).await => Need::Nothing,
        Need::FormerPart(vm) => Need::Part(vm),
        other => other,
    };
    let why = match need {
        Need::Recovery(_) if !trust.operator_keys.is_empty() => {
            format!(
                "{me} needs the signature of one of its operators for this; give --operator-key, and check both hosts' clocks"
            )
        }
        Need::Part(vm) | Need::Recovery(vm)
            if trust.confine
                && sender != site
                && !sites_of(vm, config, components).await?.contains(sender) =>
        {
            format!(
                "{me} refuses this from site {sender}, which has neither the VM nor its replica; run the command at site {site}"
            )
        }
        _ => return Ok(()),
    };
    tracing::warn!(from, why, "refused a request");
    Err(RequestError::refused(Code::PermissionDenied, why))
}

async fn has_owned(host: &str, vm: VmId, components: Option<&Components>) -> bool {
    let Some(Components { local, .. }) = components else { return false };
    let view = local.decider.read(move |node, _| node.owner_view(convert::vm_id(vm))).await;
    view.is_some_and(|it| it.former_owners.iter().any(|it| it == host))
}

/// The sites that this host knows to have a VM or its replica.
async fn sites_of(
    vm: VmId,
    config: &Config,
    components: Option<&Components>,
) -> Result<BTreeSet<String>, RequestError> {
    let Some(Components { local, definitions, .. }) = components else {
        return Ok(BTreeSet::new());
    };
    let owners = local.decider.read(move |node, _| node.owner_view(convert::vm_id(vm))).await;
    let mut hosts =
        Vec::from_iter(owners.into_iter().flat_map(|it| it.owners).map(|(host, _)| host));
    hosts.extend(
        local
            .driver()
            .protected()
            .into_iter()
            .filter(|it| it.vm == vm)
            .flat_map(|it| it.obsolete.into_iter().chain(it.terms.map(|it| it.host))),
    );
    hosts.extend(
        local.driver().replicas().await?.into_iter().filter(|it| it.vm == vm).map(|it| it.source),
    );
    // The hosts of this site could give the command themselves.
    let neighbours = config.nodes.iter().filter(|it| it.site == config.own_node().site);
    let named =
        definitions.sites_of_replica(vm, neighbours.map(|it| it.name.clone()).collect()).await?;
    let of_points = local
        .hypervisor
        .points()
        .into_iter()
        .flat_map(|it| it.holdings())
        .filter(|it| it.vm == vm)
        .filter_map(|it| it.site);
    Ok(hosts
        .iter()
        .filter_map(|host| Some(config.node(host)?.site.clone()))
        .chain(of_points)
        .chain(named)
        .collect())
}
