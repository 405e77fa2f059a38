//! Makes one cause of the unreachable hosts of a site, and of all that follows from them.

use std::collections::BTreeMap;

use lifeboat_protocol::{codes::Code, shell};

use crate::{
    Facts,
    api::{
        HostInfo,
        peer_data::Reachability,
        present::{Protection, Severity, VmState},
        survival::Outcome,
    },
    causes::Concern,
    problem::Problem,
    render::{replicas::span, words::vms},
    rows::Row,
    vms_that,
};

pub(crate) struct Outage {
    /// Such as "Site a is unreachable".
    pub(crate) headline: String,
    /// Whether VMs are on these hosts, and are not being recovered.
    pub(crate) has_vms: bool,
    /// Whether a recovery of those is worth trying.
    pub(crate) can_recover: bool,
    /// How long it has lasted, and what a recovery would do.
    pub(crate) summary: String,
    pub(crate) concern: Concern,
}

pub(crate) fn find(facts: &Facts, rows: &[Row<'_>]) -> Vec<Outage> {
    let is_used = |host: &HostInfo| {
        rows.iter()
            .any(|it| it.vm.host == host.name || it.vm.replica_host.as_ref() == Some(&host.name))
    };
    let mut sites = BTreeMap::<&str, Vec<&HostInfo>>::new();
    for host in facts.status.hosts.iter().filter(|it| !it.is_heard()) {
        let is_explained = facts.peers.incompatible_wire_versions.contains_key(&host.name)
            || facts.peers.outage.switched_off.contains(&host.name)
            || host.state == "left" && !is_used(host);
        if !is_explained {
            sites.entry(&host.site).or_default().push(host);
        }
    }
    sites.into_iter().map(|(site, hosts)| describe(facts, rows, site, &hosts)).collect()
}

fn describe(facts: &Facts, rows: &[Row<'_>], site: &str, silent: &[&HostInfo]) -> Outage {
    let hosts = Vec::from_iter(silent.iter().map(|it| it.name.clone()));
    let is_site = facts.status.hosts.iter().filter(|it| it.site == site).count() == hosts.len();
    let (subject, from, is_one) = match &hosts[..] {
        _ if is_site => (format!("Site {site}"), shell::word(site), true),
        [host] => (format!("Host {host}"), shell::word(host), true),
        _ => (format!("Hosts {}", hosts.join(", ")), hosts.join(","), false),
    };
    let (is, has, it) = if is_one { ("is", "has", "it") } else { ("are", "have", "they") };
    let all_are = |state: &str| silent.iter().all(|host| host.state == state);
    let ages = hosts.iter().map(|host| facts.peers.data_age_ms.get(host).map(|ms| ms / 1000));
    let headline = match all_are("left") {
        true => format!("{subject} {is} stopped"),
        false => format!("{subject} {is} unreachable"),
    };
    let event = match ages.flatten().min() {
        _ if all_are("left") => format!("{subject} {has} stopped Lifeboat, or shut down."),
        Some(age) => format!("{subject} {has} been unreachable for {}.", span(age)),
        None => format!("{subject} {has} not been seen since this daemon started."),
    };

    let on = |row: &&Row<'_>| hosts.contains(&row.vm.host) && row.vm.state == VmState::Unreachable;
    let down = Vec::from_iter(rows.iter().filter(on));
    let waiting = rows.iter().filter(|row| {
        facts.is_heard(&row.vm.host) && row.vm.replica_host.iter().any(|it| hosts.contains(it))
    });
    let waiting = Vec::from_iter(waiting);
    let (prospects, can_recover) = prospects(&down);
    let summary = [vec![event.clone()], prospects].concat().join(" ");
    let mut sentences = vec![event];
    if !waiting.is_empty() && !down.is_empty() {
        sentences.push(format!("{} still there.", vms_that(down.len(), "is", "are")));
    }
    if !waiting.is_empty() {
        let verb = if is_one { "returns" } else { "return" };
        let subject = vms_that(waiting.len(), "is", "are");
        sentences.push(format!("{subject} not replicated until {it} {verb}."));
    }
    sentences.push(match can_recover {
        true => format!("If {it} {is} powered off, run `lifeboat recover --from {from}`."),
        false => "Check the power, the link and the daemon there.".to_owned(),
    });
    let is_stranded = !down.is_empty()
        && facts.peers.outage.stranded_vms.iter().any(|it| hosts.contains(&it.host));
    let (code, level) = match (is_stranded, all_are("left") || down.is_empty()) {
        (true, _) => (Code::VmsStranded, Severity::Bad),
        (false, false) => (Code::HostUnreachable, Severity::Bad),
        (false, true) => (Code::HostUnreachable, Severity::Warning),
    };
    let concerned = down.iter().chain(&waiting).map(|it| (&it.vm.id, &it.vm.name));
    let concern = Concern::new(level, Problem::new(code, sentences.join(" ")), concerned);
    Outage { headline, has_vms: !down.is_empty(), can_recover, summary, concern }
}

/// What a recovery would do for these VMs, and whether one is worth trying.
fn prospects(down: &[&Row<'_>]) -> (Vec<String>, bool) {
    let outcome = |row: &Row<'_>| row.verdict.map_or(Outcome::Unknown, |it| it.site_loss.outcome);
    let with = |wanted| Vec::from_iter(down.iter().copied().filter(|it| outcome(it) == wanted));
    let (recoverable, lost, unchecked) =
        (with(Outcome::Recovers), with(Outcome::Lost), with(Outcome::Unknown));
    let data = |rows: &[&Row<'_>]| {
        let oldest = rows.iter().filter_map(|it| it.vm.data_age_s).max();
        oldest.map(|age| format!(", with data up to {} old", span(age))).unwrap_or_default()
    };
    let (replicated, unknown): (Vec<_>, Vec<_>) =
        unchecked.iter().partition(|it| it.vm.protection == Protection::Replica);
    let sentences = [
        (
            recoverable.len(),
            format!("{} can be recovered{}.", vms(recoverable.len()), data(&recoverable)),
        ),
        (
            replicated.len(),
            format!(
                "{} a replica{}.",
                vms_that(replicated.len(), "has", "have"),
                data(&replicated)
            ),
        ),
        (lost.len(), format!("{} cannot be recovered now.", vms(lost.len()))),
        (
            unknown.len(),
            format!("Whether {} can be recovered is not known yet.", vms(unknown.len())),
        ),
    ];
    let sentences = sentences.into_iter().filter(|it| it.0 > 0).map(|it| it.1);
    (sentences.collect(), down.len() > lost.len())
}
