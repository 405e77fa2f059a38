//! What a survey says about a power failure that begins now.

use std::collections::BTreeMap;

use lifeboat_hypervisor::preflight::Finding;
use lifeboat_protocol::{Node, VmId, codes::Code, plan::Outlook};

use super::{Survey, host_info, outage, select, with_checks};
use crate::api::{
    diagnosis::{HostHealth, VmHealth},
    survival::{Escape, Escapes},
};
use crate::problem::Problem;

/// The blockers that only say that something is not known.
const UNKNOWN: [Code; 3] = [Code::HostUnchecked, Code::VmUnchecked, Code::VmsUnknown];

impl Survey {
    pub(in crate::daemon) fn into_escapes(self, node: &Node) -> Escapes {
        let Outlook { plan, restarted, .. } = self
            .outlook_on_battery(node)
            .map_or_else(|| self.outlook(node, &self.terms, None), |it| it.0);
        let pinned = select::pinned(node, &self.terms).iter().map(|vm| vm.id.to_string()).collect();
        let at_risk = |vm: VmId, to: Option<&String>| {
            let answers = &self.vms.as_ref()?.iter().find(|it| it.vm == vm)?.answers;
            let found = to
                .and_then(|to| answers.get(to))
                .into_iter()
                .chain(answers.values())
                .flatten()
                .next()?;
            Some(Problem::from(&found.disks_at_risk.first()?.warning()))
        };
        let facts = Vec::from_iter(plan.vms.iter().map(|it| {
            (
                it.vm.obstacles.clone(),
                restarted.contains(&it.vm.id),
                at_risk(it.vm.id, it.to.as_ref()),
            )
        }));
        let checked = with_checks(node, plan, self.vms);
        let hosts = BTreeMap::from_iter(self.hosts.into_iter().map(|it| {
            let battery_ms = outage::battery_ms(node, &it.view);
            let health = HostHealth::of(host_info(it.view), it.findings, &checked.plan);
            (health.name, (health.findings, battery_ms))
        }));
        let vms =
            checked.plan.vms.iter().zip(facts).map(|(vm, (obstacles, is_restart, at_risk))| {
                let mut findings = VmHealth::of(vm, &obstacles, &checked).findings;
                for (name, (own, _)) in
                    [&vm.from].into_iter().chain(&vm.to).filter_map(|it| hosts.get_key_value(it))
                {
                    findings.extend(own.iter().cloned().map(|mut it| {
                        it.problem = format!("{name}: {}", it.problem);
                        it
                    }));
                }
                let (unknown, blockers): (Vec<_>, Vec<_>) = findings
                    .iter()
                    .filter(|it| it.blocks)
                    .partition(|it| UNKNOWN.iter().any(|code| code.name() == it.code));
                let first = |all: Vec<&Finding>| all.first().copied().map(Problem::from);
                Escape {
                    id: vm.id.clone(),
                    to: vm.to.clone(),
                    is_restart,
                    finish_ms: vm.finish_ms,
                    downtime_ms: vm.downtime_ms,
                    battery_ms: hosts.get(&vm.from).and_then(|it| it.1),
                    blocker: first(blockers),
                    unchecked: first(unknown),
                    at_risk,
                }
            });
        Escapes { vms: vms.collect(), pinned, is_link_assumed: !checked.plan.guessed.is_empty() }
    }
}
