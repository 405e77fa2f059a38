//! One `policy` request: finds the VMs in the inventory, then asks their hosts outside the daemon's loop.

use std::collections::{BTreeMap, BTreeSet};

use futures::future::join_all;
use lifeboat_hypervisor::{
    VmId,
    policy::{PolicyChange, StoredPolicy},
};
use lifeboat_protocol::{
    Node, boot_order,
    codes::Code,
    membership::Liveness,
    message::VmState,
    view::{NodeView, VmView},
    vm::RunState,
};
use tokio::time::Instant;

use crate::{
    api::policy::{PolicyAnswer, PolicyInfo, PolicyRequest, WITHIN},
    drivers::{
        clock,
        hypervisor::convert,
        policies,
        requests::{Client, RequestError},
    },
    legible, problem,
    problem::Problem,
};

/// VMs in one request to a host. The response must fit in one message.
const PER_REQUEST: usize = 100;

pub(super) struct PolicyJob {
    by_host: BTreeMap<String, Vec<Target>>,
    change: Option<PolicyChange>,
    /// Hosts whose VMs were asked for and cannot be seen.
    failures: Vec<Problem>,
    /// The name and host of every VM.
    known: BTreeMap<VmId, (String, String)>,
    /// The VMs that the changed ones are to boot after.
    after: BTreeSet<VmId>,
}

struct Target {
    id: VmId,
    name: String,
    migrating: bool,
}

impl PolicyJob {
    /// Fails, before anything is changed, if a value is invalid or a name does not select exactly one VM.
    pub(super) fn new(node: &Node, request: PolicyRequest) -> Result<Self, String> {
        let PolicyRequest { vms: names, mut change } = request;
        let (hosts, vms) = (node.nodes_view(clock::now()), node.vms_view(clock::now()));
        let mut after = BTreeSet::new();
        // A UUID survives a rename.
        if let Some(serde_json::Value::String(words)) = change.get_mut("after") {
            after = words
                .split(',')
                .map(|name| find(name, &vms).map(|it| convert::hypervisor_id(it.vm.vm.id)))
                .collect::<Result<_, _>>()?;
            *words = Vec::from_iter(after.iter().map(VmId::to_string)).join(",");
        }
        let change = (!change.is_empty()).then(|| PolicyChange::try_from(change)).transpose();
        let change = change.map_err(|why| legible::name(&why))?;
        if names.is_empty() && change.is_some() {
            return Err("name the VMs to change, as in `lifeboat policy web --priority 90`".into());
        }
        let unseen: BTreeMap<&str, Problem> =
            hosts.iter().filter_map(|host| Some((&*host.name, why_unseen(host)?))).collect();
        let chosen = match names.is_empty() {
            true => vms.iter().filter(|one| one.vm.state != VmState::Arriving).collect(),
            false => select(&names, &vms).map_err(|wrong| {
                let hints = unseen.values().map(|why| &*why.text);
                wrong.iter().map(String::as_str).chain(hints).collect::<Vec<_>>().join("\n")
            })?,
        };
        let moving = vms.iter().filter(|one| is_migrating(one));
        let moving: BTreeSet<_> = moving.map(|one| one.vm.vm.id).collect();
        let settled = vms.iter().filter(|it| it.vm.state != VmState::Arriving);
        let known = settled
            .map(|it| {
                (convert::hypervisor_id(it.vm.vm.id), (it.vm.vm.name.clone(), it.host.clone()))
            })
            .collect();
        let mut job = Self { by_host: BTreeMap::new(), change, failures: Vec::new(), known, after };
        for one in chosen {
            let vm = &one.vm.vm;
            match unseen.get(&*one.host) {
                None => job.by_host.entry(one.host.clone()).or_default().push(Target {
                    id: convert::hypervisor_id(vm.id),
                    name: vm.name.clone(),
                    migrating: moving.contains(&vm.id),
                }),
                Some(_) if names.is_empty() => {}
                Some(why) => job.failures.push(why.about(&vm.name)),
            }
        }
        if names.is_empty() {
            job.failures.extend(unseen.into_values());
        }
        Ok(job)
    }

    /// Follows the boot order from the changed VMs, and fails if it leads back to one.
    pub(super) async fn check_order(&self, client: &Client) -> Result<(), String> {
        let (deadline, changed) = (Instant::now() + WITHIN / 4, || self.by_host.values().flatten());
        let mut order = BTreeMap::from_iter(changed().map(|vm| (vm.id, self.after.clone())));
        let mut open = self.after.clone();
        while let Some(vm) = open.pop_first() {
            let Some((name, host)) = self.known.get(&vm).filter(|_| !order.contains_key(&vm))
            else {
                continue;
            };
            let read = policies::read(client, host, vec![vm], deadline).await;
            let after = read
                .map_err(|why| format!("cannot read the boot order of {name}: {why}"))?
                .remove(&vm)
                .unwrap_or_default()
                .service
                .after;
            open.extend(&after);
            order.insert(vm, after);
        }
        match changed().find(|vm| boot_order::needs(&order, vm.id).contains(&vm.id)) {
            Some(vm) => Err(format!(
                "{} would wait for itself in a cycle, so nothing was changed; `lifeboat policy` shows the boot order",
                vm.name
            )),
            None => Ok(()),
        }
    }

    pub(super) async fn run(self, client: &Client) -> PolicyAnswer {
        let deadline = Instant::now() + WITHIN;
        let change = self.change.as_ref();
        let hosts = self.by_host.iter().map(|(host, vms)| async move {
            match change {
                Some(change) => write(client, host, vms, change, deadline).await,
                None => read(client, host, vms, deadline).await,
            }
        });
        let mut answer = PolicyAnswer { policies: Vec::new(), failures: self.failures };
        for outcome in join_all(hosts).await.into_iter().flatten() {
            match outcome {
                Ok(policy) => answer.policies.push(policy),
                Err(why) => answer.failures.push(why),
            }
        }
        for word in answer.policies.iter_mut().flat_map(|it| &mut it.after) {
            if let Some((name, _)) = word.parse().ok().and_then(|vm: VmId| self.known.get(&vm)) {
                word.clone_from(name);
            }
        }
        answer.policies.sort_by(|a, b| (&a.host, &a.name).cmp(&(&b.host, &b.name)));
        answer
    }
}

async fn read(
    client: &Client,
    host: &str,
    vms: &[Target],
    deadline: Instant,
) -> Vec<Result<PolicyInfo, Problem>> {
    let mut outcomes = Vec::new();
    for some in vms.chunks(PER_REQUEST) {
        let ids = some.iter().map(|vm| vm.id).collect();
        match policies::read(client, host, ids, deadline).await {
            Ok(mut found) => outcomes.extend(
                some.iter()
                    .map(|vm| vm.outcome(host, found.remove(&vm.id).ok_or_else(policies::moved))),
            ),
            Err(why) => {
                outcomes.push(Err(why
                    .problem()
                    .about(format_args!("cannot read the policies on {host}"))));
                break;
            }
        }
    }
    outcomes
}

async fn write(
    client: &Client,
    host: &str,
    vms: &[Target],
    change: &PolicyChange,
    deadline: Instant,
) -> Vec<Result<PolicyInfo, Problem>> {
    let each = vms.iter().map(|vm| async move {
        let store = |change| policies::change(client, host, vm.id, change, deadline);
        let mut stored = match vm.migrating {
            true => Err(policies::migrating()),
            false => store(change.clone()).await,
        };
        // `--reset all` must keep working on a host of an earlier release.
        let mut change = change.clone();
        while stored.as_ref().is_err_and(|why| why.problem().code == Code::VersionIncompatible)
            && let Some(earlier) = change.for_earlier_release()
        {
            change = earlier;
            stored = store(change.clone()).await;
        }
        vm.outcome(host, stored)
    });
    join_all(each).await
}

impl Target {
    fn outcome(
        &self,
        host: &str,
        stored: Result<StoredPolicy, RequestError>,
    ) -> Result<PolicyInfo, Problem> {
        let StoredPolicy {
            policy,
            pinned,
            deduplicate,
            replication,
            restart,
            service,
            problem,
            ..
        } = stored.map_err(|why| why.problem().about(format_args!("{} on {host}", self.name)))?;
        Ok(PolicyInfo {
            id: self.id.to_string(),
            name: self.name.clone(),
            host: host.to_owned(),
            migrate: if pinned { "never" } else { "auto" }.to_owned(),
            priority: policy.priority.min(100),
            group: policy.group.as_deref().map(legible::name),
            max_downtime_ms: policy.max_downtime_ms,
            max_downtime_escalated_ms: policy.max_downtime_escalated_ms,
            auto_converge: policy.auto_converge,
            post_copy: policy.post_copy,
            stop_and_copy: policy.stop_and_copy,
            deduplicate,
            restart,
            ready: service.ready.map(|it| it.to_string()),
            ready_timeout_ms: service.ready_timeout_ms,
            after: service.after.iter().map(VmId::to_string).collect(),
            addresses: service
                .addresses
                .into_iter()
                .map(|(address, mac)| {
                    mac.iter().fold(address.into(), |text: String, mac| text + "@" + mac)
                })
                .collect(),
            quiesce: replication.quiesce,
            track_changes: replication.track_changes,
            problem: problem.as_deref().map(legible::name),
        })
    }
}

/// Why a host cannot be asked about its VMs, if so.
fn why_unseen(host: &NodeView) -> Option<Problem> {
    let name = &host.name;
    if !matches!(host.liveness, Liveness::Alive | Liveness::Suspected) {
        Some(problem!(HostUnreachable, "{name} is unreachable; run `lifeboat doctor` there"))
    } else if host.host.is_some_and(|host| !host.hypervisor_up) {
        Some(problem!(
            HypervisorDown,
            "the hypervisor of {name} is down; run `lifeboat doctor` there"
        ))
    } else {
        let pending = format_args!("{name} has not listed its VMs yet; try again in a few seconds");
        (!host.vms_told).then(|| Problem::new(Code::VmsUnknown, pending))
    }
}

fn is_migrating(one: &VmView) -> bool {
    !matches!(
        one.vm.state,
        VmState::Resting | VmState::Queued | VmState::Reserved | VmState::Failed
    )
}

/// The VMs with these names or UUIDs, each once; or what is wrong with the names.
fn select<'a>(names: &[String], vms: &'a [VmView]) -> Result<Vec<&'a VmView>, Vec<String>> {
    let (mut chosen, mut wrong) = (BTreeMap::new(), Vec::new());
    for name in names {
        match find(name, vms) {
            Ok(one) => chosen.extend([(one.vm.vm.id, one)]),
            Err(why) => wrong.push(why),
        }
    }
    if wrong.is_empty() { Ok(chosen.into_values().collect()) } else { Err(wrong) }
}

fn find<'a>(name: &str, vms: &'a [VmView]) -> Result<&'a VmView, String> {
    // The inventory holds names in their legible form.
    let (id, name) = (name.parse().ok().map(convert::vm_id), legible::name(name));
    let mut found: Vec<&VmView> = vms.iter().filter(|one| Some(one.vm.vm.id) == id).collect();
    if found.is_empty() {
        found.extend(vms.iter().filter(|one| one.vm.vm.name == name));
    }
    // Of the copies of one VM, an incomplete arrival or a leftover definition is not the one that counts.
    let rank = |one: &VmView| match (one.vm.state, one.vm.vm.state) {
        (VmState::Arriving, _) => 0,
        (_, RunState::ShutOff) => 1,
        _ => 2,
    };
    let is_one_vm = found.iter().all(|one| one.vm.vm.id == found[0].vm.vm.id);
    let best = found.iter().map(|one| rank(one)).max();
    found.retain(|one| !is_one_vm || Some(rank(one)) == best);
    let places =
        found.iter().map(|one| format!("{} on {}", convert::hypervisor_id(one.vm.vm.id), one.host));
    let places = places.collect::<Vec<_>>().join(", ");
    match found[..] {
        [] => {
            Err(format!("no host has reported a VM \"{name}\"; `lifeboat vms` lists all known VMs"))
        }
        [one] => Ok(one),
        [one, ..] if is_one_vm && found.iter().any(|one| is_migrating(one)) => Ok(one),
        _ if is_one_vm => {
            Err(format!("\"{name}\" is on several hosts: {places}; remove the obsolete copy first"))
        }
        _ => Err(format!("several VMs are called \"{name}\": {places}; give the UUID instead")),
    }
}
