//! The summary of an evacuation: how many VMs arrived, and what became of the others.

use std::fmt::Write as _;

use super::measures::table_of_measures;
use crate::api::savings::FullReport;
use crate::api::{DoubleInfo, EvacuationInfo, GoneInfo, Report};
use crate::render::words::{self, time};

/// What it came to.
pub(crate) fn summary(full: &FullReport, is_verbose: bool) -> String {
    let FullReport { report, savings, recovered, restarted, .. } = full;
    let one = &report.evacuation;
    let mut out = how_many(report, full.recovered_out());
    out.push_str(&missed_deadline(report));
    if !restarted.is_empty() {
        let _ = write!(out, ", {} of them restarted", restarted.len());
    }
    let is_forced = |id: &String| restarted.get(id).is_some_and(|it| it.forced == Some(true));
    let forced =
        Vec::from_iter(report.arrived.iter().filter(|it| is_forced(&it.id)).map(|it| &*it.name));
    if !forced.is_empty() {
        let _ = write!(out, " (powered off, and booted as after a crash: {})", forced.join(", "));
    }
    if !one.ended.is_empty() {
        let _ = write!(out, ", {} of them stopped and arrived shut off", one.ended.len());
    }
    if !recovered.is_empty() {
        let _ = write!(out, ", {}", words::recovered(recovered));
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
        Some(measures) if !is_verbose && (one.state == "done" || full.is_undone) => {
            let _ = write!(out, ". That took {}.", time(measures.total_ms));
        }
        _ if !is_verbose => out.push('.'),
        // The other measures compare with the time that the link needs, which a restart hardly uses.
        Some(measures) if !restarted.is_empty() => {
            let (total, longest) =
                (time(measures.total_ms), words::maybe_time(measures.max_downtime_ms));
            let _ = write!(out, "\nTotal time: {total}. Longest downtime: {longest}.");
        }
        Some(measures) => {
            let not_counted = savings.not_counted(&report.arrived);
            let table = table_of_measures(measures, savings.total.as_ref(), not_counted);
            let _ = write!(out, "\n\n{table}");
        }
        None if !recovered.is_empty() => {}
        None => out.push_str("; there is nothing to measure yet"),
    }
    out + &super::side_effects::section(full)
}

/// How many of how many have arrived: of those that had still to leave while it was active.
fn how_many(report: &Report, recovered: usize) -> String {
    let one = &report.evacuation;
    if !has_ended(one) {
        let left = [one.vms_left, one.vms_stuck, one.vms_not_heard];
        let left = left.iter().map(|count| *count as usize).sum::<usize>();
        // What is left at silent hosts is counted there.
        let gone = one.gone.iter().filter(|gone| gone.how != "unheard").count();
        let all = one.vms_arrived + gone + recovered + left.saturating_sub(counted_twice(report));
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
    let mut out = format!(
        "{} of {} arrived",
        one.vms_arrived,
        words::vms(one.vms_arrived + stay + gone + recovered)
    );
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
pub(super) fn not_heard(report: &Report) -> usize {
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
pub(super) fn has_ended(one: &EvacuationInfo) -> bool {
    !matches!(one.state.as_str(), "active" | "done")
}
