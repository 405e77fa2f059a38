//! `recover`: finds the VMs of lost hosts, chooses a host for each, and has it boot them.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use futures::future::join_all;
use lifeboat_hypervisor::{
    VmId,
    standby::{Definition, Prospect, Summary},
};
use lifeboat_protocol::{
    codes::{Code, split},
    message::VmState,
    problem,
    view::NodeView,
    vm::RunState,
};

use super::{
    Refusal,
    list::{self, Reports},
    snapshot::{self, Snapshot},
};
use crate::{
    api::replicas::{Recover, Recoveries, RecoveryInfo, RecoveryOutcome},
    drivers::{
        hypervisor::convert,
        preflight::ports,
        requests::{Client, RequestError},
        standby::{
            ANSWER_WITHIN, Recovered, Request, WORK_WITHIN, ask, claims::Claim, kept::Listing,
        },
    },
    legible,
};

/// A recovery may have to wait for a merge.
const RECOVERED_WITHIN: Duration = Duration::from_secs(900);
/// Hosts without a replica that are checked for one VM.
const CANDIDATES: usize = 8;

/// What the reachable hosts know about one VM of a lost host.
struct Lost {
    id: VmId,
    name: String,
    source: String,
    /// Its newest definition: the age, the keeper, and the summary.
    kept: Option<(u64, String, Summary)>,
    /// Whether its host had it when last heard.
    is_present: bool,
    /// An earlier recovery of it.
    claim: Option<Claim>,
    is_named: bool,
}

struct Recovery<'a> {
    client: &'a Client,
    seen: &'a Snapshot,
    reports: Reports,
    lost: BTreeSet<&'a str>,
    targets: Vec<&'a NodeView>,
    /// The memory of the VMs that this recovery starts, by host.
    booked: BTreeMap<String, u64>,
}

pub(super) async fn run(
    client: &Client,
    seen: &Snapshot,
    request: &Recover,
) -> Result<Recoveries, Refusal> {
    let lost = lost_hosts(client, seen, &request.from).await?;
    let allowed = seen.named(&request.to)?;
    let reports = list::reports(client, seen.reachable().map(|it| &*it.name), ANSWER_WITHIN).await;
    if let Some(host) = seen.reachable().find(|it| !it.vms_told || !reports.contains_key(&it.name))
    {
        let name = &host.name;
        return Err(Refusal::NotNow(problem!(
            VmsUnknown,
            "{name} has not listed its VMs and replicas; try again in a few seconds"
        )));
    }
    let targets =
        seen.reachable().filter(|it| allowed.is_empty() || allowed.contains(&*it.name)).collect();
    let mut recovery = Recovery { client, seen, reports, lost, targets, booked: BTreeMap::new() };
    let mut vms = recovery.find().await?;
    select(&mut vms, &request.vms)?;
    vms.sort_by_key(|vm| (Reverse(vm.priority(seen)), vm.name.clone()));
    let mut infos = Vec::new();
    for vm in &vms {
        infos.push(recovery.one(vm, request.source_is_off).await);
    }
    Ok(Recoveries {
        lost_hosts: recovery.lost.iter().map(ToString::to_string).collect(),
        vms: infos,
    })
}

/// The unreachable hosts among those named. A site may be lost in part, but a host that is named must be.
async fn lost_hosts<'a>(
    client: &Client,
    seen: &'a Snapshot,
    from: &[String],
) -> Result<BTreeSet<&'a str>, Refusal> {
    let mut lost = seen.named(from)?;
    let Some(first) = lost.first().copied() else {
        return Err(Refusal::Wrong("name the lost site or hosts with --from".into()));
    };
    let alive = |host: &str, how: &str| {
        Err(Refusal::NotNow(problem!(
            HostAlive,
            "{host} {how}; evacuate it with `lifeboat evacuate`, or power it off first"
        )))
    };
    if let Some(host) = seen.reachable().find(|host| from.contains(&host.name)) {
        return alive(&host.name, "is reachable");
    }
    lost.retain(|name| seen.reachable().all(|host| host.name != *name));
    if lost.is_empty() {
        return alive(first, "is reachable");
    }
    // A carrier outlives its daemon.
    let config = client.config();
    let nodes = config.nodes.iter().filter(|node| lost.contains(&*node.name));
    let probes = nodes.map(|node| async move { (node, ports::check(std::iter::once(node)).await) });
    match join_all(probes).await.into_iter().find(|(_, refusals)| refusals.is_empty()) {
        Some((node, _)) => alive(&node.name, "still accepts connections, so it has power"),
        None => Ok(lost),
    }
}

/// Keeps the VMs that are named, or else those that their hosts had and that may move.
fn select(vms: &mut Vec<Lost>, words: &[String]) -> Result<(), Refusal> {
    for word in words {
        let mut found: Vec<&mut Lost> =
            vms.iter_mut().filter(|it| snapshot::is_named(word, it.id, &it.name)).collect();
        if found.iter().any(|vm| vm.is_present) {
            found.retain(|vm| vm.is_present);
        }
        let word = legible::name(word);
        match &mut found[..] {
            [vm] => vm.is_named = true,
            [] => {
                return Err(Refusal::Wrong(format!(
                    "nothing is known of a VM {word} on those hosts; `lifeboat recover --dry-run` lists theirs"
                )));
            }
            _ => {
                return Err(Refusal::Wrong(format!("several VMs are named {word}; give the UUID")));
            }
        }
    }
    vms.retain(|vm| vm.is_named || words.is_empty() && vm.is_present);
    Ok(())
}

impl Lost {
    fn new(id: VmId, name: &str, source: &str) -> Self {
        let (name, source) = (legible::name(name), source.to_owned());
        Self { id, name, source, kept: None, is_present: true, claim: None, is_named: false }
    }

    fn priority(&self, seen: &Snapshot) -> u8 {
        let listed = seen.vms.iter().find(|it| it.vm.vm.id == convert::vm_id(self.id));
        let kept = self.kept.as_ref().map(|(_, _, summary)| summary.priority);
        kept.or(listed.map(|it| it.vm.vm.policy.priority))
            .unwrap_or(lifeboat_hypervisor::Policy::default().priority)
    }
}

impl<'a> Recovery<'a> {
    async fn find(&self) -> Result<Vec<Lost>, Refusal> {
        let mut vms = BTreeMap::<VmId, Lost>::new();
        // The VMs that each lost host had, by its keeper with the newest list.
        let mut had = BTreeMap::<&str, (u64, BTreeSet<VmId>)>::new();
        let mut claims = Vec::new();
        for source in &self.lost {
            // The first host that a recovery asks has every claim that any has.
            let first = self.reports.keys().next();
            let keepers = self
                .reports
                .iter()
                .filter(|(host, it)| it.keeps.contains(*source) || Some(*host) == first);
            for (keeper, _) in keepers {
                let request = Request::Listing { host: source.to_string() };
                let listing: Listing = match ask(self.client, keeper, request, ANSWER_WITHIN).await
                {
                    Err(RequestError::Unsupported(_)) => continue,
                    answer => answer.map_err(|why| Refusal::NotNow(why.to_string()))?,
                };
                claims.extend(listing.claims);
                for (summary, age) in listing.definitions {
                    let rank = |present: bool, age: u64| (present, Reverse(age));
                    let is_present = listing.present.contains(&summary.vm);
                    let known = vms
                        .get(&summary.vm)
                        .and_then(|it| Some(rank(it.is_present, it.kept.as_ref()?.0)));
                    if known < Some(rank(is_present, age)) {
                        let vm = Lost::new(summary.vm, &summary.name, source);
                        vms.insert(
                            vm.id,
                            Lost { is_present, kept: Some((age, keeper.clone(), summary)), ..vm },
                        );
                    }
                }
                if let Some(age) = listing
                    .age_ms
                    .filter(|age| had.get(source).is_none_or(|(known, _)| age < known))
                {
                    had.insert(source, (age, listing.present));
                }
            }
        }
        let replicas = self.reports.values().flat_map(|it| &it.replicas);
        for replica in replicas.filter(|it| self.lost.contains(&*it.source)) {
            vms.entry(replica.vm)
                .or_insert_with(|| Lost::new(replica.vm, &replica.name, &replica.source));
        }
        for vm in vms.values_mut() {
            vm.is_present =
                had.get(&*vm.source).is_none_or(|(_, present)| present.contains(&vm.id));
        }
        // The protocol may know of a VM whose definition has not arrived.
        for listed in self.seen.vms.iter().filter(|it| self.lost.contains(&*it.host)) {
            let (id, name) = (convert::hypervisor_id(listed.vm.vm.id), &listed.vm.vm.name);
            vms.entry(id).or_insert_with(|| Lost::new(id, name, &listed.host)).is_present = true;
        }
        for claim in claims {
            if let Some(vm) =
                vms.get_mut(&claim.vm).filter(|it| it.claim.as_ref().is_none_or(|it| !it.completed))
            {
                vm.claim = Some(claim);
            }
        }
        Ok(vms.into_values().collect())
    }

    async fn one(&mut self, vm: &Lost, is_confirmed: bool) -> RecoveryInfo {
        let mut info = RecoveryInfo {
            id: vm.id.to_string(),
            name: vm.name.clone(),
            from: vm.source.clone(),
            to: None,
            priority: vm.priority(self.seen),
            data_age_s: None,
            quiesced: false,
            starts: vm.kept.as_ref().is_none_or(|(_, _, summary)| summary.is_active),
            outcome: RecoveryOutcome::Blocked,
            reasons: Vec::new(),
            warnings: Vec::new(),
        };
        if let Some((why, is_safe)) = self.whereabouts(vm) {
            info.outcome = if is_safe && !vm.is_named {
                RecoveryOutcome::Elsewhere
            } else {
                RecoveryOutcome::Blocked
            };
            return RecoveryInfo { reasons: vec![why], ..info };
        }
        let (target, kept, prospect) = match self.place(vm).await {
            Ok(placed) => placed,
            Err(reasons) => return RecoveryInfo { reasons, ..info },
        };
        describe(&mut info, &prospect);
        (info.to, info.outcome) = (Some(target.name.clone()), RecoveryOutcome::Planned);
        if target.host.is_some_and(|it| !it.takes_arrivals) {
            let name = &target.name;
            info.warnings.push(problem!(NotAccepting, "{name} accepts no migrations; if an evacuation drains it, cancel that, or the VM will leave again"));
        }
        if is_confirmed {
            let failure = match self.carry_out(vm, &target.name, kept).await {
                Ok(Recovered { prospect, failure }) => {
                    prospect.inspect(|prospect| describe(&mut info, prospect));
                    failure.map(|why| format!("it is defined on {}, but did not boot ({why}); run `virsh start` there", target.name))
                }
                Err(why) => Some(why.to_string()),
            };
            info.outcome = if failure.is_some() {
                RecoveryOutcome::Failed
            } else {
                RecoveryOutcome::Recovered
            };
            info.reasons.extend(failure.map(|why| failed(&why)));
        }
        if info.starts && info.outcome != RecoveryOutcome::Failed {
            *self.booked.entry(target.name.clone()).or_default() += prospect.summary.memory_bytes;
        }
        info
    }

    /// What another host has of the VM, and whether that leaves nothing to do.
    fn whereabouts(&self, vm: &Lost) -> Option<(String, bool)> {
        let listed = self.seen.vms.iter().filter(|it| it.vm.vm.id == convert::vm_id(vm.id));
        let listed =
            listed.filter(|it| !self.lost.contains(&*it.host)).min_by_key(|it| !it.heard)?;
        let host = &listed.host;
        Some(match (listed.heard, listed.vm.state, listed.vm.vm.state) {
            (false, ..) => (
                failed(&format!(
                    "it was last seen on {host}, which is unreachable; if that is off too, add it to --from"
                )),
                false,
            ),
            (_, VmState::Arriving | VmState::Committing | VmState::Unknown, _) => (
                failed(&format!(
                    "{host} has an unfinished migration of it; see `lifeboat status` there"
                )),
                false,
            ),
            (_, _, RunState::ShutOff) => (format!("{host} has it, shut off"), true),
            _ => (format!("it runs on {host}"), true),
        })
    }

    /// The first host that can recover the VM: one with a replica, the newest first, or the one with the most memory.
    async fn place(
        &self,
        vm: &Lost,
    ) -> Result<(&'a NodeView, Option<Box<Definition>>, Prospect), Vec<String>> {
        let replica_age = |host: &NodeView| {
            self.reports[&host.name].replicas.iter().find(|it| it.vm == vm.id)?.age_ms
        };
        let free = |host: &NodeView| {
            host.host
                .map_or(0, |it| it.memory_free)
                .saturating_sub(self.booked.get(&host.name).copied().unwrap_or(0))
        };
        let mut hosts = self.targets.clone();
        hosts.sort_by_key(|host| {
            (replica_age(host).is_none(), replica_age(host), Reverse(free(host)))
        });
        hosts.truncate(CANDIDATES);
        let summary = vm.kept.as_ref().map(|(_, _, summary)| summary);
        // The lost host's gate holds no other VMs.
        if summary.is_none_or(|it| it.is_pinned || !it.may_be_shared) {
            hosts.retain(|host| replica_age(host).is_some());
        }
        if let Some(claim) = &vm.claim {
            hosts = self.targets.iter().copied().filter(|host| host.name == claim.target).collect();
        }
        let kept = match &vm.kept {
            Some((_, keeper, _)) if !hosts.is_empty() => {
                let request = Request::Fetch { host: vm.source.clone(), vm: vm.id };
                Some(
                    ask(self.client, keeper, request, ANSWER_WITHIN)
                        .await
                        .map_err(|why| vec![failed(&why.to_string())])?,
                )
            }
            _ => None,
        };
        let mut first_refusal = None;
        for host in hosts {
            let request = Request::CheckRecovery { vm: vm.id, kept: kept.clone() };
            let checked = ask::<Prospect>(self.client, &host.name, request, WORK_WITHIN).await;
            let mut refusal: Vec<String> = match &checked {
                Ok(it) => {
                    it.findings.iter().filter(|it| it.blocks).map(ToString::to_string).collect()
                }
                Err(why) => vec![failed(&why.to_string())],
            };
            if checked
                .as_ref()
                .is_ok_and(|it| it.summary.is_active && it.summary.memory_bytes > free(host))
            {
                refusal.push(problem!(
                    NoMemory,
                    "not enough memory is free; stop or migrate another VM"
                ));
            }
            match checked {
                Ok(prospect) if refusal.is_empty() => return Ok((host, kept, prospect)),
                _ => {
                    let at_host = |it: &String| legible::name(&format!("at {}: {it}", host.name));
                    first_refusal.get_or_insert_with(|| refusal.iter().map(at_host).collect());
                }
            }
        }
        Err(first_refusal.unwrap_or_else(|| vec![failed(&self.why_nowhere(vm))]))
    }

    fn why_nowhere(&self, vm: &Lost) -> String {
        let holder = self
            .reports
            .iter()
            .find(|(_, it)| it.replicas.iter().any(|it| it.vm == vm.id && it.age_ms.is_some()));
        match (&vm.claim, holder, &vm.kept) {
            (Some(claim), ..) => format!(
                "its recovery on {} has begun, and can only be finished there",
                claim.target
            ),
            (_, Some((host, _)), _) => format!("its replica is on {host}; add that host to --to"),
            (_, _, None) => "no reachable host has its definition or a complete replica".into(),
            (_, _, Some((_, keeper, summary))) => format!(
                "{}, and no reachable host has a complete replica; its definition is on {keeper}, as kept/{}/{}.xml in state_dir",
                if summary.is_pinned {
                    "its policy pins it to its host"
                } else {
                    "its disks were local"
                },
                vm.source,
                vm.id
            ),
        }
    }

    /// Every reachable host has the claim before the VM is defined.
    async fn carry_out(
        &self,
        vm: &Lost,
        target: &str,
        kept: Option<Box<Definition>>,
    ) -> Result<Recovered, RequestError> {
        let unreachable = self.seen.hosts.iter().filter(|host| !snapshot::is_reachable(host));
        let id = match vm.claim.as_ref().filter(|it| !it.completed) {
            Some(unfinished) => unfinished.id,
            None => getrandom::u64().map_err(RequestError::failed)?,
        };
        let claim = Claim {
            id,
            vm: vm.id,
            name: vm.name.clone(),
            source: vm.source.clone(),
            target: target.into(),
            fences: unreachable.map(|host| host.name.clone()).collect(),
            completed: false,
        };
        let hosts = || self.reports.keys();
        let recovered = async {
            self.tell(hosts().take(1), || Request::Claim(claim.clone())).await?;
            self.tell(hosts().skip(1), || Request::Claim(claim.clone())).await?;
            let request = Request::Recover { claim: claim.clone(), kept };
            ask::<Recovered>(self.client, target, request, RECOVERED_WITHIN).await
        };
        let recovered = recovered.await;
        // The target has recorded the outcome, and a claim that stays open keeps the VM fenced.
        let _ = match &recovered {
            Ok(_) => {
                self.tell(hosts(), || Request::Claim(Claim { completed: true, ..claim.clone() }))
                    .await
            }
            Err(why) if matches!(why, RequestError::OutcomeUnknown(_)) || vm.claim.is_some() => {
                Ok(())
            }
            Err(_) => self.tell(hosts(), || Request::Withdraw { id }).await,
        };
        recovered
    }

    /// Hosts of an older release are left out.
    async fn tell(
        &self,
        hosts: impl Iterator<Item = &String>,
        request: impl Fn() -> Request,
    ) -> Result<(), RequestError> {
        let answers =
            join_all(hosts.map(|host| ask::<()>(self.client, host, request(), ANSWER_WITHIN)))
                .await;
        let mut failures = answers.into_iter().filter_map(Result::err);
        failures.find(|why| !matches!(why, RequestError::Unsupported(_))).map_or(Ok(()), Err)
    }
}

fn describe(info: &mut RecoveryInfo, prospect: &Prospect) {
    info.data_age_s = prospect.data_age_ms.map(|age| age / 1000);
    (info.quiesced, info.starts) = (prospect.quiesced, prospect.summary.is_active);
    for warning in prospect.findings.iter().map(|it| legible::name(&it.to_string())) {
        if !info.warnings.contains(&warning) {
            info.warnings.push(warning);
        }
    }
}

fn failed(why: &str) -> String {
    Code::RecoveryFailed.tag(legible::name(split(why).map_or(why, |(text, _)| text)))
}
