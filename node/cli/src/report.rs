//! `lifeboat report`: how an evacuation went so far. With `--verbose`, it is measured against the link's capacity.

mod battery;
pub(super) mod closing;
mod measures;
pub(super) mod side_effects;
mod summary;

use std::fmt::Write as _;
use std::path::Path;

use super::args::ReportArgs;
use super::connect::{Daemon, is_unanswered};
use super::failure::Failure;
use super::follow;
use super::output::{is_verbose, print, print_json, remark};
use super::replicas::{operation, overview::replica_ages, points::services};
use super::{vms, web};
use crate::api::recovered::Recovered;
use crate::api::savings::FullReport;
use crate::api::{Arrived, Report, Request, VmInfo};
use crate::render::problems::with_problems;
use crate::render::replicas::{service_table, span};
use crate::render::table::{row, table, text};
use crate::render::words::{self, known, maybe_time, percent, short, size, time};
use closing::{Now, closing};
use measures::table_of_savings;
pub(super) use summary::summary;
use summary::{has_ended, not_heard};

use crate::problem::Problem;

/// Asks and prints, or follows.
pub(super) async fn run(daemon: &Daemon, args: &ReportArgs) -> Result<(), Failure> {
    let fetched = fetch(daemon, args.id.clone()).await;
    // Scripts rely on getting an evacuation with --json and --follow.
    let wants_newest = args.id.is_none() && !args.follow && !args.client.json;
    if wants_newest
        && !is_unanswered(&fetched)
        && let Some(newest) = operation::newest(daemon).await
        && !fetched.as_ref().is_ok_and(|it| it.report.evacuation.age_ms < newest.age_ms)
    {
        return operation::report_listed(daemon, &newest, args).await;
    }
    let mut full = fetched?;
    if args.follow {
        let interrupt = follow::Interrupt::catch()?;
        return follow::to_the_end(daemon, &full.report.evacuation.id, args.client.json, interrupt)
            .await
            .map(drop);
    }
    side_effects::add_to(&mut full, daemon).await;
    if args.client.json {
        return print_json(&json(&full));
    }
    let one = &full.report.evacuation;
    let last = match one.state.as_str() {
        "active" => vec![format!("To follow it, run `lifeboat report --follow {}`.", one.id)],
        _ => closing(&full, &Now::ask(daemon).await),
    };
    print(&render(&full, is_verbose()))?;
    if last.is_empty() { Ok(()) } else { print(&format!("\n{}", last.join("\n"))) }
}

/// The daemon's report, with the age of the replicas that it makes relevant.
pub(super) async fn fetch(daemon: &Daemon, id: Option<String>) -> Result<FullReport, Failure> {
    let mut full: FullReport = daemon.ask(&Request::Report { id }).await?;
    if !full.left_behind().is_empty() {
        full.replica_age_s = replica_ages(daemon).await;
    }
    full.services = services(daemon, &full).await;
    Ok(full)
}

/// Writes the report as a page. With `--follow` it is written again at the end, whatever the outcome.
pub(super) async fn html(daemon: &Daemon, args: &ReportArgs, file: &Path) -> Result<(), Failure> {
    let report: Report = daemon.ask(&Request::Report { id: args.id.clone() }).await?;
    let id = &report.evacuation.id;
    web::write_report(daemon, id, file).await?;
    let mut outcome = Ok(());
    if args.follow || args.client.json {
        outcome = run(daemon, &ReportArgs { id: Some(id.clone()), ..args.clone() }).await;
    }
    if args.follow
        && let Err(failure) = web::write_report(daemon, id, file).await
    {
        remark(&format!("{} does not show the end of the evacuation.", file.display()));
        return outcome.and(Err(failure));
    }
    remark(&format!("Wrote the report of evacuation {id} to {}.", file.display()));
    outcome
}

/// The report with its problem codes.
pub(super) fn json(full: &FullReport) -> serde_json::Value {
    with_problems(full, &problems(full))
}

pub(super) fn problems(
    FullReport { report, recovered, services, restore, .. }: &FullReport,
) -> Vec<Problem> {
    let one = &report.evacuation;
    let mut problems = words::unseen_sources(one);
    problems.extend(one.barred_by.iter().map(|by| words::barred(one, by)));
    problems.extend(vm_problems(report));
    problems.extend(words::gone(one.gone.iter().filter(|gone| gone.how != "elsewhere")));
    problems.extend(recovered.iter().map(Recovered::problem));
    problems.extend(restore.iter().filter_map(|it| it.failure.clone()));
    problems.extend(services.iter().filter_map(|it| {
        Some(crate::problem!(
            ServiceNotReady,
            "{} did not answer after its boot ({}); check its console and its network",
            it.name,
            it.failure.as_ref()?
        ))
    }));
    problems
}

fn vm_problems(report: &Report) -> Vec<Problem> {
    let late = (!report.late.is_empty()).then(|| words::not_in_time(report.late.iter()));
    late.into_iter()
        .chain(report.doubles.iter().map(words::runs_twice))
        .chain(report.evacuation.ended.iter().map(words::ended))
        .chain(words::fallen(&report.evacuation))
        .collect()
}

fn render(full: &FullReport, is_verbose: bool) -> String {
    let FullReport { report, savings, recovered, .. } = full;
    let mut out = heading(full);
    if !report.arrived.is_empty() {
        let table = if is_verbose { table_of_arrivals(full) } else { brief_arrivals(full) };
        let _ = write!(out, "\n\nARRIVED\n{table}");
    }
    if !recovered.is_empty() {
        let _ = write!(out, "\n\nRECOVERED\n{}", table_of_recoveries(recovered));
    }
    if !full.left_behind().is_empty() {
        let _ = write!(out, "\n\nLEFT BEHIND\n{}", table_of_stranded(full));
    }
    out += &service_table(&full.services);
    if is_verbose && !savings.vms.is_empty() {
        let _ = write!(out, "\n\nBYTES SAVED\n{}", table_of_savings(&report.arrived, savings));
    }
    if !full.battery.is_empty() {
        let _ = write!(out, "\n\nBATTERY\n{}", battery::render(&full.battery));
    }
    let stays = has_ended(&report.evacuation) && report.goes_on.is_empty();
    let waiting = Vec::from_iter(report.waiting.iter().filter(|vm| vm.heard || stays).cloned());
    if !waiting.is_empty() {
        let what = match stays {
            true if not_heard(report) > 0 => "NOT MOVED, AS LAST REPORTED",
            true => "NOT MOVED",
            false => "REMAINING",
        };
        let _ = write!(out, "\n\n{what}\n{}", vms::render(&waiting));
    }
    let elsewhere: Vec<VmInfo> = words::uncertain_elsewhere(report).cloned().collect();
    if !elsewhere.is_empty() {
        let _ = write!(out, "\n\nIN DOUBT\n{}", vms::render(&elsewhere));
    }
    for text in vm_problems(report)
        .into_iter()
        .chain(full.restore.iter().filter_map(|it| it.failure.clone()))
    {
        let _ = write!(out, "\n\n{text}");
    }
    for text in words::gone(report.evacuation.gone.iter()) {
        let _ = write!(out, "\n\n{text}");
    }
    let _ = write!(out, "\n\n{}", summary(full, is_verbose));
    out
}

fn heading(full: &FullReport) -> String {
    let one = &full.report.evacuation;
    let (kind, of) = if full.is_restore { ("restore", "from") } else { ("evacuation", "of") };
    let mut out = format!(
        "{kind} {} {of} {} to {}: {}, started on {} {} ago",
        one.id,
        one.from.join(", "),
        one.to.join(", "),
        if full.is_undone { "restored" } else { &one.state },
        one.initiator,
        time(one.age_ms)
    );
    if let Some(id) = &one.merged_into {
        let _ = write!(out, "\nmerged into {id}, which has the same sources and destinations");
    }
    if let Some(other) = &one.barred_by {
        let _ = write!(out, "\n{}", words::barred(one, other));
    }
    match one.deadline_left_ms.filter(|_| one.state == "active") {
        Some(0) => out.push_str("\nits deadline is past"),
        Some(left) => {
            let _ = write!(out, "\n{} left until its deadline", time(left));
        }
        None => {}
    }
    for problem in words::unseen_sources(one) {
        let _ = write!(out, "\n{problem}");
    }
    out
}

fn table_of_recoveries(recovered: &[Recovered]) -> String {
    let mut made = table(&["vm", "lost host", "recovered on", ">data age"]);
    for one in recovered {
        let age = one.data_age().unwrap_or_else(|| "shared storage".to_owned());
        made.add_row(row([short(&one.name), one.from.clone(), one.to.clone(), age]));
    }
    text(made)
}

fn table_of_stranded(full: &FullReport) -> String {
    let mut made = table(&["vm", "unreachable host", ">data age"]);
    for (id, (name, host)) in full.left_behind() {
        let age = full.replica_age_s.get(id).map_or("no replica".to_owned(), |age| span(*age));
        made.add_row(row([short(name), host.clone(), age]));
    }
    text(made)
}

fn brief_arrivals(full: &FullReport) -> String {
    let mut made = table(&["vm", "from", "to", ">took", ">paused", "how"]);
    for one in &full.report.arrived {
        made.add_row(row([
            short(&one.name),
            one.from.clone(),
            one.to.clone(),
            time(one.end_ms.saturating_sub(one.start_ms)),
            paused(one),
            how(one, full).to_owned(),
        ]));
    }
    text(made)
}

fn paused(one: &Arrived) -> String {
    if one.ran { maybe_time(one.downtime_ms) } else { "-".to_owned() }
}

fn how(one: &Arrived, full: &FullReport) -> &'static str {
    match full.restarted.get(&one.id) {
        Some(it) if it.forced == Some(true) => "restarted by force",
        Some(_) => "restarted",
        None if one.ran => "live",
        None => "not running",
    }
}

fn table_of_arrivals(full: &FullReport) -> String {
    let mut made = table(&[
        "vm",
        "from",
        "to",
        ">started",
        ">arrived",
        ">took",
        ">paused",
        ">sent",
        "?>needed",
        "?>ratio",
        "?>attempts",
        "how",
    ]);
    for one in &full.report.arrived {
        // Of what ended on its way nothing had to be sent.
        let needed = one.bytes_needed > 0;
        made.add_row(row([
            short(&one.name),
            one.from.clone(),
            one.to.clone(),
            time(one.start_ms),
            time(one.end_ms),
            time(one.end_ms.saturating_sub(one.start_ms)),
            paused(one),
            known(one.bytes_sent.map(size)),
            size(one.bytes_needed),
            match needed {
                true => known(one.bytes_sent.map(|sent| percent(sent, one.bytes_needed))),
                false => "-".to_owned(),
            },
            one.attempts.to_string(),
            how(one, full).to_owned(),
        ]));
    }
    text(made)
}

#[cfg(test)]
mod tests;
