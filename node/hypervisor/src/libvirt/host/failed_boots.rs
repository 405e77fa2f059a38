//! Remembers the VMs that have just failed to start here, so that their guests are not shut down again in vain.

use std::{
    collections::BTreeMap,
    sync::Mutex,
    time::{Duration, Instant},
};

use crate::{VmId, libvirt::support::lock, preflight::Finding};

/// Short, because nothing shows when an administrator has removed the cause.
const REMEMBERED_FOR: Duration = Duration::from_secs(180);

#[derive(Default)]
pub(crate) struct FailedBoots(Mutex<BTreeMap<VmId, (Instant, Finding)>>);

impl FailedBoots {
    /// Returns the finding that now rules out a restart.
    pub(crate) fn note(&self, vm: VmId, reason: &str) -> Finding {
        let finding = Finding::blocker(
            "boot-failed",
            format!("the destination could not start it: {reason}"),
            format!(
                "correct that; no restart on that host is tried for {} minutes",
                REMEMBERED_FOR.as_secs() / 60
            ),
        );
        lock(&self.0).insert(vm, (Instant::now(), finding.clone()));
        finding
    }

    pub(crate) fn of(&self, vm: VmId) -> Option<Finding> {
        let mut all = lock(&self.0);
        all.retain(|_, (at, _)| at.elapsed() < REMEMBERED_FOR);
        all.get(&vm).map(|(_, finding)| finding.clone())
    }
}
