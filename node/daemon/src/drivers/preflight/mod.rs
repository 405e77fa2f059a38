//! Checks across hosts: whether a destination can run a VM, and whether a host is set up correctly.
//!
//! Any daemon can ask a source host to check one of its VMs. The source describes the VM and asks the destinations.
//! Nothing is sent unless a command or an evacuation needs it, every check has a deadline, and a check that did not
//! finish is reported as such.

mod checker;
pub mod ports;
mod schedule;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use lifeboat_hypervisor::preflight::{Assessment, Disposition};
use lifeboat_protocol::{
    NodeId,
    preflight::{FileCopy, Verdict},
};

pub(crate) use {
    checker::{Checker, check_host, check_vm, disks_at_risk},
    schedule::Schedule,
};

/// By destination host: its assessment of one VM, or why there is none.
pub(crate) type Answers = BTreeMap<String, Result<Assessment, String>>;

/// The assessments in the protocol's terms.
pub(crate) fn verdicts(answers: &Answers) -> impl Iterator<Item = (NodeId, Verdict)> {
    answers
        .iter()
        .filter_map(|(host, answer)| Some((NodeId::of(host), verdict(answer.as_ref().ok()?))))
}

fn verdict(assessment: &Assessment) -> Verdict {
    let mut verdict = Verdict::default();
    let blockers = assessment.findings.iter().filter(|finding| finding.blocks);
    verdict.blockers = blockers.map(ToString::to_string).collect();
    verdict.free_bytes = assessment.free_bytes.clone();
    verdict.fingerprint = assessment.fingerprint;
    verdict.has_replica = assessment.uses_replica();
    verdict.compared_bytes = assessment.compared_bytes;
    verdict.allows_restart = assessment.allows_restart;
    verdict.provisional = assessment.is_provisional();
    for file in assessment.files.iter().filter(|file| file.disposition == Disposition::Copy) {
        let mut copy = FileCopy::default();
        copy.path = file.destination.clone();
        (copy.writable, copy.bytes, copy.filesystem) = (file.writable, file.bytes, file.filesystem);
        verdict.copies.push(copy);
    }
    verdict
}
