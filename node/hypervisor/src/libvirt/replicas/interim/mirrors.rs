//! Pauses the disk mirrors of an outgoing migration for a moment.
//!
//! Before QEMU adds or removes an export, it waits for all requests in flight, and so does the guest. A mirror's
//! requests take as long as the link does. A paused mirror has none, but would make libvirt fail the switchover.

use std::{thread, time::Duration};

use serde_json::{Value, json};
use virt::domain::Domain;

use crate::libvirt::{
    activity::outgoing::Transfer,
    api::{
        domain::outgoing_job,
        failure::Failure,
        monitor::{execute, items},
        raw::{self, Job},
        switchover,
    },
};

const POLL: Duration = Duration::from_millis(10);
/// No mirror stays paused once the switchover could begin within this time.
const MARGIN_MS: u64 = 1000;

/// Runs `work` while no mirror has a request in flight. `None` if the migration has not begun, or is near its end.
pub(crate) fn paused<T>(
    domain: &Domain,
    transfer: &Transfer,
    work: impl FnOnce() -> Result<T, Failure>,
) -> Result<Option<T>, Failure> {
    let _no_post_copy = transfer.delay_post_copy();
    let done = pause(domain, transfer).and_then(|is_paused| is_paused.then(work).transpose());
    resume(domain).and(done)
}

fn pause(domain: &Domain, transfer: &Transfer) -> Result<bool, Failure> {
    let mut asked = Vec::new();
    while is_far_from_end(domain, transfer)? {
        let active = Vec::from_iter(list(domain)?.into_iter().filter(|it| !is_at_rest(it)));
        if active.is_empty() {
            return Ok(true);
        }
        for id in active.into_iter().map(|mut it| it["id"].take()) {
            if !asked.contains(&id) {
                execute(domain, "job-pause", json!({ "id": id }))?;
                asked.push(id);
            }
        }
        thread::sleep(POLL);
    }
    Ok(false)
}

/// Can be repeated.
pub(super) fn resume(domain: &Domain) -> Result<(), Failure> {
    for mirror in list(domain)? {
        // QEMU refuses it for one that is not paused, and does not show whether one is about to be.
        match execute(domain, "job-resume", json!({ "id": mirror["id"] })) {
            Ok(_) | Err(Failure::Monitor { .. }) => {}
            Err(failure) => return Err(failure),
        }
    }
    Ok(())
}

fn list(domain: &Domain) -> Result<Vec<Value>, Failure> {
    let jobs = execute(domain, "query-jobs", json!({}))?;
    Ok(items(&jobs).filter(|it| it["type"] == "mirror").cloned().collect())
}

fn is_at_rest(mirror: &Value) -> bool {
    mirror["status"] == "paused" || mirror["status"] == "standby"
}

/// Whether the migration is under way, and will be for a while.
pub(super) fn is_far_from_end(domain: &Domain, transfer: &Transfer) -> Result<bool, Failure> {
    if transfer.check().is_err() || transfer.wants_post_copy() || transfer.is_unattended() {
        return Ok(false);
    }
    let Some(job) = outgoing_job(domain)? else { return Ok(false) };
    let rate = job.memory_rate.max(switchover::bandwidth(domain)?.unwrap_or(0));
    Ok(has_time(&job, rate, raw::max_downtime(domain)?))
}

/// Memory begins to flow only when the disks have been copied.
fn has_time(job: &Job, rate: u64, limit_ms: u64) -> bool {
    let near_bytes = rate.saturating_mul(limit_ms + MARGIN_MS) / 1000;
    match job.memory_total {
        0 => job.disk_total > 0,
        _ => job.memory_rate > 0 && job.memory_remaining > near_bytes,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mirrors_are_paused_only_between_the_start_and_the_last_second() {
        for (disk_total, memory_total, memory_rate, memory_remaining, expected) in [
            (0, 0, 0, 0, false),
            (1, 0, 0, 0, true),
            (1, 9000, 0, 9000, false),
            (0, 9000, 1000, 1301, true),
            (0, 9000, 1000, 1300, false),
        ] {
            let job =
                Job { disk_total, memory_total, memory_rate, memory_remaining, ..Job::default() };
            assert_eq!(has_time(&job, memory_rate, 300), expected, "{job:?}");
        }
    }
}
