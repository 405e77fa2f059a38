//! `lifeboat report`: how an evacuation went so far, measured against physics.

use std::fmt::Write as _;
use std::path::Path;

use super::args::ReportArgs;
use super::connect::Daemon;
use super::failure::Failure;
use super::follow;
use super::output::{print, print_json, remark};
use super::{vms, web};
use crate::api::savings::{FullReport, Saved, SavingsInfo};
use crate::api::{
    Arrived, DoubleInfo, EvacuationInfo, GoneInfo, Measures, Report, Request, VmInfo,
};
use crate::render::problems::with_problems;
use crate::render::table::{row, table, text};
use crate::render::words::{self, known, maybe_time, percent, rate_in_both, short, size, time};

/// Asks and prints, or follows.
pub(super) async fn run(daemon: &Daemon, args: &ReportArgs) -> Result<(), Failure> {
    let full: FullReport = daemon.ask(&Request::Report { id: args.id.clone() }).await?;
    if args.follow {
        let interrupt = follow::Interrupt::catch()?;
        return follow::to_the_end(daemon, &full.report.evacuation.id, args.client.json, interrupt)
            .await;
    }
    if args.client.json { print_json(&json(&full)) } else { print(&render(&full)) }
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
    with_problems(full, &problems(&full.report))
}

pub(super) fn problems(report: &Report) -> Vec<String> {
    let one = &report.evacuation;
    let mut problems = words::unseen_sources(one);
    problems.extend(one.barred_by.iter().map(|by| words::barred(one, by)));
    problems.extend(vm_problems(report));
    problems.extend(words::gone(one.gone.iter().filter(|gone| gone.how != "elsewhere")));
    problems
}

fn vm_problems(report: &Report) -> Vec<String> {
    let late = (!report.late.is_empty()).then(|| words::not_in_time(report.late.iter()));
    late.into_iter()
        .chain(report.doubles.iter().map(words::runs_twice))
        .chain(report.evacuation.ended.iter().map(words::ended))
        .chain(words::fallen(&report.evacuation))
        .collect()
}

fn render(full: &FullReport) -> String {
    let FullReport { report, savings } = full;
    let mut out = heading(&report.evacuation);
    if !report.arrived.is_empty() {
        let _ = write!(out, "\n\nARRIVED\n{}", table_of_arrivals(&report.arrived));
    }
    if !savings.vms.is_empty() {
        let _ = write!(out, "\n\nBYTES SAVED\n{}", table_of_savings(&report.arrived, savings));
    }
    if !report.waiting.is_empty() {
        let stays = has_ended(&report.evacuation) && report.goes_on.is_empty();
        let what = match stays {
            true if not_heard(report) > 0 => "NOT MOVED, AS LAST REPORTED",
            true => "NOT MOVED",
            false => "REMAINING",
        };
        let _ = write!(out, "\n\n{what}\n{}", vms::render(&report.waiting));
    }
    let elsewhere: Vec<VmInfo> = words::uncertain_elsewhere(report).cloned().collect();
    if !elsewhere.is_empty() {
        let _ = write!(out, "\n\nIN DOUBT\n{}", vms::render(&elsewhere));
    }
    for text in vm_problems(report) {
        let _ = write!(out, "\n\n{text}");
    }
    for text in words::gone(report.evacuation.gone.iter()) {
        let _ = write!(out, "\n\n{text}");
    }
    let _ = write!(out, "\n\n{}", summary(full));
    out
}

fn heading(one: &EvacuationInfo) -> String {
    let mut out = format!(
        "evacuation {} of {} to {}: {}, started on {} {} ago",
        one.id,
        one.from.join(", "),
        one.to.join(", "),
        one.state,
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

fn table_of_arrivals(arrived: &[Arrived]) -> String {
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
    ]);
    for one in arrived {
        // Of what ended on its way nothing had to be sent.
        let needed = one.bytes_needed > 0;
        made.add_row(row([
            short(&one.name),
            one.from.clone(),
            one.to.clone(),
            time(one.start_ms),
            time(one.end_ms),
            time(one.end_ms.saturating_sub(one.start_ms)),
            if one.ran { maybe_time(one.downtime_ms) } else { "-".to_owned() },
            known(one.bytes_sent.map(size)),
            size(one.bytes_needed),
            match needed {
                true => known(one.bytes_sent.map(|sent| percent(sent, one.bytes_needed))),
                false => "-".to_owned(),
            },
            one.attempts.to_string(),
        ]));
    }
    text(made)
}

fn table_of_savings(arrived: &[Arrived], savings: &SavingsInfo) -> String {
    let mut made = table(&["vm", ">zero pages", ">deduplication", ">compression"]);
    for one in arrived.iter().filter(|one| one.bytes_needed > 0) {
        let [zeros, deduplicated, compressed] =
            by_cause(savings.vms.get(&one.id), one.bytes_saved).map(|(_, it)| known(it.map(size)));
        made.add_row(row([short(&one.name), zeros, deduplicated, compressed]));
    }
    text(made)
}

/// The three savings, as far as they are known. Earlier releases counted only compression, as `bytes_saved`.
fn by_cause(saved: Option<&Saved>, bytes_saved: u64) -> [(&'static str, Option<u64>); 3] {
    let compressed =
        saved.map(|it| it.compressed_bytes).max(Some(bytes_saved).filter(|it| *it > 0));
    [
        ("zero pages", saved.map(|it| it.zero_bytes)),
        ("deduplication", saved.map(|it| it.deduplicated_bytes)),
        ("compression", compressed),
    ]
}

/// What it came to.
pub(super) fn summary(FullReport { report, savings }: &FullReport) -> String {
    let one = &report.evacuation;
    let mut out = how_many(report);
    out.push_str(&missed_deadline(report));
    if !one.ended.is_empty() {
        let _ = write!(out, ", {} of them stopped and arrived shut off", one.ended.len());
    }
    let count = |how: &[&str]| one.gone.iter().filter(|gone| how.contains(&&*gone.how)).count();
    let (nowhere, unheard) = (count(&["ended", "with_host", "unlisted"]), count(&["unheard"]));
    let sought = count(&["sought"]);
    if nowhere > 0 {
        let _ = write!(out, ", {nowhere} missing");
    }
    if unheard > 0 {
        let _ = write!(out, ", {unheard} on unreachable hosts");
    }
    if sought > 0 {
        let _ = write!(out, ", {sought} being located");
    }
    let by_somebody = |gone: &&GoneInfo| gone.how == "elsewhere" && gone.by.is_none();
    let elsewhere = one.gone.iter().filter(by_somebody).count();
    if elsewhere > 0 {
        let _ = write!(out, ", {elsewhere} moved or started outside lifeboat");
    }
    let stuck = (one.vms_stuck as usize).saturating_sub(doubles_to_leave(report));
    if stuck > 0 {
        let _ = write!(out, ", {stuck} blocked");
    }
    let is_of_it = |double: &&DoubleInfo| {
        report.arrived.iter().any(|one| one.name == double.name)
            || report.waiting.iter().any(|one| one.name == double.name)
    };
    let doubles = report.doubles.iter().filter(is_of_it).count();
    if doubles > 0 {
        let _ =
            write!(out, ", {doubles} of them {} twice", if doubles == 1 { "runs" } else { "run" });
    }
    let unknown = (one.vms_unknown as usize).saturating_sub(report.doubles.len());
    if unknown > 0 {
        let _ = write!(out, ", {unknown} in doubt");
    }
    for other in &report.moved_by {
        let have = if other.vms == 1 { "has" } else { "have" };
        let _ = write!(out, ", {} {have} moved in evacuation {}", words::vms(other.vms), other.id);
    }
    match &report.measures {
        Some(measures) => {
            let not_counted = savings.not_counted(&report.arrived);
            let table = table_of_measures(measures, savings.total.as_ref(), not_counted);
            let _ = write!(out, "\n\n{table}");
        }
        None => out.push_str("; there is nothing to measure yet"),
    }
    out
}

/// How many of how many have arrived: of those that had still to leave while it was active.
fn how_many(report: &Report) -> String {
    let one = &report.evacuation;
    if !has_ended(one) {
        let left = [one.vms_left, one.vms_stuck, one.vms_not_heard];
        let left = left.iter().map(|count| *count as usize).sum::<usize>();
        // What is left at silent hosts is counted there.
        let gone = one.gone.iter().filter(|gone| gone.how != "unheard").count();
        let all = one.vms_arrived + gone + left.saturating_sub(counted_twice(report));
        return format!("{} of {} arrived", one.vms_arrived, words::vms(all));
    }
    let stay = report.waiting.len();
    let gone = one.gone.len();
    if !report.goes_on.is_empty() {
        let have = if one.vms_arrived == 1 { "has" } else { "have" };
        let stays = if stay == 1 { "has" } else { "have" };
        return format!(
            "{} {have} arrived, {stay} {stays} yet to move: evacuation {} continues with them",
            words::vms(one.vms_arrived),
            report.goes_on.join(", ")
        );
    }
    let mut out =
        format!("{} of {} arrived", one.vms_arrived, words::vms(one.vms_arrived + stay + gone));
    let not_heard = not_heard(report);
    if stay > not_heard {
        let _ = write!(out, ", {} stayed", stay - not_heard);
    }
    if not_heard > 0 {
        let _ = write!(out, ", {not_heard} on unreachable hosts");
    }
    out
}

/// How many of those that have not arrived are, or were, on hosts that are silent.
fn not_heard(report: &Report) -> usize {
    report.waiting.iter().filter(|vm| report.evacuation.silent.contains(&vm.host)).count()
}

/// That the last one arrived after the deadline, if it did.
fn missed_deadline(report: &Report) -> String {
    let before = report.evacuation.counted_from_ms;
    let last = report.arrived.iter().map(|one| one.end_ms.saturating_sub(before)).max();
    match (last, report.evacuation.deadline_ms) {
        (Some(last), Some(deadline)) if last > deadline => {
            let (late, deadline) = (time(last - deadline), time(deadline));
            format!(", the last one {late} after the deadline of {deadline}")
        }
        _ => String::new(),
    }
}

/// What its hosts count as VMs that cannot leave because they run twice: it is said of these that it is
/// not certain where they run.
fn doubles_to_leave(report: &Report) -> usize {
    let sources = &report.evacuation.sources;
    let hosts = report.doubles.iter().flat_map(|double| &double.hosts);
    hosts.filter(|host| sources.contains(host)).count()
}

/// What its hosts count as left although it has arrived, or is counted at another one: VMs that run
/// twice.
fn counted_twice(report: &Report) -> usize {
    let sources = &report.evacuation.sources;
    let once_too_often = |double: &DoubleInfo| {
        let hosts = double.hosts.iter().filter(|host| sources.contains(host)).count();
        let arrived = report.arrived.iter().any(|one| one.name == double.name);
        if arrived { hosts } else { hosts.saturating_sub(1) }
    };
    report.doubles.iter().map(once_too_often).sum()
}

/// Whether somebody ended it: nothing more has to leave because of it.
fn has_ended(one: &EvacuationInfo) -> bool {
    !matches!(one.state.as_str(), "active" | "done")
}

/// Why an evacuation was faster than the bound: the savings that matter, largest first, or else the link.
fn why_faster(measures: &Measures, saved: Option<&Saved>) -> String {
    let mut causes = by_cause(saved, measures.bytes_saved);
    causes.sort_by_key(|(_, bytes)| std::cmp::Reverse(*bytes));
    // A saving matters if it exceeds a twentieth of what was sent.
    let scale = measures.bytes_sent.unwrap_or(measures.bytes_needed);
    let matter = causes.iter().filter(|(_, bytes)| bytes.is_some_and(|it| it > scale / 20));
    let mut names: Vec<&str> = matter.map(|(name, _)| *name).collect();
    let counted = causes.iter().filter_map(|(_, bytes)| *bytes).fold(scale, u64::saturating_add);
    // Older releases and direct migrations skip zero pages without counting them.
    let is_unexplained = counted < measures.bytes_needed / 10 * 9;
    match names.pop() {
        _ if is_unexplained => "fewer bytes had to be sent".to_owned(),
        None => "the link capacity is underestimated".to_owned(),
        Some(only) if names.is_empty() => format!("{only} saved time"),
        Some(last) => format!("{} and {last} saved time", names.join(", ")),
    }
}

/// `not_counted`: how many VMs are missing from `saved`.
fn table_of_measures(measures: &Measures, saved: Option<&Saved>, not_counted: usize) -> String {
    let why = why_faster(measures, saved);
    let bound = |took: u64, bound: u64| match took < bound {
        false => format!("{} if every byte were sent", time(bound)),
        true => format!("{} if every byte were sent; {why}", time(bound)),
    };
    let score = match measures.score < 1.0 {
        false => "sqrt(total / its ideal x mean per VM / its ideal); 1.00 is every byte sent \
                  once at link capacity"
            .to_owned(),
        true => format!("below 1.00 because {why}"),
    };
    let [zeros, deduplicated, compressed] =
        by_cause(saved, measures.bytes_saved).map(|(_, bytes)| known(bytes.map(size)));
    let partly = match not_counted {
        count @ 1.. if saved.is_some() => format!("not known for {}", words::vms(count)),
        _ => String::new(),
    };
    let mut made = table(&["measure", ">value", "~"]);
    for (name, value, note) in [
        ("total time", time(measures.total_ms), bound(measures.total_ms, measures.bound_total_ms)),
        (
            "mean time per VM",
            time(measures.mean_individual_ms),
            bound(measures.mean_individual_ms, measures.bound_individual_ms),
        ),
        (
            "mean completion time",
            time(measures.mean_completion_ms),
            "from the start of the evacuation to each arrival".to_owned(),
        ),
        ("mean downtime", maybe_time(measures.mean_downtime_ms), String::new()),
        ("longest downtime", maybe_time(measures.max_downtime_ms), pauses_not_known(measures)),
        ("bytes sent", known(measures.bytes_sent.map(size)), against_needed(measures)),
        ("zero pages saved", zeros, partly.clone()),
        ("deduplication saved", deduplicated, partly),
        ("compression saved", compressed, String::new()),
        (
            "link use",
            known(measures.link_use_permille.map(|use_of| percent(use_of, 1000))),
            format!(
                "of {}, {}",
                rate_in_both(measures.capacity_bytes_per_sec),
                match measures.capacity_from.as_str() {
                    "configured" => "as configured",
                    _ => "as estimated now",
                }
            ),
        ),
        ("score", format!("{:.2}", measures.score), score),
    ] {
        made.add_row(row([name.to_owned(), value, note]));
    }
    text(made)
}

/// Of how many VMs the pause is not known: a daemon that died meanwhile has not seen it.
fn pauses_not_known(measures: &Measures) -> String {
    match measures.pauses_not_known {
        0 => String::new(),
        count => {
            format!("not known for {}, and may have been longer", words::vms(count as usize))
        }
    }
}

/// What was sent against what had to be; a daemon that died in the middle of a move has forgotten it.
fn against_needed(measures: &Measures) -> String {
    let not_known = match measures.vms_not_counted {
        0 => String::new(),
        count => format!("not known for {}", words::vms(count as usize)),
    };
    let Some(sent) = measures.bytes_sent else { return not_known };
    let needed = measures.bytes_needed;
    let separator = if not_known.is_empty() { "" } else { "; " };
    format!("{} of the {} needed{separator}{not_known}", percent(sent, needed), size(needed))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{api::MovedBy, render::samples};

    /// As an older daemon sends it.
    fn without_savings(report: &Report) -> FullReport {
        serde_json::from_value(serde_json::json!(report)).unwrap()
    }

    fn render(report: &Report) -> String {
        super::render(&without_savings(report))
    }

    fn summary(report: &Report) -> String {
        super::summary(&without_savings(report))
    }

    fn squeezed(text: &str) -> String {
        text.split_whitespace().collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn savings_are_shown_in_total_and_by_vm_and_never_as_false_zeros() {
        let arrived = |name: &str| Arrived { id: name.to_owned(), ..samples::arrived(name) };
        let (arrived, measures) = (vec![arrived("db"), arrived("web")], Some(samples::measures()));
        let mut full = without_savings(&Report { arrived, measures, ..samples::report() });
        let text = squeezed(&super::render(&full));
        let unknown =
            "zero pages saved unknown deduplication saved unknown compression saved unknown";
        assert!(text.contains(unknown) && !text.contains("BYTES SAVED"), "{text}");
        assert!(json(&full)["savings"]["total"].is_null());

        let saved = Saved { zero_bytes: 3 << 30, deduplicated_bytes: 2 << 20, compressed_bytes: 0 };
        full.savings = SavingsInfo::new([("db".to_owned(), saved)].into());
        let text = squeezed(&super::render(&full));
        for expect in [
            "COMPRESSION db 3 GiB 2 MiB 0 B web unknown unknown unknown",
            "zero pages saved 3 GiB not known for 1 VM deduplication saved 2 MiB not known for 1 VM",
        ] {
            assert!(text.contains(expect), "{text}");
        }
        assert_eq!(json(&full)["savings"]["vms"]["db"]["deduplicated_bytes"], 2 << 20);
    }

    #[test]
    fn a_report_is_complete() {
        let waiting = VmInfo {
            reasons: vec!["b1: no room".to_owned()],
            ..samples::vm("web", "a2", "queued")
        };
        let report = Report {
            evacuation: EvacuationInfo {
                vms_arrived: 1,
                vms_stuck: 1,
                silent: vec!["a3".to_owned()],
                vms_not_heard: 1,
                deadline_left_ms: Some(600_000),
                ..samples::evacuation()
            },
            arrived: vec![samples::arrived("db")],
            waiting: vec![waiting],
            measures: Some(samples::measures()),
            ..samples::report()
        };
        let text = render(&report);
        let squeezed: Vec<String> = text
            .lines()
            .map(|line| line.split_whitespace().collect::<Vec<_>>().join(" "))
            .collect();
        for expect in [
            "evacuation 68f3a2c100000007 of a to b: active, started on a1 10s ago",
            "10m left until its deadline",
            "unreachable, with 1 VM remaining at the last report: a3; run `lifeboat doctor` there \
             [host-unreachable]",
            "db a1 b1 1.0s 26s 25s 80ms 1.1 GiB 1 GiB 109% 1",
            "web a2 queued running 50 1 GiB 1 GiB b1: no room",
            "1 of 3 VMs arrived, 1 blocked",
            "total time 26s 22s if every byte were sent",
            "mean time per VM 25s 22s if every byte were sent",
            "bytes sent 1.1 GiB 109% of the 1 GiB needed",
            "link use 91% of 400 Mbit/s (47.7 MiB/s), as estimated now",
            "score 1.19 sqrt(total / its ideal x mean per VM / its ideal); 1.00 is every \
             byte sent once at link capacity",
        ] {
            assert!(squeezed.iter().any(|line| line == expect), "{text}\n{expect}");
        }
    }

    #[test]
    fn a_vm_that_runs_twice_is_one() {
        let double = |name: &str, hosts: &[&str]| DoubleInfo {
            name: name.to_owned(),
            hosts: hosts.iter().map(|host| (*host).to_owned()).collect(),
        };
        let evacuation = EvacuationInfo {
            vms_arrived: 1,
            vms_stuck: 3,
            vms_unknown: 2,
            ..samples::evacuation()
        };
        let report = Report {
            evacuation,
            arrived: vec![samples::arrived("db")],
            waiting: vec![samples::vm("web", "a1", "queued"), samples::vm("web", "a2", "queued")],
            doubles: vec![double("web", &["a1", "a2"]), double("db", &["a1", "b1"])],
            ..samples::report()
        };
        let text = render(&report);
        let summary = "\n1 of 2 VMs arrived, 2 of them run twice";
        assert!(text.contains(summary), "{text}");
        assert!(samples::gists(&text).contains("db a1 b1 [vm-duplicate]"), "{text}");
    }

    #[test]
    fn what_has_to_be_started_is_named() {
        let evacuation = EvacuationInfo {
            state: "done".to_owned(),
            vms_arrived: 2,
            ended: vec![samples::moved("db")],
            ..samples::evacuation()
        };
        let arrived = vec![samples::arrived("db"), samples::arrived("web")];
        let text = render(&Report { evacuation, arrived, ..samples::report() });
        let text = samples::gists(&text);
        for expect in [
            "\n\ndb a1 b1 [arrived-shut-off]\n\n",
            "\n2 of 2 VMs arrived, 1 of them stopped and arrived shut off;",
        ] {
            assert!(text.contains(expect), "{text}");
        }
    }

    #[test]
    fn what_is_nowhere_any_more_is_named_and_counted() {
        let evacuation = EvacuationInfo {
            state: "done".to_owned(),
            vms_arrived: 1,
            gone: vec![samples::gone("web", "with_host")],
            ..samples::evacuation()
        };
        let arrived = vec![samples::arrived("db")];
        let report = Report { evacuation, arrived, ..samples::report() };
        let text = render(&report);
        let text = samples::gists(&text);
        for expect in ["\n\na2 web [vm-lost]", "\n1 of 2 VMs arrived, 1 missing;"] {
            assert!(text.contains(expect), "{text}");
        }
    }

    #[test]
    fn a_missed_deadline_is_told_when_all_is_over() {
        let evacuation = EvacuationInfo {
            state: "done".to_owned(),
            vms_arrived: 1,
            deadline_ms: Some(20_000),
            deadline_left_ms: Some(0),
            ..samples::evacuation()
        };
        let report =
            Report { evacuation, arrived: vec![samples::arrived("db")], ..samples::report() };
        let text = render(&report);
        let expect = "1 of 1 VM arrived, the last one 6.0s after the deadline of 20s";
        assert!(text.contains(expect), "{text}");
    }

    #[test]
    fn what_waits_at_a_destination_is_named() {
        let copy = VmInfo {
            reasons: vec!["it is complete here and paused".to_owned()],
            ..samples::vm("web", "b1", "unknown")
        };
        let evacuation = EvacuationInfo { vms_unknown: 1, ..samples::evacuation() };
        let report = Report { evacuation, uncertain: vec![copy], ..samples::report() };
        let text = render(&report);
        assert!(text.contains("\nIN DOUBT\n"), "{text}");
        assert!(text.contains("it is complete here and paused"), "{text}");
    }

    #[test]
    fn one_that_was_ended_counts_what_stayed_and_has_no_deadline() {
        let report = Report {
            evacuation: EvacuationInfo {
                state: "aborted".to_owned(),
                vms_arrived: 1,
                deadline_left_ms: Some(600_000),
                ..samples::evacuation()
            },
            arrived: vec![samples::arrived("db")],
            waiting: vec![samples::vm("web", "a2", "resting"), samples::vm("x", "a2", "resting")],
            measures: Some(samples::measures()),
            ..samples::report()
        };
        let text = render(&report);
        assert!(text.contains("\n1 of 3 VMs arrived, 2 stayed\n"), "{text}");
        assert!(text.contains("\nNOT MOVED\n"), "{text}");
        assert!(!text.contains("deadline") && !text.contains("REMAINING"), "{text}");
    }

    #[test]
    fn what_became_of_vms_on_silent_hosts_is_not_known() {
        let evacuation = EvacuationInfo {
            state: "cancelled".to_owned(),
            vms_arrived: 1,
            silent: vec!["a2".to_owned()],
            barred_by: Some("5".to_owned()),
            ..samples::evacuation()
        };
        let waiting = vec![samples::vm("web", "a2", "moving"), samples::vm("x", "a1", "resting")];
        let text = render(&Report { evacuation, waiting, ..samples::report() });
        for expect in [
            "\n1 of 3 VMs arrived, 1 stayed, 1 on unreachable hosts",
            "\nNOT MOVED, AS LAST REPORTED\n",
            "\nit conflicts with the earlier evacuation 5, which drains b",
        ] {
            assert!(text.contains(expect), "{text}");
        }
    }

    #[test]
    fn what_another_evacuation_goes_on_to_move_has_not_stayed() {
        let report = Report {
            evacuation: EvacuationInfo {
                state: "cancelled".to_owned(),
                vms_arrived: 1,
                ..samples::evacuation()
            },
            waiting: vec![samples::vm("web", "a2", "moving"), samples::vm("x", "a2", "queued")],
            goes_on: vec!["5".to_owned()],
            ..samples::report()
        };
        let text = render(&report);
        let expect = "\n1 VM has arrived, 2 have yet to move: evacuation 5 continues with them";
        assert!(text.contains(expect), "{text}");
        assert!(text.contains("\nREMAINING\n") && !text.contains("stayed"), "{text}");
    }

    #[test]
    fn what_is_not_known_is_not_called_nothing() {
        let text = table_of_measures(
            &Measures {
                max_downtime_ms: None,
                mean_downtime_ms: None,
                pauses_not_known: 2,
                bytes_needed: 0,
                bytes_sent: None,
                vms_not_counted: 1,
                link_use_permille: None,
                ..samples::measures()
            },
            None,
            1,
        );
        let squeezed = squeezed(&text);
        for expect in [
            "mean downtime unknown longest downtime unknown not known for 2 VMs, and may",
            "bytes sent unknown not known for 1 VM",
            "link use unknown of 400 Mbit/s",
        ] {
            assert!(squeezed.contains(expect), "{squeezed}");
        }
    }

    #[test]
    fn a_score_below_physics_is_explained() {
        let check = |sent, saved: Option<[u64; 3]>, bytes_saved, why: &str| {
            let saved = saved.map(|[zero_bytes, deduplicated_bytes, compressed_bytes]| Saved {
                zero_bytes,
                deduplicated_bytes,
                compressed_bytes,
            });
            let measures = Measures {
                total_ms: 1_000,
                score: 0.8,
                bytes_needed: 1000,
                bytes_sent: Some(sent),
                bytes_saved,
                ..samples::measures()
            };
            let text =
                squeezed(&table_of_measures(&measures, saved.as_ref(), saved.is_none().into()));
            assert!(text.contains(&format!("were sent; {why}")), "{text}");
            assert!(text.contains(&format!("0.80 below 1.00 because {why}")), "{text}");
        };
        check(100, Some([899, 0, 1]), 1, "zero pages saved time");
        check(100, Some([200, 600, 100]), 100, "deduplication, zero pages and compression saved");
        check(1000, Some([0, 0, 1]), 1, "the link capacity is underestimated");
        check(100, None, 900, "compression saved time");
        check(100, Some([0, 0, 4]), 4, "fewer bytes had to be sent");
        check(100, None, 50, "fewer bytes had to be sent");
    }

    #[test]
    fn what_another_evacuation_moved_is_said() {
        let moved_by = vec![MovedBy { id: "5".to_owned(), vms: 2 }];
        let text = summary(&Report { moved_by, ..samples::report() });
        assert!(text.starts_with("0 of 0 VMs arrived, 2 VMs have moved in evacuation 5"), "{text}");
    }

    #[test]
    fn before_the_first_arrival_there_is_nothing_to_measure() {
        let text = summary(&samples::report());
        assert_eq!(text, "0 of 0 VMs arrived; there is nothing to measure yet");
    }
}
