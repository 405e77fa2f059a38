//! The plan or the results of a recovery as text, and its closing sentences.

use std::collections::BTreeSet;

use comfy_table::Cell;

use crate::{
    api::{
        HostInfo,
        replicas::{Recoveries, RecoveryInfo, RecoveryOutcome},
    },
    legible,
    render::{
        causes::Causes,
        replicas::{service_table, span},
        table::{Mood, cell, table, text},
        words::{self, listed, place, short, time},
    },
};

pub(super) fn render(all: &Recoveries, is_verbose: bool) -> String {
    let mut made = table(&["vm", "from", "to", "?>priority", ">data age", "state"]);
    let mut causes = Causes::default();
    for vm in &all.vms {
        let (state, mood) = state(vm);
        let age = match (vm.data_age_s, vm.outcome) {
            (Some(age), _) => span(age),
            (None, RecoveryOutcome::Planned | RecoveryOutcome::Recovered) => {
                "shared storage".into()
            }
            (None, _) => "-".to_owned(),
        };
        let state_cell = match vm.service.as_ref().map(|it| (it.answered_after_ms, &it.failure)) {
            Some((Some(ms), _)) => cell(format!("{state}, ready after {}", time(ms)), mood),
            Some((_, Some(why))) => {
                causes.add("not ready", &vm.name, why);
                cell(format!("{state}, not ready yet"), Mood::Warning)
            }
            _ => cell(state, mood),
        };
        made.add_row(vec![
            Cell::new(short(&legible::name(&vm.name))),
            Cell::new(legible::name(&vm.from)),
            Cell::new(legible::name(vm.to.as_deref().unwrap_or("-"))),
            Cell::new(vm.priority),
            Cell::new(age),
            state_cell,
        ]);
        vm.reasons.iter().for_each(|it| causes.add(state, &vm.name, it));
        vm.warnings.iter().for_each(|it| causes.add("warning", &vm.name, it));
    }
    let notes = String::from_iter(causes.notes().map(|it| format!("\n{it}")));
    let gap = if notes.is_empty() { "" } else { "\n" };
    let services = all.vms.iter().flat_map(|vm| &vm.service).filter(|_| is_verbose);
    format!("{}{gap}{notes}{}", text(made), service_table(services))
}

fn state(vm: &RecoveryInfo) -> (&'static str, Mood) {
    match (vm.outcome, vm.starts) {
        (RecoveryOutcome::Planned, true) => ("planned", Mood::Plain),
        (RecoveryOutcome::Planned, false) => ("planned, stays shut off", Mood::Plain),
        (RecoveryOutcome::Recovered, true) => ("recovered", Mood::Plain),
        (RecoveryOutcome::Recovered, false) => ("recovered, shut off", Mood::Plain),
        (RecoveryOutcome::Elsewhere, _) => ("elsewhere", Mood::Plain),
        (RecoveryOutcome::Blocked, _) => ("blocked", Mood::Bad),
        (RecoveryOutcome::Failed, _) => ("failed", Mood::Bad),
    }
}

/// What has happened, and what comes next. `hosts` may be empty, if the daemon has not listed them.
pub(super) fn closing(all: &Recoveries, replaces: bool, hosts: &[HostInfo]) -> String {
    let done = Vec::from_iter(all.vms.iter().filter(|it| it.outcome == RecoveryOutcome::Recovered));
    let wanted = all.vms.iter().filter(|it| it.outcome != RecoveryOutcome::Elsewhere).count();
    let targets = BTreeSet::from_iter(done.iter().filter_map(|it| it.to.as_deref()));
    let was = if done.len() == 1 { "was" } else { "were" };
    let subject = match &done[..] {
        [] => return "No VM was recovered.".to_owned(),
        [only] if wanted == 1 => only.name.clone(),
        _ if wanted == done.len() => words::vms(wanted),
        _ => format!("{} of {}", done.len(), words::vms(wanted)),
    };
    let data = match done.iter().filter_map(|it| it.data_age_s).max() {
        Some(age) => format!("from data that was up to {} old", span(age)),
        None => "from shared storage".to_owned(),
    };
    let happened = format!("{subject} {was} recovered {}, {data}.", place(&targets, hosts));
    let parts = [Some(happened), not_ready(&done), Some(next(&done, replaces, hosts))];
    legible::name(&Vec::from_iter(parts.into_iter().flatten()).join(" "))
}

fn not_ready(done: &[&RecoveryInfo]) -> Option<String> {
    let is_silent =
        |vm: &&&RecoveryInfo| vm.service.as_ref().is_some_and(|it| it.failure.is_some());
    match Vec::from_iter(done.iter().filter(is_silent))[..] {
        [] => None,
        [only] => Some(format!(
            "{} has booted, but did not pass its readiness check in time, so look at its console.",
            only.name
        )),
        ref all => Some(format!(
            "{} of them have booted, but did not pass their readiness checks in time, so look at their consoles.",
            all.len()
        )),
    }
}

fn next(done: &[&RecoveryInfo], replaces: bool, hosts: &[HostInfo]) -> String {
    let sources = BTreeSet::from_iter(done.iter().map(|it| it.from.as_str()));
    let lost = Vec::from_iter(hosts.iter().filter(|it| sources.contains(&*it.name)));
    if replaces {
        return format!(
            "The former disks are kept on {}. Once you have checked the data, `lifeboat restore --all` returns each VM that is away.",
            listed(&sources)
        );
    }
    if lost.len() == sources.len() && lost.iter().all(|it| it.state == "alive") {
        return "`lifeboat restore --all` returns each VM that is still away.".to_owned();
    }
    let sites = BTreeSet::from_iter(lost.iter().map(|it| it.site.as_str()));
    let is_site_lost = hosts.iter().all(|it| !sites.contains(&*it.site) || it.state != "alive");
    let awaited = match sites.first() {
        Some(site) if sites.len() == 1 && is_site_lost => format!("site {site} is"),
        _ => format!("{} {}", listed(&sources), if sources.len() == 1 { "is" } else { "are" }),
    };
    format!("When {awaited} back, run `lifeboat restore --all`.")
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::api::samples::host;

    fn recoveries(vms: &[(&str, Value)]) -> Recoveries {
        let vms = vms.iter().map(|(name, changes)| {
            let mut vm = json!({
                "id": name, "name": name, "from": "a1", "to": "b1", "priority": 50, "data_age_s": 41,
                "quiesced": false, "starts": true, "outcome": "recovered", "reasons": [], "warnings": [],
            });
            vm.as_object_mut().unwrap().extend(changes.as_object().unwrap().clone());
            vm
        });
        serde_json::from_value(json!({ "lost_hosts": ["a1"], "vms": Vec::from_iter(vms) })).unwrap()
    }

    fn hosts(dead: &[&str]) -> [HostInfo; 4] {
        ["a1", "a2", "b1", "b2"].map(|name| {
            let state = if dead.contains(&name) { "dead" } else { "alive" }.to_owned();
            HostInfo { state, ..host(name, &name[..1]) }
        })
    }

    fn silent() -> Value {
        json!({ "service": {
            "id": "", "name": "", "host": "b1", "check": "tcp:22", "booted_at_ms": 0, "failure": "no answer",
        }})
    }

    #[test]
    fn it_ends_with_what_has_happened_and_what_comes_next() {
        let db = || ("db", json!({}));
        let web = ("web", json!({ "from": "a2", "to": "b2", "data_age_s": 150 }));
        let blocked = || ("mail", json!({ "outcome": "blocked" }));
        let site = &hosts(&["a1", "a2"])[..];
        for (vms, hosts, expect) in [
            (
                vec![db(), web.clone(), ("x", json!({ "outcome": "elsewhere" }))],
                site,
                "2 VMs were recovered at site b, from data that was up to 2m 30s old. When site a is back, run `lifeboat restore --all`.",
            ),
            (
                vec![db(), web],
                &[],
                "2 VMs were recovered on b1 and b2, from data that was up to 2m 30s old. When a1 and a2 are back, run `lifeboat restore --all`.",
            ),
            (
                vec![("db", json!({ "data_age_s": null }))],
                &hosts(&["a1"]),
                "db was recovered on b1, from shared storage. When a1 is back, run `lifeboat restore --all`.",
            ),
            (
                vec![db(), blocked()],
                &hosts(&[]),
                "1 of 2 VMs was recovered on b1, from data that was up to 41s old. `lifeboat restore --all` returns each VM that is still away.",
            ),
            (
                vec![("db", silent())],
                site,
                "db was recovered on b1, from data that was up to 41s old. db has booted, but did not pass its readiness check in time, so look at its console. When site a is back, run `lifeboat restore --all`.",
            ),
            (vec![blocked()], site, "No VM was recovered."),
        ] {
            assert_eq!(closing(&recoveries(&vms), false, hosts), expect);
        }
        assert_eq!(
            closing(&recoveries(&[db()]), true, &hosts(&[])),
            "db was recovered on b1, from data that was up to 41s old. The former disks are kept on a1. Once you have checked the data, `lifeboat restore --all` returns each VM that is away."
        );
    }

    #[test]
    fn a_shared_warning_is_printed_once_and_a_late_service_is_still_recovered() {
        let warned = || json!({ "warnings": ["no agent"] });
        let text =
            render(&recoveries(&[("db", warned()), ("web", warned()), ("x", silent())]), false);
        let lines = text.lines().map(|it| Vec::from_iter(it.split_whitespace()).join(" "));
        assert_eq!(
            Vec::from_iter(lines.skip(3)),
            [
                "x a1 b1 50 41s recovered, not ready yet",
                "",
                "warning: no agent",
                "2 VMs: db, web",
                "not ready: x: no answer"
            ]
        );
    }
}
