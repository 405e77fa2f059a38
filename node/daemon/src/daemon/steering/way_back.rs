//! Checks whether VMs can return to their site, although that may still be drained.

use std::collections::{BTreeMap, BTreeSet};

use futures::future::join_all;
use lifeboat_hypervisor::preflight::{Assessment, Finding};
use lifeboat_protocol::{codes::Code, restart::Consent};
use tokio::time::Instant;

use crate::{
    api::{
        checks::CheckRequest,
        steering::{Returning, WayBack},
    },
    drivers::{
        policies,
        preflight::{check_host, check_vm},
        requests::Client,
    },
    problem,
};

/// A warning for each of the `homes` that a host cannot connect to.
pub(in crate::daemon) async fn closed_ports(
    client: &Client,
    host: &str,
    homes: Vec<String>,
    deadline: Instant,
) -> Vec<Finding> {
    let found = check_host(client, host, homes, deadline).await.unwrap_or_default().into_iter();
    let closed = found.filter(|it| it.code == Code::PortUnreachable.name());
    closed
        .map(|it| {
            Finding::warning(
                Code::NoWayBack.name(),
                format!("VMs cannot return from {host}: {}", it.problem),
                it.fix,
            )
        })
        .collect()
}

/// `recovered`: the ids of the VMs that were recovered from their homes.
pub(super) async fn check(
    client: &Client,
    vms: &[Returning],
    recovered: &BTreeSet<String>,
    has_preflight: bool,
) -> WayBack {
    let (deadline, mut homes) =
        (Instant::now() + CheckRequest::WITHIN, BTreeMap::<&str, BTreeSet<String>>::new());
    vms.iter().for_each(|vm| _ = homes.entry(&vm.from).or_default().insert(vm.to.clone()));
    let (ports, checked, restarts) = tokio::join!(
        join_all(homes.into_iter().map(|(host, homes)| closed_ports(
            client,
            host,
            Vec::from_iter(homes),
            deadline
        ))),
        join_all(vms.iter().filter(|_| has_preflight).map(|vm| findings(
            client,
            vm,
            recovered.contains(&vm.id),
            deadline
        ))),
        join_all(vms.iter().map(|vm| restarted(client, vm, deadline))),
    );
    let (blockers, overwritten): (Vec<_>, Vec<_>) = checked.into_iter().flatten().unzip();
    let problems =
        ports.iter().flatten().map(Finding::to_string).chain(blockers.into_iter().flatten());
    WayBack {
        obstacles: problems.collect(),
        restarted: restarts.into_iter().flatten().collect(),
        overwritten: overwritten.concat(),
        switched_off: Vec::new(),
    }
}

/// What blocks a VM, and the volumes that it overwrites.
async fn findings(
    client: &Client,
    Returning { id, name, from, to }: &Returning,
    is_recovered: bool,
    deadline: Instant,
) -> Option<(Option<String>, Vec<String>)> {
    let (vm, config) = (id.parse().ok()?, client.config());
    let is_elsewhere = |it: &Assessment| it.findings.iter().any(|it| it.code == "home-only");
    let mut checked =
        check_vm(client, from, vm, std::slice::from_ref(to), deadline).await.pop_first()?;
    if checked.1.as_ref().is_ok_and(is_elsewhere) {
        // It had moved within its site before it left that, and returns to its first host.
        let site = &config.node(to)?.site;
        let hosts = config.nodes.iter().filter(|it| it.site == *site).map(|it| it.name.clone());
        let all = check_vm(client, from, vm, &Vec::from_iter(hosts), deadline).await;
        let home = all.into_iter().find(|(_, it)| it.as_ref().is_ok_and(|it| !is_elsewhere(it)));
        checked = home.unwrap_or(checked);
    }
    let (to, checked) = checked;
    Some(match checked {
        Ok(found) => {
            let blocker = lasting_blocker(&found.findings, is_recovered);
            let overwritten = found.findings.iter().filter(|it| it.code == "volume-overwritten");
            (
                blocker.map(|it| format!("{name} cannot migrate to {to}: {it}")),
                overwritten.map(|it| format!("{name}: {it}")).collect(),
            )
        }
        Err(why) => {
            let text =
                problem!(VmUnchecked, "{name} was not checked: {why}; see `lifeboat status`");
            (Some(text.into()), Vec::new())
        }
    })
}

/// A home that has just booted is about to undefine a recovered VM's old copy and to set its disks aside. The VM waits
/// for that.
fn lasting_blocker(findings: &[Finding], is_recovered: bool) -> Option<&Finding> {
    let has_old_copy = is_recovered && findings.iter().any(|it| it.code == "uuid-taken");
    let is_of_old_copy = |it: &Finding| {
        has_old_copy && matches!(&*it.code, "uuid-taken" | "file-exists" | "file-in-use")
    };
    findings.iter().find(|it| it.blocks && !is_of_old_copy(it))
}

async fn restarted(client: &Client, vm: &Returning, deadline: Instant) -> Option<String> {
    let (_, policy) = policies::read(client, &vm.from, vec![vm.id.parse().ok()?], deadline)
        .await
        .ok()?
        .pop_first()?;
    (policy.restart == Some(Consent::Always)).then(|| vm.name.clone())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_old_copy_hides_only_the_blockers_that_go_with_it() {
        let first = |codes: &[&str], is_recovered| {
            let findings = Vec::from_iter(codes.iter().map(|it| Finding::blocker(it, "", "")));
            lasting_blocker(&findings, is_recovered).map(|it| it.code.clone())
        };
        assert_eq!(first(&["uuid-taken", "file-exists"], true), None);
        assert_eq!(first(&["uuid-taken", "bridge-missing"], true).unwrap(), "bridge-missing");
        assert_eq!(first(&["uuid-taken"], false).unwrap(), "uuid-taken");
        assert_eq!(first(&["file-exists"], true).unwrap(), "file-exists");
    }
}
