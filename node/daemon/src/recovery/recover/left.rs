//! Says in what state a recovery has left a VM.

use std::time::{Duration, UNIX_EPOCH};

use lifeboat_protocol::vm::RunState;

use super::super::operations::record::{Entry, Stage, Step};
use crate::{
    api::replicas::RecoveryOutcome,
    drivers::{hypervisor::convert, standby::snapshot::Snapshot},
};

/// The format ends with the year 9999.
const LAST_MS: u64 = 253_402_300_799_000;

/// The host that lists the VM, and whether it runs there.
pub(super) fn listed<'a>(seen: &'a Snapshot, step: &Step) -> Option<(&'a str, bool)> {
    let all = seen.vms.iter().filter(|it| it.heard && it.vm.vm.id == convert::vm_id(step.vm));
    // A definition that the VM has left behind cannot start.
    let owners = seen.owners.get(&step.vm).map_or(&[][..], |it| &it.owners);
    let all = all.filter(|it| {
        it.vm.vm.state != RunState::ShutOff
            || it.host == step.target
            || owners.is_empty()
            || owners.iter().any(|(host, _)| *host == it.host)
    });
    let all = all.map(|it| (&*it.host, it.vm.vm.state != RunState::ShutOff));
    all.max_by_key(|(host, runs)| (*runs, *host == step.target))
}

/// `listed`: see [`listed`]. `is_open`: a request about the VM has had no answer.
pub(super) fn state(
    entry: &Entry,
    step: &Step,
    listed: Option<(&str, bool)>,
    is_open: bool,
) -> String {
    let (source, target) = (&entry.info.from, &step.target);
    let is_recovered = entry.info.outcome == RecoveryOutcome::Recovered;
    let state = match listed {
        Some((host, true)) => format!("it runs on {host}"),
        Some((host, false)) => format!("it is shut off on {host}"),
        None if is_recovered => {
            format!("it was recovered on {target}, but no reachable host lists it")
        }
        None if step.replaces && entry.stage >= Stage::Stopping => {
            let time = |ms: u64| {
                humantime::format_rfc3339_millis(
                    UNIX_EPOCH + Duration::from_millis(ms.min(LAST_MS)),
                )
            };
            let at = step.at_ms.map(|ms| format!(" --at {}", time(ms))).unwrap_or_default();
            format!(
                "it {} stopped and undefined on {source}, which keeps its disks; `lifeboat recover {} --replace{at}` recovers it",
                if entry.stage == Stage::Stopping { "may be" } else { "is" },
                step.vm
            )
        }
        None => format!("it was last on {source}, and no reachable host lists it"),
    };
    match entry.stage {
        Stage::Booting
            if is_open
                && !is_recovered
                && listed.is_none_or(|(host, runs)| host != target || !runs) =>
        {
            format!(
                "{state}; {target} may still complete its recovery, so check `lifeboat vms` first"
            )
        }
        _ => state,
    }
}
