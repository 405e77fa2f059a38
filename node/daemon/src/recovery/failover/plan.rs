//! Has `recover` plan a failover, and gives the protocol what it needs of that plan.

use std::{collections::BTreeMap, time::Duration};

use lifeboat_protocol::{
    VmId,
    failover::{Plan, View},
};

use super::super::recover::{self, Takers};
use crate::{
    api::replicas::{RecoveryInfo, RecoveryOutcome},
    drivers::{
        decider::Decider, hypervisor::convert, requests::Client, standby::snapshot::Snapshot,
    },
    problem::Problem,
};

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Loss {
    Real,
    Assumed,
}

pub(super) async fn make(
    client: &Client,
    decider: &Decider,
    seen: &Snapshot,
    views: &[&View],
    loss: Loss,
) -> BTreeMap<VmId, Plan> {
    let all = recover::plan_unattended(client, decider, seen, &takers(seen, views)).await;
    let plan =
        |vm: VmId| match all.as_ref().map(|all| all.iter().find(|it| it.id == vm.to_string())) {
            Ok(Some(info)) => of_vm(seen, info, loss),
            Ok(None) => Plan::Refused("it is not in the plan".into()),
            Err(why) => Plan::Refused(why.text.clone()),
        };
    views.iter().map(|it| (it.vm, plan(it.vm))).collect()
}

pub(super) fn takers(seen: &Snapshot, views: &[&View]) -> Takers {
    let names = |it: &View| {
        let hosts = seen.hosts.iter().filter(|host| it.targets.contains(&host.id));
        hosts.map(|host| host.name.clone()).collect()
    };
    views.iter().map(|it| (convert::hypervisor_id(it.vm), names(it))).collect()
}

fn of_vm(seen: &Snapshot, info: &RecoveryInfo, loss: Loss) -> Plan {
    let site = seen.host(&info.from).map(|it| &it.site);
    // After a real loss, the boot is worth a try all the same.
    let is_hopeless = |it: &&Problem| match it.code_name() {
        _ if loss == Loss::Real => false,
        Some("boot-failed") => true,
        Some("volume-unprotected") => seen.reachable().all(|it| Some(&it.site) != site),
        _ => false,
    };
    match &info.to {
        _ if !info.reasons.is_empty() => {
            Plan::Refused(Vec::from_iter(info.reasons.iter().map(|it| it.text.as_str())).join("; "))
        }
        _ if let Some(why) = info.warnings.iter().find(is_hopeless) => {
            Plan::Refused(why.text.clone())
        }
        Some(to) if info.outcome == RecoveryOutcome::Planned && info.starts => match *to == seen.me
        {
            // The plan rounds down.
            true => Plan::Here(info.data_age_s.map(|it| Duration::from_secs(it + 1))),
            false => Plan::Elsewhere(to.clone()),
        },
        _ => {
            Plan::Refused("it is shut off, and a failover boots only a VM that was running".into())
        }
    }
}
