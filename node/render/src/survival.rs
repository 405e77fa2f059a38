//! The verdict on whether VMs would survive, as `status` and `doctor` print it.

use std::collections::BTreeMap;

use comfy_table::Cell;

use super::{
    replicas::{last_test, span},
    table::{Mood, cell, table, text},
    words::{short, time},
};
use crate::{
    api::survival::{Fate, Level, Outcome, SiteFate, Survival},
    legible,
};

const NAMES_SHOWN: usize = 5;
const STEPS_SHOWN: usize = 5;

/// Empty without VMs. Only `in_full` lists each VM, and every step.
pub fn section(survival: &Survival, in_full: bool) -> String {
    if survival.vms.is_empty() {
        return String::new();
    }
    let mut parts = vec![sites(survival)];
    parts.extend(in_full.then(|| format!("\n{}", of_vms(survival))));
    let mut steps = steps(survival);
    if !in_full && steps.len() > STEPS_SHOWN {
        steps.splice(STEPS_SHOWN.., ["`lifeboat doctor --verbose` lists more.".to_owned()]);
    }
    format!("\nSURVIVAL\n{}\n", [parts, steps].concat().join("\n"))
}

/// The verdict for each site and disaster.
pub fn sites(survival: &Survival) -> String {
    let mut sites =
        table(&["SITE", "IF NOW", "VERDICT", "VMS COVERED", "DATA LOST", "TIME TO SERVICE"]);
    for one in &survival.sites {
        for (disaster, fate) in
            [("power fails", &one.power_failure), ("site is lost", &one.site_loss)]
        {
            let SiteFate { level, surviving_vms, unknown_vms, data_loss_s, time_to_service_ms } =
                *fate;
            let figures = [
                match unknown_vms {
                    0 => format!("{surviving_vms} of {}", one.vms),
                    _ if unknown_vms == one.vms => "-".into(),
                    _ => format!("{surviving_vms} of {}, {unknown_vms} unknown", one.vms),
                },
                figure(data_loss_s.map(data_loss), surviving_vms > 0),
                figure(time_to_service_ms.map(time), surviving_vms > 0),
            ];
            let start =
                [Cell::new(short(&one.site)), Cell::new(disaster), colored(level.name(), level)];
            sites.add_row(Vec::from_iter(start.into_iter().chain(figures.map(Cell::new))));
        }
    }
    text(sites)
}

fn of_vms(survival: &Survival) -> String {
    let has_failover = survival.vms.iter().any(|it| it.failover.is_some());
    let mut columns = vec![
        "VM",
        "HOST",
        "IF POWER FAILS",
        "IF SITE IS LOST",
        "DATA LOST",
        "TIME TO SERVICE",
        "LAST TEST",
    ];
    columns.extend(has_failover.then_some("FAILOVER"));
    let mut made = table(&columns);
    for vm in &survival.vms {
        let Fate { to, data_loss_s, time_to_service_ms, .. } = &vm.site_loss;
        let mut row = vec![
            Cell::new(short(&vm.name)),
            Cell::new(short(&vm.host)),
            outcome(&vm.power_failure),
            outcome(&vm.site_loss),
            Cell::new(figure(data_loss_s.map(data_loss), to.is_some())),
            Cell::new(figure(time_to_service_ms.map(time), to.is_some())),
            Cell::new(vm.last_test.as_ref().map_or("-".into(), last_test)),
        ];
        row.extend(has_failover.then(|| Cell::new(vm.failover.map_or("-", |it| it.name()))));
        made.add_row(row);
    }
    text(made)
}

/// One line for each problem that nobody has accepted, the worst first.
fn steps(survival: &Survival) -> Vec<String> {
    let mut all = BTreeMap::<_, Vec<&str>>::new();
    for vm in &survival.vms {
        for fate in
            [&vm.power_failure, &vm.site_loss].into_iter().filter(|it| it.level > Level::Accepted)
        {
            let names = all.entry((std::cmp::Reverse(fate.level), &fate.problem)).or_default();
            names.extend((names.last() != Some(&&*vm.name)).then_some(&*vm.name));
        }
    }
    let lines = all.into_iter().filter_map(|((level, problem), names)| {
        let more = names.len().checked_sub(NAMES_SHOWN).filter(|it| *it > 0);
        let more = more.map(|it| format!(" and {it} more")).unwrap_or_default();
        let names = names[..names.len().min(NAMES_SHOWN)].join(", ");
        Some(legible::name(&format!("{}: {names}{more}: {}", level.0.name(), problem.as_ref()?)))
    });
    lines.collect()
}

fn outcome(fate: &Fate) -> Cell {
    let to = fate.to.as_deref().map(short).unwrap_or_default();
    let text = match fate.outcome {
        Outcome::Migrates => format!("migrates to {to}"),
        Outcome::Restarts => format!("restarts on {to}"),
        Outcome::Recovers => format!("recovers on {to}"),
        Outcome::Lost => "lost".into(),
        Outcome::Unknown => "not known".into(),
    };
    colored(&format!("{}: {text}", fate.level.name()), fate.level)
}

fn colored(text: &str, level: Level) -> Cell {
    match level {
        Level::Good => cell(text, Mood::Plain),
        Level::Accepted => Cell::new(text),
        Level::Warning | Level::Unknown => cell(text, Mood::Warning),
        Level::Bad => cell(text, Mood::Bad),
    }
}

fn data_loss(seconds: u64) -> String {
    if seconds == 0 { "none".into() } else { span(seconds) }
}

fn figure(known: Option<String>, applies: bool) -> String {
    known.unwrap_or_else(|| if applies { "unknown" } else { "-" }.into())
}
