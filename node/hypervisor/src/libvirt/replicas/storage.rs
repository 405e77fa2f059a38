//! Deletes replicas and the read-only files that they have brought, unless a VM uses them.

use std::{collections::BTreeSet, path::PathBuf, sync::Arc, thread};

use virt::{connect::Connect, domain::Domain};

use super::{media, seal};
use crate::{
    VmId,
    files::{paths, provenance::Origin, removal, sharing, status::Filesystem},
    libvirt::{
        activity::phase::Work,
        admission::{self, presence},
        api::{calls, failure::Failure},
        disks::overlay::is_open,
        host::{Host, residents::Freshness},
        needs::residents::Use,
        records::{
            arrival::Arrival,
            replica::{self, Replica, backlog_of},
        },
    },
    preflight::Finding,
    replicas,
};

/// libvirt gives no domain the nil UUID.
pub(super) const NO_VM: VmId = VmId([0; 16]);

/// A blocker if one of a replica's files is a VM's disk, under any name.
pub(super) fn check_unused(replica: &Replica, uses: &[Use]) -> Option<Finding> {
    replica.disk_files().find_map(|file| {
        let identity = sharing::identity(&file.metadata().ok()?).ok()?;
        let user = uses.iter().find(|it| it.identity.as_ref() == Some(&identity))?;
        Some(admission::in_use(file, &format!("VM {}", user.vm_name)))
    })
}

/// Fails if one of them is a disk of any VM of this host, the replica's own included.
pub(super) fn refuse_if_used(
    host: &Host,
    connection: &Connect,
    replica: &Replica,
) -> Result<(), Failure> {
    if replica.disk_files().next().is_none() {
        return Ok(());
    }
    let uses = admission::uses(host, connection, NO_VM, Freshness::Now)?;
    Failure::unless_clear(check_unused(replica, &uses))
}

/// Deletes the read-only files that a replica has brought and no longer needs, unless something else may use them.
pub(super) fn release_brought(
    host: &Host,
    connection: &Connect,
    vm: VmId,
    replica: &mut Replica,
) -> Result<(), Failure> {
    let spare: Vec<PathBuf> = replica.brought.difference(&replica.needs).cloned().collect();
    if spare.is_empty() || host.records.hide_uses() {
        return Ok(());
    }
    release(host, connection, vm, spare)?;
    replica.brought.retain(|path| replica.needs.contains(path));
    Ok(host.records.replicas.put(vm, replica)?)
}

/// Deletes those of a VM's `spare` read-only files that nothing else may use. Earlier points keep what they need.
pub(super) fn release(
    host: &Host,
    connection: &Connect,
    vm: VmId,
    mut spare: Vec<PathBuf>,
) -> Result<(), Failure> {
    let _alone = host.records.admit_alone();
    let mut uses = admission::uses(host, connection, NO_VM, Freshness::Now)?;
    uses.extend(host.records.other_arrivals(vm).iter().flat_map(Arrival::uses));
    while !spare.is_empty() {
        // A chain goes from its top.
        let is_top = |path: &PathBuf| admission::list_overlays(path).is_ok_and(|it| it.is_empty());
        let top = spare.iter().position(is_top);
        let path = spare.swap_remove(top.unwrap_or(0));
        let is_copy = matches!(host.records.provenance.get(&path), Ok(Some(Origin::CopyOf { .. })));
        // Other hosts may use a file on a network file system.
        let is_spare = (is_copy || media::is_earlier_version(&path))
            && !Filesystem::of(&path)?.networked
            && uses.iter().all(|other| other.path != path && !other.unreadable)
            && !media::adopt(host, &path)?
            && admission::list_overlays(&path)?.is_empty();
        removal::remove_all([paths::partial(&path)].iter().chain(is_spare.then_some(&path)))?;
        if is_spare {
            host.records.provenance.clear(&path)?;
        }
    }
    Ok(())
}

/// Merges a replica's backlogs once nothing reads it, on a thread of its own.
pub(super) fn merge_backlogs_soon(host: &Arc<Host>, vm: VmId) {
    let due = || {
        host.records.replicas.get(vm).filter(|it| {
            it.disk_files().any(|file| backlog_of(file).exists())
                && !it.disk_files().any(|file| is_open(file).unwrap_or(true))
        })
    };
    let Some(Ok(turn)) = due().map(|_| host.activity.begin(vm, Work::CleanUp)) else { return };
    let (Some(mut replica), host) = (due(), Arc::clone(host)) else { return };
    // The next upkeep tries again, and the next round reports what goes wrong.
    let _ = thread::Builder::new().name("merge-backlog".into()).spawn(move || {
        if let Err(error) = host.target(vm).merge_backlogs(&mut replica) {
            tracing::debug!(%vm, %error, "cannot merge the backlog of a replica");
        }
        drop(turn);
    });
}

/// Keeps the earlier recovery points of a replica that is about to be deleted. `domain` has taken its files over.
pub(super) fn keep_points(host: &Host, vm: VmId, domain: Option<&Domain>) {
    let Some(replica) = host.records.replicas.get(vm) else { return };
    // They must not keep a VM from booting.
    if let Err(failure) = try_keep_points(host, vm, domain) {
        tracing::warn!(
            "the earlier recovery points of {} cannot be kept ({failure}) [replica-damaged]",
            replica.name
        );
    }
}

pub(super) fn try_keep_points(
    host: &Host,
    vm: VmId,
    domain: Option<&Domain>,
) -> Result<(), Failure> {
    let Some(mut replica) = host.records.replicas.get(vm) else { return Ok(()) };
    // [`delete`] then leaves it as it is.
    if presence::check(host, vm, &replica).is_some() {
        return Ok(());
    }
    host.target(vm).resume_merge(&mut replica)?;
    host.target(vm).take_back(&mut replica)?;
    seal::detach(host, vm, &replica, domain)
}

/// Stands for a replica whose record cannot be read. It has no recovery point.
pub(super) fn report_unreadable(
    host: &Host,
    vm: VmId,
    error: &lifeboat_store::Error,
) -> replicas::Replica {
    let mut known = host.target(vm).replica();
    known.point = None;
    let name = if known.name.is_empty() { vm.to_string() } else { known.name.clone() };
    replicas::Replica { name, damage: Some(error.to_string()), ..replica::report(vm, &known) }
}

/// Deletes a replica. A disk that the VM has taken over keeps its other name. With a connection, the read-only
/// files that it brought go too. One whose files may come back is only marked, and deleted when they do.
pub(super) fn delete(host: &Host, vm: VmId, connection: Option<&Connect>) -> Result<(), Failure> {
    let Some(mut replica) = host.records.replicas.get(vm) else { return Ok(()) };
    let Some(Finding { problem, .. }) = presence::check(host, vm, &replica) else {
        return delete_files(host, vm, replica, connection);
    };
    tracing::warn!("{problem}; it is deleted when it can be read again [replica-missing]");
    replica.is_discarded = true;
    Ok(host.records.replicas.put(vm, &replica)?)
}

/// The operator gives up a replica that [`delete`] has only marked. The caller has the VM's turn.
pub(crate) fn forget_discarded(host: &Host, vm: VmId) -> Result<(), Failure> {
    let Some(mut replica) = host.records.replicas.get(vm).filter(|it| it.is_discarded) else {
        return Ok(());
    };
    for file in replica.disk_files().filter(|it| !it.exists()) {
        tracing::warn!(%vm, "if {} comes back, delete it and the files whose names begin like it", file.display());
    }
    replica.replaced.clear();
    delete_files(host, vm, replica, None)
}

fn delete_files(
    host: &Host,
    vm: VmId,
    mut replica: Replica,
    connection: Option<&Connect>,
) -> Result<(), Failure> {
    host.target(vm).clear(&mut replica)?;
    match connection {
        Some(connection) if !host.target(vm).is_copy_pending() => {
            release_brought(host, connection, vm, &mut replica)?
        }
        // Earlier recovery points need those files until they have been copied. A VM that lives here keeps them.
        Some(connection) if calls::find(connection, vm)?.is_none() => {
            let brought = replica.brought.into_iter().map(|file| (file, BTreeSet::new()));
            host.target(vm).change(|history| history.media.extend(brought))?;
        }
        _ => {}
    }
    Ok(host.records.replicas.remove(vm)?)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use crate::libvirt::records::replica::tests::stored_in;

    #[test]
    fn a_replica_is_in_use_under_any_name() {
        let top = tempfile::tempdir().unwrap();
        let replica = stored_in(top.path());
        let file = &replica.point.as_ref().unwrap().disks[0].file;
        let (link, copy) = (top.path().join("link"), top.path().join("copy"));
        fs::hard_link(file, &link).and_then(|()| fs::copy(file, &copy)).unwrap();
        let blocks = |path: PathBuf| {
            let identity = sharing::identity(&path.metadata().unwrap()).ok();
            let (vm, vm_name) = (VmId([2; 16]), "other".into());
            check_unused(
                &replica,
                &[Use { vm, vm_name, path, identity, writes: true, unreadable: false }],
            )
            .is_some()
        };
        assert_eq!([link, copy].map(blocks), [true, false]);
    }
}
