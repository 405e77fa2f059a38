//! Says in a headline and a sentence how the cluster is.

use std::collections::{BTreeMap, BTreeSet};

use lifeboat_protocol::codes::Code;

use crate::{
    Facts,
    api::{
        peer_data::Reachability,
        present::{Cause, Protection, Severity, Situation, Task, TaskKind, Vm, VmState},
        survival::{Level, Outcome},
    },
    outage::Outage,
    render::{
        replicas::span,
        words::{time, vms},
    },
    rows::Row,
    vms_that,
};

type Judged = (Situation, String, String);

pub(crate) fn judge(
    facts: &Facts,
    rows: &[Row<'_>],
    outages: &[Outage],
    causes: &[Cause],
    tasks: &[Task],
) -> (Situation, Severity, String, String) {
    let (situation, headline, summary) = (conflict(rows))
        .or_else(|| recovering(tasks))
        .or_else(|| outage(facts, outages))
        .or_else(|| migrating(tasks))
        .or_else(|| on_battery(facts, rows))
        .or_else(|| away(facts, rows))
        .unwrap_or_else(|| in_peace(facts, rows, outages, causes, tasks));
    let least = match situation {
        Situation::Conflict | Situation::OnBattery | Situation::AtRisk => Severity::Bad,
        Situation::Unprotected | Situation::NeedsAttention => Severity::Warning,
        Situation::Prepared => Severity::Good,
        _ => Severity::Neutral,
    };
    let forecasts = tasks.iter().flat_map(|it| &it.forecast).map(|it| it.level);
    let level = causes.iter().map(|it| it.level).chain(forecasts).fold(least, Severity::max);
    (situation, level, headline, summary)
}

fn count(rows: &[Row<'_>], is: impl Fn(&Row<'_>) -> bool) -> usize {
    rows.iter().filter(|it| is(it)).count()
}

fn conflict(rows: &[Row<'_>]) -> Option<Judged> {
    let number = Some(count(rows, |it| it.vm.state == VmState::Conflict)).filter(|it| *it > 0)?;
    let summary = format!(
        "{} claimed by several hosts, which can corrupt data. Choose one instance of each.",
        vms_that(number, "is", "are")
    );
    Some((Situation::Conflict, "VMs are in conflict".into(), summary))
}

/// The progress of the active tasks of these kinds.
fn progress(tasks: &[Task], kinds: &[TaskKind]) -> Option<String> {
    let active = tasks.iter().filter(|it| kinds.contains(&it.kind) && !it.state.has_ended());
    let sentences = active.map(|task| {
        let Task { title, vms_done: done, .. } = task;
        let total = task.vms_total.map_or(vms(*done), |all| format!("{done} of {}", vms(all)));
        let left = task.time_left_ms.map(|ms| format!(", with about {} left", time(ms)));
        let forecast = task.forecast.as_ref().filter(|it| it.level != Severity::Neutral);
        let forecast = forecast.map(|it| format!(" {}. {}", it.headline, it.detail));
        let [left, forecast] = [left, forecast].map(Option::unwrap_or_default);
        format!("{title}: {total} done{left}.{forecast}")
    });
    sentences.reduce(|all, one| all + " " + &one)
}

fn recovering(tasks: &[Task]) -> Option<Judged> {
    let summary = progress(tasks, &[TaskKind::Recovery, TaskKind::Replacement])?;
    Some((Situation::Recovering, "Recovering".into(), summary))
}

/// Once all that can be has been recovered, the recovery is the news.
fn outage(facts: &Facts, outages: &[Outage]) -> Option<Judged> {
    let has_recovered = !facts.whereabouts.recovered.is_empty();
    let with_vms = outages.iter().filter(|it| it.has_vms && (it.can_recover || !has_recovered));
    let headline = with_vms.clone().next()?.headline.clone();
    Some((Situation::Outage, headline, Vec::from_iter(with_vms.map(|it| &*it.summary)).join(" ")))
}

fn migrating(tasks: &[Task]) -> Option<Judged> {
    let summary = progress(tasks, &[TaskKind::Evacuation, TaskKind::Restore])?;
    let is_evacuating = progress(tasks, &[TaskKind::Evacuation]).is_some();
    let headline = if is_evacuating { "Evacuating" } else { "Restoring" };
    Some((Situation::Migrating, headline.into(), summary))
}

fn on_battery(facts: &Facts, rows: &[Row<'_>]) -> Option<Judged> {
    let is_on_battery =
        |host: &String| facts.peers.outage.power.get(host).is_some_and(|it| it.on_battery);
    let exposed = rows.iter().filter(|it| it.vm.state != VmState::ShutOff).map(|it| &it.vm.host);
    let exposed = Vec::from_iter(exposed.filter(|it| is_on_battery(it)));
    exposed.first()?;
    let left = exposed.iter().filter_map(|it| facts.host(it)?.runtime_left_ms).min();
    let left = left.map(|ms| format!(", with {} left", time(ms))).unwrap_or_default();
    let summary = format!(
        "{} on battery{left}, and no evacuation is active.",
        vms_that(exposed.len(), "runs", "run")
    );
    Some((Situation::OnBattery, "On battery".into(), summary))
}

/// "site b", or the hosts if `as_hosts`.
fn places<'a>(facts: &Facts, hosts: impl Iterator<Item = &'a String>, as_hosts: bool) -> String {
    let name = |host: &String| match facts.host(host).filter(|_| !as_hosts) {
        Some(known) => format!("site {}", known.site),
        None => format!("host {host}"),
    };
    Vec::from_iter(BTreeSet::from_iter(hosts.map(name))).join(" and ")
}

fn away(facts: &Facts, rows: &[Row<'_>]) -> Option<Judged> {
    let away = Vec::from_iter(rows.iter().map(|it| &it.vm).filter(|it| it.home.is_some()));
    let homes = || away.iter().flat_map(|it| &it.home);
    homes().next()?;
    let site = |host: &String| facts.host(host).map(|it| &it.site);
    let is_within_site = away.iter().all(|it| it.home.as_ref().and_then(site) == it.site.as_ref());
    let at = |vms: &[&Vm]| places(facts, vms.iter().map(|it| &it.host), is_within_site);
    // The last recovery of each VM.
    let recoveries = BTreeMap::from_iter(facts.peers.recoveries.iter().map(|it| (&it.id, it)));
    let (recovered, migrated): (Vec<&Vm>, Vec<&Vm>) =
        away.iter().partition(|it| facts.whereabouts.recovered.contains(&it.id));
    let mut sentences = Vec::new();
    if !recovered.is_empty() {
        let ages = recovered.iter().filter_map(|it| recoveries.get(&it.id)?.data_age_ms);
        let loss = ages.max().map_or("from shared storage".into(), |ms| {
            format!("from data that was up to {} old", span(ms / 1000))
        });
        let subject = vms_that(recovered.len(), "was", "were");
        sentences.push(format!("{subject} recovered at {}, {loss}.", at(&recovered)));
    }
    if !migrated.is_empty() {
        let subject = vms_that(migrated.len(), "has", "have");
        sentences.push(format!("{subject} migrated to {}.", at(&migrated)));
    }
    let left_behind = count(rows, |it| !facts.is_heard(&it.vm.host));
    if left_behind > 0 {
        sentences
            .push(format!("{} still on an unreachable host.", vms_that(left_behind, "is", "are")));
    }
    let (them, silent) = (
        if away.len() == 1 { "the VM" } else { "the VMs" },
        Vec::from_iter(homes().filter(|it| facts.host(it).is_some() && !facts.is_heard(it))),
    );
    let drained = facts.status.hosts.iter().filter(|it| facts.is_drained(it)).map(|it| &it.name);
    if let Some(hosts) = drained.cloned().reduce(|all, one| all + ", " + &one) {
        sentences.push(format!("These hosts are drained, and accept no VM: {hosts}."));
    }
    sentences.push(match silent.first() {
        None => format!("To move {them} back, run `lifeboat restore --all`."),
        Some(first) => {
            let is_site =
                facts.status.hosts.iter().all(|it| Some(&it.site) != site(first) || !it.is_heard());
            let home = places(facts, silent.iter().copied(), !is_site);
            format!("After the return of {home}, move {them} back with `lifeboat restore --all`.")
        }
    });
    Some(match recovered.is_empty() {
        true => (Situation::Away, "VMs are away from home".into(), sentences.join(" ")),
        false => (Situation::Recovered, "VMs were recovered".into(), sentences.join(" ")),
    })
}

fn in_peace(
    facts: &Facts,
    rows: &[Row<'_>],
    outages: &[Outage],
    causes: &[Cause],
    tasks: &[Task],
) -> Judged {
    let with = |protection| count(rows, |it| it.vm.protection == protection);
    let of_all = |number: usize| match rows.len() {
        all if all == number => vms(all),
        all => format!("{number} of {}", vms(all)),
    };
    let is_at_risk = |row: &Row<'_>| {
        row.vm.level == Severity::Bad
            && row.verdict.is_some_and(|it| it.worse().level == Level::Bad)
    };
    let unprotected = causes.iter().filter(|it| it.problem.code == Code::VmUnprotected);
    let unprotected: usize = unprotected.map(|it| it.vms.len()).sum();
    let has = |number| if number == 1 { "has" } else { "have" };
    let is_listed =
        facts.status.hosts.iter().all(|it| it.is_heard() && it.vms_told && it.hypervisor_up);

    let (situation, headline, summary) =
        match (count(rows, is_at_risk), with(Protection::FirstCopy)) {
            _ if let Some(first) = outages.first() => {
                (Situation::NeedsAttention, &*first.headline, first.summary.clone())
            }
            _ if rows.is_empty() && is_listed => {
                (Situation::Empty, "No VMs", "No host has a VM.".into())
            }
            _ if rows.is_empty() => {
                (Situation::Checking, "Checking", "Not every host has listed its VMs.".into())
            }
            (at_risk @ 1.., _) => (
                Situation::AtRisk,
                "VMs are at risk",
                format!("{} may not survive {}.", of_all(at_risk), threats(rows)),
            ),
            _ if unprotected > 0 => (
                Situation::Unprotected,
                "VMs are unprotected",
                format!("{} {} no replica.", of_all(unprotected), has(unprotected)),
            ),
            (_, copying @ 1..) => (
                Situation::Unprotected,
                "First copies are under way",
                format!("{} {} no recovery point yet.", of_all(copying), has(copying)),
            ),
            _ if let Some(testing) = progress(tasks, &[TaskKind::Test]) => {
                (Situation::Checking, "Testing", testing)
            }
            _ if facts.is_checking() => {
                let replicas = replicas(rows).map(|it| it + " ").unwrap_or_default();
                let summary =
                    format!("{replicas}The checks of {} have not finished.", vms(rows.len()));
                (Situation::Checking, "Checking", summary)
            }
            _ if causes.is_empty() && rows.iter().all(is_prepared) => {
                (Situation::Prepared, "Prepared", prepared(rows))
            }
            _ => {
                let replicas = replicas(rows).map(|it| it + " ").unwrap_or_default();
                let open = match causes.len() {
                    0 => "No other site could take the VMs now; see `lifeboat doctor`.".into(),
                    1 => "1 problem needs attention.".into(),
                    number => format!("{number} problems need attention."),
                };
                (Situation::NeedsAttention, "Needs attention", replicas + &open)
            }
        };
    (situation, headline.into(), summary)
}

/// The disasters for which a VM's verdict is bad.
fn threats(rows: &[Row<'_>]) -> &'static str {
    let verdicts = || rows.iter().filter_map(|it| it.verdict);
    let of_power = verdicts().any(|it| it.power_failure.level == Level::Bad);
    match (of_power, verdicts().any(|it| it.site_loss.level == Level::Bad)) {
        (true, true) => "a power failure or the loss of a site",
        (true, false) => "a power failure",
        (false, _) => "the loss of a site",
    }
}

fn is_prepared(row: &Row<'_>) -> bool {
    row.verdict.is_some_and(|it| it.worse().level <= Level::Accepted)
}

fn replicas(rows: &[Row<'_>]) -> Option<String> {
    let oldest = rows.iter().filter_map(|it| it.vm.data_age_s).max()?;
    let number = count(rows, |it| it.vm.data_age_s.is_some());
    let verb = if number == 1 { "has" } else { "have" };
    Some(format!(
        "{number} of {} {verb} a replica, with data up to {} old.",
        vms(rows.len()),
        span(oldest)
    ))
}

fn prepared(rows: &[Row<'_>]) -> String {
    let survives =
        |row: &Row<'_>| row.verdict.is_some_and(|it| it.site_loss.outcome == Outcome::Recovers);
    let (surviving, all) = (count(rows, survives), rows.len());
    let oldest = rows.iter().filter_map(|it| it.vm.data_age_s).max();
    let data = oldest.map(|age| format!(", with data up to {} old", span(age))).unwrap_or_default();
    let chosen = format!("You have chosen to leave {} unprotected.", vms(all - surviving));
    match surviving {
        0 => chosen,
        _ if surviving == all => format!("Every VM would survive the loss of its site{data}."),
        _ => {
            format!("{surviving} of {all} VMs would survive the loss of their site{data}. {chosen}")
        }
    }
}
