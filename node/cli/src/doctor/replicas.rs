//! What `doctor` finds about replicas and the start gate.
//!
//! Those about replicas are warnings, because an evacuation works without replicas.

use std::{io::ErrorKind, path::Path};

use lifeboat_protocol::codes::Code;
use serde_json::{Value, json};

use super::{Finding, entry, ownership::Ownership};
use crate::{
    api::replicas::ReplicaInfo,
    gate::Gate,
    render::replicas::{Trouble, evacuation_time, span, title},
    replicas::{gate::fence_trouble, overview::Overview},
};

pub(super) fn warning(Trouble { code, what, fix }: Trouble) -> Finding {
    Finding::warning(&code, what, fix)
}

pub(super) fn long_job(one: &ReplicaInfo) -> Option<Finding> {
    one.long_job_s.map(|seconds| {
        Finding::warning(
            Code::ReplicationJobLong.name(),
            format!(
                "a round has needed a libvirt job of {}, which migrations, snapshots and backups of the VM must wait for",
                span(seconds)
            ),
            "give replication more bandwidth, leave out a busy disk, or free space beside the VM's disks; see `lifeboat policy` if its changes are not tracked",
        )
    })
}

fn of_replica(one: &ReplicaInfo) -> Vec<Finding> {
    Trouble::of(one).map(warning).into_iter().chain(long_job(one)).collect()
}

/// `hook`: where libvirt looks for the gate's script. `None` on a host without libvirt.
pub(super) fn of_gate(gate: &Gate, hook: Option<&Path>, overview: &Overview) -> Vec<Finding> {
    let set_up = match gate.holds_any() {
        Ok(_) => hook.and_then(|hook| gate.check_hook(hook)),
        // A member of `control_group` may have no access to `state_dir`.
        Err(error) if error.kind() == ErrorKind::PermissionDenied => None,
        Err(error) => Some(Finding::warning(
            Code::VmHeld.name(),
            format!("a boot would hold every VM, because of {error}"),
            "check the disk of state_dir, and restart the daemon to write the file again",
        )),
    };
    let mut fences = overview.fences(Some(gate));
    fences.retain(|_, it| !matches!(it, crate::api::owners::Fence::Migrating(_)));
    set_up.into_iter().chain(fences.iter().map(|(vm, it)| warning(fence_trouble(vm, it)))).collect()
}

/// The overview, with `findings` in each replica, and `ownership`.
pub(super) fn json(overview: &Overview) -> Value {
    let mut value = json!(overview);
    value["ownership"] = json!(Ownership::of(&overview.owners));
    for (at, one) in overview.replicas.iter().enumerate() {
        value["replicas"][at]["findings"] = json!(of_replica(one));
    }
    value
}

/// Empty without replicas.
pub(super) fn section(overview: &Overview) -> String {
    if overview.replicas.is_empty() {
        return String::new();
    }
    let mut out = String::from("\nREPLICAS\n");
    for one in &overview.replicas {
        let age = one.age_s.map(|age| format!("{} old", span(age)));
        entry(
            &mut out,
            &title(one),
            age.as_deref().unwrap_or("no recovery point"),
            &of_replica(one),
        );
    }
    out.extend(overview.evacuation_times.iter().map(|one| evacuation_time(one) + "\n"));
    out
}

#[cfg(test)]
mod tests {
    use std::{fs, os::unix::fs::PermissionsExt};

    use super::*;

    #[test]
    fn the_hook_is_needed_once_a_vm_can_be_recovered() {
        let directory = tempfile::tempdir().unwrap();
        let (gate, hook) =
            (Gate::new(directory.path(), directory.path()), directory.path().join("hook"));
        let codes = || {
            of_gate(&gate, Some(&hook), &Overview::default())
                .into_iter()
                .map(|it| it.code)
                .collect::<Vec<_>>()
        };
        assert!(codes().is_empty());
        gate.set_exposed(&["web".to_owned()].into()).unwrap();
        assert_eq!(codes(), ["gate-missing"]);
        fs::write(&hook, "").unwrap();
        assert_eq!(codes(), ["gate-missing"]);
        fs::set_permissions(&hook, fs::Permissions::from_mode(0o755)).unwrap();
        assert!(codes().is_empty());
        gate.ask(&crate::gate::Domain::new("web", "")).unwrap();
        assert_eq!(codes(), ["vm-held"]);
        let fenced = ("web".to_owned(), crate::api::owners::Fence::Displaced);
        gate.publish(&[(lifeboat_protocol::ids::VmId([1; 16]), fenced)].into()).unwrap();
        assert_eq!(codes(), ["vm-fenced"]);
        gate.release("web").unwrap();
        assert!(codes().is_empty());
    }
}
