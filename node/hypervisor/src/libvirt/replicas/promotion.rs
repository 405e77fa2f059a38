//! Turns a replica into a recovered VM's files.
//!
//! Invariants:
//! - A promotion is recorded before any file is put in place, and does not change the replica's contents.
//! - Defining the VM commits it. After a crash or an error, [`settle`] finishes it if the VM is defined, and undoes it
//!   otherwise. Both can be repeated.

use std::{collections::BTreeMap, fs, io, os::unix::fs::MetadataExt};

use virt::{connect::Connect, domain::Domain};

use super::{history::seal, storage};
use crate::{
    VmId,
    files::{
        at, if_present, image,
        paths::{self, dated},
        status::Stamp,
    },
    libvirt::{
        activity::phase::Work,
        admission,
        api::{calls, failure::Failure},
        disks::{overlay, retired, staging},
        durable,
        host::Host,
        records::replica::{Point, Promotion, Replica},
    },
};

impl Promotion {
    fn plan(point: &Point) -> io::Result<Self> {
        let mut asides = BTreeMap::new();
        for held in point.disks.iter().chain(&point.state) {
            if held.path.try_exists()? && !held.is_in_place() {
                asides.insert(held.path.clone(), dated(&held.path, "kept"));
            }
        }
        Ok(Self { asides })
    }

    fn place(&self, point: &Point, qemu: Option<(u32, u32)>) -> io::Result<()> {
        let disks = point.disks.iter().map(|it| (it, true));
        for (held, is_disk) in disks.chain(point.state.iter().map(|it| (it, false))) {
            let local = point
                .item(held)?
                .local()
                .ok_or_else(|| io::Error::other("a held file is not local"))?;
            let (path, directory) = (&held.path, paths::directory(&held.path));
            staging::create_directory(directory, Some(&local.directory_access), qemu)?;
            if let Some(aside) = self.asides.get(path) {
                overlay::keep_with_image(path, admission::overlays_beside(path))?;
                paths::rename_new(path, aside)?;
            }
            if !is_disk {
                let partial = paths::partial(path);
                if_present(fs::remove_file(&partial))?;
                fs::copy(&held.file, &partial).map_err(at(path))?;
                fs::File::open(&partial)?.sync_all()?;
                paths::rename_new(&partial, path)?;
            } else if !held.is_in_place() {
                fs::hard_link(&held.file, path).map_err(at(path))?;
            }
            let file = fs::File::open(path)?;
            local.access.apply(&file, qemu)?;
            file.sync_all()?;
            fs::File::open(directory)?.sync_all()?;
        }
        Ok(())
    }

    /// A file that a guest has written to stays.
    fn undo(&self, point: &Point) -> io::Result<()> {
        for held in &point.disks {
            if held.is_in_place() && Stamp::read(&held.path).ok() == held.stamp {
                durable::remove(&held.path)?;
            }
        }
        for held in &point.state {
            let was_free = self.asides.get(&held.path).is_none_or(|aside| aside.exists());
            if was_free && if_present(fs::read(&held.path))? == if_present(fs::read(&held.file))? {
                durable::remove(&held.path)?;
            }
        }
        for (path, aside) in &self.asides {
            if aside.try_exists()? && !path.try_exists()? {
                paths::rename_new(aside, path)?;
            }
        }
        Ok(())
    }
}

/// Puts the files of the VM's replica in place, if it has one. The caller has the VM's turn.
pub(super) fn begin(
    host: &Host,
    vm: VmId,
    replica: &Replica,
    qemu: Option<(u32, u32)>,
) -> Result<(), Failure> {
    if !host.records.replicas.contains(vm) {
        return Ok(());
    }
    let point = replica.point.as_ref();
    let promotion = point.map(Promotion::plan).transpose()?.unwrap_or_default();
    let record = Replica { promotion: Some(promotion.clone()), ..replica.clone() };
    host.records.replicas.put(vm, &record)?;
    Ok(point.map_or(Ok(()), |point| promotion.place(point, qemu))?)
}

/// Finishes or undoes a promotion, if there is one. The caller has the VM's turn.
pub(super) fn settle(host: &Host, connection: &Connect, vm: VmId) -> Result<(), Failure> {
    let replica = host.records.replicas.get(vm).filter(Replica::is_promoted);
    // A migration puts the replica in place too, and concludes that itself.
    let Some(mut replica) = replica.filter(|_| !host.activity.is_migrating(vm)) else {
        return Ok(());
    };
    host.records.check(vm)?;
    if let Some(domain) = calls::find(connection, vm)? {
        return finish(host, vm, &domain, replica);
    }
    if let Some(promotion) = replica.promotion.take() {
        replica.refuse_if_used(host, connection)?;
        replica.point.as_ref().map(|point| promotion.undo(point)).transpose()?;
        host.records.replicas.put(vm, &replica)?;
    }
    Ok(())
}

/// For callers that can go on without it. [`maintain`] tries again.
pub(super) fn try_settle(host: &Host, connection: &Connect, vm: VmId) {
    if let Err(failure) = settle(host, connection, vm) {
        tracing::warn!(%vm, %failure, "cannot clean up after a recovery; retrying");
    }
}

/// The VMs that may need [`settle`]. Does not touch the disk.
pub(super) fn candidates(host: &Host) -> Vec<VmId> {
    let replicas = &host.records.replicas;
    let mut vms = replicas.vms();
    vms.retain(|vm| {
        host.listed.vm(*vm).is_some() || replicas.get(*vm).is_some_and(|it| it.promotion.is_some())
    });
    vms
}

/// Settles each promotion that nothing else is working on.
pub(super) fn maintain(host: &Host, connection: &Connect) {
    for vm in candidates(host) {
        if let Ok(_turn) = host.activity.begin(vm, Work::CleanUp) {
            try_settle(host, connection, vm);
        }
    }
}

fn finish(host: &Host, vm: VmId, domain: &Domain, replica: Replica) -> Result<(), Failure> {
    durable::sync_definitions()?;
    keep_unplaced(&replica)?;
    let renamed = replica.promotion.clone().unwrap_or_default().asides;
    retired::follow_renames(&host.config.definitions, vm, renamed);
    if let Some(terms) = replica.source {
        let name = domain.name()?;
        host.records.protections.change(vm, |record| {
            record.name = name;
            record.set_terms(Some(terms));
        })?;
    }
    storage::keep_points(host, vm, Some(domain));
    if !domain.is_active()? && !seal::is_pending(host, vm) {
        for held in replica.point.iter().flat_map(|point| &point.disks) {
            // An aborted migration leaves a bitmap, which costs only a little space. A raw image has none.
            let _ = image::reset_bitmaps(&held.file, None);
        }
    }
    storage::delete(host, vm, None)
}

/// Renames the disks that the VM did not get, such as one whose first round was interrupted.
fn keep_unplaced(replica: &Replica) -> io::Result<()> {
    for file in replica.disk_files() {
        if if_present(file.metadata())?.is_some_and(|it| it.nlink() == 1) {
            let kept = dated(file, "incomplete");
            paths::rename_new(file, &kept)?;
            tracing::warn!(
                "VM {} was recovered without the replica {}, which is kept",
                replica.name,
                kept.display()
            );
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;
    use crate::libvirt::records::replica::{self, tests::stored_in};

    fn contents(directory: &Path) -> Vec<String> {
        let read = |entry: io::Result<fs::DirEntry>| fs::read_to_string(entry.unwrap().path());
        let mut all = Vec::from_iter(fs::read_dir(directory).unwrap().map(|it| read(it).unwrap()));
        all.sort();
        all
    }

    #[test]
    fn a_promotion_is_undone_after_any_step() {
        for steps in 0..3 {
            let top = tempfile::tempdir().unwrap();
            let point = stored_in(top.path()).point.unwrap();
            let held = &point.disks[0];
            fs::write(&held.path, "old").unwrap();
            let promotion = Promotion::plan(&point).unwrap();
            match steps {
                0 => {}
                1 => fs::rename(&held.path, &promotion.asides[&held.path]).unwrap(),
                _ => promotion.place(&point, None).unwrap(),
            }
            assert_eq!(held.is_in_place(), steps == 2);
            promotion.undo(&point).and_then(|()| promotion.undo(&point)).unwrap();
            assert_eq!(fs::read_to_string(&held.path).unwrap(), "old");
            assert_eq!(contents(top.path()), ["old", "replica"]);
            assert_eq!(point.damage(&[]), None);
        }
    }

    #[test]
    fn a_disk_that_was_written_to_is_not_taken_back() {
        let top = tempfile::tempdir().unwrap();
        let point = stored_in(top.path()).point.unwrap();
        let promotion = Promotion::plan(&point).unwrap();
        promotion.place(&point, None).unwrap();
        fs::write(&point.disks[0].path, "written since").unwrap();
        promotion.undo(&point).unwrap();
        assert!(point.disks[0].is_in_place() && point.damage(&[]).is_some());
    }

    #[test]
    fn a_replica_file_that_the_vm_does_not_get_is_kept() {
        let top = tempfile::tempdir().unwrap();
        let mut replica = stored_in(top.path());
        let extra = top.path().join(format!(".extra{}0", replica::MARK));
        fs::write(&extra, "extra").unwrap();
        replica.owned.insert(extra);
        Promotion::default().place(replica.point.as_ref().unwrap(), None).unwrap();
        keep_unplaced(&replica).unwrap();
        for file in &replica.owned {
            if_present(fs::remove_file(file)).unwrap();
        }
        assert_eq!(contents(top.path()), ["extra", "replica"]);
    }
}
