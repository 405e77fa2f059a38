//! Answers "will we make it?" for one evacuation.
//!
//! Invariant: the level is `Good` only if the data shows it. What is unknown never counts as success.

use std::collections::{BTreeMap, BTreeSet};

use lifeboat_protocol::codes::Code;
use serde::Serialize;

use crate::api::compat;
use crate::api::present::{Battery, Risk};
use crate::api::{HostInfo, Report, Status, VmInfo, savings::FullReport};
use crate::render::words::{self, time, vms};
use crate::{problem, problem::Problem};

/// How long after its last arrival an evacuation that no longer drains a host stays in front.
const IN_FRONT_MS: u64 = 600_000;

/// Worst first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Level {
    Bad,
    Warning,
    Neutral,
    Good,
}

#[derive(Debug, Serialize)]
pub struct Outlook {
    pub evacuation: String,
    pub level: Level,
    pub(crate) headline: String,
    pub(crate) detail: String,
    /// Whether it is active, drains a host, or has just ended.
    pub current: bool,
    partial: bool,
    vms_arrived: usize,
    vms_recovered: usize,
    vms_remaining: usize,
    vms_total: usize,
    time_left_ms: Option<u64>,
    /// The first to run out, among the hosts that still have VMs to send.
    pub(crate) battery: Option<Battery>,
    pub(crate) at_risk: Vec<Risk>,
    /// Those that the cluster's problems do not include.
    problems: Vec<Problem>,
}

type Verdict = (Level, String, String);

impl Outlook {
    /// `own`: the problems of the report. `problems`: those of the cluster.
    pub fn new(
        full: &FullReport,
        mut own: Vec<Problem>,
        status: &Status,
        problems: &[Problem],
        partial: bool,
    ) -> Self {
        let FullReport { report, recovered, .. } = full;
        let one = &report.evacuation;
        let active = one.state == "active";
        let waiting: BTreeSet<&String> = waiting(report).map(|vm| &vm.id).collect();
        // The list is exact, but lacks the VMs of hosts whose inventory is unknown.
        let vms_remaining = match words::unseen_sources(one).is_empty() {
            true => waiting.len(),
            false => waiting.len().max((one.vms_left + one.vms_stuck + one.vms_not_heard) as usize),
        };
        let gone = one.gone.iter().filter(|gone| gone.how != "unheard").count();
        let last_ms = report.arrived.iter().map(|vm| vm.end_ms).max().unwrap_or(0);
        let is_recent = one.age_ms + one.counted_from_ms <= last_ms + IN_FRONT_MS;
        own.retain(|it| !problems.iter().any(|known| known.text.ends_with(&it.text)));
        if active && one.deadline_left_ms == Some(0) {
            own.push(problem!(
                DeadlineMissed,
                "the deadline has passed, and the evacuation continues; see `lifeboat report {}`",
                one.id
            ));
        }
        own.extend(full.failed_restarts.iter().map(|it| it.warning()));
        let left_behind = full.at_risk.iter().flat_map(|it| &it.disks_at_risk);
        own.extend(left_behind.clone().map(|it| it.warning()));
        let mut outlook = Self {
            evacuation: one.id.clone(),
            level: Level::Neutral,
            headline: String::new(),
            detail: String::new(),
            current: active || (one.state == "done" && !partial) || is_recent,
            partial,
            vms_arrived: one.vms_arrived,
            vms_recovered: recovered.len(),
            vms_remaining,
            vms_total: one.vms_arrived + vms_remaining + gone + full.recovered_out(),
            time_left_ms: words::time_left(one),
            battery: battery(report, &status.hosts).filter(|_| active),
            at_risk: risks(report),
            problems: own,
        };
        let doubt = doubt(report, problems);
        (outlook.level, outlook.headline, outlook.detail) =
            if active { outlook.forecast(full, doubt) } else { outlook.result(report, doubt) };
        if !full.restarted.is_empty() {
            outlook.detail += &format!(" Restarted: {}.", full.restarted.len());
        }
        if let count @ 1.. = left_behind.count() {
            outlook.level = outlook.level.min(Level::Warning);
            outlook.detail += &format!(" Disks that have stayed on shared storage: {count}.");
        }
        if !recovered.is_empty() {
            let recovered = words::recovered(recovered);
            if !active && outlook.level > Level::Warning {
                outlook.headline =
                    format!("{} of {} arrived", one.vms_arrived, vms(outlook.vms_total));
                outlook.detail.clear();
            }
            outlook.level = outlook.level.min(Level::Warning);
            outlook.headline += &format!(", {} recovered", outlook.vms_recovered);
            outlook.detail =
                format!("A host was lost: {recovered}. {}", outlook.detail).trim_end().to_owned();
        }
        outlook
    }

    fn forecast(&self, full: &FullReport, doubt: Option<String>) -> Verdict {
        let one = &full.report.evacuation;
        let under_way = if full.is_restore { "Restoring" } else { "Evacuating" };
        let verdict = |level, headline: &str, detail| (level, headline.to_owned(), detail);
        let remaining = vms(self.vms_remaining);
        if one.deadline_left_ms == Some(0) {
            return verdict(Level::Bad, "Deadline missed", format!("{remaining} still to move."));
        }
        let at_risk = self.at_risk.len().max(one.vms_stuck.max(one.vms_unknown) as usize);
        let is_calm = one.deadline_left_ms.is_none()
            && one.vms_unknown == 0
            && (one.ended.is_empty() && one.fallen.is_empty() && one.gone.is_empty())
            && full.report.doubles.is_empty();
        if at_risk > 0 && full.is_restore && is_calm {
            return verdict(
                Level::Warning,
                "Waiting",
                format!("{} cannot return yet.", vms(at_risk)),
            );
        } else if at_risk > 0 {
            return verdict(Level::Bad, "At risk", format!("{} may not make it.", vms(at_risk)));
        }
        let last_battery = self.battery.as_ref().and_then(|battery| battery.last_ms);
        for (left, limit) in [(one.deadline_left_ms, "deadline"), (last_battery, "last battery")] {
            if let (Some(needed), Some(left)) = (self.time_left_ms, left)
                && needed > left
            {
                let late = time(needed - left);
                let detail = format!("At the current rate it ends {late} after the {limit}.");
                return verdict(Level::Bad, "At risk", detail);
            }
        }
        if let Some(doubt) = doubt {
            return verdict(Level::Warning, "Cannot tell", doubt);
        }
        let Some(needed) = self.time_left_ms else {
            let detail = format!("{remaining} still to move. There is no estimate right now.");
            return verdict(Level::Neutral, under_way, detail);
        };
        let deadline = one.deadline_left_ms.map(|left| (left, "the deadline".to_owned()));
        let battery =
            self.battery.iter().map(|it| (it.left_ms, format!("the battery of {} ends", it.host)));
        match battery.chain(deadline).min() {
            None => {
                let detail =
                    format!("About {} left. No deadline or battery is known.", time(needed));
                verdict(Level::Neutral, under_way, detail)
            }
            Some((left, limit)) if needed <= left => {
                let detail = format!("Expected to finish {} before {limit}.", time(left - needed));
                verdict(Level::Good, "On track", detail)
            }
            // No VM is forecast to be late, so that host should be empty in time.
            Some((_, limit)) => {
                let detail = format!("Still running when {limit}, so that host must finish early.");
                verdict(Level::Warning, "Tight", detail)
            }
        }
    }

    fn result(&self, report: &Report, doubt: Option<String>) -> Verdict {
        let one = &report.evacuation;
        let count = format!("{} of {} arrived", self.vms_arrived, vms(self.vms_total));
        if !self.at_risk.is_empty() {
            let detail = format!("{count}. Not confirmed running: {}.", vms(self.at_risk.len()));
            return (Level::Bad, "Needs attention".to_owned(), detail);
        }
        if self.vms_remaining > 0 {
            let how = if one.state == "done" { "finished" } else { &one.state };
            let detail =
                format!("The evacuation was {how} with {} not moved.", vms(self.vms_remaining));
            return (Level::Warning, count, detail);
        }
        if let Some(doubt) = doubt {
            return (Level::Warning, "Cannot tell".to_owned(), format!("{count}. {doubt}"));
        }
        let Some(last_ms) = report.arrived.iter().map(|vm| vm.end_ms).max() else {
            return (Level::Neutral, "No VM was moved".to_owned(), format!("It is {}.", one.state));
        };
        let took_ms = last_ms.saturating_sub(one.counted_from_ms);
        let took = format!("Finished in {}", time(took_ms));
        match one.deadline_ms {
            Some(deadline) if took_ms > deadline => {
                let detail = format!("{took}, {} after the deadline.", time(took_ms - deadline));
                (Level::Warning, format!("{count}, late"), detail)
            }
            _ if self.vms_arrived < self.vms_total => {
                (Level::Neutral, count, format!("{took}. The others run elsewhere."))
            }
            Some(deadline) => {
                let detail = format!("{took}, {} before the deadline.", time(deadline - took_ms));
                (Level::Good, count, detail)
            }
            None => (Level::Good, count, format!("{took}.")),
        }
    }
}

/// The VMs still at a source, without the definitions of VMs that run elsewhere.
fn waiting(report: &Report) -> impl Iterator<Item = &VmInfo> {
    let is_stale = |reason: &String| compat::problem(reason).code == Code::StaleDefinition;
    report.waiting.iter().filter(move |vm| !vm.reasons.iter().any(is_stale))
}

/// Why there may be VMs that the report does not know.
fn doubt(report: &Report, problems: &[Problem]) -> Option<String> {
    let one = &report.evacuation;
    let unseen = [&one.silent[..], &one.distant[..], &one.hypervisor_down[..]].concat();
    if !unseen.is_empty() {
        return Some(format!("The VMs of {} are not known.", unseen.join(", ")));
    }
    let differs = |it: &Problem| matches!(it.code, Code::ConfigDiffers | Code::HostRemoved);
    let detail = "The hosts disagree about the cluster, so VMs may be unaccounted for.";
    problems.iter().any(differs).then(|| detail.to_owned())
}

fn battery(report: &Report, hosts: &[HostInfo]) -> Option<Battery> {
    let senders: BTreeSet<&String> = waiting(report).map(|vm| &vm.host).collect();
    let hosts = hosts.iter().filter(|host| senders.contains(&host.name));
    let heard = hosts.filter(|host| !report.evacuation.silent.contains(&host.name));
    let known = heard.filter_map(|host| Some((host.runtime_left_ms?, &host.name)));
    let known: BTreeSet<(u64, &String)> = known.collect();
    let (&(left_ms, host), &(last_ms, _)) = (known.first()?, known.last()?);
    let last_ms = (known.len() == senders.len()).then_some(last_ms);
    Some(Battery { host: host.clone(), left_ms, last_ms })
}

/// Each VM once, with its worst reason, worst first.
fn risks(report: &Report) -> Vec<Risk> {
    let one = &report.evacuation;
    let (mut risks, mut listed) = (Vec::new(), BTreeSet::new());
    let mut add = |id: &str, name: &str, why: String| {
        if listed.insert(id.to_owned()) {
            risks.push(Risk { id: id.to_owned(), name: name.to_owned(), why });
        }
    };
    let arrived = report.arrived.iter().map(|vm| (&vm.name, &vm.id));
    let ids: BTreeMap<_, _> = arrived.chain(waiting(report).map(|vm| (&vm.name, &vm.id))).collect();
    for double in &report.doubles {
        if let Some(id) = ids.get(&double.name) {
            add(id, &double.name, format!("runs twice, on {}", double.hosts.join(" and ")));
        }
    }
    let known: BTreeSet<&String> = ids.into_values().collect();
    for vm in report.uncertain.iter().filter(|vm| one.vms_unknown > 0 || known.contains(&vm.id)) {
        add(&vm.id, &vm.name, format!("in doubt on {}", vm.host));
    }
    for gone in one.gone.iter().filter(|gone| gone.how != "elsewhere") {
        add(&gone.id, &gone.name, format!("not moved, and last seen on {}", gone.host));
    }
    for vm in &one.ended {
        add(&vm.id, &vm.name, format!("stopped, and arrived shut off on {}", vm.to));
    }
    for vm in one.fallen.iter().map(|fallen| &fallen.vm) {
        add(&vm.id, &vm.name, format!("arrived on {}, but is not confirmed running", vm.to));
    }
    if one.state != "active" {
        return risks;
    }
    for vm in waiting(report) {
        if !vm.heard || one.hypervisor_down.contains(&vm.host) {
            add(&vm.id, &vm.name, format!("{} or its hypervisor does not answer", vm.host));
        } else if !vm.reasons.is_empty() {
            add(&vm.id, &vm.name, vm.reasons.join("; "));
        }
    }
    for late in &report.late {
        let limit = if late.limit == "power" { "its host's battery ends" } else { "the deadline" };
        add(&late.id, &late.name, format!("expected {} after {limit}", time(late.by_ms)));
    }
    for vm in waiting(report).filter(|_| one.deadline_left_ms == Some(0)) {
        add(&vm.id, &vm.name, "not moved by the deadline".to_owned());
    }
    risks
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::DoubleInfo;
    use crate::api::samples;

    /// `db` has arrived after 26 s. `web` needs another 10 s, and the deadline is a minute away.
    fn under_way() -> (Report, Status) {
        let mut report = samples::report();
        report.arrived = vec![samples::arrived("db")];
        report.waiting = vec![samples::vm("web", "a1", "moving")];
        let one = &mut report.evacuation;
        (one.vms_arrived, one.vms_left, one.remaining_ms) = (1, 1, Some(10_000));
        (one.age_ms, one.deadline_ms, one.deadline_left_ms) = (30_000, Some(90_000), Some(60_000));
        (report, samples::status())
    }

    fn finished() -> (Report, Status) {
        let (mut report, status) = under_way();
        report.waiting.clear();
        (report.evacuation.state, report.evacuation.vms_left) = ("done".to_owned(), 0);
        (report, status)
    }

    fn full(report: &Report) -> FullReport {
        serde_json::from_value(serde_json::json!(report)).unwrap()
    }

    #[test]
    fn a_recovery_rules_out_success() {
        for ((report, status), headline) in [
            (under_way(), "On track, 1 recovered"),
            (finished(), "1 of 2 VMs arrived, 1 recovered"),
        ] {
            let recovered = vec![samples::recovered("mail", Some(9000))];
            let outlook = Outlook::new(
                &FullReport { recovered, ..full(&report) },
                Vec::new(),
                &status,
                &[],
                false,
            );
            assert_eq!((outlook.level, &*outlook.headline), (Level::Warning, headline));
            assert!(outlook.detail.contains("up to 9s old"), "{}", outlook.detail);
        }
    }

    #[track_caller]
    fn check(
        (mut report, mut status): (Report, Status),
        change: impl FnOnce(&mut Report, &mut HostInfo),
        level: Level,
        expect: &str,
    ) {
        change(&mut report, &mut status.hosts[0]);
        let outlook = Outlook::new(&full(&report), Vec::new(), &status, &[], false);
        let text = format!("{}: {}", outlook.headline, outlook.detail);
        assert!(outlook.level == level && text.contains(expect), "{:?} {text}", outlook.level);
    }

    #[test]
    fn on_track_needs_an_estimate_and_a_limit_that_it_meets() {
        let check = |change: fn(&mut Report, &mut HostInfo), level, expect| {
            check(under_way(), change, level, expect);
        };
        check(|_, _| (), Level::Good, "50s before the deadline");
        check(
            |_, a1| a1.runtime_left_ms = Some(25_000),
            Level::Good,
            "15s before the battery of a1",
        );
        check(|_, a1| a1.runtime_left_ms = Some(4_000), Level::Bad, "6.0s after the last battery");
        let one_weak_host = |report: &mut Report, a1: &mut HostInfo| {
            a1.runtime_left_ms = Some(4_000);
            report.waiting.push(samples::vm("mail", "a2", "queued"));
        };
        check(one_weak_host, Level::Warning, "Tight");
        check(|it, _| it.evacuation.remaining_ms = None, Level::Neutral, "no estimate");
        check(|it, _| it.evacuation.deadline_left_ms = None, Level::Neutral, "No deadline");
        check(|it, _| it.evacuation.remaining_ms = Some(80_000), Level::Bad, "20s after");
        check(|it, _| it.evacuation.deadline_left_ms = Some(0), Level::Bad, "Deadline missed");
        check(|it, _| it.late.push(samples::late("web", 1, "power")), Level::Bad, "1 VM may not");
        check(|it, _| it.waiting[0].reasons.push("full".into()), Level::Bad, "1 VM may not");
        check(|it, _| it.waiting[0].heard = false, Level::Bad, "1 VM may not");
        check(|it, _| it.evacuation.vms_stuck = 2, Level::Bad, "2 VMs may not");
        check(|it, _| it.evacuation.silent.push("a2".into()), Level::Warning, "VMs of a2");
    }

    #[test]
    fn a_vm_that_cannot_return_is_in_no_danger() {
        let (mut report, status) = under_way();
        (report.evacuation.vms_stuck, report.evacuation.deadline_left_ms) = (1, None);
        let restore = FullReport { is_restore: true, ..full(&report) };
        let Outlook { level, detail, .. } = Outlook::new(&restore, Vec::new(), &status, &[], true);
        assert_eq!((level, &*detail), (Level::Warning, "1 VM cannot return yet."));

        report.evacuation.ended.push(samples::moved("db"));
        let restore = FullReport { is_restore: true, ..full(&report) };
        assert_eq!(Outlook::new(&restore, Vec::new(), &status, &[], true).level, Level::Bad);
    }

    #[test]
    fn success_needs_every_vm_arrived_running_and_in_time() {
        let check = |change: fn(&mut Report), level, expect| {
            check(finished(), |report, _| change(report), level, expect);
        };
        check(|_| (), Level::Good, "1 of 1 VM arrived: Finished in 26s");
        check(|it| it.evacuation.state = "cancelled".into(), Level::Good, "1 of 1");
        check(|it| it.evacuation.deadline_ms = Some(6_000), Level::Warning, "20s after");
        check(|it| it.waiting.push(samples::vm("web", "a1", "resting")), Level::Warning, "1 of 2");
        check(|it| it.evacuation.silent.push("a2".into()), Level::Warning, "Cannot tell");
        check(|it| it.evacuation.ended.push(samples::moved("db")), Level::Bad, "running: 1 VM");
        check(|it| it.evacuation.fallen.push(samples::fallen("db", "gone")), Level::Bad, "1 VM");
        check(
            |it| it.evacuation.gone.push(samples::gone("web", "with_host")),
            Level::Bad,
            "1 of 2",
        );
        check(
            |it| it.evacuation.gone.push(samples::gone("web", "elsewhere")),
            Level::Neutral,
            "1 of 2",
        );
        check(
            |it| it.doubles.push(DoubleInfo { name: "db".into(), hosts: vec![] }),
            Level::Bad,
            "1 VM",
        );
        check(|it| it.arrived.clear(), Level::Neutral, "No VM was moved");
    }

    #[test]
    fn hosts_that_disagree_rule_out_success() {
        for (report, status) in [under_way(), finished()] {
            let problems = [problem!(ConfigDiffers, "b1 lists other hosts; compare the files")];
            assert_eq!(
                Outlook::new(&full(&report), Vec::new(), &status, &problems, false).level,
                Level::Warning
            );
        }
    }

    #[test]
    fn an_old_drill_gives_way_to_readiness_but_a_drained_site_does_not() {
        let (mut report, status) = finished();
        assert!(Outlook::new(&full(&report), Vec::new(), &status, &[], true).current);
        report.evacuation.age_ms += IN_FRONT_MS;
        assert!(!Outlook::new(&full(&report), Vec::new(), &status, &[], true).current);
        assert!(Outlook::new(&full(&report), Vec::new(), &status, &[], false).current);
    }
}
