//! What a migration does with a VM's protection: it takes it along, uses the replica, and reverses the two ends.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs, io,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use serde::{Deserialize, Serialize};
use virt::domain::Domain;

use super::{
    capture::{self, Hold},
    merge, overlay, pause,
    protection::{self, Baseline, Mark, Protection, Purpose, Travelling},
    replica::{self, Held, Point, Replica},
    round::{self, Commit, Sender},
    turns::Turn,
    upkeep,
};
use crate::{
    VmId,
    files::{at, if_present, image, paths, status::Stamp, store},
    libvirt::{
        Inner,
        calls::{self, Failure},
        needs::{Item, Manifest, describe},
        transfer::outgoing::Transfer,
    },
    preflight::{Assessment, Disposition},
    standby::{Round, Terms},
};

const MIGRATING: &str = "the VM is migrating";
/// How long the start of a migration waits for a round to end.
const GIVES_WAY_WITHIN: Duration = Duration::from_secs(10);
const TURN_WITHIN: Duration = Duration::from_secs(20);

/// The source's record of a migration that has updated the replica.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(in crate::libvirt) struct Handover {
    commit: Commit,
    /// The terms that lead to the destination.
    terms: Terms,
    /// The items that went to the replica, and those on shared storage.
    disks: BTreeSet<String>,
    shared: BTreeSet<String>,
    /// When the migration was known to be complete, in Unix milliseconds. Without that, the guest may have written
    /// here what the destination never got.
    completed_at_ms: Option<u64>,
}

impl Handover {
    pub(in crate::libvirt) fn note_complete(&mut self) {
        self.completed_at_ms.get_or_insert_with(super::now_ms);
    }
}

/// The destination's record of an incoming VM's protection.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(in crate::libvirt) struct Inherited {
    pub(in crate::libvirt) protection: Travelling,
    /// That of the recovery point that the VM's disks start from.
    pub(in crate::libvirt) lineage: Option<u64>,
}

/// Source: what to tell destinations; `None` for a VM without protection.
pub(in crate::libvirt) fn travelling(inner: &Inner, vm: VmId) -> Option<Travelling> {
    let Protection { terms, obsolete, bitmaps, .. } = inner.standby.protections.get(vm)?;
    let every_s = terms.as_ref().map_or(0, |terms| terms.every_s);
    // QEMU has not activated the disks of a guest that arrived paused.
    let is_usable = terms.is_some() && inner.unresumed.waited(vm).is_none();
    Some(Travelling {
        reversed: Terms::new(inner.settings.site.clone(), inner.settings.host.clone(), every_s),
        pending: inner.standby.pending.by_disk(vm),
        memory_bytes: inner.listed.vm(vm).map_or(0, |known| known.memory),
        purpose: if is_usable { Purpose::Migration } else { Purpose::FullCopy },
        terms,
        obsolete,
        bitmaps,
    })
}

/// Source: ends a round's backup job, which would block the migration. No round starts while the turn is held.
pub(in crate::libvirt) async fn give_way(inner: &Arc<Inner>, vm: VmId) -> Option<Turn> {
    inner.standby.protections.get(vm)?;
    let work = inner.on_storage("end a replication round", move |inner, connection| {
        let turn = inner.standby.turns.take(vm, MIGRATING, GIVES_WAY_WITHIN);
        if turn.is_some() {
            capture::release(inner, calls::find(connection, vm)?.as_ref(), vm)?;
        }
        Ok(turn)
    });
    // The migration reports what still stands in its way.
    work.await.ok().flatten()
}

/// Source: waits until nothing else works on the VM, and merges the overlays of an earlier attempt.
pub(in crate::libvirt) fn make_ready(
    inner: &Inner,
    vm: VmId,
    domain: &Domain,
    transfer: &Transfer,
) -> Result<Option<Turn>, Failure> {
    if inner.standby.protections.get(vm).is_none() {
        return Ok(None);
    }
    let waits = || transfer.check().is_ok();
    let turn = inner.standby.turns.take_while(vm, MIGRATING, &Arc::default(), waits);
    transfer.check()?;
    if let Err(failure) = upkeep::settle(inner, vm, Some(domain)) {
        tracing::warn!(%vm, %failure, "cannot clean up after replication before the migration");
        overlay::refuse_if_lost(domain)?;
        // The guest may still be paused for the merge.
        if pause::overlay(inner, vm).is_some() {
            return Err(failure);
        }
    }
    Ok(turn)
}

/// Source: has the attempt after a failure of [`Sender::hand_over`] make a full copy.
pub(in crate::libvirt) fn avoid_replica_once(inner: &Inner, manifest: &mut Manifest) {
    let has_failed = inner.standby.failed().remove(&manifest.vm);
    if let Some(protection) = manifest.protection.as_mut().filter(|_| has_failed) {
        protection.purpose = Purpose::FullCopy;
    }
}

impl Sender<'_> {
    /// Puts overlays on a running guest's disks, and makes the replica equal to the images below.
    pub(in crate::libvirt) fn hand_over(
        &self,
        assessment: &Assessment,
    ) -> Result<Handover, Failure> {
        let (manifest, standby) = (self.manifest, &self.inner.standby);
        let terms = manifest.protection.as_ref().and_then(|it| it.terms.clone());
        let terms = terms.ok_or_else(|| Failure::Refused("the VM is not protected".into()))?;
        let (_, commit) = self.send(assessment, Hold::Overlays, false).inspect_err(|_| {
            if self.transfer.check().is_ok() && !self.channel.is_lost() {
                standby.failed().insert(manifest.vm);
            }
        })?;
        let named = |which: fn(&crate::preflight::FileDecision) -> bool| {
            assessment
                .files
                .iter()
                .filter(|file| which(file))
                .map(|file| file.source.clone())
                .collect()
        };
        Ok(Handover {
            commit,
            terms,
            disks: named(|file| file.replica),
            shared: named(|file| file.disposition == Disposition::Shared),
            completed_at_ms: manifest.run.is_none().then(super::now_ms),
        })
    }
}

/// Source: the VM has left. With the `handover` of a complete migration, its disks become its replica.
/// Can be repeated.
pub(in crate::libvirt) fn departed(
    inner: &Inner,
    vm: VmId,
    handover: Option<&Handover>,
) -> Result<(), Failure> {
    if let Some(handover) = handover {
        let _turn = inner.standby.turns.take(vm, MIGRATING, TURN_WITHIN).ok_or_else(super::busy)?;
        let manifest = &handover.commit.described.manifest;
        let disks = || manifest.items.iter().filter(|item| handover.disks.contains(&item.name));
        // A shut-off VM got no overlay, so a file of that name is an outdated leftover.
        let mut overlaid = disks().filter(|item| item.changing);
        overlaid.try_for_each(|item| merge::file_of(item.path()))?;
        let has_snapshots = disks().any(|item| item.header().is_some_and(|it| it.snapshots > 0));
        if !has_snapshots {
            keep_as_replica(inner, vm, handover)?;
        }
    }
    inner.standby.pending.set(inner, vm, None);
    if inner.standby.protections.get(vm).is_some() {
        inner.standby.protections.change(vm, |record| *record = Protection::default())?;
    }
    Ok(())
}

fn keep_as_replica(inner: &Inner, vm: VmId, handover: &Handover) -> Result<(), Failure> {
    let stored = inner.standby.replicas.get(vm).and_then(|replica| replica.point);
    let point = match stored.filter(|point| point.lineage == handover.commit.lineage) {
        Some(point) => point,
        None => {
            replica::delete(inner, vm, None)?;
            adopt_files(inner, vm, handover)?
        }
    };
    for Held { path, stamp, .. } in &point.disks {
        if Stamp::read(path).ok() == *stamp {
            replica::remove_durably(path)?;
        }
    }
    Ok(())
}

/// Gives the disks their replicas' names in addition, copies the device state, and records the recovery point.
fn adopt_files(inner: &Inner, vm: VmId, handover: &Handover) -> io::Result<Point> {
    let Handover { commit, shared, .. } = handover;
    let manifest = &commit.described.manifest;
    let resolved = |item: &Item| paths::resolve(item.path()).map_err(at(item.path()));
    let (mut disks, mut state, mut needs) = (Vec::new(), Vec::new(), BTreeSet::new());
    for (index, item) in manifest.items.iter().enumerate() {
        let held = |file| {
            Ok::<_, io::Error>(Held {
                name: item.name.clone(),
                path: resolved(item)?,
                file,
                stamp: None,
            })
        };
        if handover.disks.contains(&item.name) {
            let backing = item.backing.as_deref().map(Path::new);
            disks.push(held(replica::file_of(vm, &resolved(item)?, item, backing))?);
        } else if shared.contains(&item.name) {
            continue;
        } else if round::is_state(item) {
            state.push(held(replica::state_file(inner, vm, commit.lineage, index))?);
        } else if !item.writable {
            needs.insert(resolved(item)?);
        }
    }
    let mut replica = Replica {
        name: manifest.name.clone(),
        memory_bytes: commit.described.summary.memory_bytes,
        source: Some(handover.terms.clone()),
        owned: disks.iter().chain(&state).map(|held| held.file.clone()).collect(),
        needs,
        ..Replica::default()
    };
    inner.standby.replicas.put(vm, &replica)?;
    let mut backings = Vec::new();
    for (item, held) in
        manifest.items.iter().filter(|it| handover.disks.contains(&it.name)).zip(&mut disks)
    {
        if item.header().is_some() {
            image::reset_bitmaps(&held.path, None)?;
        }
        if_present(fs::remove_file(&held.file))?;
        fs::hard_link(&held.path, &held.file).map_err(at(&held.path))?;
        fs::File::open(paths::directory(&held.file))?.sync_all()?;
        held.stamp = Some(Stamp::read(&held.file)?);
        let chain = manifest.backing_chain(item).filter_map(|it| Some((it.path(), it.local()?)));
        backings.extend(chain.map(|(path, local)| (PathBuf::from(path), local.stamp)));
    }
    for held in &mut state {
        store::write_private(&held.file, &fs::read(&held.path).map_err(at(&held.path))?)?;
        held.stamp = Some(Stamp::read(&held.file)?);
    }
    // The disks hold the guest's writes up to its switchover. The destination's bitmaps cover those too.
    let point = Point {
        lineage: commit.lineage,
        captured_at_ms: handover.completed_at_ms.unwrap_or(0),
        quiesced: false,
        described: commit.described.clone(),
        disks,
        state,
        backings,
        shared: shared.clone(),
        merging: false,
    };
    replica.point = Some(point.clone());
    inner.standby.replicas.put(vm, &replica).map(|()| point)
}

/// Destination: the VM lives here. Its protection goes on, towards its former host if it has reached the site of its
/// replica. Can be repeated.
pub(in crate::libvirt) fn arrived(
    inner: &Inner,
    vm: VmId,
    domain: &Domain,
    inherited: Option<&Inherited>,
) -> Result<(), Failure> {
    let point = inner.standby.replicas.get(vm).and_then(|replica| replica.point);
    if let Some(Inherited { protection, lineage }) = inherited
        && (point.is_some() || inner.standby.protections.get(vm).is_none())
    {
        let point = point.filter(|point| Some(point.lineage) == *lineage);
        let baseline = point.map(|point| baseline(inner, vm, domain, &point)).transpose()?;
        let mut record = Protection {
            name: domain.name()?,
            terms: protection.terms.clone(),
            obsolete: protection.obsolete.clone(),
            bitmaps: protection.bitmaps.iter().chain(lineage).copied().collect(),
            ..Protection::default()
        };
        if record.terms.as_ref().is_some_and(|terms| terms.site == inner.settings.site) {
            record.set_terms(Some(protection.reversed.clone()));
        }
        record.obsolete.remove(&inner.settings.host);
        if let Some(baseline) = baseline {
            record.baselines = vec![baseline];
            record.last = Some(Round { captured_at_ms: super::now_ms(), ..Round::default() });
        }
        inner.standby.protections.change(vm, |stored| *stored = record)?;
    }
    replica::delete(inner, vm, None)
}

/// The marks of the disks that are still exactly the recovery point, with all later writes in their overlays.
fn baseline(inner: &Inner, vm: VmId, domain: &Domain, point: &Point) -> Result<Baseline, Failure> {
    let manifest = describe::manifest(inner, domain, vm)?;
    let run = protection::run_of(&inner.config.run_directory, &manifest.name);
    let mut disks = BTreeMap::new();
    for item in &manifest.items {
        let Some(local) = item.local() else { continue };
        if !point
            .disks
            .iter()
            .any(|held| held.path == local.resolved && held.stamp == Some(local.stamp))
        {
            continue;
        }
        let overlay = overlay::path(item.path());
        let mark = match manifest.items.iter().find(|top| top.path() == overlay) {
            Some(top) => run
                .as_deref()
                .filter(|_| top.changing)
                .and_then(|run| Mark::running(&manifest, item, run, 0, item.header().is_some())),
            None if item.changing => None,
            None => Mark::resting(&manifest, item),
        };
        disks.extend(mark.map(|mark| (item.name.clone(), mark)));
    }
    Ok(Baseline { lineage: point.lineage, disks })
}
