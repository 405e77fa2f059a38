//! Keeps a recovery point current during a live migration, in which libvirt allows no round.
//!
//! The destination keeps a second copy of the batches, up to the last one that has left the disks as they were at one
//! instant. If the VM does not arrive, that is merged into the replica. The lineage stays, because the source's bitmap
//! covers all of these writes.

use std::{
    collections::BTreeMap,
    fs, io, mem,
    ops::Range,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
    sync::{Arc, Mutex},
};

use lifeboat_replica::{
    live::Layer,
    storage::Files,
    target::{self, ReplicaHost},
};

use super::storage;
use crate::{
    VmId,
    files::{
        at,
        export::{Export, Mode},
        if_present, image,
        local::LocalFiles,
        paths,
        scratch::ScratchFile,
    },
    libvirt::{
        activity::incoming::Interim,
        host::Host,
        needs::Manifest,
        records::{
            arrival::Arrival,
            replica::{self, Held, Point},
        },
        support::{lock, now_ms},
        transfer::batches::receiver::Observer,
    },
};

/// How much is kept between two looks at the free space.
const CHECKS_EVERY_BYTES: u64 = 4 << 20;

/// Takes in the batches of a migration. It gives up rather than make that fail.
pub(crate) struct Points<'a> {
    host: &'a Host,
    vm: VmId,
    /// By the index of their item. Empty unless the VM has a replica of exactly its running disks.
    disks: BTreeMap<usize, Disk>,
    /// The batches up to the last instant.
    kept: Arc<Mutex<BTreeMap<String, Layer<ScratchFile>>>>,
    /// When the present batch began to arrive.
    began_ms: Option<u64>,
    unchecked_bytes: u64,
}

struct Disk {
    name: String,
    replica: PathBuf,
    /// The batches since the last instant.
    later: Layer<ScratchFile>,
}

impl<'a> Points<'a> {
    /// `replicated` are the indices of the items whose batches go to an overlay on their replica.
    pub(crate) fn new(host: &'a Host, manifest: &Manifest, replicated: &[usize]) -> Self {
        let (vm, disks, kept) = (manifest.vm, BTreeMap::new(), Arc::default());
        let mut this = Self { host, vm, disks, kept, began_ms: None, unchecked_bytes: 0 };
        let point = host.records.replicas.get(vm).and_then(|it| it.point);
        let all = point.map(|it| it.disks).filter(|it| it.len() == replicated.len());
        let added = all.into_iter().flatten().try_for_each(|Held { name, file, .. }| {
            let index = replicated.iter().find(|it| manifest.items[**it].name == name);
            let index = *index.ok_or_else(|| io::Error::other("its replica has other disks"))?;
            let size = manifest.items[index].virtual_size().unwrap_or(0).next_multiple_of(512);
            let layer = || ScratchFile::beside(&file, 0).map(|it| Layer::new(it, size));
            lock(&this.kept).insert(name.clone(), layer()?);
            let later = layer()?;
            this.disks.insert(index, Disk { name, replica: file, later });
            Ok(())
        });
        this.give_up_unless(added);
        this
    }

    fn give_up_unless(&mut self, result: io::Result<()>) {
        if let Err(error) = result {
            tracing::warn!(vm = %self.vm, %error, "no further recovery point until this migration ends");
            self.disks.clear();
        }
    }
}

impl Observer for Points<'_> {
    fn written(&mut self, disk: usize, range: Range<u64>, bytes: Option<&[u8]>) {
        let Some(Disk { replica, later, .. }) = self.disks.get_mut(&disk) else { return };
        self.began_ms.get_or_insert_with(now_ms);
        let mut keep = |bytes: &[u8]| {
            if self.unchecked_bytes < bytes.len() as u64 {
                check_room(self.host, replica, CHECKS_EVERY_BYTES)?;
                self.unchecked_bytes = CHECKS_EVERY_BYTES;
            }
            self.unchecked_bytes = self.unchecked_bytes.saturating_sub(bytes.len() as u64);
            later.write(range.start, bytes)
        };
        let kept = match bytes {
            Some(bytes) => keep(bytes),
            None => later.write_zeros(range.start, range.end - range.start),
        };
        self.give_up_unless(kept);
    }

    fn ended(&mut self, is_instant: bool) {
        let at_ms = mem::take(&mut self.began_ms).unwrap_or_else(now_ms);
        if !is_instant || self.disks.is_empty() {
            return;
        }
        let absorbed = self.disks.values_mut().try_for_each(|Disk { name, later, .. }| {
            lock(&self.kept).get_mut(name).map_or(Ok(()), |kept| kept.absorb(later))
        });
        let (incoming, changes) = (&self.host.activity.incoming, Arc::clone(&self.kept));
        match absorbed {
            Ok(()) => incoming.set_interim(self.vm, Interim { at_ms, changes }),
            Err(_) => drop(incoming.take_interim(self.vm)),
        }
        self.give_up_unless(absorbed);
    }
}

/// Changes are stored twice for a moment, and the migration itself writes the same blocks. Migrations go first.
fn check_room(host: &Host, replica: &Path, bytes: u64) -> io::Result<()> {
    let space = LocalFiles.space(replica)?;
    let needed = 3 * bytes + host.reserved(storage::NO_VM, space.filesystem);
    match space.spare_bytes() >= needed {
        true => Ok(()),
        false => Err(target::no_space(replica, "for a recovery point beside the migration")),
    }
}

/// Call it after the rollback of an arrival. Makes this the replica's recovery point.
pub(crate) fn commit(
    host: &Host,
    vm: VmId,
    arrival: &Arrival,
    interim: &Interim,
) -> io::Result<()> {
    let changes = lock(&interim.changes);
    let lineage = arrival.inherited.as_ref().and_then(|it| it.lineage);
    let replica = host.target(vm).replica();
    // A rollback that keeps the files of an arrival leaves the replica their base.
    let is_alone = |held: &Held| held.file.metadata().is_ok_and(|it| it.nlink() == 1);
    let fits = |it: &&Point| {
        Some(it.lineage) == lineage
            && it.disks.iter().all(|held| changes.contains_key(&held.name) && is_alone(held))
    };
    let point = replica
        .sound_point(&LocalFiles)
        .filter(fits)
        .ok_or_else(|| io::Error::other("the replica has changed or is in use"))?;
    for held in &point.disks {
        let partial = paths::partial(&held.file);
        write_delta(host, &partial, &changes[&held.name], held, &point.item(held)?.format)
            .inspect_err(|_| drop(fs::remove_file(&partial)))
            .map_err(at(&partial))?;
        LocalFiles.replace(&partial, &replica::delta_of(&held.file))?;
    }
    host.target(vm).commit_interim(interim.at_ms)
}

fn write_delta(
    host: &Host,
    file: &Path,
    layer: &Layer<ScratchFile>,
    base: &Held,
    format: &str,
) -> io::Result<()> {
    if_present(fs::remove_file(file))?;
    image::create_overlay(file, layer.size(), &base.file, format, true)?;
    layer.write_to(&mut Export::open(&host.nbd_sockets(), file, "qcow2", Mode::Write)?.nbd)?;
    fs::File::open(file)?.sync_all()
}
