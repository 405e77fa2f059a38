//! `protect` and `unprotect`: chooses the VMs and their replicas' hosts, and tells the VMs' hosts.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use lifeboat_hypervisor::{
    VmId,
    inheritance::{DEFAULT_EVERY_S, Rule, Source},
    points::{PointInfo, Retention},
    preflight::{Assessment, Finding},
    replicas::Terms,
};
use lifeboat_protocol::{
    NodeId,
    message::VmState,
    placement::Layout,
    view::{NodeView, VmView},
    vm::RunState,
};
use tokio::time::Instant;

use super::{
    layout,
    list::{self, Reports},
    points,
    together::MOST_MEMBERS,
};
use crate::{
    api::{
        answer::Refusal,
        at_risk::{AtRiskInfo, DiskAtRisk},
        compat,
        points::LastTest,
        replicas::{Changed, Chosen, Protect},
    },
    drivers::{
        hypervisor::convert,
        preflight::check_vm,
        requests::{Client, RequestError},
        standby::{
            ANSWER_WITHIN, PointRequest, Report, Request, Status, WORK_WITHIN, ask,
            snapshot::{self, Snapshot},
        },
    },
    legible, problem,
    problem::Problem,
};

const CHECKED_WITHIN: Duration = Duration::from_secs(25);
/// Hosts that are checked for one VM at a time.
const CANDIDATES: usize = 4;

/// Who has chosen the `to` of a request.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Chooser {
    Operator,
    Lifeboat,
}

pub(crate) async fn protect(
    client: &Client,
    seen: &Snapshot,
    request: Protect,
    chooser: Chooser,
) -> Result<Changed, Refusal> {
    if request.every_s == Some(0) {
        return Err(Refusal::wrong("the interval must be at least 1s"));
    }
    let allowed = request
        .to
        .as_ref()
        .map(|to| seen.named(std::slice::from_ref(to)))
        .transpose()
        .map_err(Refusal::wrong)?;
    let is_here = |one: &&VmView| one.vm.state != VmState::Arriving;
    let known = seen.vms.iter().filter(is_here).map(Known::of);
    let chosen = choose(seen, &request.chosen, known.collect())?;
    let reports = list::reports(client, seen.reachable().map(|it| &*it.name), ANSWER_WITHIN).await;
    let group = BTreeSet::from_iter(
        chosen.iter().filter(|vm| vm.is_named || !vm.is_pinned).map(|vm| vm.id),
    );
    if request.together == Some(true) && !(2..=MOST_MEMBERS).contains(&group.len()) {
        return Err(Refusal::wrong(format!(
            "--together takes 2 to {MOST_MEMBERS} VMs; name all of the group at once"
        )));
    }
    let mut layout = layout::of_replicas(seen, &reports);
    let default_site =
        |vm: &Known| request.default_to.then(|| default_site(seen, &reports, vm)).flatten();
    if request.to.is_some() || chosen.iter().any(|vm| default_site(vm).is_some()) {
        layout::add_links(&mut layout, client, seen, &reports).await;
    }
    // A move would waste a seed.
    let may_move = request.to.as_ref().map(|to| {
        chooser == Chooser::Lifeboat || !request.seed && seen.hosts.iter().any(|it| it.site == *to)
    });
    let mut placing = Placing {
        client,
        seen,
        allowed,
        booked: Booked {
            ignores_space: request.seed
                || request.excluded_disks.as_ref().is_some_and(|it| !it.is_empty()),
            ..Booked::default()
        },
        reports: &reports,
        layout,
    };
    let mut changed = Changed::default();
    // Their VMs may be unknown here.
    for host in seen
        .named(&request.chosen.from)
        .map_err(Refusal::wrong)?
        .into_iter()
        .filter(|it| !reports.contains_key(*it))
    {
        changed.failures.push(problem!(
            HostUnreachable,
            "{host} does not answer, so its VMs are not protected; try again"
        ));
    }
    for vm in chosen.iter().filter(|vm| vm.is_named || !vm.is_pinned) {
        let stored = async {
            if seen.owners.get(&vm.id).is_some_and(|it| it.is_in_conflict) {
                return Err("it has several owners, and is not replicated until `lifeboat resolve` chooses one".into());
            }
            let site = default_site(vm);
            let (terms, at_risk) = placing.terms(vm, site).await?;
            let rule = reports.get(&vm.host).and_then(|it| it.rule.as_ref());
            let mut terms = with_points(terms, &request, &group, rule)?;
            terms.may_move = may_move.or(site.map(|_| !request.seed)).unwrap_or(terms.may_move);
            let forgotten = forget_outdated_test(client, &reports, vm, &terms).await?;
            let loss = lost_points(client, &reports, vm, &terms).await;
            let (holder, terms) = (terms.host.clone(), Some(terms));
            let request = Request::SetTerms { vm: vm.id, terms, verify: request.verify };
            let stored = ask::<Option<Status>>(client, &vm.host, request, WORK_WITHIN).await;
            if let (
                Err(why @ (RequestError::Refused(_) | RequestError::Unsupported(_))),
                Some(test),
            ) = (&stored, forgotten)
            {
                let request = Request::NoteTest { vm: vm.id, test };
                ask::<()>(client, &holder, request, ANSWER_WITHIN).await.map_err(|_| {
                    format!(
                        "{}; its last test result is lost, so run `lifeboat recover --test`",
                        why.problem().text
                    )
                })?;
            }
            stored.map(|status| (status, at_risk, loss)).map_err(|error| error.to_string())
        };
        match stored.await {
            Ok((status, at_risk, loss)) => {
                changed.warnings.extend(loss.map(Problem::other));
                note_at_risk(&mut changed, vm, at_risk);
                changed
                    .replicas
                    .extend(status.and_then(|it| list::of_source(&vm.host, &it, &reports)));
                let warnings = ask::<Vec<Finding>>(
                    client,
                    &vm.host,
                    Request::Warnings { vm: vm.id },
                    WORK_WITHIN,
                )
                .await;
                changed.warnings.extend(
                    warnings
                        .into_iter()
                        .flatten()
                        .map(|it| Problem::from(&it).about(&vm.name).legible()),
                );
            }
            Err(why) => changed.failures.push(failure("protect", &vm.name, &why)),
        }
    }
    Ok(changed)
}

/// Where a VM gets its first replica if the operator names no place: at `protect.to`, or at the only other site.
fn default_site<'a>(seen: &'a Snapshot, reports: &'a Reports, vm: &Known) -> Option<&'a str> {
    let has_any = |it: &Report| {
        it.replicas.iter().any(|it| it.vm == vm.id)
            || it
                .protected
                .iter()
                .any(|it| it.protected.vm == vm.id && it.protected.terms.is_some())
    };
    // A VM that has just moved is about to get its terms from its former host.
    if reports.values().any(has_any) {
        return None;
    }
    let own = &seen.host(&vm.host)?.site;
    let mut others = BTreeSet::from_iter(seen.hosts.iter().map(|it| it.site.as_str()));
    others.remove(own.as_str());
    let set = reports.get(&vm.host)?.rule.as_ref().and_then(|it| it.to.as_deref());
    set.or(others.first().copied().filter(|_| others.len() == 1))
}

/// A test does not show that the VM boots without a further disk. Returns the result that was forgotten.
async fn forget_outdated_test(
    client: &Client,
    reports: &Reports,
    vm: &Known,
    terms: &Terms,
) -> Result<Option<LastTest>, String> {
    let own = reports.get(&vm.host).into_iter().flat_map(|it| &it.protected);
    let before =
        own.filter(|it| it.protected.vm == vm.id).find_map(|it| it.protected.terms.as_ref());
    if before.is_none_or(|it| terms.excluded.is_subset(&it.excluded)) {
        return Ok(None);
    }
    let forgotten =
        ask::<()>(client, &terms.host, Request::ForgetTest { vm: vm.id }, ANSWER_WITHIN);
    forgotten.await.map_err(|why| why.to_string())?;
    Ok(reports.get(&terms.host).and_then(|it| it.tests.get(&vm.id).cloned()))
}

/// A warning if a change of the retention deletes recovery points.
async fn lost_points(
    client: &Client,
    reports: &Reports,
    vm: &Known,
    terms: &Terms,
) -> Option<String> {
    let before = reports.get(&vm.host)?.protected.iter().find(|it| it.protected.vm == vm.id)?;
    before
        .protected
        .terms
        .as_ref()
        .filter(|it| it.retention != terms.retention && it.host == terms.host)?;
    let all: Option<Vec<PointInfo>> = match reports.contains_key(&terms.host) {
        true => points::ask(client, &terms.host, PointRequest::List { vm: vm.id }).await.ok(),
        false => None,
    };
    let Some(all) = all else {
        let (name, host) = (legible::name(&vm.name), &terms.host);
        return Some(format!(
            "{name}: the new retention may delete earlier recovery points; {host} did not list them"
        ));
    };
    let (_, earlier) = all.split_last()?;
    let chosen = terms.retention.select(&earlier.iter().map(|it| it.time_ms).collect());
    let mut space = terms.retention.space_bytes.unwrap_or(u64::MAX);
    let newest_first = earlier.iter().rev().filter(|it| chosen.contains(&it.time_ms));
    let kept =
        newest_first.map_while(|it| space.checked_sub(it.bytes).map(|left| space = left)).count();
    (kept < earlier.len()).then(|| {
        let (lost, count) = (earlier.len() - kept, earlier.len());
        format!(
            "{}: the new retention deletes {lost} of its {count} earlier recovery points",
            legible::name(&vm.name)
        )
    })
}

/// The disks that a replica leaves at risk, or why they are unknown.
type AtRisk = Result<Vec<DiskAtRisk>, String>;

fn note_at_risk(changed: &mut Changed, vm: &Known, at_risk: AtRisk) {
    let (id, name) = (vm.id.to_string(), legible::name(&vm.name));
    match at_risk {
        Ok(disks) => {
            for disk in disks {
                let info = AtRiskInfo { id: id.clone(), name: name.clone(), disk };
                changed.warnings.push(info.warning());
                changed.disks_at_risk.push(info);
            }
        }
        Err(why) => changed.warnings.push(problem!(
            VmUnchecked,
            "{name}: its disks were not checked for shared storage ({why}); run `lifeboat doctor`"
        )),
    }
}

fn with_points(
    mut terms: Terms,
    Protect { every_s, keep, follow, together, paused, seed, to, excluded_disks, .. }: &Protect,
    group: &BTreeSet<VmId>,
    rule: Option<&Rule>,
) -> Result<Terms, String> {
    if let Some(together) = together {
        terms.together = group.iter().copied().filter(|_| *together).collect();
    }
    terms.is_paused = paused.unwrap_or(terms.is_paused);
    if let Some(targets) = excluded_disks {
        // Only a round tells the replica's host, so a recovery would bring the earlier list back.
        if terms.is_paused {
            return Err(
                "--exclude-disks needs a round, and its replication is paused; add --resume".into(),
            );
        }
        terms.excluded = targets.iter().cloned().collect();
    }
    // Only naming the replica's host again takes back --seed.
    terms.has_seed = *seed || terms.has_seed && to.is_none();
    if rule.is_none() && !follow.is_empty() {
        return Err(
            "its host runs an older lifeboat, where a value cannot follow the site; upgrade it"
                .into(),
        );
    }
    let counts = [keep.recent, keep.hourly, keep.daily, keep.weekly, keep.monthly];
    let given = [*every_s].into_iter().chain(counts.map(|count| count.map(u64::from)));
    for ((name, key), given) in list::keys().zip(given) {
        let source = match given {
            Some(_) => Source::Vm,
            None if follow.contains(&name) => Source::Default,
            None => terms.source(key),
        };
        terms.set(key, given.unwrap_or(terms.value(key)), source);
    }
    if let Some(rule) = rule {
        terms.follow(rule);
    }
    let kept = &mut terms.retention;
    kept.space_bytes = keep.space_bytes.or(kept.space_bytes).filter(|bytes| *bytes > 0);
    match kept.count() {
        0..=Retention::MOST => Ok(terms),
        count => {
            Err(format!("it would have {count} earlier points; keep at most {}", Retention::MOST))
        }
    }
}

pub(crate) async fn unprotect(
    client: &Client,
    seen: &Snapshot,
    chosen: &Chosen,
) -> Result<Changed, Refusal> {
    let reports = list::reports(client, seen.reachable().map(|it| &*it.name), ANSWER_WITHIN).await;
    let listed = list::join(&reports);
    let mut known: Vec<Known> = seen.vms.iter().map(Known::of).collect();
    // A VM that was deleted, or whose host is lost, may still have a replica.
    let protected = reports.iter().flat_map(|(host, it)| {
        it.protected.iter().map(move |it| (it.protected.vm, &it.protected.name, host))
    });
    let held = reports.values().flat_map(|it| &it.replicas).map(|it| (it.vm, &it.name, &it.source));
    let earlier =
        reports.iter().flat_map(|(host, it)| it.holdings().map(move |it| (it.vm, &it.name, host)));
    for (id, name, host) in protected.chain(held).chain(earlier) {
        if known.iter().all(|it| it.id != id) {
            known.push(Known { id, name: legible::name(name), host: host.clone(), ..Known::NONE });
        }
    }
    let mut changed = Changed::default();
    for vm in choose(seen, chosen, known)? {
        match remove(client, seen, &reports, &vm).await {
            Ok(()) => changed
                .replicas
                .extend(listed.iter().filter(|it| it.id == vm.id.to_string()).cloned()),
            Err(why) => changed.failures.push(failure("fully unprotect", &vm.name, &why)),
        }
    }
    Ok(changed)
}

async fn remove(
    client: &Client,
    seen: &Snapshot,
    reports: &Reports,
    vm: &Known,
) -> Result<(), String> {
    let mut left = BTreeSet::new();
    // Its own host also notes that it is meant to have no replica.
    let is_concerned = |(host, it): &(&String, &Report)| {
        **host == vm.host || it.protected.iter().any(|it| it.protected.vm == vm.id)
    };
    for (host, _) in reports.iter().filter(is_concerned) {
        let request = Request::SetTerms { vm: vm.id, terms: None, verify: false };
        let status: Option<Status> =
            ask(client, host, request, WORK_WITHIN).await.map_err(|error| error.to_string())?;
        left.extend(status.into_iter().flat_map(|it| it.protected.obsolete));
    }
    let unfinished = |why: String| match reports.contains_key(&vm.host) {
        true => format!("replication has ended and the VM is no longer protected, but {why}"),
        false => why,
    };
    let holders = reports.iter().filter(|(_, it)| it.replicas.iter().any(|it| it.vm == vm.id));
    let mut is_deleted = false;
    for (host, _) in holders {
        ask::<()>(
            client,
            host,
            Request::DeleteReplica { vm: vm.id, is_replaced: false },
            WORK_WITHIN,
        )
        .await
        .map_err(|error| unfinished(error.to_string()))?;
        left.remove(host);
        is_deleted = true;
    }
    for (host, _) in reports.iter().filter(|(_, it)| it.holding(vm.id).is_some()) {
        points::ask::<()>(client, host, PointRequest::Delete { vm: vm.id })
            .await
            .map_err(unfinished)?;
    }
    if let Some(host) = left.first() {
        return Err(format!(
            "replication has ended, but {host} does not answer; its replica is deleted when it returns"
        ));
    }
    if !is_deleted && !reports.contains_key(&vm.host) && seen.host(&vm.host).is_some() {
        return Err(format!("{} does not answer; try again", vm.host));
    }
    Ok(())
}

fn failure(verb: &str, name: &str, why: &str) -> Problem {
    problem!(ProtectFailed, "cannot {verb} {name}: {}", compat::problem(why).text)
}

/// A VM that a request can choose.
#[derive(Clone)]
struct Known {
    id: VmId,
    name: String,
    host: String,
    group: Option<String>,
    memory_bytes: u64,
    is_active: bool,
    is_pinned: bool,
    is_named: bool,
}

impl Known {
    const NONE: Self = Self {
        id: VmId([0; 16]),
        name: String::new(),
        host: String::new(),
        group: None,
        memory_bytes: 0,
        is_active: false,
        is_pinned: false,
        is_named: false,
    };

    fn of(view: &VmView) -> Self {
        let vm = &view.vm.vm;
        Self {
            id: convert::hypervisor_id(vm.id),
            name: vm.name.clone(),
            host: view.host.clone(),
            group: vm.policy.group.clone(),
            memory_bytes: vm.memory,
            is_active: vm.state != RunState::ShutOff && view.vm.state != VmState::Arriving,
            is_pinned: vm.is_pinned(),
            is_named: false,
        }
    }
}

/// Fails unless each name selects one VM and each group some.
fn choose(seen: &Snapshot, chosen: &Chosen, mut known: Vec<Known>) -> Result<Vec<Known>, Refusal> {
    let wrong = |why: String| Err(Refusal::wrong(legible::name(&why)));
    if chosen.vms.is_empty() && chosen.groups.is_empty() && chosen.from.is_empty() {
        return wrong("name VMs, a group with --group, or a site or host with --from".into());
    }
    let hosts = seen.named(&chosen.from).map_err(Refusal::wrong)?;
    // Of two hosts that list a VM, one may have only a stale definition or an unfinished migration.
    known.sort_by_key(|vm| {
        let is_reachable = seen.host(&vm.host).is_some_and(snapshot::is_reachable);
        let mut owners = seen.owners.get(&vm.id).into_iter().flat_map(|it| &it.owners);
        (vm.id, !is_reachable, !owners.any(|(host, _)| *host == vm.host), !vm.is_active)
    });
    known.dedup_by_key(|vm| vm.id);
    for word in &chosen.vms {
        let mut found = BTreeSet::new();
        for vm in known.iter_mut().filter(|vm| snapshot::is_named(word, vm.id, &vm.name)) {
            vm.is_named = true;
            found.insert(vm.id);
        }
        match found.len() {
            0 if seen
                .vms
                .iter()
                .map(Known::of)
                .any(|vm| snapshot::is_named(word, vm.id, &vm.name)) =>
            {
                return wrong(format!("{word} is migrating; try again when it has arrived"));
            }
            0 => {
                return wrong(format!(
                    "there is no VM {word}; `lifeboat vms` lists them, and a new one after a few seconds"
                ));
            }
            1 => {}
            _ => {
                return wrong(seen.ambiguity(word, found));
            }
        }
    }
    if let Some(group) =
        chosen.groups.iter().find(|it| known.iter().all(|vm| vm.group.as_ref() != Some(it)))
    {
        return wrong(format!("no VM is in the group {group}; `lifeboat policy` shows the groups"));
    }
    let in_group = |vm: &Known| vm.group.as_ref().is_some_and(|it| chosen.groups.contains(it));
    known.retain(|vm| vm.is_named || in_group(vm) || hosts.contains(&*vm.host));
    known.sort_by(|one, other| (&one.host, &one.name).cmp(&(&other.host, &other.name)));
    Ok(known)
}

/// The disk space that the replicas of each host will need.
#[derive(Default)]
struct Booked {
    /// By host and file system; only for the replicas of this request, which have not been written yet.
    disk: BTreeMap<(String, u64), u64>,
    /// Whether those replicas need less space than their disks, so that only their first round can check it.
    ignores_space: bool,
}

impl Booked {
    /// Books a replica, or says why the host cannot have it.
    fn book(&mut self, host: &str, site: &str, assessment: &Assessment) -> Result<(), String> {
        // These concern only a live migration, and a recovery point is of use without one.
        let mut blockers = assessment.findings.iter().filter(|it| {
            it.blocks && !it.code.ends_with("-lost") && !assessment.migration_only.contains(it)
        });
        let blocker = blockers.find(|it| !self.ignores_space || it.code != "no-space");
        if let Some(blocker) = blocker {
            return Err(format!("{}; {}", blocker.problem, blocker.fix));
        }
        let mut disk = self.disk.clone();
        for (filesystem, bytes) in assessment
            .files
            .iter()
            .filter(|it| it.writable && !self.ignores_space)
            .filter_map(|it| Some((it.filesystem?, it.bytes)))
        {
            let booked = disk.entry((host.to_owned(), filesystem)).or_default();
            *booked += bytes;
            if assessment.free_bytes.get(&filesystem).is_some_and(|free| *booked > *free) {
                return Err(
                    "its disk space is taken by the other replicas; free space there".into()
                );
            }
        }
        let needed: u64 =
            disk.iter().filter(|((on, _), _)| on == host).map(|(_, bytes)| bytes).sum();
        if assessment.quota_left.get(site).is_some_and(|left| needed > *left) {
            return Err(format!(
                "it does not fit into the space that site {site} may use; raise [confine] quota there"
            ));
        }
        self.disk = disk;
        Ok(())
    }
}

struct Placing<'a> {
    client: &'a Client,
    seen: &'a Snapshot,
    reports: &'a Reports,
    /// The hosts that the request names.
    allowed: Option<BTreeSet<&'a str>>,
    booked: Booked,
    layout: Layout,
}

impl Placing<'_> {
    /// Best first. A host that lacks the memory now is included, because a replica needs none until its recovery.
    fn ranked<'h>(&self, vm: &Known, hosts: &[&'h NodeView]) -> Vec<&'h NodeView> {
        let candidates = hosts.iter().map(|host| {
            let mut candidate = layout::candidate(host, &self.reports[&host.name]);
            let replica = self.reports[&host.name].replicas.iter().find(|it| it.vm == vm.id);
            // An incomplete replica still saves a part of the first copy.
            candidate.replica_age =
                replica.map(|it| it.age_ms.map_or(Duration::MAX, Duration::from_millis));
            candidate
        });
        let ranking =
            self.layout.rank(convert::vm_id(vm.id), vm.memory_bytes, &Vec::from_iter(candidates));
        let view = |node: NodeId| hosts.iter().copied().find(|host| host.id == node);
        ranking.iter().filter_map(|it| view(it.node)).collect()
    }

    async fn at_risk(&self, vm: &Known, host: &String) -> AtRisk {
        let silent = || format!("{host} does not answer");
        self.reports.get(host).ok_or_else(silent)?;
        let (to, deadline) = (std::slice::from_ref(host), Instant::now() + CHECKED_WITHIN);
        let mut answers = check_vm(self.client, &vm.host, vm.id, to, deadline).await;
        Ok(answers.remove(host).ok_or_else(silent)??.disks_at_risk)
    }

    /// A VM keeps its replica's host, unless the request excludes that or it is unreachable.
    async fn terms(
        &mut self,
        vm: &Known,
        default_site: Option<&str>,
    ) -> Result<(Terms, AtRisk), String> {
        let source = self.reports.get(&vm.host).zip(self.seen.host(&vm.host));
        let (report, source) =
            source.ok_or_else(|| format!("{} does not answer; try again", vm.host))?;
        let before = report.protected.iter().find(|it| it.protected.vm == vm.id);
        let before = before.and_then(|it| it.protected.terms.as_ref());
        let new = || Terms::new(String::new(), String::new(), DEFAULT_EVERY_S);
        let terms = before.cloned().unwrap_or_else(new);
        let stays = |host: &str| {
            self.allowed
                .as_ref()
                .is_none_or(|it| it.contains(host) && self.reports.contains_key(host))
        };
        if before.is_some_and(|it| stays(&it.host)) {
            let at_risk = self.at_risk(vm, &terms.host).await;
            return Ok((terms, at_risk));
        }
        let mut replicas = self.reports.values().flat_map(|it| &it.replicas);
        let of_site = default_site.map(|it| self.seen.named(&[it.to_owned()]));
        let allowed = self.allowed.clone().map(Ok).or(of_site).transpose()?;
        let allowed = allowed.ok_or(match replicas.any(|it| it.vm == vm.id) {
            true => "its host does not keep its replica current; try again if it has just moved, or say where with --to",
            false => "it has no replica yet; say where with --to",
        })?;
        let named = self
            .seen
            .hosts
            .iter()
            .filter(|it| allowed.contains(&*it.name) && it.site != source.site);
        let mut hosts: Vec<&NodeView> = named.collect();
        if hosts.is_empty() {
            return Err(format!("it is at site {} itself; name another with --to", source.site));
        }
        hosts.retain(|host| self.reports.contains_key(&host.name));
        let hosts = self.ranked(vm, &hosts);
        let mut first_refusal = None;
        for some in hosts.chunks(CANDIDATES) {
            let names: Vec<String> = some.iter().map(|host| host.name.clone()).collect();
            let answers =
                check_vm(self.client, &vm.host, vm.id, &names, Instant::now() + CHECKED_WITHIN)
                    .await;
            for host in some {
                let answer =
                    answers.get(&host.name).ok_or("it was not checked").map_err(String::from);
                match answer
                    .and_then(Clone::clone)
                    .and_then(|it| self.booked.book(&host.name, &source.site, &it).map(|()| it))
                {
                    Ok(found) => {
                        self.layout.place(convert::vm_id(vm.id), host.id, vm.memory_bytes);
                        return Ok((
                            terms.towards(&host.site, &host.name),
                            Ok(found.disks_at_risk),
                        ));
                    }
                    Err(why) => {
                        first_refusal.get_or_insert(format!("at {}: {why}", host.name));
                    }
                }
            }
        }
        Err(first_refusal.unwrap_or_else(|| "no host there answers; try again".into()))
    }
}
