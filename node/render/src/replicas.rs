//! Standby replicas as a table, and their problems.

use std::time::{Duration, UNIX_EPOCH};

use comfy_table::Cell;
use lifeboat_protocol::{codes::Code, shell};

use super::{
    table::{Mood, cell, row, table, text},
    words::{moment, short, size, time, vms},
};
use crate::{
    api::{
        estimates::EvacuationTime,
        points::{LastTest, ServiceInfo, TestOutcome},
        replicas::{ReplicaInfo, ReplicaState},
    },
    legible,
    problem::Problem,
};

/// What is wrong with a replica or a held VM.
#[derive(Debug)]
pub struct Trouble {
    pub code: String,
    pub what: String,
    pub fix: String,
}

impl Trouble {
    pub fn of(one: &ReplicaInfo) -> Option<Self> {
        let failed = one.last_test.as_ref().filter(|it| it.outcome == TestOutcome::Failed);
        Self::of_rounds(one).or(failed.map(Self::of_test))
    }

    /// Why a VM must not start on this host.
    pub fn of_fence(vm: &str, fence: &crate::api::owners::Fence) -> Self {
        let (what, fix) = fence.explain(&legible::name(vm));
        Self {
            code: fence.code().name().to_owned(),
            what: legible::name(&what),
            fix: legible::name(&fix),
        }
    }

    fn of_test(test: &LastTest) -> Self {
        let (what, fix) = test.failure();
        Self { code: Code::TestFailed.name().to_owned(), what, fix: fix.to_owned() }
    }

    /// Being overdue is named in place of its cause's code, unless the replica is damaged.
    fn of_rounds(one: &ReplicaInfo) -> Option<Self> {
        let problem = one.problem.as_ref().map(Problem::legible);
        let cause = problem.as_ref().map(|it| it.text.as_str());
        let code = problem.as_ref().and_then(Problem::code_name);
        let late = one.overdue.then(|| match one.age_s {
            Some(age) => format!("the recovery point is {} old", span(age)),
            None if code == Some(Code::HostUnreachable.name()) => {
                "no recovery point is known here".to_owned()
            }
            None => "there is no recovery point yet".to_owned(),
        });
        let code = match (one.overdue, code) {
            (_, Some(code)) if code == Code::ReplicaDamaged.name() => code,
            (true, _) => Code::ReplicaOverdue.name(),
            (false, code) => code.unwrap_or(Code::ReplicationFailed.name()),
        };
        let (cause, step) = match cause.and_then(|text| text.rsplit_once("; ")) {
            Some((cause, step)) => (Some(cause), Some(step.to_owned())),
            None => (cause, None),
        };
        let parts: Vec<&str> = late.as_deref().into_iter().chain(cause).collect();
        (!parts.is_empty()).then(|| Self {
            code: code.to_owned(),
            what: parts.join(": "),
            fix: step.unwrap_or_else(|| usual_fix(one)),
        })
    }
}

impl From<Trouble> for Problem {
    fn from(Trouble { code, what, fix }: Trouble) -> Self {
        Self::named(&code, format_args!("{what}; {fix}"))
    }
}

fn usual_fix(one: &ReplicaInfo) -> String {
    let (host, holder) = (legible::name(&one.host), legible::name(&one.replica_host));
    match one.state {
        ReplicaState::Detached => format!(
            "if {host} is lost, run `lifeboat recover --from {host}`, and if the replica is no \
             longer needed, `lifeboat unprotect`"
        ),
        _ if one.paused => format!(
            "run `lifeboat protect --resume {}`",
            shell::last_argument(&legible::name(&one.name))
        ),
        _ if one.problem.is_some() => "correct this, and the daemon retries by itself".to_owned(),
        _ => format!("check {holder} and the link to it, or choose a longer interval"),
    }
}

/// One problem for each replica that is overdue or failing.
pub fn problems(all: &[ReplicaInfo]) -> impl Iterator<Item = Problem> {
    all.iter().filter_map(|one| Some(Problem::from(Trouble::of(one)?).about(title(one))))
}

pub fn warnings(one: &ReplicaInfo) -> impl Iterator<Item = String> {
    one.warnings.iter().map(|text| format!("warning: {}: {text}", title(one)))
}

pub fn evacuation_time(one: &EvacuationTime) -> String {
    let site = &one.site;
    let Some(duration) = one.duration_ms.map(time) else {
        let to = one.to.join(",");
        return format!(
            "No VM could migrate from site {site} now, so only replicas would save them; see `lifeboat plan --from {site} --to {to}`."
        );
    };
    let (count, bytes) = (vms(one.vms), size(one.bytes));
    let mut out =
        format!("Evacuating site {site} would take about {duration} now: {count}, {bytes}.");
    if one.capacity_assumed {
        out += " The link's capacity is only assumed; see `lifeboat doctor --measure`.";
    }
    if one.blocked_vms > 0 {
        out += &format!(" Blocked, and not counted: {}.", vms(one.blocked_vms));
    }
    if !one.unknown_hosts.is_empty() {
        out += &format!(" The VMs of {} are unknown.", one.unknown_hosts.join(", "));
    }
    out
}

pub fn title(one: &ReplicaInfo) -> String {
    legible::name(&format!("replica of {} on {}", one.name, one.replica_host))
}

/// A Unix time in milliseconds. The format ends with the year 9999.
pub fn instant(time_ms: u64) -> String {
    moment(UNIX_EPOCH + Duration::from_millis(time_ms.min(253_402_300_799_000)))
}

pub fn last_test(test: &LastTest) -> String {
    format!("{} {} ago", test.outcome.name(), span(test.age_s))
}

fn tested(one: &ReplicaInfo) -> String {
    let never = if one.points.is_some() { "never" } else { "-" };
    (one.last_test.as_ref().map(last_test))
        .or(one.test_age_s.map(|age| format!("passed {} ago", span(age))))
        .unwrap_or(never.into())
        + if one.has_test_copy { ", copy running" } else { "" }
}

/// A further section of a report; empty without services.
pub fn service_table<'a>(all: impl IntoIterator<Item = &'a ServiceInfo>) -> String {
    let (mut made, mut all) =
        (table(&["vm", "check", "booted", "~answered"]), all.into_iter().peekable());
    if all.peek().is_none() {
        return String::new();
    }
    for one in all {
        let answered = match (one.answered_after_ms, &one.failure) {
            (Some(ms), _) => format!("after {}", time(ms)),
            (_, Some(why)) => format!("NO: {why}"),
            _ => "not yet".into(),
        };
        made.add_row(row([
            short(&one.name),
            one.check.clone(),
            instant(one.booted_at_ms),
            answered,
        ]));
    }
    format!("\n\nSERVICES\n{}", text(made))
}

/// Whole seconds.
pub fn span(seconds: u64) -> String {
    match seconds {
        0..60 => format!("{seconds}s"),
        _ => time(seconds.saturating_mul(1000)),
    }
}

pub fn state_name(state: ReplicaState) -> &'static str {
    match state {
        ReplicaState::Idle => "idle",
        ReplicaState::Waiting => "waiting",
        ReplicaState::Replicating => "replicating",
        ReplicaState::Detached => "detached",
    }
}

pub fn replica_table<'a>(all: impl IntoIterator<Item = &'a ReplicaInfo>) -> String {
    let mut made = table(&[
        "vm",
        "host",
        "replica host",
        ">age",
        "?>interval",
        "?>pending",
        "state",
        "?>points",
        "?tested",
    ]);
    for one in all {
        let (remark, mood) = match (one.overdue, &one.problem, one.state) {
            _ if one.source_missing => (", VM or disk gone", Mood::Warning),
            _ if one.is_final => (", final", Mood::Plain),
            (true, ..) => (", overdue", Mood::Bad),
            (_, Some(_), _) => (", failing", Mood::Warning),
            (.., ReplicaState::Detached) => ("", Mood::Warning),
            _ if one.paused => ("", Mood::Warning),
            _ => ("", Mood::Plain),
        };
        let left = one.time_left_s.map(|it| format!(", {} left", span(it))).unwrap_or_default();
        let state = if one.paused { "paused" } else { state_name(one.state) };
        made.add_row(vec![
            Cell::new(short(&legible::name(&one.name))),
            Cell::new(legible::name(&one.host)),
            Cell::new(legible::name(&one.replica_host)),
            Cell::new(one.age_s.map_or("none".to_owned(), span)),
            Cell::new(span(one.every_s)),
            Cell::new(one.pending_bytes.map_or("-".to_owned(), size)),
            cell(format!("{state}{left}{remark}"), mood),
            Cell::new(one.points.map_or("-".to_owned(), |count| count.to_string())),
            Cell::new(tested(one)),
        ]);
    }
    text(made)
}
