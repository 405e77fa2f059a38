//! Merges all problems by their cause, and gives each VM its level and its next step.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
};

use lifeboat_protocol::{codes::Code, shell};

use crate::{
    Facts,
    api::{
        owners::Fence,
        present::{Cause, Protection, Severity, Step, Vm, VmState},
        survival::{Level, Outcome},
    },
    cluster, commands,
    outage::Outage,
    problem,
    problem::Problem,
    render::{
        replicas::{Trouble, title},
        words,
    },
    rows::Row,
    steps, vms_that,
};

/// Above this, one setting for the site is easier than a list of names.
const NAMES_IN_A_COMMAND: usize = 8;

/// The problems of single VMs by code, each with the worst level among them.
#[derive(Default)]
struct Groups(BTreeMap<Option<String>, (Severity, Members)>);

/// The names of VMs, each with its problem.
type Members = Vec<(String, Problem)>;

impl Groups {
    /// `problem` does not name the VM.
    fn add(&mut self, level: Severity, vm: &str, problem: Problem) {
        let code = problem.code_name().map(String::from);
        let (worst, members) = self.0.entry(code).or_insert((level, Vec::new()));
        *worst = level.max(*worst);
        members.push((vm.into(), problem));
    }

    /// Where the texts of a group differ, that of the first VM stands for all.
    fn causes(self) -> impl Iterator<Item = Cause> {
        self.0.into_values().map(|(level, mut all)| {
            all.sort();
            let ((name, first), count) = (&all[0], all.len());
            let problem = match all.iter().all(|it| it.1 == *first) {
                _ if count == 1 => first.about(name),
                true => first.reworded(|text| format!("for each of {count} VMs, {text}")),
                false => first.about(format_args!("{name}, and likewise {} more", count - 1)),
            };
            Cause { level, problem, vms: all.into_iter().map(|it| it.0).collect() }
        })
    }
}

/// A cause, and the VMs whose next step it may be.
#[derive(Clone)]
pub(crate) struct Concern {
    cause: Cause,
    /// Their UUIDs, or their names where the facts have no UUID.
    keys: BTreeSet<String>,
}

impl Concern {
    /// `vms`: the key and the name of each.
    pub(crate) fn new<'a>(
        level: Severity,
        problem: Problem,
        vms: impl IntoIterator<Item = (&'a String, &'a String)>,
    ) -> Self {
        let vms = BTreeMap::from_iter(vms);
        let cause = Cause { level, problem, vms: vms.values().map(|it| (*it).clone()).collect() };
        Self { cause, keys: vms.into_keys().cloned().collect() }
    }

    fn has(&self, vm: &Vm) -> bool {
        self.keys.contains(&vm.id) || self.keys.contains(&vm.name)
    }
}

pub(crate) fn find(facts: &Facts, outages: &[Outage], rows: &mut [Row<'_>]) -> Vec<Cause> {
    let mut causes = whereabouts(facts);
    causes.extend(outages.iter().map(|it| it.concern.clone()));
    causes.extend(fences(facts));
    let late = Vec::from_iter(facts.reports.iter().flat_map(|it| &it.report.late));
    causes.extend((!late.is_empty()).then(|| {
        let vms = late.iter().map(|it| (&it.id, &it.name));
        Concern::new(Severity::Bad, words::not_in_time(late.iter().copied()), vms)
    }));
    let general = cluster::beside_outages(&facts.status, &facts.peers).into_iter();
    let general = general.filter(|it| it.code != Code::DeadlineAtRisk || late.is_empty());
    let stalled = facts.operations.iter().filter_map(|it| it.stalled.clone());
    let suspected = facts.status.hosts.iter().filter(|it| it.state == "suspected");
    let suspected = Vec::from_iter(suspected.map(|it| &*it.name));
    let suspected = words::about(&suspected, |hosts| {
        problem!(
            HostUnreachable,
            "no answer from {hosts} for a few seconds; watch `lifeboat status`"
        )
    });
    let general = general.chain(stalled).chain(suspected);
    causes.extend(general.map(|problem| Concern::new(severity(&problem), problem, [])));
    causes.extend(unprotected(facts, rows));

    let mut groups = Groups::default();
    for row in rows.iter_mut() {
        let own = steps::of(facts, row);
        own.iter().for_each(|(level, problem)| groups.add(*level, &row.vm.name, problem.clone()));
        let shared = causes.iter().filter(|it| it.has(&row.vm));
        let shared = shared.map(|it| (it.cause.level, it.cause.problem.clone()));
        // Of equal ones, the first counts.
        advise(facts, row, shared.chain(own).min_by_key(|it| Reverse(it.0)));
    }
    // A VM may have a second replica, and a replica may have outlived its VM.
    let shown = rows.iter().filter_map(|it| it.replica).map(|it| (&it.id, &it.replica_host));
    let shown = BTreeSet::from_iter(shown);
    let replicas = facts.replicas.iter().flat_map(|it| &it.replicas);
    let is_reachable = |host: &String| facts.is_heard(host) || facts.host(host).is_none();
    let others = replicas.filter(|it| !shown.contains(&(&it.id, &it.replica_host)));
    for one in others.filter(|it| is_reachable(&it.host) && is_reachable(&it.replica_host)) {
        // A test says something about the VM, whose own row has its last one.
        let trouble = Trouble::of(one).map(Problem::from).filter(|it| it.code != Code::TestFailed);
        trouble.into_iter().for_each(|it| groups.add(Severity::Warning, &title(one), it));
    }
    let mut causes = Vec::from_iter(causes.into_iter().map(|it| it.cause).chain(groups.causes()));
    for cause in &mut causes {
        cause.problem = cause.problem.legible();
        cause.vms.sort();
    }
    causes.sort_by_key(|it| Reverse(it.level));
    causes
}

fn severity(problem: &Problem) -> Severity {
    match problem.code {
        Code::HypervisorDown
        | Code::JournalFailed
        | Code::CarrierFailed
        | Code::VersionIncompatible
        | Code::SiteSplit
        | Code::VmInDoubt
        | Code::VmsBlocked
        | Code::VmMissing
        | Code::VmLost
        | Code::LeaseLost
        | Code::DeadlineAtRisk => Severity::Bad,
        _ => Severity::Warning,
    }
}

fn advise(facts: &Facts, row: &mut Row<'_>, worst: Option<(Severity, Problem)>) {
    let is_lost = row.verdict.is_some_and(|it| it.site_loss.outcome == Outcome::Lost);
    let is_good = row.verdict.is_some_and(|it| it.worse().level == Level::Good);
    let vm = &mut row.vm;
    let is_waiting =
        |problem: &Problem| matches!(problem.code, Code::HostUnreachable | Code::VmsStranded);
    vm.level = match &worst {
        // The loss of another host is no emergency for a VM that runs.
        Some((_, problem)) if is_waiting(problem) && vm.state != VmState::Unreachable => {
            Severity::Warning
        }
        Some((level, _)) => *level,
        None if is_good => Severity::Good,
        None => Severity::Neutral,
    };
    let step = |action: &str, detail: Problem| Some(Step { action: action.into(), detail });
    let is_restoring = facts
        .status
        .evacuations
        .iter()
        .any(|it| it.state == "active" && facts.whereabouts.restores.contains(&it.id));
    let home = vm.home.as_ref().filter(|_| vm.state != VmState::Migrating && !is_restoring);
    let has_rule = facts.replicas.as_ref().is_some_and(|it| it.protecting.contains(&vm.host));
    vm.next_step = match (worst.map(|it| it.1.legible()), home) {
        (Some(it), _) if is_waiting(&it) && vm.state == VmState::Unreachable => {
            step(if is_lost { "bring its host back" } else { "recover it" }, it)
        }
        (Some(it), _) if it.code == Code::VmUnprotected && has_rule => {
            step("wait for its replica", it)
        }
        (Some(it), None) if is_waiting(&it) => step("bring its replica's host back", it),
        (Some(it), _) if home.is_none() || !is_waiting(&it) && !steps::can_wait(&it) => {
            step(&steps::action(&it), it)
        }
        _ if vm.state == VmState::Recovering => None,
        (_, Some(home)) if facts.is_heard(home) => step(
            "restore it",
            Problem::other(format_args!("it has left {home}; run `lifeboat restore --all`")),
        ),
        (_, Some(home)) => step(
            &format!("bring {home} back"),
            Problem::other(format_args!(
                "it has left {home}; once that is back, run `lifeboat restore --all`"
            )),
        ),
        (_, None) if vm.protection == Protection::FirstCopy => step(
            "wait for its first copy",
            Problem::other("it has no recovery point yet; follow that with `lifeboat replicas`"),
        ),
        (_, None) => None,
    };
}

/// The VMs that run twice, have several owners, are in doubt or may never arrive.
fn whereabouts(facts: &Facts) -> Vec<Concern> {
    let status = &facts.status;
    let conflicts = facts.peers.conflicts.iter().map(|it| (&it.id, &it.name, it.problem()));
    let doubles = status.doubles.iter().map(|it| (&it.name, &it.name, words::runs_twice(it)));
    let in_doubt = status.uncertain.iter().map(|it| (&it.id, &it.name, words::uncertain(it)));
    let endless = status.endless.iter().map(|it| (&it.id, &it.name, words::endless(it)));
    let bad = conflicts.chain(doubles).chain(in_doubt).map(|it| (Severity::Bad, it));
    by_code(bad.chain(endless.map(|it| (Severity::Warning, it))))
}

/// For problems that name their VM. Each comes with the VM's key and name.
fn by_code<'a>(
    all: impl Iterator<Item = (Severity, (&'a String, &'a String, Problem))>,
) -> Vec<Concern> {
    let mut found: Vec<Concern> = Vec::new();
    for (level, (key, name, problem)) in all {
        match found.iter_mut().find(|it| it.cause.problem.code_name() == problem.code_name()) {
            Some(known) => {
                known.cause.vms.extend(known.keys.insert(key.clone()).then(|| name.clone()))
            }
            None => found.push(Concern::new(level, problem, [(key, name)])),
        }
    }
    found
}

/// The VMs that are kept from starting on this host, unless a migration or a recovery does that on its way.
fn fences(facts: &Facts) -> Vec<Concern> {
    let conflicts = BTreeSet::from_iter(facts.peers.conflicts.iter().map(|it| &it.name));
    let lasting = facts.fences.iter().filter(|(name, fence)| {
        !matches!(fence, Fence::Migrating(_) | Fence::Recovering(_)) && !conflicts.contains(name)
    });
    let mut causes = by_code(lasting.map(|(name, fence)| {
        let level = if fence.code() == Code::VmFenced { Severity::Warning } else { Severity::Bad };
        (level, (name, name, Trouble::of_fence(name, fence).into()))
    }));
    let all = causes.iter_mut().map(|it| &mut it.cause);
    for cause in all.filter(|it| it.problem.code == Code::VmHeld && it.vms.len() > 1) {
        let awaited = cause.vms.iter().flat_map(|name| match &facts.fences[name] {
            Fence::Held(hosts) => &hosts[..],
            _ => &[],
        });
        let awaited = Vec::from_iter(BTreeSet::from_iter(awaited.map(String::as_str)));
        let who = if awaited.is_empty() { "another host".into() } else { awaited.join(", ") };
        cause.problem = problem!(
            VmHeld,
            "{} VMs are held on {}, because {who} may have recovered them; restore the link to end the hold, or, \
             if they run nowhere else and every host that could fail them over is off, run `lifeboat unfence --all`",
            cause.vms.len(),
            facts.status.node
        );
    }
    causes
}

/// One cause for each site whose VMs lack replicas.
fn unprotected(facts: &Facts, rows: &[Row<'_>]) -> Vec<Concern> {
    let mut sites = BTreeMap::<&str, Vec<&Vm>>::new();
    for row in rows.iter().filter(|it| steps::needs_replica(facts, it)) {
        sites.entry(row.vm.site.as_deref().unwrap_or_default()).or_default().push(&row.vm);
    }
    let cause = |(site, vms): (&str, Vec<&Vm>)| {
        let to = shell::word(facts.other_site(Some(site))?);
        let at_site = |host: &String| facts.host(host).is_some_and(|it| it.site == site);
        let has_rule = facts.replicas.iter().flat_map(|it| &it.protecting).any(at_site);
        let has_replicas = rows.iter().any(|it| it.replica.is_some() && at_site(&it.vm.host));
        let is_unique = |vm: &Vm| rows.iter().filter(|it| it.vm.name == vm.name).count() == 1;
        let advice = if has_rule {
            "The site's setting protects new VMs within a minute.".to_owned()
        } else if has_replicas && vms.len() <= NAMES_IN_A_COMMAND {
            let names = Vec::from_iter(vms.iter().map(|it| commands::argument(it, is_unique(it))));
            format!("Run `lifeboat protect {} --to {to}`.", names.join(" "))
        } else {
            format!("Run `lifeboat config set --site {} protect.to={to}`.", shell::word(site))
        };
        let subject = vms_that(vms.len(), "has", "have");
        let problem = problem!(
            VmUnprotected,
            "{subject} no replica, and would be lost with site {site}. {advice}"
        );
        Some(Concern::new(Severity::Warning, problem, vms.iter().map(|it| (&it.id, &it.name))))
    };
    sites.into_iter().filter_map(cause).collect()
}
