//! What a migration does with a VM's protection: it takes it along, uses the replica, and reverses the two ends.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs, io,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use lifeboat_replica::{round::Task, storage::Files, target::ReplicaHost};
use rustix::fs::MetadataExt;
use virt::{connect::Connect, domain::Domain};

use super::{
    Replication,
    capture::{self, Hold},
    merge, pause, seal,
    sender::Sender,
    storage, tracking, unmerged, upkeep,
};
use crate::{
    VmId,
    files::{at, image, local::LocalFiles, paths, status::stamp_at, store},
    libvirt::{
        activity::{Turn, outgoing::Transfer, phase::Work},
        admission,
        api::{calls, failure::Failure},
        disks::{memory_bitmaps::Nodes, overlay},
        durable,
        host::{Host, describe, residents::Freshness},
        needs::{self, Item, Local, Manifest, Purpose},
        records::{
            arrival::{Arrival, Inherited},
            departure::Handover,
            protection::{self, Baseline, Changes, Mark, Protection},
            replica::{self, Held, Point, Replica},
        },
        support::{lock, now_ms},
    },
    preflight::{Assessment, Disposition},
    replicas::Round,
};

/// How long the start of a migration waits for a round to end.
const GIVES_WAY_WITHIN: Duration = Duration::from_secs(10);
const TURN_WITHIN: Duration = Duration::from_secs(20);

/// Source: ends a round's backup job, which would block the migration. No round starts while the turn is held.
pub(crate) async fn give_way(host: &Arc<Host>, vm: VmId) -> Option<Turn> {
    host.records.protections.get(vm)?;
    let work = host.client.on_storage(host, "end a replication round", move |host, connection| {
        let turn = host
            .activity
            .begin_while(vm, Work::Migration, &Arc::default(), |waited| waited < GIVES_WAY_WITHIN)
            .ok();
        if turn.is_some() {
            capture::release(host, calls::find(connection, vm)?.as_ref(), vm)?;
        }
        Ok(turn)
    });
    // The migration reports what still stands in its way.
    work.await.ok().flatten()
}

/// Source: waits until nothing else works on the VM, and merges the overlays of an earlier attempt.
pub(crate) fn make_ready(
    replication: &Replication,
    vm: VmId,
    domain: &Domain,
    transfer: &Transfer,
) -> Result<Option<Turn>, Failure> {
    if replication.host.records.protections.get(vm).is_none() {
        return Ok(None);
    }
    let waits = |_| transfer.check().is_ok();
    let turn = replication.host.activity.begin_while(vm, Work::Migration, &Arc::default(), waits);
    transfer.check()?;
    let turn = Some(turn?);
    let goes_on = || {
        transfer.check().and_then(|()| {
            seal::obstacle(&replication.host, vm)
                .map_or(Ok(()), |it| Err(io::Error::other(it.to_string())))
        })
    };
    seal::wait(&replication.host, vm, goes_on)?;
    if let Err(failure) = upkeep::settle(replication, vm, Some(domain)) {
        tracing::warn!(%vm, %failure, "cannot clean up after replication before the migration");
        overlay::refuse_if_lost(domain)?;
        // The guest may still be paused for the merge.
        if pause::overlay(&replication.host, vm).is_some() {
            return Err(failure);
        }
    }
    Ok(turn)
}

/// Source: has the attempt after a failure of [`Sender::hand_over`] make a full copy.
pub(crate) fn avoid_replica_once(replication: &Replication, manifest: &mut Manifest) {
    let has_failed = lock(&replication.failed).remove(&manifest.vm);
    if let Some(protection) = manifest.protection.as_mut().filter(|_| has_failed) {
        protection.purpose = Purpose::FullCopy;
    }
}

impl Sender<'_> {
    /// Makes the replica equal to the disks as they are now. `track` is first called for each disk that a running guest writes to,
    /// with the index of its item.
    pub(crate) fn hand_over(
        &self,
        replication: &Replication,
        assessment: &Assessment,
        track: impl FnMut(usize) -> Result<(), Failure>,
    ) -> Result<Handover, Failure> {
        let manifest = self.manifest;
        let terms = manifest.protection.as_ref().and_then(|it| it.terms.clone());
        let terms = terms.ok_or_else(|| Failure::Refused("the VM is not protected".into()))?;
        let disks = manifest.items.iter().zip(&assessment.files).enumerate();
        let live = disks.filter(|(_, (item, file))| file.replica && item.changing);
        let hold = Hold::Migration(self.transfer.interrupt());
        let tracked = live.map(|(index, _)| index).try_for_each(track);
        let sent = tracked.and_then(|()| self.send(assessment, hold, &Task::complete(false)));
        let (_, commit) = sent.inspect_err(|_| {
            if self.transfer.check().is_ok() && !self.channel.is_lost() {
                lock(&replication.failed).insert(manifest.vm);
            }
        })?;
        let commit = commit.expect("a round that must not pause makes a recovery point");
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
            completed_at_ms: manifest.run.is_none().then(now_ms),
        })
    }
}

/// Source: the VM has left. With the `handover` of a complete migration, its disks become its replica.
/// Can be repeated.
pub(crate) fn departed(
    host: &Host,
    connection: &Connect,
    vm: VmId,
    handover: Option<&Handover>,
) -> Result<(), Failure> {
    if let Some(handover) = handover {
        let _turn = host
            .activity
            .begin_while(vm, Work::Migration, &Arc::default(), |waited| waited < TURN_WITHIN)?;
        let manifest = &handover.commit.described.manifest;
        let disks = || manifest.items.iter().filter(|item| handover.disks.contains(&item.name));
        // Release 0.4.0 gave a running guest overlays. For a shut-off VM, a file of that name is outdated.
        let mut overlaid = disks().filter(|item| item.changing);
        overlaid.try_for_each(|item| merge::file_of(item.path()))?;
        let has_snapshots = disks().any(|item| item.header().is_some_and(|it| it.snapshots > 0));
        // A volume stays as it is, and a recovery point needs all disks.
        if !has_snapshots
            && !manifest.is_on_files()
            && !is_needed_here(host, connection, vm, handover)?
        {
            keep_as_replica(host, vm, handover)?;
        }
    }
    host.estimates.set_pending(vm, None);
    host.records.stopped.end(vm)?;
    if host.records.protections.get(vm).is_some() {
        unmerged::give_up(host, vm)?;
        host.records.protections.change(vm, |record| *record = Protection::default())?;
    }
    Ok(())
}

/// Whether one of the VM's disks has another user or another name on this host, so that it must stay as it is.
fn is_needed_here(
    host: &Host,
    connection: &Connect,
    vm: VmId,
    handover: &Handover,
) -> Result<bool, Failure> {
    let mut uses = admission::uses(host, connection, vm, Freshness::Now)?;
    uses.extend(host.records.other_arrivals(vm).iter().flat_map(Arrival::uses));
    let items = handover.commit.described.manifest.items.iter();
    let mut disks =
        items.filter(|item| handover.disks.contains(&item.name)).filter_map(Item::local);
    let own = host.records.replicas.get(vm).unwrap_or_default().owned;
    Ok(disks.any(|Local { resolved, .. }| {
        let Ok(file) = resolved.metadata() else { return false };
        let own_names =
            own.iter().filter(|it| it.metadata().is_ok_and(|it| it.ino() == file.ino())).count();
        file.nlink() > 1 + own_names as u64
            || uses.iter().any(|other| other.path == *resolved || other.unreadable)
            || overlay::is_open(resolved).unwrap_or(true)
            || !admission::list_overlays(resolved)
                .is_ok_and(|all| all.iter().all(|it| overlay::is_leftover(it, resolved)))
    }))
}

fn keep_as_replica(host: &Host, vm: VmId, handover: &Handover) -> Result<(), Failure> {
    let stored = host.records.replicas.get(vm).and_then(|replica| replica.point);
    let point = match stored.filter(|point| point.lineage == handover.commit.lineage) {
        Some(point) => point,
        None => {
            storage::keep_points(host, vm, None);
            storage::delete(host, vm, None)?;
            adopt_files(host, vm, handover)?
        }
    };
    for Held { path, stamp, .. } in &point.disks {
        if stamp_at(path).ok() == *stamp {
            durable::remove(path)?;
        }
    }
    Ok(())
}

/// Gives the disks their replicas' names in addition, copies the device state, and records the recovery point.
fn adopt_files(host: &Host, vm: VmId, handover: &Handover) -> io::Result<Point> {
    let Handover { commit, shared, .. } = handover;
    let manifest = &commit.described.manifest;
    let resolved = |item: &Item| paths::resolve(item.path()).map_err(at(item.path()));
    let (mut disks, mut state, mut needs) = (Vec::new(), Vec::new(), BTreeSet::new());
    for (index, item) in manifest.items.iter().enumerate() {
        let held = |file: PathBuf| io::Result::Ok(Held::new(&item.name, &resolved(item)?, &file));
        if handover.disks.contains(&item.name) {
            let backing = item.backing.as_deref().map(Path::new);
            disks.push(held(replica::file_of(vm, &resolved(item)?, item, backing))?);
        } else if shared.contains(&item.name) {
            continue;
        } else if needs::is_state(item) {
            state.push(held(host.target(vm).state_file(commit.lineage, index))?);
        } else if !item.writable {
            needs.insert(resolved(item)?);
        }
    }
    let mut replica = Replica::default();
    (replica.name, replica.source) = (manifest.name.clone(), Some(handover.terms.clone()));
    (replica.memory_bytes, replica.needs) = (commit.described.summary.memory_bytes, needs);
    replica.owned = disks.iter().chain(&state).map(|held| held.file.clone()).collect();
    replica.originals = disks.iter().map(|held| (held.file.clone(), held.path.clone())).collect();
    host.records.replicas.put(vm, &replica)?;
    let mut backings = Vec::new();
    for (item, held) in
        manifest.items.iter().filter(|it| handover.disks.contains(&it.name)).zip(&mut disks)
    {
        if item.header().is_some() {
            image::reset_bitmaps(&held.path, None)?;
        }
        LocalFiles.link(&held.path, &held.file)?;
        held.stamp = Some(stamp_at(&held.file)?);
        let chain = manifest.backing_chain(item).filter_map(|it| Some((it.path(), it.local()?)));
        backings.extend(chain.map(|(path, local)| (PathBuf::from(path), local.stamp)));
    }
    for held in &mut state {
        store::write_private(&held.file, &fs::read(&held.path).map_err(at(&held.path))?)?;
        held.stamp = Some(stamp_at(&held.file)?);
    }
    // The disks hold the guest's writes up to its switchover. The destination's bitmaps cover those too.
    let captured_at_ms = handover.completed_at_ms.unwrap_or(0);
    let mut point = Point::new(commit.lineage, captured_at_ms, commit.described.clone());
    (point.disks, point.state, point.backings, point.shared) =
        (disks, state, backings, shared.clone());
    (point.sequence, point.running_ms) = (commit.sequence, Some(host.running_ms()));
    replica.point = Some(point.clone());
    replica.note_directories(&LocalFiles);
    host.records.replicas.put(vm, &replica).map(|()| point)
}

/// Destination: keeps a guest that is about to boot from writing to a replica that earlier recovery points need. The
/// overlays become part of the arrival. Can be repeated.
pub(crate) fn shield_replica(host: &Host, vm: VmId, domain: &Domain) -> Result<(), Failure> {
    let replica = host.records.replicas.get(vm).filter(|it| host.target(vm).keeps_points(it));
    let (Some(point), Some(mut arrival)) =
        (replica.and_then(|it| it.point), host.records.arrivals.get(vm))
    else {
        return Ok(());
    };
    if domain.is_active()? || arrival.inherited.is_none() {
        return Ok(());
    }
    for item in describe::manifest(host, domain, vm)?.items.iter().filter(|it| it.writable) {
        let is_replica = |held: &Held| {
            held.is_in_place(&LocalFiles) && item.local().is_some_and(|it| it.resolved == held.path)
        };
        if point.disks.iter().any(is_replica) {
            overlay::create_offline(domain, item)?;
            arrival.add_overlay(&overlay::path(item.path()), &host.records.provenance)?;
            host.records.arrivals.put(vm, &arrival)?;
        }
    }
    Ok(())
}

/// Destination: the VM lives here. Its protection goes on, towards its former host if it has reached the site of its
/// replica. Can be repeated.
pub(crate) fn arrived(
    host: &Host,
    vm: VmId,
    domain: &Domain,
    arrival: &Arrival,
) -> Result<(), Failure> {
    let point = host.records.replicas.get(vm).and_then(|replica| replica.point);
    if let Some(Inherited { protection, lineage }) = &arrival.inherited
        && (point.is_some() || host.records.protections.get(vm).is_none())
    {
        let point = point.filter(|point| Some(point.lineage) == *lineage);
        // Only the replica of a running guest has got a bitmap.
        let has_bitmaps = arrival.was_active() != Some(false);
        let baseline =
            point.map(|point| baseline(host, vm, domain, &point, has_bitmaps)).transpose()?;
        let mut record = Protection {
            name: domain.name()?,
            terms: protection.terms.clone(),
            obsolete: protection.obsolete.clone(),
            bitmaps: protection.bitmaps.iter().chain(lineage).copied().collect(),
            frozen: protection.frozen,
            templates: protection.templates.clone(),
            sequence: host.target(vm).last_sequence(),
            ..Protection::default()
        };
        if record.terms.as_ref().is_some_and(|terms| terms.site == host.settings().site) {
            record.set_terms(Some(protection.reversed.clone()));
        }
        record.obsolete.remove(&host.settings().host);
        if let Some(terms) = protection.terms.as_ref().filter(|_| protection.is_last_copy) {
            record.obsolete.remove(&terms.host);
        }
        if let Some((baseline, memory_bitmaps)) = baseline {
            record.memory_bitmaps = memory_bitmaps;
            record.baselines = vec![baseline];
            record.tracked = record.images(true).map(Path::to_owned).collect();
            record.last = Some(Round { captured_at_ms: now_ms(), ..Round::default() });
        }
        host.records.protections.change(vm, |stored| *stored = record)?;
    }
    if arrival.comes_home {
        unmerged::note_named(host, vm, domain)?;
    }
    storage::keep_points(host, vm, Some(domain));
    storage::delete(host, vm, Some(&domain.connect()?))
}

/// The marks of the disks that are still exactly the recovery point, with all later writes in their overlays. Also
/// gives the QEMU process, if that has got bitmaps in memory.
fn baseline(
    host: &Host,
    vm: VmId,
    domain: &Domain,
    point: &Point,
    has_bitmaps: bool,
) -> Result<(Baseline, Option<String>), Failure> {
    let manifest = describe::manifest_to_copy(host, domain, vm)?;
    let run = protection::run_of(&host.config.run_directory, &manifest.name);
    let (mut disks, tracks) = (BTreeMap::new(), has_bitmaps && tracking::is_on(host, &manifest));
    let mut nodes = None;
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
            Some(top) => run.as_deref().filter(|_| top.changing).and_then(|run| {
                let mut tracking =
                    tracking::choose(&manifest, item, item.header().is_some() && tracks);
                // The merge of the overlay marks all that the guest has written.
                if tracking == Changes::InMemory {
                    let nodes = nodes.get_or_insert_with(|| Nodes::keeping(domain, &[]));
                    if !nodes.as_ref().is_ok_and(|it| it.add(domain, item, point.lineage).is_ok()) {
                        tracking = Changes::Unknown;
                    }
                }
                Mark::running(&manifest, item, run, 0, tracking)
            }),
            None if item.changing => None,
            None => Mark::resting(&manifest, item),
        };
        disks.extend(mark.map(|mark| (item.name.clone(), mark)));
    }
    Ok((Baseline { lineage: point.lineage, disks }, nodes.and(run)))
}
