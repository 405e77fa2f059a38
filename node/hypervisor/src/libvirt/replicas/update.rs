//! The destination's side of a round, before and after its [exchange](super::reception).

use std::{
    collections::BTreeMap,
    io,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use lifeboat_replica::target::{ReplicaHost, Target};
use virt::connect::Connect;

use super::{last_copy, replacement, seal, seed, storage};
use crate::{
    VmId,
    files::{activity, channel::FileChannel, local::LocalFiles, paths, status::allocated_at},
    libvirt::{
        admission::Decision,
        api::{failure::Failure, owner::Owner},
        drill,
        host::Host,
        needs::{
            Item, Manifest, Role,
            placement::{Action, Placement},
        },
        records::replica::Replica,
        transfer::{
            Request,
            receiver::{Ready, Receiver},
        },
    },
};

const REPORTS_EVERY: Duration = Duration::from_secs(1);

pub(super) struct Update<'a> {
    pub(super) host: &'a Arc<Host>,
    pub(super) connection: &'a Connect,
    pub(super) channel: &'a FileChannel,
    pub(super) manifest: &'a Manifest,
    pub(super) decision: &'a Decision,
    /// By their index in the manifest.
    pub(super) disks: BTreeMap<usize, Disk<'a>>,
    /// The user and group that QEMU runs as.
    pub(super) qemu: Option<(u32, u32)>,
    /// Whether the source gives up unless it hears of progress.
    reports_progress: bool,
}

/// A disk that goes to the replica.
pub(super) struct Disk<'a> {
    pub(super) item: &'a Item,
    pub(super) to: &'a Placement,
    pub(super) file: &'a Path,
}

impl<'a> Update<'a> {
    fn new(receiver: &'a Receiver<'_>) -> Self {
        let Receiver { host, connection, channel, manifest, decision, qemu, is_resumable, .. } =
            receiver;
        let decided = manifest.items.iter().zip(&decision.actions).enumerate();
        let disks = decided.filter_map(|(index, (item, action))| {
            let to = action.placement()?;
            Some((index, Disk { item, to, file: to.replica.as_deref()? }))
        });
        let (disks, reports_progress) = (disks.collect(), *is_resumable && !manifest.is_round());
        Self { host, connection, channel, manifest, decision, disks, qemu: *qemu, reports_progress }
    }

    pub(super) fn target(&self) -> Target<'a, Host> {
        self.host.target(self.manifest.vm)
    }

    /// Runs work whose time grows with the disks. It must send nothing.
    pub(super) fn reporting<T>(
        &self,
        work: impl FnOnce() -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        if !self.reports_progress {
            return work();
        }
        let (channel, paths) =
            (self.channel, Vec::from_iter(self.disks.values().map(|it| it.to.path.clone())));
        activity::watch(&paths, REPORTS_EVERY, || channel.report_progress(), work)?
    }

    /// Completes the present recovery point, and saves what only that has.
    fn preserve_point(&self) -> Result<(), Failure> {
        let (vm, target) = (self.manifest.vm, self.target());
        let Some(mut replica) = self.host.records.replicas.get(vm) else { return Ok(()) };
        storage::refuse_if_used(self.host, self.connection, &replica)?;
        target.resume_merge(&mut replica)?;
        replacement::rebase(self.host, vm, &mut replica)?;
        let is_continued = self.continues(&replica);
        let compared = Vec::from_iter(self.disks.values().map(|it| it.file));
        if !self.manifest.is_round()
            || !is_continued
            || last_copy::is_due(&replica, self.manifest, &compared)
        {
            target.take_back(&mut replica)?;
        }
        last_copy::keep(&replica, self.manifest, &compared)?;
        if self.manifest.is_round() || self.decision.assessment.uses_replica() {
            if !is_continued {
                target.seal(&replica)?;
            }
            seal::wait(self.host, vm, || self.channel.check_open())?;
        }
        Ok(())
    }

    /// Whether each disk of the present point gets a delta, on the same backing images.
    fn continues(&self, replica: &Replica) -> bool {
        let replaces = self.decided().any(|(item, it)| {
            !item.writable
                && item.role == Role::Disk
                && it.placement().is_some_and(|to| to.occupant.is_some())
        });
        !replaces
            && replica.sound_point(&LocalFiles).is_some_and(|it| {
                it.disks.iter().all(|held| self.disks.values().any(|disk| disk.file == held.file))
            })
    }

    /// Test copies give way to the whole files that this and the other arrivals bring, and so do earlier recovery points in a round.
    /// A replica makes room as its blocks arrive.
    fn make_room(&self) -> Result<(), Failure> {
        if !self.manifest.is_round() {
            drill::end_all(self.host)?;
        }
        for (vm, file) in self.host.records.read_by_copies() {
            if self
                .decision
                .actions
                .iter()
                .any(|it| it.placement().is_some_and(|to| to.path == file))
            {
                drill::end(self.host, vm)?;
            }
        }
        let mut needed = BTreeMap::<u64, u64>::new();
        let placements = self.decision.actions.iter().filter_map(Action::placement);
        for to in placements.filter(|to| to.replica.is_none()) {
            let Some(id) = to.filesystem.map(|it| it.id) else { continue };
            let bytes =
                needed.entry(id).or_insert_with(|| self.host.reserved(self.manifest.vm, id));
            *bytes += to.bytes.saturating_sub(allocated_at(&paths::partial(&to.path)));
            self.target().make_room(&to.path, *bytes)?;
        }
        Ok(())
    }

    /// Records what the round may create. Call it before any file is copied.
    fn announce(&self) -> Result<(), Failure> {
        let vm = self.manifest.vm;
        let mut replica = self.host.records.replicas.get(vm).unwrap_or_default();
        replica.name.clone_from(&self.manifest.name);
        if let Some(protection) = &self.manifest.protection {
            replica.source = Some(protection.reversed.clone());
            replica.memory_bytes = protection.memory_bytes;
        }
        replica.owned.extend(self.disks.values().map(|disk| disk.file.to_owned()));
        replica.needs.extend(self.needs());
        let copied = self.decided().filter(|(item, _)| !item.writable);
        replica.brought.extend(copied.filter_map(|(_, it)| Some(it.placement()?.path.clone())));
        replica.is_discarded = false;
        replica.note_directories(&LocalFiles);
        Ok(self.host.records.replicas.put(vm, &replica)?)
    }

    pub(super) fn decided(&self) -> impl Iterator<Item = (&Item, &Action)> {
        self.manifest.items.iter().zip(&self.decision.actions)
    }

    /// The read-only files, at their paths on this host.
    pub(super) fn needs(&self) -> impl Iterator<Item = PathBuf> {
        let read_only = self.decided().filter(|(item, _)| !item.writable);
        read_only.filter_map(|(_, action)| action.path().map(Path::to_owned))
    }
}

/// Copies files, and then updates the replica if one is used. Returns its new lineage too.
pub(crate) fn obtain_all<'a>(
    receiver: &'a Receiver<'_>,
) -> Result<(Vec<Ready<'a>>, Option<u64>), Failure> {
    let (Receiver { host, channel, manifest, decision, .. }, update) =
        (receiver, Update::new(receiver));
    if let Err(failure) = update.make_room() {
        tracing::warn!(vm = manifest.name, %failure, "cannot remove test copies or earlier recovery points");
    }
    let preserved = update.reporting(|| update.preserve_point());
    if !manifest.is_round() && !decision.assessment.uses_replica() {
        if let Err(failure) = preserved {
            tracing::warn!(vm = manifest.name, %failure, "cannot examine the replica; a full copy does not need it");
            last_copy::link(&update.target().replica(), manifest)?;
        }
        let ready = receiver.obtain_files()?;
        return receiver.restore_volumes().map(|()| (ready, None));
    }
    preserved?;
    update.announce()?;
    seed::take_over(host, manifest, decision)?;
    let mut ready = receiver.obtain_files()?;
    if manifest.is_round() {
        let templates = update.decided().filter(|(item, _)| item.is_template);
        let templates = Vec::from_iter(templates.filter_map(|(_, action)| action.path()));
        replacement::begin(host, manifest.vm, std::mem::take(&mut ready), &templates)?;
    }
    channel.send(&Request::Replicate)?;
    Ok((ready, update.receive()?))
}

/// Receives a round of its own. Nothing is reserved, and no file of the VM's own is put in place.
pub(crate) fn run_round(
    host: &Arc<Host>,
    vm: VmId,
    channel: &FileChannel,
    qemu: Option<Owner>,
    sender: Option<(String, String)>,
) -> Result<(), Failure> {
    if !host.records.histories.is_readable(vm) {
        return Err(Failure::Refused(
            "the record of its earlier recovery points is unreadable; see `lifeboat doctor`".into(),
        ));
    }
    settle_replacements(host, vm)?;
    let receiver = Receiver::accept(host, vm, channel, qemu, true)?;
    if let Some((sender, site)) = sender {
        let named =
            receiver.manifest.protection.as_ref().map(|it| (&it.reversed.host, &it.reversed.site));
        if named != Some((&sender, &site)) {
            return Err(Failure::Refused(format!(
                "the round comes from {sender}, but names another source"
            )));
        }
        super::quota::apply(&receiver, &site)?;
    }
    let received = obtain_all(&receiver).map(drop);
    settle_replacements(host, vm)?;
    received?;
    // The source reads this before it closes the channel.
    channel.send(&Request::Done)?;
    if let Err(error) = host.target(vm).prune() {
        tracing::warn!(%vm, %error, "cannot remove old recovery points");
    }
    channel.wait_for_close();
    Ok(())
}

/// Keeps or takes back the read-only files that a round has replaced. The caller has the VM's turn.
pub(crate) fn settle_replacements(host: &Host, vm: VmId) -> io::Result<()> {
    let replica = host.records.replicas.get(vm).filter(|it| !it.replaced.is_empty());
    replica.map_or(Ok(()), |mut it| host.target(vm).resume_merge(&mut it))
}
