//! The destination's side of a round. See `round` for the exchange, and `replica` for what is stored.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    hash::{BuildHasher, RandomState},
    io,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use lifeboat_replica::{
    blocks::{self, Guessing},
    position::Position,
};
use virt::connect::Connect;

use super::{
    cursors::{Cursors, Leg},
    evidence,
    history::{self, prune, seal},
    originals,
    room::{self, Intake},
    round::{Holding, Part},
    seed, storage,
};
use crate::{
    VmId,
    files::{
        access, activity, at,
        channel::FileChannel,
        export::{Export, Mode},
        if_present,
        image::{self, Qcow2},
        nbd::Context,
        paths,
        status::{Stamp, allocated_at},
        store,
    },
    libvirt::{
        admission::{
            Decision,
            boot::{self, Circumstances},
            presence,
            replicas::LARGEST_STATE,
        },
        api::{failure::Failure, owner::Owner},
        disks::{
            retired,
            staging::{self, Staged},
        },
        drill, durable,
        host::Host,
        needs::{
            self, Item, Manifest, Purpose, Role,
            placement::{Action, Placement},
        },
        records::{
            history::{Reason, log_deletion},
            replica::{self, Basis, Commit, Held, Point, Replica},
        },
        support::now_ms,
        transfer::{
            Request,
            receiver::{Ready, Receiver},
        },
    },
    preflight::Finding,
};

const REPORTS_EVERY: Duration = Duration::from_secs(1);

struct Update<'a> {
    host: &'a Arc<Host>,
    connection: &'a Connect,
    channel: &'a FileChannel,
    manifest: &'a Manifest,
    decision: &'a Decision,
    /// The user and group that QEMU runs as.
    qemu: Option<(u32, u32)>,
    /// Whether the source gives up unless it hears of progress.
    reports_progress: bool,
}

/// A disk that goes to the replica.
struct Disk<'a> {
    item: &'a Item,
    to: &'a Placement,
    file: &'a Path,
}

impl Update<'_> {
    /// Runs work whose time grows with the disks. It must send nothing.
    fn reporting<T>(&self, work: impl FnOnce() -> Result<T, Failure>) -> Result<T, Failure> {
        if !self.reports_progress {
            return work();
        }
        let (channel, disks) = (self.channel, self.disks().into_values());
        let paths = Vec::from_iter(disks.map(|it| it.to.path.clone()));
        activity::watch(&paths, REPORTS_EVERY, || channel.report_progress(), work)?
    }

    /// Completes the present recovery point, and saves what only that has.
    fn preserve_point(&self) -> Result<(), Failure> {
        let vm = self.manifest.vm;
        let Some(mut replica) = self.host.records.replicas.get(vm) else { return Ok(()) };
        replica.refuse_if_used(self.host, self.connection)?;
        replica.resume_merge(self.host, vm)?;
        replica.rebase(self.host, vm)?;
        let is_continued = self.continues(&replica);
        if !self.manifest.is_round() || !is_continued || replica.has_lost_disks(self.manifest) {
            replica.take_back(self.host, vm)?;
        }
        replica.keep_lost_disks(self.manifest)?;
        if self.manifest.is_round() || self.decision.assessment.uses_replica() {
            if !is_continued {
                seal::begin(self.host, vm, &replica)?;
            }
            seal::wait(self.host, vm, || self.channel.check_open())?;
        }
        Ok(())
    }

    /// Whether each disk of the present point gets a delta, on the same backing images.
    fn continues(&self, replica: &Replica) -> bool {
        let disks = self.disks();
        let replaces = self.decided().any(|(_, item, it)| {
            !item.writable
                && item.role == Role::Disk
                && it.placement().is_some_and(|to| to.occupant.is_some())
        });
        !replaces
            && replica.sound_point().is_some_and(|it| {
                it.disks.iter().all(|held| disks.values().any(|disk| disk.file == held.file))
            })
    }

    /// Test copies and earlier recovery points give way to the whole files that this and the other arrivals bring.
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
                needed.entry(id).or_insert_with(|| room::reserved(self.host, self.manifest.vm, id));
            *bytes += to.bytes.saturating_sub(allocated_at(&paths::partial(&to.path)));
            prune::make_room(self.host, &to.path, *bytes)?;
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
        replica.owned.extend(self.disks().into_values().map(|disk| disk.file.to_owned()));
        replica.needs.extend(self.needs());
        let copied = self.decided().filter(|(_, item, _)| !item.writable);
        replica.brought.extend(copied.filter_map(|(_, _, it)| Some(it.placement()?.path.clone())));
        replica.is_discarded = false;
        replica.note_directories();
        Ok(self.host.records.replicas.put(vm, &replica)?)
    }

    /// Returns the lineage of the new recovery point, unless the round has paused.
    fn receive(&self) -> Result<Option<u64>, Failure> {
        let mut cursors = Cursors::new(self.host, self.manifest.vm);
        let result = self.exchange(&mut cursors);
        let Err(failure) = &result else { return result };
        let replica = self.host.records.replicas.get(self.manifest.vm).unwrap_or_default();
        if self.channel.is_intact() && !replica.point.as_ref().is_some_and(|point| point.merging) {
            // They may be unreadable, or fill a disk that guests use.
            for disk in self.disks().into_values() {
                durable::remove(&replica::delta_of(disk.file))?;
            }
            if !matches!(failure, Failure::Io(it) if it.kind() == io::ErrorKind::StorageFull) {
                self.note_corruption(replica)?;
            }
        }
        if let Err(error) = cursors.close() {
            tracing::debug!(vm = self.manifest.name, %error, "the next round repeats some of this one");
        }
        result
    }

    /// The next round then makes the replica anew.
    fn note_corruption(&self, mut replica: Replica) -> io::Result<()> {
        let Some(point) = replica.sound_point() else { return Ok(()) };
        let is_corrupt = |held: &&Held| {
            point.item(held).is_ok_and(|it| it.format == "qcow2") && image::is_corrupt(&held.file)
        };
        let Some(file) = point.disks.iter().find(is_corrupt).map(|it| it.file.clone()) else {
            return Ok(());
        };
        replica.point.iter_mut().for_each(|point| point.corrupt = Some(file.clone()));
        self.host.records.replicas.put(self.manifest.vm, &replica)
    }

    /// Prepares the disks' files. Gives what they hold, and the basis of each.
    fn examine(
        &self,
        cursors: &mut Cursors<'_>,
    ) -> Result<(Holding, BTreeMap<usize, Basis>), Failure> {
        let vm = self.manifest.vm;
        let replica = self.host.records.replicas.get(vm).unwrap_or_default();
        presence::require(self.host, vm, &replica)?;
        let damage = replica.damage(None);
        if let Some(damage) = &damage {
            if replica.cursors.is_empty() {
                tracing::warn!(
                    "the replica of {} is compared in full: {damage} [replica-damaged]",
                    replica.name
                );
            }
            history::drop_dependants(self.host, vm, Reason::Lost(damage))?;
        }
        // Read-only files that a round has replaced are put back unless it commits.
        let can_resume = replica.replaced.is_empty();
        let (mut bases, mut intact, mut positions) =
            (BTreeMap::new(), BTreeSet::new(), BTreeMap::new());
        let point = replica.point.as_ref();
        for (index, disk) in &self.disks() {
            let old =
                point.and_then(|it| Some((it, it.disks.iter().find(|it| it.file == disk.file)?)));
            let cursor = replica.cursors.get(disk.file).filter(|it| {
                let basis = self.basis(&replica, disk, it.basis.is_delta);
                can_resume && basis.is_ok_and(|basis| it.holds(disk.file, &basis))
            });
            let is_sound = old.is_some() && damage.is_none()
                || cursor.is_some_and(|it| it.basis.is_delta || it.closed.is_some());
            let exists = self.prepare(disk, is_sound, old.is_some()).map_err(at(disk.file))?;
            crate::libvirt::confine::check_backing(
                &self.decision.inspector,
                disk.file,
                &disk.item.format,
            )?;
            let (old, cursor) = (old.filter(|_| exists), cursor.filter(|_| exists));
            // A disk that is part of the recovery point is written through a delta.
            let is_delta = cursor.map_or(old.is_some(), |it| it.basis.is_delta);
            bases.insert(*index, self.basis(&replica, disk, is_delta)?);
            if let Some((point, old)) = old
                && point.item(old)?.virtual_size() == disk.item.virtual_size()
                && damage.is_none()
                && !replica.doubted.contains(disk.file)
            {
                intact.insert(*index);
                if replica::delta_of(disk.file).try_exists()? {
                    positions.insert(*index, Position::at(point.lineage));
                }
            }
            if let Some(cursor) = cursor {
                positions.insert(*index, cursor.position);
                cursors.keep(disk.file, cursor.clone());
            }
        }
        cursors.store()?;
        let holding = Holding {
            lineage: point.map(|point| point.lineage),
            intact,
            is_damaged: damage.is_some(),
            sequence: history::last_sequence(self.host, vm),
            positions: can_resume.then_some(positions),
        };
        Ok((holding, bases))
    }

    fn exchange(&self, cursors: &mut Cursors<'_>) -> Result<Option<u64>, Failure> {
        let (vm, disks, replicas) = (self.manifest.vm, self.disks(), &self.host.records.replicas);
        let (holding, bases) = self.reporting(|| self.examine(cursors))?;
        self.channel.send(&holding)?;

        // The disks of which the source need send only changes.
        let tracked = holding.positions.iter().flatten().filter(|(_, it)| it.is_tracked());
        let mut current = &holding.intact | &tracked.map(|(index, _)| *index).collect();
        let (mut state, state_key) = (Vec::new(), RandomState::new().hash_one(vm));
        let commit = loop {
            let part = self.channel.receive()?;
            let mut replica = replicas.get(vm).unwrap_or_default();
            match part {
                Part::Disk { index, whole, dirty_bytes, from, verifies } => {
                    let disk = disks.get(&index).filter(|_| whole || current.contains(&index));
                    let (disk, basis) = (disk.ok_or_else(|| unexpected("a disk"))?, &bases[&index]);
                    // Its delta may then hold blocks that no bitmap covers.
                    if whole && replica.doubted.insert(disk.file.to_owned()) {
                        replicas.put(vm, &replica)?;
                    }
                    let intake = Intake::new(self.host, vm, disk.file, dirty_bytes)?;
                    // Damage on the VM's own disk cannot be told from new writes.
                    let is_original = replica.originals.contains_key(disk.file)
                        && !self.manifest.is_blank(disk.item);
                    let kept_blocks = match whole && is_original && basis.is_delta {
                        true => Some(self.announce_earlier_blocks(&mut replica, disk)?),
                        false => verifies.then(|| replica::kept_blocks_of(&disk.to.path)),
                    };
                    let leg = cursors.open(disk.file, basis, from, intake, kept_blocks)?;
                    self.receive_disk(disk, basis.is_delta, whole, leg)
                        .map_err(at(&disk.to.path))?;
                    current.insert(index);
                }
                Part::State { index, length } => {
                    let file = storage::state_file(self.host, vm, state_key, index);
                    replica.owned.insert(file.clone());
                    replicas.put(vm, &replica)?;
                    state.push(self.receive_state(index, length, file)?);
                }
                Part::Verified(index) => {
                    let disk = disks.get(&index).ok_or_else(|| unexpected("a verification"))?;
                    originals::give_up(self.host, vm, |file| file == disk.file)?;
                }
                Part::Commit(commit) => break *commit,
                Part::Pause if self.manifest.is_round() => {
                    cursors.close()?;
                    return Ok(self.channel.send(&()).map(|()| None)?);
                }
                Part::Pause => return Err(unexpected("a pause").into()),
            }
        };
        let states = self
            .decided()
            .filter(|(_, item, it)| needs::is_state(item) && !matches!(it, Action::Shared));
        if current.len() != disks.len() || state.len() != states.count() {
            return Err(unexpected("an incomplete round").into());
        }
        let (lineage, mut replica) = (commit.lineage, replicas.get(vm).unwrap_or_default());
        self.reporting(|| Ok(self.commit(&mut replica, commit, state)?))?;
        replica.release_brought(self.host, self.connection, vm)?;
        Ok(self.channel.send(&()).map(|()| Some(lineage))?)
    }

    /// The file for the blocks of the present point that a full comparison overwrites.
    fn announce_earlier_blocks(
        &self,
        replica: &mut Replica,
        disk: &Disk<'_>,
    ) -> io::Result<PathBuf> {
        let time_s = replica.point.as_ref().map_or(0, |it| it.captured_at_ms / 1000);
        let file =
            paths::sibling(&disk.to.path, "", &format!("{}{time_s}", replica::EARLIER_BLOCKS));
        if replica.earlier_blocks.insert(file.clone()) {
            self.host.records.replicas.put(self.manifest.vm, replica)?;
        }
        Ok(file)
    }

    /// Makes sure that a disk has a replica file. False if that is new.
    fn prepare(
        &self,
        Disk { item, to, file }: &Disk<'_>,
        is_sound: bool,
        is_in_point: bool,
    ) -> io::Result<bool> {
        let local = item.local().ok_or_else(|| unexpected("a disk"))?;
        if is_sound {
            return Ok(true);
        }
        // Its delta was made for other contents.
        durable::remove(&replica::delta_of(file))?;
        durable::remove(&replica::backlog_of(file))?;
        let exists = seed::is_usable(file, item);
        if !exists {
            Cursors::forget(self.host, self.manifest.vm, file)?;
            // Its data may still be readable, and the source may die before it has sent the disk again.
            if is_in_point && file.try_exists()? {
                paths::rename_new(file, &paths::dated(&to.path, "kept"))?;
            }
            if_present(fs::remove_file(file))?;
            staging::create_directory(
                paths::directory(file),
                Some(&local.directory_access),
                self.qemu,
            )?;
            let own = to
                .occupant
                .as_ref()
                .filter(|it| it.own && Stamp::read(&to.path).ok() == Some(it.stamp));
            let needs = self.host.records.replicas.get(self.manifest.vm).unwrap_or_default().needs;
            if own.is_some() && !needs.contains(&to.path) && seed::is_usable(&to.path, item) {
                // What the VM left here is mostly what it has now.
                paths::rename_new(&to.path, file)?;
            } else {
                let staged = Staged::open(file, self.channel)?;
                staged.make_empty(item, local.size)?;
                paths::rename_new(&staged.path, file)?;
            }
        }
        if item.header().is_some() {
            image::reset_bitmaps(file, None)?;
            let backing = self.manifest.backing_chain(item).next();
            staging::name_backing(file, item, backing, &self.decision.rewrite.mapping)?;
        }
        Ok(exists)
    }

    fn receive_disk(
        &self,
        Disk { item, to, file }: &Disk<'_>,
        is_held: bool,
        whole: bool,
        mut leg: Leg<'_, '_>,
    ) -> io::Result<()> {
        let (size, delta) = (item.virtual_size().unwrap_or(0), replica::delta_of(file));
        let (target, format) =
            if is_held { (delta.as_path(), "qcow2") } else { (*file, &*item.format) };
        if is_held {
            let top = replica::top_of(file, &item.format);
            let header = access::open(&delta).and_then(|open| Qcow2::read(&open));
            if !header.is_ok_and(|header| {
                header.is_some_and(|it| it.virtual_size == size.next_multiple_of(512))
            }) {
                if leg.is_continued() {
                    return Err(io::Error::other(
                        "the changes that were received earlier cannot be read; the next round sends them again",
                    ));
                }
                image::create_overlay(&delta, size, &top.file, &top.format, true)?;
                fs::File::open(paths::directory(&delta))?.sync_all()?;
            }
            storage::attach(&delta, &top)?;
        } else {
            image::resize(file, format, size)?;
        }
        let mut export = Export::open(&self.host.nbd_sockets(), target, format, Mode::Write)?;
        let vm = self.manifest.vm;
        // A disk that was kept after a recovery is mostly what the VM has now. It stays as it is.
        let is_kept = to.occupant.is_some() && retired::exists(&self.host.config.definitions, vm);
        let inspector = &self.decision.inspector;
        let is_guess = whole
            && !is_held
            && is_kept
            && crate::libvirt::confine::check_backing(inspector, &to.path, format).is_ok();
        let mode = Mode::Read(Context::Zeros);
        let kept = is_guess.then(|| Export::open(&self.host.nbd_sockets(), &to.path, format, mode));
        let Some(Ok(mut kept)) = kept else {
            return blocks::receive(self.channel, &mut export.nbd, &mut leg);
        };
        let mut intake = Intake::new(self.host, vm, file, None)?;
        let mut disk = Guessing::new(&mut export.nbd, &mut kept.nbd, |bytes| intake.admit(bytes));
        blocks::receive(self.channel, &mut disk, &mut leg)
    }

    fn receive_state(&self, index: usize, length: u64, file: PathBuf) -> io::Result<Held> {
        let found = self.decided().nth(index).filter(|(_, item, _)| needs::is_state(item));
        let found = found.and_then(|(_, item, action)| Some((item, action.path()?)));
        let (item, path) =
            found.filter(|_| length <= LARGEST_STATE).ok_or_else(|| unexpected("device state"))?;
        let mut bytes = vec![0; length as usize];
        self.channel.receive_bytes(&mut bytes)?;
        store::write_private(&file, &bytes)?;
        Ok(Held {
            name: item.name.clone(),
            path: path.into(),
            stamp: Some(Stamp::read(&file)?),
            file,
        })
    }

    fn commit(&self, replica: &mut Replica, commit: Commit, state: Vec<Held>) -> io::Result<()> {
        let (vm, disks) = (self.manifest.vm, self.disks());
        let described = &commit.described.manifest;
        // The replica is later opened in the format that is described here.
        let differs = |it: &Item| {
            disks.values().any(|disk| disk.item.name == it.name && disk.item.format != it.format)
        };
        if described.vm != vm || described.items.iter().any(differs) {
            return Err(unexpected("another VM's description"));
        }
        let files = Vec::from_iter(disks.values().map(|disk| (disk.file, &*disk.item.format)));
        let has_room_for_history =
            room::for_merge(self.host, &files, history::is_wanted(self.host, vm, replica))?;
        if !has_room_for_history && history::minimum::applies(self.host) {
            return Err(room::no_space(files[0].0, "to keep the previous recovery point"));
        }
        let backings = disks.values().map(|disk| self.backings(disk.item));
        let held = |Disk { item, to, file }: &Disk<'_>| Held {
            name: item.name.clone(),
            path: to.path.clone(),
            file: file.to_path_buf(),
            stamp: None,
        };
        let shared = self.decided().filter(|(_, _, action)| matches!(action, Action::Shared));
        let loaded = self.decided().filter(|(_, item, _)| !item.writable);
        let loaded =
            loaded.filter_map(|(_, item, it)| Some((item.name.clone(), it.path()?.into())));
        let mut point = Point {
            lineage: commit.lineage,
            captured_at_ms: now_ms().saturating_sub(commit.age_ms),
            quiesced: commit.quiesced,
            described: commit.described,
            disks: disks.values().map(held).collect(),
            state,
            backings: backings.collect::<io::Result<Vec<_>>>()?.concat(),
            shared: shared.map(|(_, item, _)| item.name.clone()).collect(),
            merging: true,
            instant_ms: commit.instant_ms,
            sequence: commit.sequence,
            running_ms: None,
            loaded: loaded.collect(),
            confirmed_at_ms: None,
            corrupt: None,
            unbootable: self.decision.unbootable.clone(),
        };
        self.keep_bootable(&mut point, replica.point.as_ref());
        history::number(self.host, vm, replica, &mut point, commit.age_ms);
        point.disks.iter().chain(&point.state).try_for_each(|held| point.item(held).map(drop))?;
        if has_room_for_history {
            history::save(self.host, vm, replica, &point)?;
        } else {
            history::drop_dependants(self.host, vm, Reason::NoSpace)?;
            if let Some(old) = &replica.point {
                log_deletion(vm, &replica.name, old.time_ms(), Reason::NoSpace);
            }
        }
        // What their full comparison has overwritten is saved.
        replica.originals.retain(|file, _| {
            !replica.doubted.contains(file) || disks.values().all(|it| it.file != file)
        });
        (replica.point, replica.doubted) = (Some(point), BTreeSet::new());
        replica.cursors.clear();
        replica.needed.extend(std::mem::replace(&mut replica.needs, self.needs().collect()));
        replica.needed.retain(|path| !replica.needs.contains(path) && path.exists());
        replica.note_directories();
        self.host.records.replicas.put(vm, replica)?;
        let next = match (self.manifest.purpose(), &self.manifest.run) {
            (Some(Purpose::Migration), Some(_)) => storage::Next::TrackedDisks,
            _ if self.manifest.is_round() => storage::Next::Replica,
            _ => storage::Next::Disks,
        };
        replica.merge(self.host, vm, next)
    }

    /// Takes what this host has refused out of a new point's description.
    fn keep_bootable(&self, point: &mut Point, earlier: Option<&Point>) {
        let unneeded = self.manifest.live_only_media();
        let is_left_out = |name: &String| {
            self.decided().any(|(_, item, it)| item.name == *name && matches!(it, Action::Blocked))
        };
        point
            .described
            .manifest
            .retain_items(|it| !(unneeded.contains(&it.name) && is_left_out(&it.name)));
        let was_accepted = |it: &&Point| it.can_boot() || it.described.is_outdated;
        if let Some(earlier) = earlier.filter(was_accepted).filter(|_| !point.can_boot()) {
            point.described.fall_back_on(&earlier.described);
        }
        if point.described.is_outdated {
            point.unbootable.extend(self.refusals(&point.described.manifest));
        }
        for finding in &point.unbootable {
            if earlier.is_none_or(|it| !it.unbootable.contains(finding)) {
                tracing::warn!("the disks of {} are replicated, but {finding}", self.manifest.name);
            }
        }
    }

    /// Why this host no longer accepts an earlier definition.
    fn refusals(&self, manifest: &Manifest) -> Vec<Finding> {
        let circumstances = Circumstances { boots: false, goes_back: false };
        let findings = boot::recovered(self.host, self.connection, manifest, circumstances)
            .map_or_else(
                |failure| {
                    vec![Finding::blocker(
                        evidence::CODE,
                        failure.to_string(),
                        "run `lifeboat doctor` there",
                    )]
                },
                |it| it.findings,
            );
        let blocker = |Finding { code, problem, fix, .. }| {
            Finding::blocker(
                &code,
                format!("its earlier definition cannot boot there either: {problem}"),
                fix,
            )
        };
        findings.into_iter().filter(|it| it.blocks).map(blocker).collect()
    }

    /// The backing images of a disk on this host, each with its stamp.
    fn backings(&self, item: &Item) -> io::Result<Vec<(PathBuf, Stamp)>> {
        let chain = self.manifest.backing_chain(item).filter(|item| item.local().is_some());
        let paths = chain.map(|item| self.decision.rewrite.mapping.path(item.path()));
        paths.map(|path| Stamp::read(&path).map_err(at(&path)).map(|it| (path, it))).collect()
    }

    fn basis(&self, replica: &Replica, disk: &Disk<'_>, is_delta: bool) -> io::Result<Basis> {
        let own = is_delta.then(|| Stamp::read(disk.file)).transpose()?;
        Ok(Basis {
            lineage: replica.point.as_ref().map(|point| point.lineage),
            size: disk.item.virtual_size().unwrap_or(0),
            is_delta,
            below: own
                .into_iter()
                .chain(self.backings(disk.item)?.into_iter().map(|it| it.1))
                .collect(),
        })
    }

    fn decided(&self) -> impl Iterator<Item = (usize, &Item, &Action)> {
        let decided = self.manifest.items.iter().zip(&self.decision.actions).enumerate();
        decided.map(|(index, (item, action))| (index, item, action))
    }

    fn disks(&self) -> BTreeMap<usize, Disk<'_>> {
        let disks = self.decided().filter_map(|(index, item, action)| {
            let to = action.placement()?;
            Some((index, Disk { item, to, file: to.replica.as_deref()? }))
        });
        disks.collect()
    }

    fn needs(&self) -> impl Iterator<Item = PathBuf> {
        let read_only = self.decided().filter(|(_, item, _)| !item.writable);
        read_only.filter_map(|(_, _, action)| action.path().map(Path::to_owned))
    }
}

fn unexpected(what: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("the source sent {what} out of turn"))
}

/// Copies files, and then updates the replica if one is used. Returns its new lineage too.
pub(crate) fn obtain_all<'a>(
    receiver: &'a Receiver<'_>,
) -> Result<(Vec<Ready<'a>>, Option<u64>), Failure> {
    let Receiver { host, connection, channel, manifest, decision, qemu, is_resumable } = receiver;
    let reports_progress = *is_resumable && !manifest.is_round();
    let update =
        Update { host, connection, channel, manifest, decision, qemu: *qemu, reports_progress };
    if let Err(failure) = update.make_room() {
        tracing::warn!(vm = manifest.name, %failure, "cannot remove test copies or earlier recovery points");
    }
    let preserved = update.reporting(|| update.preserve_point());
    if !manifest.is_round() && !decision.assessment.uses_replica() {
        if let Err(failure) = preserved {
            tracing::warn!(vm = manifest.name, %failure, "cannot examine the replica; a full copy does not need it");
            host.records.replicas.get(manifest.vm).unwrap_or_default().link_lost_disks(manifest)?;
        }
        return Ok((receiver.obtain_files()?, None));
    }
    preserved?;
    update.announce()?;
    seed::take_over(host, manifest, decision)?;
    let mut ready = receiver.obtain_files()?;
    if manifest.is_round() {
        let mut replica = host.records.replicas.get(manifest.vm).unwrap_or_default();
        replica.replace_files(host, manifest.vm, std::mem::take(&mut ready))?;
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
    if let Err(error) = prune::by_retention(host, vm) {
        tracing::warn!(%vm, %error, "cannot remove old recovery points");
    }
    channel.wait_for_close();
    Ok(())
}

/// Keeps or takes back the read-only files that a round has replaced. The caller has the VM's turn.
pub(crate) fn settle_replacements(host: &Host, vm: VmId) -> io::Result<()> {
    let replica = host.records.replicas.get(vm).filter(|it| !it.replaced.is_empty());
    replica.map_or(Ok(()), |mut it| it.resume_merge(host, vm))
}
