//! Removes the disk mirrors that a failed migration has left in a guest's QEMU.
//!
//! libvirt gives up on a mirror that it could not cancel, such as one that was paused at the switchover. Its job and its
//! nodes stay, so that every later migration of the guest would fail.

use std::{thread, time::Duration};

use serde_json::{Value, json};
use virt::domain::Domain;

use crate::libvirt::api::{
    domain::outgoing_job,
    failure::Failure,
    jobs::block_job_left,
    monitor::{self, execute, items},
};

const POLL: Duration = Duration::from_millis(50);
const POLLS: u32 = 100;

/// libvirt's names for the nodes of a disk's mirror, the upper one first.
fn node_names(disk: &str) -> [String; 2] {
    ["format", "storage"].map(|layer| format!("migration-{disk}-{layer}"))
}

/// Whether a failed migration has left a job, or has failed over such a node. Other failures are no reason to use the
/// guest's monitor, which taints the domain.
pub(super) fn are_likely(domain: &Domain, disks: &[String], error: &str) -> bool {
    disks.iter().any(|disk| {
        node_names(disk).iter().any(|name| error.contains(name))
            || block_job_left(domain, disk).is_ok_and(|it| it.is_some())
    })
}

/// Does nothing while a migration is under way.
pub(super) fn remove(domain: &Domain, disks: &[String]) -> Result<(), Failure> {
    for _ in 0..POLLS {
        if outgoing_job(domain)?.is_some() {
            return Ok(());
        }
        if end_jobs(domain)? && delete_nodes(domain, disks)? {
            return Ok(());
        }
        thread::sleep(POLL);
    }
    Err(Failure::Busy("still mirrored by an earlier migration"))
}

/// Whether none is left. A mirror that an administrator has started with `virsh blockcopy` has another kind of name.
fn end_jobs(domain: &Domain) -> Result<bool, Failure> {
    let jobs = execute(domain, "query-jobs", json!({}))?;
    let is_stale = |job: &&Value| {
        job["type"] == "mirror" && job["id"].as_str().is_some_and(|id| id.starts_with("drive-"))
    };
    let stale = Vec::from_iter(items(&jobs).filter(is_stale));
    for job in &stale {
        let command = if job["status"] == "concluded" { "job-dismiss" } else { "job-cancel" };
        // libvirt may have been faster.
        unless_refused(execute(domain, command, json!({ "id": job["id"] })))?;
    }
    Ok(stale.is_empty())
}

fn delete_nodes(domain: &Domain, disks: &[String]) -> Result<bool, Failure> {
    let (nodes, mut is_done) = (monitor::nodes(domain)?, true);
    for name in disks.iter().flat_map(|it| node_names(it)) {
        if items(&nodes).any(|it| it["node-name"] == name) {
            is_done &=
                unless_refused(execute(domain, "blockdev-del", json!({ "node-name": name })))?;
        }
    }
    Ok(is_done)
}

/// False if QEMU has refused the command.
fn unless_refused(result: Result<Value, Failure>) -> Result<bool, Failure> {
    match result {
        Ok(_) => Ok(true),
        Err(Failure::Monitor { .. }) => Ok(false),
        Err(failure) => Err(failure),
    }
}
