//! Finds the hosts that `recover` names, and the VMs that they had.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
};

use futures::future::join_all;
use lifeboat_hypervisor::{VmId, replicas::Summary};

use super::Recovery;
use crate::{
    api::answer::Refusal,
    definitions::kept::Listing,
    drivers::{
        hypervisor::convert,
        preflight::ports,
        standby::{
            ANSWER_WITHIN, Request, ask,
            snapshot::{self, Snapshot},
        },
    },
    legible, problem,
    replication::points,
};

/// What the reachable hosts know about one VM of a lost host.
pub(super) struct Lost {
    pub(super) id: VmId,
    pub(super) name: String,
    pub(super) source: String,
    /// Its newest definition.
    pub(super) kept: Option<Kept>,
    /// Whether its host had it when last heard.
    is_present: bool,
    pub(super) is_named: bool,
}

pub(super) struct Kept {
    pub(super) age_ms: u64,
    pub(super) keeper: String,
    /// The host that sent it.
    pub(super) of: String,
    pub(super) summary: Summary,
}

impl Lost {
    fn new(id: VmId, name: &str, source: &str) -> Self {
        let (name, source) = (legible::name(name), source.to_owned());
        Self { id, name, source, kept: None, is_present: true, is_named: false }
    }

    pub(super) fn priority(&self, seen: &Snapshot) -> u8 {
        let listed = seen.vms.iter().find(|it| it.vm.vm.id == convert::vm_id(self.id));
        let kept = self.kept.as_ref().map(|kept| kept.summary.priority);
        kept.or(listed.map(|it| it.vm.vm.policy.priority))
            .unwrap_or(lifeboat_hypervisor::Policy::default().priority)
    }
}

fn alive(host: &str, how: &str) -> Refusal {
    Refusal::NotNow(problem!(
        HostAlive,
        "{host} {how}; evacuate it with `lifeboat evacuate`, or power it off first (to take a VM back to a recovery point, use --replace)"
    ))
}

impl Recovery<'_> {
    /// The hosts that names stand for, whether or not they are still members.
    pub(super) fn hosts_named(&self, names: &[String]) -> Result<BTreeSet<String>, Refusal> {
        let mut all = BTreeSet::new();
        for name in names {
            let former =
                self.seen.former.iter().filter(|(host, site)| host == name || site == name);
            let mut former: Vec<&String> = former.map(|(host, _)| host).collect();
            former.extend(self.reports.values().filter_map(|report| report.keeps.get(name)));
            former.retain(|host| self.seen.host(host).is_none());
            match self.seen.named(std::slice::from_ref(name)) {
                Ok(members) => all.extend(members.into_iter().map(String::from)),
                Err(why) if former.is_empty() => return Err(Refusal::wrong(why)),
                Err(_) => {}
            }
            all.extend(former.into_iter().cloned());
        }
        Ok(all)
    }

    /// The hosts that have the named VMs, or had them last. All must be reachable.
    pub(super) fn hosts_of_replaced(&self) -> Result<BTreeSet<String>, Refusal> {
        let mut hosts = BTreeSet::new();
        for (vm, name) in points::named(self.seen, &self.reports, &self.request.vms)? {
            let host = self.last_host(vm).ok_or_else(|| {
                Refusal::not_now(format!(
                    "no host is known to have had {name}; `lifeboat export` gives its disks"
                ))
            })?;
            if !self.is_reachable(host) {
                return Err(Refusal::NotNow(problem!(
                    HostUnreachable,
                    "{host} is unreachable, and cannot stop {name}; if it is off, use `--from {host}` in place of --replace"
                )));
            }
            hosts.insert(host.clone());
        }
        Ok(hosts)
    }

    fn last_host(&self, vm: VmId) -> Option<&String> {
        let replica = self.reports.values().flat_map(|it| &it.replicas).find(|it| it.vm == vm);
        let holder = self.reports.iter().find(|(_, it)| it.holding(vm).is_some());
        self.owners(vm)
            .chain(self.listings(vm).map(|it| &it.host))
            .chain(replica.map(|it| &it.source))
            .chain(holder.map(|(host, _)| host))
            .next()
    }

    /// The VMs to recover, most urgent first. A site may be lost in part, but a reachable host that is named must have
    /// lost a VM, as a reinstalled one has.
    pub(super) async fn lost_vms(&self) -> Result<Vec<Lost>, Refusal> {
        let (mut vms, words) = (self.known().await?, &self.request.vms);
        if self.request.replace {
            let named = points::named(self.seen, &self.reports, words)?.into_iter().filter_map(
                |(id, name)| {
                    let kept = vms.iter_mut().find(|it| it.id == id).and_then(|it| it.kept.take());
                    Some(Lost { kept, is_named: true, ..Lost::new(id, &name, self.last_host(id)?) })
                },
            );
            return Ok(self.by_urgency(named.collect()));
        }
        vms.retain(|vm| {
            let is_named = words.iter().any(|word| snapshot::is_named(word, vm.id, &vm.name));
            let is_there =
                self.listings(vm.id).any(|it| it.host == vm.source) && !self.awaits_boot(vm.id);
            !self.is_reachable(&vm.source) || (vm.is_present || is_named) && !is_there
        });
        let has_no_loss = self.lost().next().is_none() && vms.is_empty();
        let mut intact = self
            .from
            .iter()
            .filter(|it| self.is_reachable(it) && vms.iter().all(|vm| vm.source != **it));
        if let Some(host) =
            intact.find(|host| has_no_loss || self.request.from.contains(host) && words.is_empty())
        {
            return Err(alive(host, "is reachable"));
        }
        // A carrier outlives its daemon.
        let config = self.client.config();
        let nodes = self
            .lost()
            .filter(|_| matches!(self.mode, super::Mode::Ordered))
            .filter_map(|host| config.node(host));
        let probes =
            nodes.map(|node| async move { (node, ports::check(std::iter::once(node)).await) });
        if let Some((node, _)) =
            join_all(probes).await.into_iter().find(|(_, refusals)| refusals.is_empty())
        {
            return Err(alive(&node.name, "still accepts connections, so it has power"));
        }
        select(&mut vms, words)?;
        Ok(self.by_urgency(vms))
    }

    fn by_urgency(&self, mut vms: Vec<Lost>) -> Vec<Lost> {
        vms.sort_by_key(|vm| (Reverse(vm.priority(self.seen)), vm.name.clone()));
        vms
    }

    /// Every VM that the named hosts have had, by definitions, replicas, inventories and ownership records.
    async fn known(&self) -> Result<Vec<Lost>, Refusal> {
        let mut vms = BTreeMap::<VmId, Lost>::new();
        // The VMs that each host had, by its keeper with the newest list.
        let mut had = BTreeMap::<&str, (u64, BTreeSet<VmId>)>::new();
        for (source, keeper, listing) in self.kept_listings().await? {
            for (summary, age_ms) in listing.definitions {
                let is_present = listing.present.contains(&summary.vm);
                let known = vms
                    .get(&summary.vm)
                    .and_then(|it| Some((it.is_present, Reverse(it.kept.as_ref()?.age_ms))));
                if known < Some((is_present, Reverse(age_ms))) {
                    let vm = Lost::new(summary.vm, &summary.name, source);
                    let kept =
                        Some(Kept { age_ms, keeper: keeper.into(), of: source.into(), summary });
                    vms.insert(vm.id, Lost { is_present, kept, ..vm });
                }
            }
            if let Some(age) =
                listing.age_ms.filter(|age| had.get(source).is_none_or(|(known, _)| age < known))
            {
                had.insert(source, (age, listing.present));
            }
        }
        for vm in vms.values_mut() {
            let was_listed =
                had.get(&*vm.source).is_none_or(|(_, present)| present.contains(&vm.id));
            vm.is_present = was_listed && !self.is_reachable(&vm.source);
        }
        let replicas = self.reports.values().flat_map(|it| &it.replicas);
        for replica in replicas.filter(|it| self.from.contains(&it.source)) {
            let was_listed =
                had.get(&*replica.source).is_none_or(|(_, present)| present.contains(&replica.vm));
            // The host of a deleted VM still reports its protection, and a reinstalled host does not.
            let is_forgotten = self.reports.get(&replica.source).map(|it| {
                it.protected.iter().all(|it| it.protected.vm != replica.vm)
                    && self.listings(replica.vm).next().is_none()
            });
            let new = || Lost {
                is_present: false,
                ..Lost::new(replica.vm, &replica.name, &replica.source)
            };
            vms.entry(replica.vm).or_insert_with(new).is_present |=
                is_forgotten.unwrap_or(was_listed);
        }
        // The protocol may know of a VM whose definition has not arrived.
        for listed in self.seen.vms.iter().filter(|it| self.is_lost(&it.host)) {
            let (id, name) = (convert::hypervisor_id(listed.vm.vm.id), &listed.vm.vm.name);
            vms.entry(id).or_insert_with(|| Lost::new(id, name, &listed.host)).is_present = true;
        }
        for (id, view) in &self.seen.owners {
            let lost = view.owners.iter().map(|(host, _)| host).filter(|host| self.is_lost(host));
            let mut sources = lost.chain(&view.missing_from).chain(&view.awaits_boot_from);
            if let Some(source) = sources.find(|host| self.from.contains(*host)) {
                let vm = vms.entry(*id).or_insert_with(|| Lost::new(*id, &view.name, source));
                (vm.source, vm.is_present) = (source.clone(), true);
            }
        }
        Ok(vms.into_values().collect())
    }

    /// What each keeper has of each named host.
    async fn kept_listings(&self) -> Result<Vec<(&str, &str, Listing)>, Refusal> {
        let mut all = Vec::new();
        for source in &self.from {
            let keepers = self.reports.iter().filter(|(_, it)| it.keeps.contains(source));
            for (keeper, _) in keepers {
                match ask(
                    self.client,
                    keeper,
                    Request::Listing { host: source.clone() },
                    ANSWER_WITHIN,
                )
                .await
                {
                    Ok(listing) => all.push((&**source, &**keeper, listing)),
                    Err(why) => {
                        return Err(Refusal::NotNow(
                            why.problem().reworded(|why| format!("on {keeper}, {why}")),
                        ));
                    }
                }
            }
        }
        Ok(all)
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
                return Err(Refusal::wrong(format!(
                    "nothing is known of a VM {word} on those hosts; `lifeboat recover --dry-run` lists theirs"
                )));
            }
            _ => {
                return Err(Refusal::wrong(format!("several VMs are named {word}; give the UUID")));
            }
        }
    }
    vms.retain(|vm| vm.is_named || words.is_empty() && vm.is_present);
    Ok(())
}
