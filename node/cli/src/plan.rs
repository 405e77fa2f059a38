//! `lifeboat plan`: what an evacuation would do.

use std::fmt::Write as _;
use std::time::Duration;

use comfy_table::Cell;

use super::args::PlanArgs;
use super::connect::Daemon;
use super::failure::Failure;
use super::output::{print, print_json};
use super::replicas::overview::replica_ages;
use super::status::differences;
use crate::api::checks::{CheckRequest, CheckedPlan};
use crate::api::steering::Choices;
use crate::api::{GuessInfo, PlanInfo, PlannedVmInfo, Request};
use crate::render::problems::with_problems;
use crate::render::replicas::span;
use crate::render::table::{Mood, cell, table, text};
use crate::render::words::{self, about, rate, short, size, time, vms};
use crate::units::format_duration;
use crate::{problem, problem::Problem};

/// Asks and prints.
pub(super) async fn run(
    daemon: &Daemon,
    args: &PlanArgs,
    choices: &Choices,
) -> Result<(), Failure> {
    let request = choices.added_to(&CheckRequest::FullPlan(args.terms.terms()));
    let differences = differences::settled(daemon).await?;
    let mut plan: CheckedPlan = match daemon.check(&request).await {
        // An older daemon does not know that request.
        Err(Failure::Refused(_)) => {
            daemon.ask(&choices.added_to(&Request::Plan(args.terms.terms()))).await?
        }
        answer => answer?,
    };
    plan.differences = differences;
    if plan.plan.vms.iter().any(|vm| vm.late || vm.to.is_none()) {
        plan.replica_age_s = replica_ages(daemon).await;
    }
    if args.client.json {
        print_json(&json(&plan))
    } else {
        print(&render(&plan, args.terms.deadline))
    }?;
    differences::refuse(&plan.differences, "this plan may be wrong or incomplete")
}

/// The plan as text, its totals last.
pub(super) fn render(checked: &CheckedPlan, deadline: Option<Duration>) -> String {
    let plan = &checked.plan;
    let (go, stay): (Vec<&PlannedVmInfo>, Vec<&PlannedVmInfo>) =
        plan.vms.iter().partition(|vm| vm.reasons.is_empty());
    let mut out = String::new();
    if !go.is_empty() {
        let _ = write!(out, "{}\n\n", order(&go, checked));
    }
    if !stay.is_empty() {
        out.push_str("BLOCKED\n");
        for vm in &stay {
            let _ = writeln!(out, "{} on {}, {}:", vm.name, vm.from, size(vm.memory_bytes));
            for reason in &vm.reasons {
                let _ = writeln!(out, "  - {reason}");
            }
        }
        out.push('\n');
    }
    let behind = plan.vms.iter().filter(|vm| vm.late || vm.to.is_none());
    let ages = Vec::from_iter(behind.filter_map(|vm| {
        Some(format!("{} {}", vm.name, span(*checked.replica_age_s.get(&vm.id)?)))
    }));
    if !ages.is_empty() {
        let _ = write!(
            out,
            "RECOVERABLE if left behind, with the age of their data now: {}\n\n",
            ages.join(", ")
        );
    }
    if !checked.pinned.is_empty() {
        let _ = write!(out, "STAYING, as their policy says: {}\n\n", checked.pinned.join(", "));
    }
    let (mut warnings, mut unchecked) = (String::new(), String::new());
    for (vm, (to, check)) in go.iter().filter_map(|vm| Some((vm, checked.chosen(vm)?))) {
        // A restart avoids what blocks a live migration.
        let is_restart = checked.restarted.contains(&vm.id);
        for finding in check.findings.iter().filter(|it| !(is_restart && it.blocks)) {
            let _ = writeln!(warnings, "{} to {to}: {finding}", vm.name);
        }
        if let Some(why) = &check.unchecked {
            let _ = writeln!(unchecked, "{} to {to}: {why}", vm.name);
        }
    }
    if !warnings.is_empty() {
        let _ = writeln!(out, "WARNINGS\n{warnings}");
    }
    if !unchecked.is_empty() {
        let _ = writeln!(out, "NOT CHECKED, so the destination may still refuse them\n{unchecked}");
    }
    for problem in unseen_hosts(plan).into_iter().chain(differences::problems(&checked.differences))
    {
        let _ = write!(out, "! {problem}\n\n");
    }
    let confirmed = checked.checks.is_some() && unchecked.is_empty();
    out.push_str(&totals(plan, go.len(), confirmed, deadline));
    if !checked.restarted.is_empty() {
        let _ = write!(
            out,
            " {} would be restarted; each guest's shutdown and boot add to its downtime.",
            vms(checked.restarted.len())
        );
    }
    if checked.restart_would_save > 0 {
        let _ = write!(out, " `--restart if-late` would save {} more.", checked.restart_would_save);
    }
    if let Some(gain) = checked.switch_off {
        let (without, all) = (gain.without, vms(gain.vms));
        let more = gain.describe().map(|it| format!("; {it}")).unwrap_or_default();
        let _ = write!(
            out,
            "\nThe battery is too short. At its present load, {without} of {all} would leave live{more}."
        );
    }
    out
}

/// The plan with its problem codes.
pub(super) fn json(checked: &CheckedPlan) -> serde_json::Value {
    let mut problems = unseen_hosts(&checked.plan);
    problems.extend(differences::problems(&checked.differences));
    problems.extend(checked.plan.vms.iter().filter(|vm| vm.late).map(|vm| {
        problem!(DeadlineAtRisk, "{} would be late; shut down or reprioritise VMs", vm.name)
    }));
    with_problems(checked, &problems)
}

fn unseen_hosts(plan: &PlanInfo) -> Vec<Problem> {
    let all = [
        about(&plan.silent, words::hosts_unreachable),
        about(&plan.hypervisor_down, words::hypervisors_down),
        about(&[&plan.untold[..], &plan.not_told_yet].concat(), words::inventory_pending),
    ];
    all.into_iter().flatten().collect()
}

/// Where the column of groups stands, if any VM belongs to one.
const GROUP_AT: usize = 3;
/// The same for the column of methods, if any VM is restarted.
const METHOD_AT: usize = 6;

fn order(go: &[&PlannedVmInfo], checked: &CheckedPlan) -> String {
    let with_groups = go.iter().any(|vm| vm.group.is_some());
    let mut titles = vec![
        ">#",
        "vm",
        ">priority",
        ">memory",
        "from",
        "to",
        ">starts",
        ">arrives",
        "?>paused",
        "",
    ];
    let with_methods = !checked.restarted.is_empty();
    if with_methods {
        titles.insert(METHOD_AT, "how");
    }
    if with_groups {
        titles.insert(GROUP_AT, "?group");
    }
    let mut made = table(&titles);
    for (number, vm) in go.iter().enumerate() {
        let mut row = vec![
            Cell::new(number + 1),
            Cell::new(short(&vm.name)),
            Cell::new(vm.priority),
            Cell::new(size(vm.memory_bytes)),
            Cell::new(&vm.from),
            Cell::new(vm.to.as_deref().unwrap_or("-")),
            Cell::new(time(vm.start_ms)),
            Cell::new(match vm.errs_ms {
                Some(errs) => format!("{} ± {}", time(vm.finish_ms), time(errs)),
                None => time(vm.finish_ms),
            }),
            Cell::new(match vm.longest_downtime_ms > vm.downtime_ms {
                true => format!("{} to {}", time(vm.downtime_ms), time(vm.longest_downtime_ms)),
                false => time(vm.downtime_ms),
            }),
            match vm.limit.as_deref().filter(|_| vm.late) {
                Some("power") => cell("POWER ENDS", Mood::Bad),
                Some(_) => cell("LATE", Mood::Bad),
                None => Cell::new(""),
            },
        ];
        if with_methods {
            row.insert(
                METHOD_AT,
                Cell::new(match checked.restarted.contains(&vm.id) {
                    true => "restart",
                    false if vm.downtime_ms == 0 => "-",
                    false => "live",
                }),
            );
        }
        if with_groups {
            row.insert(GROUP_AT, Cell::new(vm.group.as_deref().unwrap_or("-")));
        }
        made.add_row(row);
    }
    text(made)
}

fn totals(plan: &PlanInfo, go: usize, confirmed: bool, deadline: Option<Duration>) -> String {
    let unknown = [&plan.silent, &plan.hypervisor_down, &plan.untold, &plan.not_told_yet];
    if plan.vms.is_empty() {
        return match unknown.iter().all(|hosts| hosts.is_empty()) {
            true => "There is no VM to move.".to_owned(),
            false => {
                "No VM to move is known, but the inventory is incomplete; see above.".to_owned()
            }
        };
    }
    let mut out = if go == plan.vms.len() {
        format!("{} can migrate", vms(go))
    } else {
        format!("{go} of {} can migrate", vms(plan.vms.len()))
    };
    if go > 0 {
        let (bytes, total) = (size(plan.bytes), time(plan.total_ms));
        let caveat = if confirmed { "" } else { ", if the destinations accept them" };
        let _ = write!(out, "{caveat}: {bytes} in about {total}");
    }
    out.push('.');
    for GuessInfo { link, bytes_per_sec } in &plan.guessed {
        let rate = rate(*bytes_per_sec);
        let _ = write!(
            out,
            " Link {link} is not measured yet: times assume {rate} and may be far off; \
             `lifeboat doctor --measure` measures it."
        );
    }
    let late_for = |what: &str| {
        plan.vms.iter().filter(|vm| vm.late && vm.limit.as_deref() == Some(what)).count()
    };
    let (late, powerless) = (late_for("deadline"), late_for("power"));
    if powerless > 0 {
        let _ = write!(out, " {} would not leave before host power runs out.", vms(powerless));
    }
    if let Some(deadline) = deadline {
        let deadline = format_duration(deadline);
        let _ = match late {
            0 if powerless > 0 => write!(out, " All others meet the deadline of {deadline}."),
            0 => write!(out, " All of these meet the deadline of {deadline}."),
            late => write!(out, " {} would miss the deadline of {deadline}.", vms(late)),
        };
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::diagnosis::VmHealth;
    use crate::api::samples::planned;
    use lifeboat_hypervisor::preflight::{Assessment, Finding};

    fn render(plan: &PlanInfo, deadline: Option<Duration>) -> String {
        super::render(&CheckedPlan { plan: plan.clone(), ..CheckedPlan::default() }, deadline)
    }

    #[test]
    fn warnings_are_shown_and_a_missing_check_is_not_a_pass() {
        let vm = planned("db");
        let plan = PlanInfo { vms: vec![vm.clone()], ..PlanInfo::default() };
        let mut warned = Assessment::default();
        warned.findings.push(Finding::warning("slow", "it is slow", "wait"));
        for (answer, expect) in [
            (Some(Ok(warned)), "WARNINGS\ndb to b1: it is slow; wait [slow]"),
            (Some(Err("timed out".to_owned())), "refuse them\ndb to b1: timed out"),
            (None, "refuse them\ndb to b1: b1 was not asked"),
        ] {
            let passed = matches!(answer, Some(Ok(_)));
            let answers = answer.into_iter().map(|answer| ("b1".to_owned(), answer)).collect();
            let checked = CheckedPlan::new(plan.clone(), [(vm.id.clone(), answers)].into());
            let text = super::render(&checked, None);
            assert!(text.contains(expect), "{text}");
            assert_eq!(text.contains("1 VM can migrate: "), passed, "{text}");
            assert_eq!(VmHealth::of(&vm, &[], &checked).ready, passed);
            let json = serde_json::to_value(&checked).unwrap();
            assert_eq!(
                serde_json::from_value::<PlanInfo>(json).unwrap(),
                plan,
                "for older clients"
            );
        }
    }

    #[test]
    fn what_cannot_go_has_all_its_reasons() {
        let stuck = PlannedVmInfo {
            to: None,
            reasons: vec!["it has a PCI device".to_owned(), "b1: no room".to_owned()],
            ..planned("web")
        };
        let limit = Some("deadline".to_owned());
        let late = PlannedVmInfo { late: true, limit, ..planned("batch") };
        let plan = PlanInfo {
            vms: vec![planned("db"), late, stuck],
            silent: vec!["a3".to_owned()],
            hypervisor_down: vec!["a4".to_owned()],
            untold: vec!["a5".to_owned(), "a6".to_owned()],
            not_told_yet: vec!["a7".to_owned()],
            guessed: vec![GuessInfo { link: "a>b".to_owned(), bytes_per_sec: 12_500_000 }],
            total_ms: 200_000,
            bytes: 2 << 30,
        };
        let text = render(&plan, Some(Duration::from_secs(60)));
        let text = crate::api::samples::gists(&text);
        for expect in [
            "BLOCKED\nweb on a1, 1 GiB:\n  - it has a PCI device\n  - b1: no room\n",
            "a3 [host-unreachable]\n",
            "a4 [hypervisor-down]\n",
            "a5 a6 a7 [vms-unknown]",
            "2 of 3 VMs can migrate, if the destinations accept them: 2 GiB in about 3m 20s. \
             Link a>b is not measured yet: times assume 100 Mbit/s and may be far off; \
             `lifeboat doctor --measure` measures it. 1 VM would miss the deadline of 1m.",
        ] {
            assert!(text.contains(expect), "{text}\n{expect}");
        }
        let marks: Vec<bool> = text.lines().map(|line| line.ends_with("LATE")).collect();
        assert_eq!(marks[..3], [false, false, true], "{text}");
    }

    #[test]
    fn a_plan_without_trouble_is_short() {
        let plan = PlanInfo {
            vms: vec![planned("db")],
            total_ms: 5_000,
            bytes: 1 << 30,
            ..PlanInfo::default()
        };
        let text = render(&plan, None);
        assert!(
            text.ends_with("VM can migrate, if the destinations accept them: 1 GiB in about 5.0s.")
        );
        assert_eq!(text.lines().count(), 4, "{text}");
    }

    #[test]
    fn nothing_to_move_is_said() {
        assert_eq!(render(&PlanInfo::default(), None), "There is no VM to move.");
    }

    #[test]
    fn what_is_not_known_is_not_called_nothing() {
        let hosts = || vec!["a1".to_owned()];
        for plan in [
            PlanInfo { silent: hosts(), ..PlanInfo::default() },
            PlanInfo { hypervisor_down: hosts(), ..PlanInfo::default() },
            PlanInfo { untold: hosts(), ..PlanInfo::default() },
            PlanInfo { not_told_yet: hosts(), ..PlanInfo::default() },
        ] {
            let text = render(&plan, None);
            assert!(text.contains("a1") && text.contains("inventory is incomplete"), "{text}");
        }
    }
}
