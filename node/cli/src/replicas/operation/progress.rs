//! Shows how far a recovery or a test is: a bar on a terminal, and a line as each VM ends.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::{Duration, Instant},
};

use crate::{
    api::{
        operations::{OperationInfo, OperationReport, Results},
        points::TestOutcome,
        replicas::RecoveryOutcome,
    },
    legible,
    render::{
        bars::Counter,
        words::{short, vms},
    },
};

/// Without a terminal, the steps in progress are printed after so long without a line.
const QUIET_AT_MOST: Duration = Duration::from_secs(30);
/// Most steps below the bar, and most VMs that each of them names.
const STEPS_SHOWN: usize = 8;
const NAMES_SHOWN: usize = 3;

pub(super) struct Progress {
    counter: Counter,
    news: News,
    printed_at: Instant,
}

impl Progress {
    pub(super) fn new(is_verbose: bool) -> Self {
        let news = News { is_verbose, ..News::default() };
        Self { counter: Counter::default(), news, printed_at: Instant::now() }
    }

    pub(super) fn show(&mut self, report: &OperationReport) {
        self.news.take(report).iter().for_each(|line| self.remark(line));
        let info = &report.info;
        if self.counter.is_drawn() {
            self.counter.show(info.vms_finished, info.vms_total, steps(info));
        } else if self.printed_at.elapsed() >= QUIET_AT_MOST && !info.state.has_ended() {
            self.remark(&steps(info));
        }
    }

    pub(super) fn remark(&mut self, text: &str) {
        self.counter.remark(text);
        self.printed_at = Instant::now();
    }
}

/// What has been printed so far.
#[derive(Default)]
struct News {
    is_verbose: bool,
    has_seen_it_active: bool,
    steps: BTreeMap<String, String>,
    finished: BTreeSet<String>,
}

impl News {
    /// The lines for what has changed since the last report.
    fn take(&mut self, OperationReport { info, result }: &OperationReport) -> Vec<String> {
        self.has_seen_it_active |= !info.state.has_ended();
        let mut lines = Vec::new();
        for vm in info.progress.iter().filter(|_| self.has_seen_it_active) {
            let name = &vm.name;
            if vm.finished && self.finished.insert(vm.id.clone()) {
                let (done, all) = (self.finished.len(), vms(info.vms_total));
                lines.push(format!("{name} {}; {done} of {all} done", outcome(result, &vm.id)));
            } else if !vm.finished
                && self.is_verbose
                && self.steps.insert(vm.id.clone(), vm.text.clone()).as_ref() != Some(&vm.text)
            {
                lines.push(format!("{name}: {}", vm.text));
            }
        }
        lines.iter().map(|it| legible::name(it)).collect()
    }
}

fn outcome(results: &Results, id: &str) -> String {
    let known = match results {
        Results::Recovery(all) => all.vms.iter().find(|it| it.id == id).map(|vm| {
            let is_silent = vm.service.as_ref().is_some_and(|it| it.failure.is_some());
            let but = if is_silent { ", but is not ready yet" } else { "" };
            match (vm.outcome, &vm.to) {
                (RecoveryOutcome::Recovered, Some(to)) => format!("was recovered on {to}{but}"),
                (RecoveryOutcome::Elsewhere, _) => "is on another host already".into(),
                (RecoveryOutcome::Blocked, _) => "is blocked".into(),
                _ => "was not recovered".into(),
            }
        }),
        Results::Test(all) => all.vms.iter().find(|it| it.id == id).map(|vm| match vm.outcome {
            TestOutcome::Passed => "passed".into(),
            TestOutcome::Unverified => "booted, but has no readiness check".into(),
            TestOutcome::Failed => "did not pass".into(),
            TestOutcome::Skipped => "was skipped".into(),
        }),
    };
    known.unwrap_or_else(|| "has ended".into())
}

/// The counter, and below it the unfinished VMs by their step.
fn steps(info: &OperationInfo) -> String {
    let mut by_step = BTreeMap::<&str, Vec<&str>>::new();
    for vm in info.progress.iter().filter(|it| !it.finished) {
        by_step.entry(&vm.text).or_default().push(&vm.name);
    }
    let lines = by_step.iter().take(STEPS_SHOWN).map(|(step, names)| {
        let shown = Vec::from_iter(names.iter().take(NAMES_SHOWN).map(|it| short(it))).join(", ");
        let more = match names.len().saturating_sub(NAMES_SHOWN) {
            0 => String::new(),
            count => format!(" and {count} more"),
        };
        format!("\n  {}", legible::name(&format!("{shown}{more}: {step}")))
    });
    format!("{} of {} done{}", info.vms_finished, vms(info.vms_total), String::from_iter(lines))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// A test whose VMs are at these steps. The step `passed` is the last one.
    fn report(state: &str, steps: &[(&str, &str)]) -> OperationReport {
        let progress = steps.iter().map(|(name, text)| {
            json!({ "id": name, "name": name, "finished": *text == "passed", "text": text })
        });
        let results = steps.iter().map(|(name, _)| {
            json!({ "id": name, "name": name, "outcome": "passed", "reasons": [], "warnings": [] })
        });
        serde_json::from_value(json!({
            "id": "op-1", "host": "b1", "kind": "test", "command": "recover --test", "state": state,
            "age_ms": 0, "needs_key": false, "vms_total": steps.len(),
            "vms_finished": steps.iter().filter(|it| it.1 == "passed").count(),
            "progress": Vec::from_iter(progress),
            "result": { "test": { "vms": Vec::from_iter(results), "unreachable": [] } },
        }))
        .unwrap()
    }

    #[test]
    fn each_vm_has_one_line_unless_every_step_is_wanted() {
        let story = [
            report("active", &[("db", "booting"), ("web", "queued")]),
            report("active", &[("db", "booting"), ("web", "queued")]),
            report("active", &[("db", "passed"), ("web", "booting")]),
            report("done", &[("db", "passed"), ("web", "passed")]),
        ];
        let lines = |is_verbose, story: &[OperationReport]| {
            let mut news = News { is_verbose, ..News::default() };
            Vec::from_iter(story.iter().flat_map(|it| news.take(it)))
        };
        let (db, web) = ("db passed; 1 of 2 VMs done", "web passed; 2 of 2 VMs done");
        assert_eq!(lines(false, &story), [db, web]);
        assert_eq!(lines(true, &story), ["db: booting", "web: queued", db, "web: booting", web]);
        assert!(lines(true, &story[3..]).is_empty(), "what has ended has only its results");
    }

    #[test]
    fn vms_at_the_same_step_share_a_line() {
        let mut all = vec![("db", "passed"), ("web", "booting")];
        all.extend(["a", "b", "c", "d", "e"].map(|name| (name, "queued")));
        assert_eq!(
            steps(&report("active", &all).info),
            "1 of 7 VMs done\n  web: booting\n  a, b, c and 2 more: queued"
        );
    }
}
