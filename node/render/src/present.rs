//! The description of the present, as `status` and `doctor` print it.

use std::collections::BTreeMap;

use comfy_table::Cell;

use super::{
    replicas::{last_test, span},
    table::{Mood, cell, row, table, text},
    words::{short, time},
};
use crate::{
    api::present::{Cause, Protection, Severity, Task, Vm},
    legible,
};

const NAMES_SHOWN: usize = 8;
const VMS_SHOWN: usize = 40;

/// The first names, and how many follow.
pub fn some_names(names: &[impl AsRef<str>], in_full: bool) -> String {
    let shown = if in_full { names.len() } else { names.len().min(NAMES_SHOWN) };
    let listed = Vec::from_iter(names[..shown].iter().map(AsRef::as_ref)).join(", ");
    legible::name(&match names.len() - shown {
        0 => listed,
        more => format!("{listed} and {more} more"),
    })
}

/// Empty without causes. Only `in_full` names every VM.
pub fn problems<'a>(
    title: &str,
    causes: impl IntoIterator<Item = &'a Cause>,
    in_full: bool,
) -> String {
    let entry = |Cause { problem, vms, .. }: &Cause| match vms.len() {
        0 => format!("\n! {problem}"),
        1 => format!("\n! {problem}\n  VM: {}", some_names(vms, in_full)),
        _ => format!("\n! {problem}\n  VMs: {}", some_names(vms, in_full)),
    };
    match String::from_iter(causes.into_iter().map(entry)) {
        entries if entries.is_empty() => entries,
        entries => format!("{title}{entries}"),
    }
}

/// Empty without VMs. Only `all` lists every VM of a large cluster.
pub fn vms(vms: &[Vm], all: bool) -> String {
    if vms.is_empty() {
        return String::new();
    }
    let has_failover = vms.iter().any(|it| it.failover.is_some());
    let mut columns = vec!["vm", "host", "state", "at home", ">data age", "?keeps", "?last test"];
    columns.extend(has_failover.then_some("?failover"));
    columns.push("~next step");
    let (mut made, shown) =
        (table(&columns), if all { vms.len() } else { vms.len().min(VMS_SHOWN) });
    for vm in &vms[..shown] {
        let mut cells = vec![
            short(&legible::name(&vm.name)),
            legible::name(&vm.host),
            vm.state.label().into(),
            vm.home.as_ref().map_or("yes".into(), |it| legible::name(&format!("no, left {it}"))),
            data_age(vm),
            keeps(vm),
            match &vm.last_test {
                Some(test) => last_test(test),
                // The host of its former replica knows of the earlier tests.
                None if vm.points.is_some() && vm.home.is_some() => "not since it left".into(),
                None if vm.points.is_some() => "never".into(),
                None => "-".into(),
            },
        ];
        cells.extend(has_failover.then(|| vm.failover.map_or("-", |it| it.name()).into()));
        let mood = match vm.level {
            Severity::Good | Severity::Neutral => Mood::Plain,
            Severity::Warning => Mood::Warning,
            Severity::Bad => Mood::Bad,
        };
        let step =
            cell(vm.next_step.as_ref().map_or("-".into(), |it| legible::name(&it.action)), mood);
        made.add_row(Vec::from_iter(cells.into_iter().map(Cell::new).chain([step])));
    }
    match vms.len() - shown {
        0 => text(made),
        more => format!(
            "{}\nThe worst come first. `lifeboat status --all` lists {more} more.",
            text(made)
        ),
    }
}

fn data_age(vm: &Vm) -> String {
    match (vm.data_age_s, vm.protection) {
        (Some(age), _) => span(age),
        (None, Protection::FirstCopy) => "copying".into(),
        (None, Protection::SharedStorage) => "shared".into(),
        (None, Protection::None) => "no replica".into(),
        (None, Protection::Declined) => "declined".into(),
        (None, Protection::Replica | Protection::Unknown) => "-".into(),
    }
}

fn keeps(vm: &Vm) -> String {
    // Only the VM's own host knows its settings, but the replica's host knows what it has.
    let Some(keep) = vm.keep else {
        return vm
            .points
            .map_or("-".into(), |it| format!("{it} point{}", if it == 1 { "" } else { "s" }));
    };
    let counts = keep.counts().map(|(count, kind)| format!("{count} {kind}"));
    counts.reduce(|all, one| all + ", " + &one).unwrap_or("latest".into())
}

/// Whether a task is active, or began at most so long ago.
pub fn is_recent(task: &Task, within_ms: u64) -> bool {
    !task.state.has_ended() || task.age_ms <= within_ms
}

/// Empty without tasks. `selections`: what each partial evacuation moves.
pub fn tasks(tasks: &[&Task], selections: &BTreeMap<String, String>) -> String {
    if tasks.is_empty() {
        return String::new();
    }
    let mut made = table(&["id", "state", ">vms done", ">started", "~task"]);
    for task in tasks {
        let vms = match task.vms_total {
            Some(total) => format!("{} of {total}", task.vms_done),
            None => task.vms_done.to_string(),
        };
        let is_selection = task.kind == crate::api::present::TaskKind::Evacuation;
        let title = match selections.get(&task.id).filter(|_| is_selection) {
            Some(_) => format!("{} (selected VMs)", task.title),
            None => task.title.clone(),
        };
        let started = format!("{} ago", time(task.age_ms));
        made.add_row(row([task.id.clone(), task.state.label().into(), vms, started, title]));
    }
    format!("TASKS\n{}", text(made))
}
