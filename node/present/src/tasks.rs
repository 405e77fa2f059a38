//! Lists evacuations and operations as one log.

use crate::{
    Facts,
    api::{
        EvacuationInfo,
        operations::{Kind, OperationInfo, State},
        present::{Cause, Forecast, Severity, Task, TaskKind, TaskState},
    },
    legible,
    outlook::{Level, Outlook},
    render::words::time_left,
};

pub(crate) fn list(facts: &Facts, causes: &[Cause]) -> Vec<Task> {
    let evacuations = facts.status.evacuations.iter().filter(|it| it.merged_into.is_none());
    let mut all = Vec::from_iter(evacuations.map(|it| of_evacuation(facts, causes, it)));
    all.extend(facts.operations.iter().map(of_operation));
    all.sort_by_key(|it| it.age_ms);
    all
}

fn forecast(facts: &Facts, causes: &[Cause], id: &str) -> Option<Forecast> {
    let report = facts.reports.iter().find(|it| it.report.evacuation.id == id)?;
    let problems = Vec::from_iter(causes.iter().map(|it| it.problem.clone()));
    let is_partial = facts.peers.selections.contains_key(id);
    let Outlook { level, headline, detail, battery, at_risk, .. } =
        Outlook::new(report, Vec::new(), &facts.status, &problems, is_partial);
    let level = match level {
        Level::Bad => Severity::Bad,
        Level::Warning => Severity::Warning,
        Level::Neutral => Severity::Neutral,
        Level::Good => Severity::Good,
    };
    Some(Forecast { level, headline, detail: legible::name(&detail), battery, at_risk })
}

fn of_evacuation(facts: &Facts, causes: &[Cause], one: &EvacuationInfo) -> Task {
    let (from, to) = (one.from.join(", "), one.to.join(", "));
    let (kind, title) = match facts.whereabouts.restores.contains(&one.id) {
        true => (TaskKind::Restore, format!("Restore to {to}")),
        false => (TaskKind::Evacuation, format!("Evacuation from {from} to {to}")),
    };
    let vms_done = one.vms_arrived + facts.peers.vms_recovered.get(&one.id).unwrap_or(&0);
    let is_counted = one.distant.is_empty() && one.hypervisor_down.is_empty();
    let left = (one.vms_left + one.vms_stuck + one.vms_not_heard) as usize;
    let (state, vms_total) = match &*one.state {
        "active" => (TaskState::Active, is_counted.then_some(vms_done + left)),
        "done" => (TaskState::Done, Some(vms_done)),
        // A restore cancels the evacuation that it undoes, which says nothing about how that went.
        _ if facts.whereabouts.undone.contains(&one.id) => (TaskState::Restored, None),
        _ => (TaskState::Cancelled, None),
    };
    Task {
        id: one.id.clone(),
        kind,
        title,
        state,
        age_ms: one.age_ms,
        vms_done,
        vms_total,
        time_left_ms: time_left(one).filter(|_| state == TaskState::Active),
        forecast: forecast(facts, causes, &one.id),
        failure: None,
    }
}

fn of_operation(one: &OperationInfo) -> Task {
    let (kind, name) = match one.kind {
        Kind::Recover => (TaskKind::Recovery, "Recovery"),
        Kind::Replace => (TaskKind::Replacement, "Replacement"),
        Kind::Test => (TaskKind::Test, "Test recovery"),
    };
    let state = match one.state {
        _ if one.stalled.is_some() => TaskState::Stalled,
        State::Active | State::Cancelling => TaskState::Active,
        State::Done => TaskState::Done,
        State::Failed => TaskState::Failed,
        State::Cancelled => TaskState::Cancelled,
    };
    Task {
        id: legible::name(&one.id),
        kind,
        title: name.into(),
        state,
        age_ms: one.age_ms,
        vms_done: one.vms_finished.saturating_sub(if state.has_ended() {
            one.vms_failed
        } else {
            0
        }),
        vms_total: Some(one.vms_total),
        time_left_ms: None,
        forecast: None,
        failure: one.stalled.as_ref().or(one.failure.as_ref()).map(|it| it.legible()),
    }
}
