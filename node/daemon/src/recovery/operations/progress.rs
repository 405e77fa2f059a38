//! Words for how far an operation is with each of its VMs.

use lifeboat_hypervisor::VmId;

use super::record::{Entry, Record, Stage, Trial, Work};
use crate::api::{operations::Progress, points::TestOutcome, replicas::RecoveryOutcome};

/// `obstacle`: what keeps a VM from its next step.
pub(super) fn of(record: &Record, obstacle: impl Fn(VmId) -> Option<String>) -> Vec<Progress> {
    let progress = |vm: Option<VmId>, id: &str, name: &str, finished: bool, text: String| {
        let obstacle = vm.filter(|_| !finished).and_then(&obstacle);
        let text = obstacle.map_or(text, |why| format!("waiting: {why}"));
        Progress { id: id.to_owned(), name: name.to_owned(), finished, text }
    };
    match &record.work {
        Work::Recovery(recovery) => Vec::from_iter(recovery.vms.iter().map(|it| {
            let vm = it.step.as_ref().map(|step| step.vm);
            progress(vm, &it.info.id, &it.info.name, it.is_finished, of_recovery(it))
        })),
        Work::Test(drill) => Vec::from_iter(drill.vms.iter().map(|(vm, it)| {
            let text = of_test(it, record.has_ended);
            progress(Some(*vm), &it.info.id, &it.info.name, it.is_finished, text)
        })),
    }
}

/// The finished VMs for which it has not done its job.
pub(super) fn count_failed(record: &Record) -> usize {
    use RecoveryOutcome::{Blocked, Failed};
    match &record.work {
        Work::Recovery(recovery) => {
            let finished = recovery.vms.iter().filter(|it| it.is_finished);
            finished.filter(|it| matches!(it.info.outcome, Blocked | Failed)).count()
        }
        Work::Test(drill) => {
            let finished = drill.vms.iter().filter(|(_, it)| it.is_finished);
            finished.filter(|(_, it)| it.info.outcome == TestOutcome::Failed).count()
        }
    }
}

fn of_recovery(entry: &Entry) -> String {
    let (from, to) = (&entry.info.from, entry.info.to.as_deref().unwrap_or("-"));
    let is_chosen = entry.step.as_ref().is_some_and(|it| it.at_ms.is_some());
    match (entry.info.outcome, entry.stage) {
        _ if let Some(left) = &entry.left => left.clone(),
        (RecoveryOutcome::Elsewhere, _) => "another host has it".into(),
        (RecoveryOutcome::Blocked, _) => "blocked".into(),
        (RecoveryOutcome::Failed, _) => "not recovered".into(),
        (RecoveryOutcome::Recovered, _) if entry.is_finished => format!("recovered on {to}"),
        (_, Stage::Waiting) if let Some(holder) = &entry.info.copied_from => {
            format!("queued; its replica is first copied from {holder} to {to}")
        }
        (_, Stage::Waiting) => "queued".into(),
        (_, Stage::Stopping) => format!("powering off on {from}"),
        (_, Stage::Stopped) => format!("undefined on {from}, and queued"),
        (_, Stage::Booting) if is_chosen => format!("preparing its recovery point on {to}"),
        (_, Stage::Booting) => format!("recovering on {to}"),
        (_, Stage::Booted) => format!("booted on {to}, and awaiting its check"),
    }
}

fn of_test(trial: &Trial, has_ended: bool) -> String {
    let host = trial.info.host.as_deref().unwrap_or("-");
    let text = match (trial.is_finished, trial.info.outcome, trial.stage) {
        (true, TestOutcome::Passed, _) => "passed".into(),
        (true, TestOutcome::Failed, _) => "did not pass".into(),
        (true, TestOutcome::Unverified, _) => "unverified".into(),
        (true, TestOutcome::Skipped, _) => "skipped".into(),
        (false, _, Stage::Booting) => format!("booting a copy on {host}"),
        (false, _, Stage::Booted) => format!("awaiting the check of its copy on {host}"),
        (false, ..) => "queued".to_owned(),
    };
    match &trial.info.kept {
        _ if !has_ended => text,
        Some(copy) => format!("{text}; it is unchanged, and its copy {copy} is on {host}"),
        None => format!("{text}; it is unchanged, and no copy is kept"),
    }
}
