//! Checks whether VMs can return to their site, although that may still be drained.

use std::collections::{BTreeMap, BTreeSet};

use futures::future::join_all;
use lifeboat_hypervisor::preflight::Finding;
use lifeboat_protocol::{codes::Code, problem, restart::Consent};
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

pub(super) async fn check(client: &Client, vms: &[Returning], has_preflight: bool) -> WayBack {
    let (deadline, mut homes) =
        (Instant::now() + CheckRequest::WITHIN, BTreeMap::<&str, BTreeSet<String>>::new());
    vms.iter().for_each(|vm| _ = homes.entry(&vm.from).or_default().insert(vm.to.clone()));
    let (ports, blockers, restarts) = tokio::join!(
        join_all(homes.into_iter().map(|(host, homes)| closed_ports(
            client,
            host,
            Vec::from_iter(homes),
            deadline
        ))),
        join_all(vms.iter().filter(|_| has_preflight).map(|vm| blocker(client, vm, deadline))),
        join_all(vms.iter().map(|vm| restarted(client, vm, deadline))),
    );
    let problems =
        ports.iter().flatten().map(Finding::to_string).chain(blockers.into_iter().flatten());
    WayBack { obstacles: problems.collect(), restarted: restarts.into_iter().flatten().collect() }
}

async fn blocker(
    client: &Client,
    Returning { id, name, from, to }: &Returning,
    deadline: Instant,
) -> Option<String> {
    match check_vm(client, from, id.parse().ok()?, std::slice::from_ref(to), deadline)
        .await
        .remove(to)?
    {
        Ok(found) => found
            .findings
            .iter()
            .find(|it| it.blocks)
            .map(|it| format!("{name} cannot migrate to {to}: {it}")),
        Err(why) => {
            Some(problem!(VmUnchecked, "{name} was not checked: {why}; see `lifeboat status`"))
        }
    }
}

async fn restarted(client: &Client, vm: &Returning, deadline: Instant) -> Option<String> {
    let (_, policy) = policies::read(client, &vm.from, vec![vm.id.parse().ok()?], deadline)
        .await
        .ok()?
        .pop_first()?;
    (policy.restart == Some(Consent::Always)).then(|| vm.name.clone())
}
