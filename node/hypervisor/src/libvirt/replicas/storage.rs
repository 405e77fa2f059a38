//! Merges and deletes the files of the replicas on this host.

use std::{
    collections::BTreeSet,
    fs, io,
    path::{Path, PathBuf},
    sync::Arc,
    thread,
};

use virt::{connect::Connect, domain::Domain};

use super::history::seal;
use crate::{
    VmId,
    files::{
        access, at,
        chain::Layer,
        if_present,
        image::{self, Qcow2},
        paths,
        provenance::Origin,
        sharing,
        status::{Filesystem, Stamp},
    },
    libvirt::{
        activity::phase::Work,
        admission,
        api::failure::Failure,
        disks::{bitmaps, overlay::is_open},
        drill,
        host::Host,
        needs::{Item, pools::Pool, residents::Use},
        records::{
            arrival::Arrival,
            replica::{Held, Replica, backlog_of, delta_of},
        },
    },
    preflight::Finding,
    replicas,
};

/// libvirt gives no domain the nil UUID.
const NO_VM: VmId = VmId([0; 16]);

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
            fs::File::open(&held.file).and_then(|file| file.sync_all()).map_err(at(&held.file))?;
            stamps.push(Stamp::read(&held.file)?);
        }
        point.disks.iter_mut().zip(stamps).for_each(|(held, stamp)| held.stamp = Some(stamp));
        point.merging = false;
        let kept = point.disks.iter().chain(&point.state).map(|held| held.file.clone()).collect();
        self.keep_replacements(host)?;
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
            held.stamp = Some(Stamp::read(&held.file)?);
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
        for file in self.owned.difference(kept) {
            for one in [delta_of(file), backlog_of(file), paths::partial(file), file.clone()] {
                if_present(fs::remove_file(&one)).map_err(at(&one))?;
            }
        }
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
        let mut spare: Vec<PathBuf> = self.brought.difference(&self.needs).cloned().collect();
        if spare.is_empty() || host.records.hide_uses() {
            return Ok(());
        }
        let _alone = host.records.admit_alone();
        let mut uses = admission::uses(host, connection, NO_VM, &Pool::all(connection)?)?;
        uses.extend(host.records.other_arrivals(vm).iter().flat_map(Arrival::uses));
        while !spare.is_empty() {
            // A chain goes from its top.
            let top =
                spare.iter().position(|path| admission::overlays_beside(path).next().is_none());
            let path = spare.swap_remove(top.unwrap_or(0));
            // Other hosts may use a file on a network file system.
            let is_spare =
                matches!(host.records.provenance.get(&path), Ok(Some(Origin::CopyOf { .. })))
                    && !Filesystem::of(&path)?.networked
                    && uses.iter().all(|other| other.path != path && !other.unreadable)
                    && admission::overlays_beside(&path).next().is_none();
            if is_spare {
                fs::remove_file(&path).map_err(at(&path))?;
                host.records.provenance.clear(&path)?;
            }
            if_present(fs::remove_file(paths::partial(&path)))?;
            self.brought.remove(&path);
        }
        Ok(host.records.replicas.put(vm, self)?)
    }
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
        remove_durably(overlay)?;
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
/// files that it brought go too.
pub(super) fn delete(host: &Host, vm: VmId, connection: Option<&Connect>) -> Result<(), Failure> {
    let Some(mut replica) = host.records.replicas.get(vm) else { return Ok(()) };
    drill::end(host, vm)?;
    replica.undo_replacements(host, vm)?;
    for Held { path, stamp, .. } in replica.point.iter().flat_map(|point| &point.disks) {
        // An aborted migration may have left the replica this further name.
        if stamp.is_some() && Stamp::read(&paths::partial(path)).ok() == *stamp {
            fs::remove_file(paths::partial(path))?;
        }
    }
    (replica.point, replica.needs) = (None, BTreeSet::new());
    host.records.replicas.put(vm, &replica)?;
    replica.remove_files(&BTreeSet::new())?;
    // Earlier recovery points need those files until they have been copied.
    let connection = connection.filter(|_| !seal::is_pending(host, vm));
    connection.map(|connection| replica.release_brought(host, connection, vm)).transpose()?;
    Ok(host.records.replicas.remove(vm)?)
}

/// A delta that came back after a power cut would pass for part of the next round.
pub(super) fn remove_durably(file: &Path) -> io::Result<()> {
    if if_present(fs::remove_file(file)).map_err(at(file))?.is_some() {
        fs::File::open(paths::directory(file))?.sync_all()?;
    }
    Ok(())
}
