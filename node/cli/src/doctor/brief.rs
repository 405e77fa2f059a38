//! What `doctor` prints without `--verbose`: the description of the present, and each cause once.

use std::collections::BTreeSet;

use lifeboat_protocol::codes::Code;

use super::{Finding, capacity, ownership::Ownership, readiness_line, replicas};
use crate::{
    api::{
        diagnosis::Diagnosis,
        present::{Cause, Present, Situation},
        survival::Survival,
    },
    render::{
        findings::{Found, by_cause},
        present,
        replicas::evacuation_time,
        survival,
    },
    replicas::overview::Overview,
};

pub(super) fn render(
    now: &Present,
    diagnosis: &Diagnosis,
    overview: &Overview,
    verdict: Option<&Survival>,
    has_measured: bool,
) -> String {
    let Diagnosis { hosts, vms, links, .. } = diagnosis;
    // The description has the other problems of replicas.
    let long_jobs =
        overview.replicas.iter().filter_map(|it| Some((&it.name, replicas::long_job(it)?)));
    let long_jobs = Vec::from_iter(long_jobs);
    let link_names = Vec::from_iter(links.iter().map(|it| format!("link {}", it.name)));
    let all = (hosts.iter().map(|it| (&it.name, &it.findings[..])))
        .chain(vms.iter().map(|it| (&it.name, &it.findings[..])))
        .chain(link_names.iter().zip(links.iter().map(|it| &it.findings[..])))
        .chain(long_jobs.iter().map(|(name, it)| (*name, std::slice::from_ref(it))));
    let mut found = Vec::from_iter(all.flat_map(|(subject, findings)| {
        findings.iter().map(move |Finding { code, blocks, problem, fix, .. }| Found {
            subject,
            blocks: *blocks,
            code,
            problem,
            fix,
        })
    }));
    // The description has one problem for all that follows from the loss of hosts.
    let is_disaster =
        matches!(now.situation, Situation::Outage | Situation::Recovering | Situation::Recovered);
    let of_outage =
        [Code::HostUnchecked, Code::HostUnreachable, Code::PortUnreachable].map(Code::name);
    let has_outage = now
        .causes
        .iter()
        .any(|it| matches!(it.problem.code, Code::HostUnreachable | Code::VmsStranded));
    let is_moot = |code: &str| of_outage.contains(&code) || code == Code::LinkUnmeasured.name();
    found.retain(|it| has_measured || !(is_disaster && has_outage && is_moot(it.code)));
    let is_found = |cause: &&Cause| {
        let same = found.iter().filter(|it| Some(it.code) == cause.problem.code_name());
        let subjects = BTreeSet::from_iter(same.map(|it| it.subject));
        let is_of_hosts = hosts.iter().any(|it| subjects.contains(&*it.name));
        is_of_hosts || !subjects.is_empty() && cause.vms.iter().all(|it| subjects.contains(&**it))
    };
    let others = Vec::from_iter(now.causes.iter().filter(|it| !is_found(it)));
    let findings = by_cause(found.clone());
    let links = links.iter().map(|it| format!("Link {}: {}.", it.name, capacity(it)));
    let times = overview.evacuation_times.iter().filter(|_| !is_disaster).map(evacuation_time);
    let verdict = verdict.filter(|it| !it.vms.is_empty() && !is_disaster);
    let parts = [
        now.summary.clone(),
        present::problems("PROBLEMS", others, false),
        if findings.is_empty() { findings } else { format!("FINDINGS\n{findings}") },
        verdict.map(|it| format!("SURVIVAL\n{}", survival::sites(it))).unwrap_or_default(),
        Ownership::of(&overview.owners).older_releases(),
        Vec::from_iter(links.chain(times).chain([readiness_line(diagnosis)])).join("\n"),
    ];
    let parts = parts.iter().map(|it| it.trim_end()).filter(|it| !it.is_empty());
    Vec::from_iter(parts).join("\n\n")
}
