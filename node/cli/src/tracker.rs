//! From one report to the next: what changed, and whether it is over.
//!
//! Knows no clock and no terminal. Never takes silence for success: an evacuation has ended well
//! only when every VM that was ever seen to have to leave is known to have arrived.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use lifeboat_protocol::codes::Code;
use serde::Serialize;

use crate::api::{
    Arrived, EvacuationInfo, GoneInfo, MovedInfo, Report, VmInfo, recovered::Recovered,
};
use crate::render::words::{self, runs_twice, size, time, uncertain, uncertain_elsewhere, vms};
use crate::{api::compat, problem, problem::Problem};

/// For how long nothing may be left but what cannot go, or nobody may be heard who knows, before
/// that counts as the end. A host that is not heard has been silent for `dead_after` already.
const PATIENCE: Duration = Duration::from_secs(10);
/// The same where a VM is left whose move may never end: with the link to itself it may converge after all; or one
/// of which its host finds out what became of it.
const LONG_PATIENCE: Duration = Duration::from_secs(30);
/// For how long a VM must not be expected to leave in time before that is told.
const FORESEEN_FOR: Duration = Duration::from_secs(5);
/// A restore reopens its destinations as it starts, and its sources need a moment to learn that.
const REOPENED_WITHIN_MS: u64 = 3_000;
/// A VM that has failed so often is not expected to arrive, unless an attempt is just under way.
const FAILS_AGAIN: u32 = 3;
/// After so many failures not even then.
const FAILS_ALWAYS: u32 = 6;
/// The state of a VM of which it is not certain where it runs.
const UNCERTAIN: &str = "unknown";

/// Something that a person wants to know.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub(super) struct Change {
    /// The VM concerned.
    pub(super) vm: Option<String>,
    /// Its UUID.
    pub(super) vm_id: Option<String>,
    /// Its new state.
    pub(super) state: Option<String>,
    /// All of it in words.
    pub(super) text: String,
    /// Whether it is a routine step, for which only `--verbose` has a line.
    #[serde(skip)]
    pub(super) is_detail: bool,
    /// The text after the VM's name, if other VMs may share it.
    #[serde(skip)]
    pub(super) predicate: Option<String>,
}

/// How the evacuation stands.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Verdict {
    /// It goes on.
    GoesOn,
    /// Everything has arrived.
    Done,
    /// Everything that there still is has arrived; somebody ended or removed these VMs.
    DoneWithout(Vec<String>),
    /// Nothing moves any more, and these things are not done.
    NotAll(Vec<String>),
    /// Somebody ended it: `cancelled` or `aborted`.
    Ended(String),
}

impl Verdict {
    /// Everything that there still is has arrived; `removed`: what is said of what there is not any more.
    fn well(removed: Vec<Problem>) -> Self {
        if removed.is_empty() { Self::Done } else { Self::DoneWithout(lines(removed)) }
    }
}

fn lines(problems: Vec<Problem>) -> Vec<String> {
    problems.into_iter().map(String::from).collect()
}

/// What was seen so far.
#[derive(Debug, Default)]
pub(super) struct Tracker {
    /// VMs that had to leave, as last listed, by id.
    seen: BTreeMap<String, VmInfo>,
    /// What was listed of each VM by each host; a host may list one twice, once as uncertain.
    listed: BTreeMap<(String, String, bool), VmInfo>,
    arrived: BTreeSet<String>,
    /// The lost host of each recovered VM.
    recovered: BTreeMap<String, String>,
    /// VMs that it did not move and that have left the hosts that it empties all the same.
    gone: BTreeSet<String>,
    /// Those of them of which it was said that they run elsewhere.
    told_elsewhere: BTreeSet<String>,
    /// Whether it was said that the deadline is past.
    told_late: bool,
    /// Since when VMs are not expected to leave in time.
    late_since: BTreeMap<String, Instant>,
    /// Those of them that were named.
    named_late: BTreeSet<String>,
    /// How often each VM was seen to fail, and why it did last.
    failed: BTreeMap<String, (u32, String)>,
    silent: BTreeSet<String>,
    /// Hosts where VMs have arrived, and that are not heard since.
    unheard: BTreeSet<String>,
    /// Hosts of which nothing was heard since this began.
    never_heard: BTreeSet<String>,
    /// Whether all was done when anybody was heard last.
    was_done: bool,
    at_rest_since: Option<Instant>,
    /// VMs that were under way when it was seen to be ended, and still are.
    finishing: Option<BTreeSet<String>>,
    begun: bool,
}

impl Tracker {
    /// Takes in the recovered VMs of a report. Call it before [`Self::take`].
    pub(super) fn take_recovered(&mut self, all: &[Recovered]) -> Vec<Change> {
        let mut changes = Vec::new();
        for one in all {
            self.arrived.remove(&one.id);
            self.seen.remove(&one.id);
            if self.recovered.insert(one.id.clone(), one.from.clone()).as_ref() != Some(&one.from) {
                changes.push(Change {
                    vm: Some(one.name.clone()),
                    vm_id: Some(one.id.clone()),
                    state: Some("recovered".to_owned()),
                    text: one.problem().into(),
                    is_detail: false,
                    predicate: None,
                });
            }
        }
        changes
    }

    /// Takes in a report.
    pub(super) fn take(&mut self, now: Instant, report: &Report) -> (Vec<Change>, Verdict) {
        let mut changes = Vec::new();
        if !self.begun {
            self.begin(report, &mut changes);
        }
        changes.extend(self.find(&report.evacuation));
        self.hosts(report, &mut changes);
        self.deadline(&report.evacuation, &mut changes);
        self.foresee(now, report, &mut changes);
        for vm in &report.waiting {
            self.seen.insert(vm.id.clone(), vm.clone());
            if self.silent.contains(&vm.host) {
                // What it said last is no news.
                continue;
            }
            if report.evacuation.age_ms < REOPENED_WITHIN_MS && awaits_reopening(vm) {
                continue;
            }
            let before = self.list(vm);
            self.count_failure(before.as_ref(), vm);
            changes.extend(changed(before.as_ref(), vm, self.failures(vm)));
        }
        for vm in uncertain_elsewhere(report) {
            let before = self.list(vm);
            changes.extend(changed(before.as_ref(), vm, 0));
        }
        self.arrivals(report, &mut changes);
        changes.extend(self.finish(report));
        (changes, self.verdict(now, report))
    }

    fn list(&mut self, vm: &VmInfo) -> Option<VmInfo> {
        let key = (vm.id.clone(), vm.host.clone(), vm.state == UNCERTAIN);
        self.listed.insert(key, vm.clone())
    }

    /// Takes in which VMs have left in another way, and says which of them run elsewhere.
    fn find(&mut self, one: &EvacuationInfo) -> Vec<Change> {
        let known = one.gone.iter().filter(|gone| !is_open(gone));
        self.gone = known.map(|gone| gone.id.clone()).collect();
        let elsewhere = one.gone.iter().filter(|gone| gone.how == "elsewhere");
        let news = elsewhere.filter(|gone| {
            self.seen.contains_key(&gone.id) && self.told_elsewhere.insert(gone.id.clone())
        });
        news.map(|gone| Change {
            vm: Some(gone.name.clone()),
            vm_id: Some(gone.id.clone()),
            state: Some("resting".to_owned()),
            text: format!("{} runs on {}", gone.name, gone.host),
            is_detail: false,
            predicate: None,
        })
        .collect()
    }

    /// Whether a VM needs no move any more.
    fn is_out(&self, id: &str) -> bool {
        let left_over = self.seen.get(id).is_some_and(is_left_over);
        self.arrived.contains(id) || self.gone.contains(id) || left_over
    }

    /// The daemon was lost from sight: what it says first may be half of what there is.
    pub(super) fn lost_sight(&mut self) {
        self.at_rest_since = None;
    }

    fn begin(&mut self, report: &Report, changes: &mut Vec<Change>) {
        self.begun = true;
        self.never_heard = report.evacuation.silent.iter().cloned().collect();
        self.arrived = report.arrived.iter().map(|one| one.id.clone()).collect();
        if let Some(id) = &report.evacuation.merged_into {
            changes.push(said(format!(
                "merged into evacuation {id}, which has the same sources and destinations"
            )));
        }
        if !self.arrived.is_empty() {
            changes.push(said(format!("already arrived: {}", vms(self.arrived.len()))));
        }
    }

    fn hosts(&mut self, report: &Report, changes: &mut Vec<Change>) {
        let one = &report.evacuation;
        let silent: BTreeSet<String> = one.silent.iter().cloned().collect();
        let unheard = one.fallen.iter().filter(|fallen| fallen.now == "unheard");
        let unheard: BTreeSet<String> = unheard.flat_map(|fallen| fallen.hosts.clone()).collect();
        let of_sources = [" is unreachable", " is reachable again"];
        let of_others = [" or its hypervisor does not answer", " answers again"];
        for (now, before, [lost, found], code) in [
            (&silent, &self.silent, of_sources, Code::HostUnreachable),
            (&unheard, &self.unheard, of_others, Code::NotConfirmedRunning),
        ] {
            let otherwise = if code == Code::HostUnreachable {
                ", or `lifeboat recover` if it is off"
            } else {
                ""
            };
            let fallen_silent = now.difference(before).map(|host| {
                code.tag(format!("{host}{lost}; run `lifeboat doctor` there{otherwise}"))
            });
            // A report stops naming a lost host once its VMs are recovered.
            let is_back = |host: &&String| !self.recovered.values().any(|lost| lost == *host);
            let back = before.difference(now).filter(is_back).map(|host| format!("{host}{found}"));
            changes.extend(fallen_silent.chain(back).map(said));
        }
        self.never_heard.retain(|host| silent.contains(host));
        (self.silent, self.unheard) = (silent, unheard);
    }

    fn deadline(&mut self, one: &EvacuationInfo, changes: &mut Vec<Change>) {
        let is_late = one.state == "active" && one.deadline_left_ms == Some(0);
        if is_late && !std::mem::replace(&mut self.told_late, true) {
            let left = one.vms_left.saturating_add(one.vms_stuck).saturating_add(one.vms_not_heard);
            changes.push(said(problem!(
                DeadlineMissed,
                "the deadline passed with {} remaining; see `lifeboat report`",
                vms(left as usize)
            )));
        }
    }

    /// Names what is not expected to leave in time once that is not said for a moment only.
    fn foresee(&mut self, now: Instant, report: &Report, changes: &mut Vec<Change>) {
        let late = |id: &String| report.late.iter().any(|one| one.id == *id);
        self.late_since.retain(|id, _| late(id));
        let mut named = Vec::new();
        for one in &report.late {
            let since = *self.late_since.entry(one.id.clone()).or_insert(now);
            let is_sure = now.saturating_duration_since(since) >= FORESEEN_FOR;
            if is_sure && self.named_late.insert(one.id.clone()) {
                named.push(one);
            }
        }
        if !named.is_empty() {
            changes.push(said(words::not_in_time(named.into_iter())));
        }
    }

    /// What is under way goes on, or is taken back, once an evacuation was ended: how is known only when it
    /// is over.
    fn finish(&mut self, report: &Report) -> Option<Change> {
        let state = &report.evacuation.state;
        if matches!(state.as_str(), "active" | "done") {
            return None;
        }
        let is_heard = |vm: &&VmInfo| !report.evacuation.silent.contains(&vm.host);
        let under_way = report.waiting.iter().filter(|vm| is_under_way(vm)).filter(is_heard);
        let under_way: BTreeSet<String> = under_way.map(|vm| vm.id.clone()).collect();
        if let Some(finishing) = &mut self.finishing {
            finishing.retain(|id| under_way.contains(id));
            return None;
        }
        let many = under_way.len();
        self.finishing = Some(under_way);
        (many > 0)
            .then(|| said(format!("the evacuation was {state}; still migrating: {}", vms(many))))
    }

    fn count_failure(&mut self, before: Option<&VmInfo>, vm: &VmInfo) {
        if vm.state != "failed" || vm.reasons.is_empty() {
            return;
        }
        let (count, why) = self.failed.entry(vm.id.clone()).or_default();
        if before.is_none_or(|before| before.state != "failed" || before.reasons.is_empty()) {
            *count += 1;
        }
        *why = vm.reasons.join("; ");
    }

    fn failures(&self, vm: &VmInfo) -> u32 {
        self.failed.get(&vm.id).map_or(0, |(count, _)| *count)
    }

    /// Whether every VM that is left cannot go, has failed again and again, or may never have left.
    fn only_fails(&self, report: &Report) -> bool {
        let cannot_go = |vm: &VmInfo| !vm.reasons.is_empty() && !is_under_way(vm);
        !report.waiting.is_empty()
            && report.evacuation.vms_left as usize <= report.waiting.len()
            && report
                .waiting
                .iter()
                .all(|vm| self.failures(vm) >= FAILS_AGAIN || cannot_go(vm) || vm.endless)
    }

    /// Whether a VM is on its way that may arrive after all.
    fn one_may_arrive(&self, report: &Report) -> bool {
        let may = |vm: &VmInfo| !vm.endless && self.failures(vm) < FAILS_ALWAYS;
        report.waiting.iter().any(|vm| is_under_way(vm) && may(vm))
    }

    fn arrivals(&mut self, report: &Report, changes: &mut Vec<Change>) {
        for one in &report.arrived {
            if !self.arrived.insert(one.id.clone()) {
                continue;
            }
            let waits = |id: &&String| !self.is_out(id) && !self.recovered.contains_key(*id);
            let all =
                self.arrived.len() + self.recovered.len() + self.seen.keys().filter(waits).count();
            let not_well = |ended: &&MovedInfo| self.arrived.contains(&ended.id);
            let well = self.arrived.len() - report.evacuation.ended.iter().filter(not_well).count();
            let done = format!("{well} of {} done", vms(all));
            let (state, text) =
                match report.evacuation.ended.iter().find(|ended| ended.id == one.id) {
                    Some(ended) => ("ended", format!("{done}: {}", words::ended(ended))),
                    None => ("arrived", format!("{}; {done}", has_arrived(one))),
                };
            changes.push(Change {
                vm: Some(one.name.clone()),
                vm_id: Some(one.id.clone()),
                state: Some(state.to_owned()),
                text,
                is_detail: false,
                predicate: None,
            });
        }
    }

    fn verdict(&mut self, now: Instant, report: &Report) -> Verdict {
        let one = &report.evacuation;
        if !matches!(one.state.as_str(), "active" | "done") {
            if self.finishing.as_ref().is_some_and(|finishing| !finishing.is_empty()) {
                return Verdict::GoesOn;
            }
            // One that was done is cancelled so that its hosts take arrivals again.
            let unseen = [&one.hypervisor_down, &one.silent, &one.distant];
            let all_left = (one.vms_arrived > 0 || !one.gone.is_empty())
                && !one.gone.iter().any(is_open)
                && one.vms_unknown == 0
                && report.waiting.is_empty()
                && unseen.iter().all(|hosts| hosts.is_empty());
            return match self.was_done || all_left {
                true => Verdict::well(words::removed(one)),
                false => Verdict::Ended(one.state.clone()),
            };
        }
        // When all hosts to be emptied fall silent, what they said last counts.
        let nobody_knows = nobody_knows(one);
        self.was_done = one.state == "done" || (self.was_done && nobody_knows);
        let done = self.was_done;
        let mut missing = self.missing(report);
        let removed = words::removed(one);
        if done
            && missing.is_empty()
            && [&one.silent, &one.distant].iter().all(|hosts| hosts.is_empty())
            && one.fallen.is_empty()
        {
            return Verdict::well(removed);
        }
        let unseen = [&one.hypervisor_down, &one.silent, &one.distant];
        let kept = one.vms_stuck > 0 || unseen.iter().any(|hosts| !hosts.is_empty());
        let uncertain = one.vms_unknown > 0;
        let nothing_waits = report.waiting.is_empty() || kept || uncertain;
        let at_rest = done || nobody_knows || (one.vms_left == 0 && nothing_waits);
        if !at_rest && !self.only_fails(report) || report.waiting.iter().any(awaits_its_host) {
            self.at_rest_since = None;
            return Verdict::GoesOn;
        }
        let since = *self.at_rest_since.get_or_insert(now);
        let is_decided_soon = |vm: &VmInfo| vm.state == UNCERTAIN && !one.silent.contains(&vm.host);
        let is_sought = one.gone.iter().any(|gone| gone.how == "sought");
        let decides = report.waiting.iter().any(|vm| vm.endless || is_decided_soon(vm));
        // Migrations go on while libvirt is busy or restarts.
        let patience = match decides || is_sought || !one.hypervisor_down.is_empty() {
            true => LONG_PATIENCE,
            false => PATIENCE,
        };
        let too_early = now.saturating_duration_since(since) < patience;
        if too_early || (!at_rest && self.one_may_arrive(report)) {
            return Verdict::GoesOn;
        }
        // A host that was emptied may go dark: that is what all this is for.
        if done && missing.is_empty() {
            return Verdict::well(removed);
        }
        missing.extend(removed);
        Verdict::NotAll(lines(missing))
    }

    /// What would have to be otherwise for the evacuation to have ended well.
    fn missing(&self, report: &Report) -> Vec<Problem> {
        let waiting: BTreeSet<&str> = report.waiting.iter().map(|vm| vm.id.as_str()).collect();
        let waits_elsewhere = |id: &str| uncertain_elsewhere(report).any(|vm| vm.id == id);
        let left = self.seen.values().filter(|vm| !self.is_out(&vm.id) && !waits_elsewhere(&vm.id));
        let (blocked, others): (Vec<&VmInfo>, Vec<&VmInfo>) = left.partition(|vm| {
            let is_waiting = !self.silent.contains(&vm.host) && waiting.contains(vm.id.as_str());
            is_waiting && vm.state != UNCERTAIN && !vm.endless && !vm.reasons.is_empty()
        });
        let others = others.into_iter().map(|vm| {
            let (name, host) = (&vm.name, &vm.host);
            if self.silent.contains(host) {
                problem!(
                    HostUnreachable,
                    "{name} is on {host}, which is unreachable; run `lifeboat doctor` \
                         there"
                )
            } else if !waiting.contains(vm.id.as_str()) {
                problem!(
                    VmMissing,
                    "{name} is no longer on {host} and has not arrived; see `lifeboat \
                         vms`, and check whether it was removed"
                )
            } else if vm.state == UNCERTAIN {
                uncertain(vm)
            } else if vm.endless {
                words::endless(vm)
            } else if let Some((_, why)) = self.failed.get(&vm.id) {
                compat::problem(why).about(format_args!("{name} cannot leave {host}"))
            } else {
                Problem::other(format_args!(
                    "{name} is still on {host}, {}",
                    words::state_label(&vm.state)
                ))
            }
        });
        let mut missing = Vec::from_iter(cannot_leave(&blocked).into_iter().chain(others));
        let unseen = |one: &&GoneInfo| is_open(one) && !self.seen.contains_key(&one.id);
        missing.extend(words::gone(report.evacuation.gone.iter().filter(unseen)));
        missing.extend(uncertain_elsewhere(report).map(uncertain));
        let is_named = |name: &str| report.waiting.iter().any(|vm| vm.name == name);
        missing.extend(report.doubles.iter().filter(|one| !is_named(&one.name)).map(runs_twice));
        missing.extend(self.never_heard.iter().map(|host| {
            problem!(
                HostUnreachable,
                "{host} is unreachable, so its VMs are unknown; run `lifeboat doctor` \
                     there"
            )
        }));
        missing.extend(report.evacuation.hypervisor_down.iter().map(|host| {
            problem!(
                HypervisorDown,
                "the hypervisor of {host} does not answer, so its VMs are unknown; run \
                 `lifeboat doctor` there"
            )
        }));
        missing.extend(words::about(&report.evacuation.distant, words::inventory_pending));
        if !self.was_done {
            let is_named = |host: &String| {
                self.never_heard.contains(host)
                    || self.seen.values().any(|vm| vm.host == *host && !self.is_out(&vm.id))
            };
            missing.extend(self.silent.iter().filter(|host| !is_named(host)).map(|host| {
                problem!(
                    HostUnreachable,
                    "{host} became unreachable, so its remaining VMs are unknown; run \
                     `lifeboat doctor` there"
                )
            }));
        }
        if !self.was_done && missing.is_empty() {
            let one = &report.evacuation;
            let left = one.vms_left.saturating_add(one.vms_stuck) as usize;
            missing.push(match (left, one.vms_unknown as usize) {
                (0, 0) => {
                    problem!(VmMissing, "some VMs are not located yet; see `lifeboat report`")
                }
                (0, unknown) => {
                    problem!(VmInDoubt, "in doubt: {}; see `lifeboat status`", vms(unknown))
                }
                (left, _) => problem!(VmsBlocked, "remaining: {}; see `lifeboat vms`", vms(left)),
            });
        }
        missing
    }
}

fn has_arrived(one: &Arrived) -> String {
    let pause = one.downtime_ms.map(|pause| format!(", paused for {}", time(pause)));
    let sent = one.bytes_sent.map(|sent| format!(", {} sent", size(sent)));
    format!(
        "{} arrived on {} after {}{}{}",
        one.name,
        one.to,
        time(one.end_ms.saturating_sub(one.start_ms)),
        pause.unwrap_or_default(),
        sent.unwrap_or_default()
    )
}

/// Whether it is not known yet how a VM went.
fn is_open(gone: &GoneInfo) -> bool {
    matches!(gone.how.as_str(), "sought" | "unheard")
}

/// Whether no host that is to be emptied is heard: nobody can say then what is left.
fn nobody_knows(one: &EvacuationInfo) -> bool {
    let is_dark = |host| one.silent.contains(host) || one.distant.contains(host);
    !one.sources.is_empty() && one.sources.iter().all(is_dark)
}

/// Whether only hosts that have switched off keep a VM from leaving.
fn awaits_its_host(vm: &VmInfo) -> bool {
    let is_off = |reason: &String| compat::problem(reason).code == Code::HostSwitchedOff;
    vm.heard && !vm.reasons.is_empty() && vm.reasons.iter().all(is_off)
}

/// Whether only destinations that take no VMs keep a VM from leaving.
fn awaits_reopening(vm: &VmInfo) -> bool {
    let is_closed = |reason: &String| {
        matches!(compat::problem(reason).code, Code::NotAccepting | Code::HostDrained)
    };
    vm.state != "failed" && !vm.reasons.is_empty() && vm.reasons.iter().all(is_closed)
}

/// Whether it is a definition of a VM that runs elsewhere: nothing of it has to leave.
fn is_left_over(vm: &VmInfo) -> bool {
    vm.state == "resting" && vm.run_state == "shut_off" && !vm.reasons.is_empty()
}

fn said(text: impl Into<String>) -> Change {
    Change {
        vm: None,
        vm_id: None,
        state: None,
        text: text.into(),
        is_detail: false,
        predicate: None,
    }
}

fn is_under_way(vm: &VmInfo) -> bool {
    matches!(vm.state.as_str(), "moving" | "switching" | "committing")
}

/// One problem for the VMs of a host that have the same reasons.
fn cannot_leave(blocked: &[&VmInfo]) -> Vec<Problem> {
    let mut alike = BTreeMap::<_, Vec<&str>>::new();
    blocked.iter().for_each(|vm| alike.entry((&vm.host, &vm.reasons)).or_default().push(&vm.name));
    let problem = |((host, reasons), names): ((&String, &Vec<String>), Vec<&str>)| {
        let names = names.join(", ");
        compat::problem(&reasons.join("; ")).about(format_args!("{names} cannot leave {host}"))
    };
    alike.into_iter().map(problem).collect()
}

/// What is worth a line about a VM that still has to leave and has failed so often.
fn changed(before: Option<&VmInfo>, vm: &VmInfo, failures: u32) -> Option<Change> {
    let (name, host) = (&vm.name, &vm.host);
    let reasons = vm.reasons.join("; ");
    let was_kept = before.is_some_and(|before| !before.reasons.is_empty());
    let same_state = before.is_some_and(|before| before.state == vm.state);
    if failures > FAILS_AGAIN || (failures == FAILS_AGAIN && vm.state != "failed") {
        return None;
    }
    let again = match failures {
        FAILS_AGAIN => " (further attempts are not listed)",
        _ => "",
    };
    let mut predicate = None;
    let text = match vm.state.as_str() {
        // Reasons are long and their figures change all the time: said when they begin.
        "resting" if is_left_over(vm) => {
            before.is_none().then(|| format!("{name} stays on {host}: {reasons}"))
        }
        "failed" | "queued" | "resting" if !reasons.is_empty() => {
            (!was_kept || (vm.state == "failed" && !same_state)).then(|| {
                format!(
                    "{name} {}",
                    predicate.insert(format!("cannot leave {host} now{again}: {reasons}"))
                )
            })
        }
        UNCERTAIN if before.is_none_or(|before| before.reasons != vm.reasons) => {
            Some(uncertain(vm).into())
        }
        _ if vm.endless => {
            before.is_none_or(|before| !before.endless).then(|| words::endless(vm).into())
        }
        _ if same_state => None,
        "moving" => Some(format!("{name} leaves {host}, {}", size(vm.memory_bytes))),
        "switching" => Some(format!("{name} switches over")),
        _ => None,
    }?;
    let vm_id = Some(vm.id.clone());
    let is_detail = vm.state == "switching" && !vm.endless;
    Some(Change {
        vm: Some(name.clone()),
        vm_id,
        state: Some(vm.state.clone()),
        text,
        is_detail,
        predicate,
    })
}

#[cfg(test)]
mod tests;
