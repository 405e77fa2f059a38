//! What follows from a record that cannot be read.
//!
//! Invariants:
//! - Its VM is not migrated, replicated, recovered or cleaned up after on this host. A handover that has been decided
//!   still completes, since the journal holds that decision.
//! - Other VMs are not held up, but they delete no file that the record may name.

use lifeboat_store::Error;

use super::{Inner, calls::Failure};
use crate::{VmId, preflight::Finding};

// What an operator loses by moving a record away.
const INCOMING: &str = "files of the VM's last migration to this host are then not cleaned up";
const OUTGOING: &str =
    "the VM's snapshots may then have to be redefined from state_dir/definitions";
const PROTECTED: &str =
    "then protect the VM again, and check that its guest is not paused or frozen";
const REPLICA: &str = "the VM then has no recovery point until its next round";
const ORIGIN: &str = "the file that it describes then counts as unknown";

/// A blocker for each unreadable record that concerns the VM. Does not touch the disk.
pub(super) fn blockers(inner: &Inner, vm: VmId) -> impl Iterator<Item = Finding> {
    let [protected, replica] = inner.standby.check_records(vm);
    let checked = [
        (inner.incoming.records.check(vm), INCOMING),
        (inner.departures.check(vm), OUTGOING),
        (protected, PROTECTED),
        (replica, REPLICA),
    ];
    checked
        .into_iter()
        .filter_map(|(result, loss)| Some(blocker(inner, "the VM", &result.err()?, loss)))
}

/// Fails if the VM has [`blockers`].
pub(super) fn check(inner: &Inner, vm: VmId) -> Result<(), Failure> {
    blockers(inner, vm).next().map_or(Ok(()), |it| Err(Failure::Refused(it.to_string())))
}

/// Whether a replica or an arrival may need files that no readable record names.
pub(super) fn hide_uses(inner: &Inner) -> bool {
    !inner.incoming.records.faults().is_empty() || inner.standby.has_unreadable_replica()
}

/// Reads every record again, and reports those that cannot be read.
pub(super) fn refresh(inner: &Inner) -> Vec<Finding> {
    let [protected, replicas] = inner.standby.refresh_records();
    let mut findings = Vec::new();
    for (faults, loss) in [
        (inner.incoming.records.refresh(), INCOMING),
        (inner.departures.refresh(), OUTGOING),
        (protected, PROTECTED),
        (replicas, REPLICA),
    ] {
        for (vm, error) in faults {
            let name = |vm| inner.listed.vm(vm).map_or(vm.to_string(), |known| known.name);
            let subject = vm.map_or("every VM".into(), |vm| format!("VM {}", name(vm)));
            findings.push(blocker(inner, &subject, &error, loss));
        }
    }
    findings.extend(inner.provenance.faults().iter().map(origin_blocker));
    findings
}

pub(super) fn origin_blocker(error: &Error) -> Finding {
    let problem = format!("a file cannot be received without the record of its origin, {error}");
    Finding::blocker(Error::CODE, problem, error.remedy(ORIGIN))
}

fn blocker(inner: &Inner, subject: &str, error: &Error, loss: &str) -> Finding {
    let host = &inner.settings.host;
    let problem = format!(
        "migration, replication and recovery of {subject} are blocked on {host} by {error}"
    );
    Finding::blocker(Error::CODE, problem, error.remedy(loss))
}
