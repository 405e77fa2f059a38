//! Merges and deletes the files of the replicas on this host.

use std::{
    collections::BTreeSet,
    fs, io,
    path::{Path, PathBuf},
    sync::Arc,
    thread,
};

use virt::{connect::Connect, domain::Domain};

use super::history::{media, seal};
use crate::{
    VmId,
    files::{
        access, at,
        chain::Layer,
        image::{self, Qcow2},
        paths,
        provenance::Origin,
        removal, sharing,
        status::{Filesystem, Stamp},
    },
    libvirt::{
        activity::phase::Work,
        admission::{self, presence},
        api::{calls, failure::Failure},
        disks::{bitmaps, overlay::is_open},
        drill, durable,
        host::Host,
        needs::{Item, pools::Pool, residents::Use},
        records::{
            arrival::Arrival,
            history::{Reason, log_deletion},
            replica::{Held, Replica, backlog_of, delta_of},
        },
    },
    preflight::Finding,
    replicas,
};

/// libvirt gives no domain the nil UUID.
pub(super) const NO_VM: VmId = VmId([0; 16]);

/// What a replica's files become after a merge.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Next {
    /// A file that something reads stays as it is, under a backlog.
    Replica,
    /// The VM's disks, so they must be complete by themselves.
    Disks,
    /// The same for a running guest. Each qcow2 image gets an empty bitmap of the point.
    TrackedDisks,
}

impl Replica {
    /// A blocker if one of its files is a VM's disk, under any name.
    pub(crate) fn check_unused(&self, uses: &[Use]) -> Option<Finding> {
        self.disk_files().find_map(|file| {
            let identity = sharing::identity(&file.metadata().ok()?).ok()?;
            let user = uses.iter().find(|it| it.identity.as_ref() == Some(&identity))?;
            Some(admission::in_use(file, &format!("VM {}", user.vm_name)))
        })
    }

    /// Fails if one of its files is a disk of any VM of this host, its own included.
    pub(super) fn refuse_if_used(&self, host: &Host, connection: &Connect) -> Result<(), Failure> {
        if self.disk_files().next().is_none() {
            return Ok(());
        }

        let uses = admission::uses(host, connection, NO_VM, &Pool::all(connection)?)?;
        Failure::unless_clear(self.check_unused(&uses))
    }

    /// Merges the deltas of a new recovery point.
    pub(super) fn merge(&mut self, host: &Host, vm: VmId, next: Next) -> io::Result<()> {
        let Some(point) = self.point.as_mut().filter(|point| point.merging) else { return Ok(()) };
        let mut stamps = Vec::new();
        for held in &point.disks {
            let (item, delta) = (point.item(held)?, delta_of(&held.file));
            let (top, is_read) =
                (held.top(&item.format), next == Next::Replica && is_open(&held.file)?);
            if is_read && top.file == held.file && delta.try_exists()? {
                attach(&delta, &top)?;
                paths::rename_new(&delta, &backlog_of(&held.file))?;
            }
            merge_down(&delta, &top, item)?;
            if !is_read {
                merge_backlog(held, item)?;
            }
            if next == Next::TrackedDisks && item.header().is_some() {
                image::reset_bitmaps(&held.file, Some(&bitmaps::name(point.lineage)))?;
            }
            stamps.push(durable_stamp(&held.file)?);
        }
        point.disks.iter_mut().zip(stamps).for_each(|(held, stamp)| held.stamp = Some(stamp));
        point.merging = false;
        let kept = point.disks.iter().chain(&point.state).map(|held| held.file.clone()).collect();
        self.keep_replacements(host, vm)?;
        self.remove_files(&kept)?;
        host.records.replicas.put(vm, self)
    }

    /// Ends its test copy, and makes its files the recovery point by themselves.
    pub(super) fn take_back(&mut self, host: &Host, vm: VmId) -> Result<(), Failure> {
        drill::end(host, vm)?;
        Ok(self.merge_backlogs(host, vm)?)
    }

    /// The recovery point reads the same at every step.
    pub(super) fn merge_backlogs(&mut self, host: &Host, vm: VmId) -> io::Result<()> {
        let is_due = |held: &Held| held.stamp.is_none() || backlog_of(&held.file).exists();
        let Some(mut point) =
            self.sound_point().filter(|it| !it.merging && it.disks.iter().any(is_due)).cloned()
        else {
            return Ok(());
        };
        point.disks.iter_mut().for_each(|held| held.stamp = None);
        self.point = Some(point.clone());
        host.records.replicas.put(vm, self)?;
        point.disks.iter().try_for_each(|held| merge_backlog(held, point.item(held)?))?;
        for held in &mut point.disks {
            held.stamp = Some(durable_stamp(&held.file)?);
        }
        self.point = Some(point);
        host.records.replicas.put(vm, self)
    }

    /// Completes or undoes a round that a crash has interrupted. Nothing vouches for the files meanwhile.
    pub(super) fn resume_merge(&mut self, host: &Host, vm: VmId) -> io::Result<()> {
        if let Some(point) = self.point.as_ref().filter(|point| point.merging) {
            self.doubted.extend(point.disks.iter().map(|held| held.file.clone()));
        }
        self.merge(host, vm, Next::Replica)?;
        self.undo_replacements(host, vm)
    }

    fn remove_files(&mut self, kept: &BTreeSet<PathBuf>) -> io::Result<()> {
        self.keep_originals(kept)?;
        let with_companions =
            |file: &PathBuf| [delta_of(file), backlog_of(file), paths::partial(file), file.clone()];
        removal::remove_all(self.owned.difference(kept).flat_map(with_companions))?;
        self.owned.retain(|file| kept.contains(file));
        self.doubted.retain(|file| kept.contains(file));
        Ok(())
    }

    /// Deletes the read-only files that it brought and no longer needs, unless something else may use them.
    pub(super) fn release_brought(
        &mut self,
        host: &Host,
        connection: &Connect,
        vm: VmId,
    ) -> Result<(), Failure> {
        let spare: Vec<PathBuf> = self.brought.difference(&self.needs).cloned().collect();
        if spare.is_empty() || host.records.hide_uses() {
            return Ok(());
        }
        release(host, connection, vm, spare)?;
        self.brought.retain(|path| self.needs.contains(path));
        Ok(host.records.replicas.put(vm, self)?)
    }
}

/// Deletes those of a VM's `spare` read-only files that nothing else may use. Earlier points keep what they need.
pub(super) fn release(
    host: &Host,
    connection: &Connect,
    vm: VmId,
    mut spare: Vec<PathBuf>,
) -> Result<(), Failure> {
    let _alone = host.records.admit_alone();
    let mut uses = admission::uses(host, connection, NO_VM, &Pool::all(connection)?)?;
    uses.extend(host.records.other_arrivals(vm).iter().flat_map(Arrival::uses));
    while !spare.is_empty() {
        // A chain goes from its top.
        let top = spare.iter().position(|path| admission::overlays_beside(path).next().is_none());
        let path = spare.swap_remove(top.unwrap_or(0));
        let is_copy = matches!(host.records.provenance.get(&path), Ok(Some(Origin::CopyOf { .. })));
        // Other hosts may use a file on a network file system.
        let is_spare = (is_copy || media::is_earlier_version(&path))
            && !Filesystem::of(&path)?.networked
            && uses.iter().all(|other| other.path != path && !other.unreadable)
            && !media::adopt(host, &path)?
            && admission::overlays_beside(&path).next().is_none();
        removal::remove_all([paths::partial(&path)].iter().chain(is_spare.then_some(&path)))?;
        if is_spare {
            host.records.provenance.clear(&path)?;
        }
    }
    Ok(())
}

/// QEMU's own flush leaves out the modification time, so a power cut could make the file count as changed.
pub(super) fn durable_stamp(file: &Path) -> io::Result<Stamp> {
    fs::File::open(file)
        .and_then(|it| it.sync_all())
        .and_then(|()| Stamp::read(file))
        .map_err(at(file))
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
        if let Err(error) = replica.merge_backlogs(&host, vm) {
            tracing::debug!(%vm, %error, "cannot merge the backlog of a replica");
        }
        drop(turn);
    });
}

/// Makes an overlay's header name the image below it, which changes when a backlog comes or goes.
pub(super) fn attach(overlay: &Path, below: &Layer) -> io::Result<()> {
    let named = Qcow2::read(&access::open(overlay)?)?.and_then(|it| it.backing_path(overlay));
    if named.as_ref() == Some(&below.file) {
        Ok(())
    } else {
        image::set_backing(overlay, &below.file.to_string_lossy(), &below.format)
    }
}

/// Does nothing without the overlay.
fn merge_down(overlay: &Path, below: &Layer, item: &Item) -> io::Result<()> {
    if overlay.try_exists()? {
        attach(overlay, below).and_then(|()| image::commit(overlay)).map_err(at(&below.file))?;
        image::resize(&below.file, &below.format, item.virtual_size().unwrap_or(0))?;
        durable::remove(overlay)?;
    }
    Ok(())
}

fn merge_backlog(held: &Held, item: &Item) -> io::Result<()> {
    merge_down(
        &backlog_of(&held.file),
        &Layer { file: held.file.clone(), format: item.format.clone() },
        item,
    )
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
    replica.resume_merge(host, vm)?;
    replica.take_back(host, vm)?;
    seal::detach(host, vm, &replica, domain)
}

/// Where a recovery point keeps an item of device state.
pub(super) fn state_file(host: &Host, vm: VmId, key: u64, index: usize) -> PathBuf {
    host.config.definitions.with_file_name("replicas").join(format!("{vm}.{key:016x}.{index}"))
}

/// Stands for a replica whose record cannot be read. It has no recovery point.
pub(super) fn report_unreadable(
    host: &Host,
    vm: VmId,
    error: &lifeboat_store::Error,
) -> replicas::Replica {
    let known = host.records.replicas.get(vm);
    let known = known.unwrap_or_else(|| Replica { name: vm.to_string(), ..Replica::default() });
    replicas::Replica {
        damage: Some(error.to_string()),
        ..Replica { point: None, ..known }.report(vm)
    }
}

/// Deletes a replica. A disk that the VM has taken over keeps its other name. With a connection, the read-only
/// files that it brought go too. One whose files may come back is only marked, and deleted when they do.
pub(super) fn delete(host: &Host, vm: VmId, connection: Option<&Connect>) -> Result<(), Failure> {
    let Some(replica) = host.records.replicas.get(vm) else { return Ok(()) };
    let Some(Finding { problem, .. }) = presence::check(host, vm, &replica) else {
        return delete_files(host, vm, replica, connection);
    };
    tracing::warn!("{problem}; it is deleted when it can be read again [replica-missing]");
    Ok(host.records.replicas.put(vm, &Replica { is_discarded: true, ..replica })?)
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
    drill::end(host, vm)?;
    replica.undo_replacements(host, vm)?;
    for Held { path, stamp, .. } in replica.point.iter().flat_map(|point| &point.disks) {
        // An aborted migration may have left the replica this further name.
        if stamp.is_some() && Stamp::read(&paths::partial(path)).ok() == *stamp {
            durable::remove(&paths::partial(path))?;
        }
    }
    let earlier = host.records.histories.get(vm).points;
    let is_kept = replica.is_promoted();
    let deleted = replica.point.take().map(|it| it.time_ms());
    replica.needs.clear();
    host.records.replicas.put(vm, &replica)?;
    if let Some(time_ms) =
        deleted.filter(|at| !is_kept && earlier.iter().all(|it| it.time_ms != *at))
    {
        log_deletion(vm, &replica.name, time_ms, Reason::Unneeded);
    }
    replica.remove_files(&BTreeSet::new())?;
    match connection {
        Some(connection) if !seal::is_pending(host, vm) => {
            replica.release_brought(host, connection, vm)?
        }
        // Earlier recovery points need those files until they have been copied. A VM that lives here keeps them.
        Some(connection) if calls::find(connection, vm)?.is_none() => {
            let brought = replica.brought.into_iter().map(|file| (file, BTreeSet::new()));
            host.records.histories.change(vm, |history| history.media.extend(brought))?;
        }
        _ => {}
    }
    Ok(host.records.replicas.remove(vm)?)
}
