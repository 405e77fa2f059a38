//! The destination's end of a round's exchange. See `round` for its messages.

use std::{
    collections::BTreeMap,
    hash::{BuildHasher, RandomState},
    io,
    path::PathBuf,
};

use lifeboat_replica::{
    blocks::{self, Guessing},
    target::{Incoming, Intake, Leg, Next, Preparer, Reception, out_of_turn},
};

use super::{
    bootable,
    round::Part,
    seed, storage,
    update::{Disk, Update},
};
use crate::{
    files::{
        at,
        export::{Export, Mode},
        image,
        nbd::Context,
        paths,
        status::stamp_at,
        store,
    },
    libvirt::{
        admission::replicas::LARGEST_STATE,
        api::failure::Failure,
        confine,
        disks::{
            retired,
            staging::{self, Staged},
        },
        host::volumes,
        needs::{self, Item, Purpose, placement::Action},
        records::replica::{Commit, Held, Point},
        support::now_ms,
    },
};

impl Update<'_> {
    /// Returns the lineage of the new recovery point, unless the round has paused.
    pub(super) fn receive(&self) -> Result<Option<u64>, Failure> {
        let incoming = self.disks.iter().map(|(index, disk)| (*index, self.incoming(disk)));
        let mut reception = Reception::new(BTreeMap::from_iter(incoming));
        let result = self.exchange(&mut reception);
        let Err(failure) = &result else { return result };
        if self.channel.is_intact() {
            let is_full =
                matches!(failure, Failure::Io(it) if it.kind() == io::ErrorKind::StorageFull);
            reception.discard(self.target(), is_full)?;
        }
        if let Err(error) = reception.close(self.target()) {
            tracing::debug!(vm = self.manifest.name, %error, "the next round repeats some of this one");
        }
        result
    }

    fn incoming(&self, Disk { item, to, file }: &Disk<'_>) -> Incoming {
        let held = Held::new(&item.name, &to.path, file);
        let mut incoming = Incoming::new(held, &item.format, item.virtual_size().unwrap_or(0));
        let chain = self.manifest.backing_chain(item).filter(|it| it.local().is_some());
        incoming.backings = chain.map(|it| self.decision.rewrite.mapping.path(it.path())).collect();
        incoming.is_blank = self.manifest.is_blank(item);
        incoming
    }

    fn exchange(&self, reception: &mut Reception) -> Result<Option<u64>, Failure> {
        let (vm, target) = (self.manifest.vm, self.target());
        let mut holding = self.reporting(|| Ok(reception.examine(target, self)?))?;
        let mut unchanged = if holding.is_damaged { BTreeMap::new() } else { self.held_state() };
        holding.state = unchanged.iter().map(|(index, it)| (*index, it.1.clone())).collect();
        self.channel.send(&holding)?;
        let (mut state, state_key) = (Vec::new(), RandomState::new().hash_one(vm));
        let commit = loop {
            match self.channel.receive()? {
                Part::Disk(leg) => self.receive_disk(reception, leg)?,
                Part::State { index, length } => {
                    let (file, mut replica) =
                        (target.state_file(state_key, index), target.replica());
                    replica.owned.insert(file.clone());
                    self.host.records.replicas.put(vm, &replica)?;
                    state.push(self.receive_state(index, length, file)?);
                }
                Part::SameState(index) => state
                    .push(unchanged.remove(&index).ok_or_else(|| out_of_turn("device state"))?.0),
                Part::Verified(index) => {
                    let disk =
                        self.disks.get(&index).ok_or_else(|| out_of_turn("a verification"))?;
                    target.give_up_originals(|file| file == disk.file)?;
                }
                Part::Commit(commit) => break *commit,
                Part::Pause if self.manifest.is_round() => {
                    reception.close(target)?;
                    return Ok(self.channel.send(&()).map(|()| None)?);
                }
                Part::Pause => return Err(out_of_turn("a pause").into()),
            }
        };
        let (lineage, age_ms) = (commit.lineage, commit.age_ms);
        let next = match (self.manifest.purpose(), &self.manifest.run) {
            (Some(Purpose::Migration), Some(_)) => Next::TrackedDisks,
            _ if self.manifest.is_round() => Next::Replica,
            _ => Next::Disks,
        };
        let mut replica = self.reporting(|| {
            let point = reception.point(target, self.describe(commit, state)?)?;
            Ok(target.commit(point, age_ms, self.needs().collect(), next)?)
        })?;
        storage::release_brought(self.host, self.connection, vm, &mut replica)?;
        Ok(self.channel.send(&()).map(|()| Some(lineage))?)
    }

    fn receive_disk(&self, reception: &mut Reception, leg: Leg) -> io::Result<()> {
        let (target, sockets) = (self.target(), self.host.nbd_sockets());
        let image = reception.open(target, leg)?;
        let (Disk { to, file, .. }, mut ledger) =
            (&self.disks[&leg.index], reception.ledger(target));
        // A disk that was kept after a recovery is mostly what the VM has now. It stays as it is.
        let is_guess = leg.whole
            && image.file == *file
            && to.occupant.is_some()
            && retired::exists(&self.host.config.definitions, self.manifest.vm)
            && confine::check_backing(&self.decision.inspector, &to.path, &image.format).is_ok();
        // So is the volume that the VM has left.
        let mut volumes = self.decision.volumes.iter().filter(|_| leg.whole && image.file == *file);
        let volume = volumes.find(|it| it.has_stand_in(&to.path));
        let mut receive = || {
            let mut export = Export::open(&sockets, &image.file, &image.format, Mode::Write)?;
            let mode = Mode::Read(Context::Zeros);
            let kept = is_guess.then(|| Export::open(&sockets, &to.path, &image.format, mode));
            let left = || {
                let unread = |failure: &Failure| tracing::warn!(vm = self.manifest.name, %failure, "cannot read its volume, so its whole disk is sent");
                volumes::read(self.host, self.connection, volume?).inspect_err(unread).ok()
            };
            let Some(mut kept) = kept.and_then(Result::ok).or_else(left) else {
                return blocks::receive(self.channel, &mut export.nbd, &mut ledger);
            };
            let mut intake = Intake::new(target, file, None)?;
            let admit = |bytes| intake.admit(target, bytes);
            let mut disk = Guessing::new(&mut export.nbd, &mut kept.nbd, admit);
            blocks::receive(self.channel, &mut disk, &mut ledger)
        };
        receive().map_err(at(&to.path))
    }

    /// The device state of the present point that the next one could have too, with its checksums, by index.
    fn held_state(&self) -> BTreeMap<usize, (Held, String)> {
        let all = self.target().replica().point.map(|it| it.state).unwrap_or_default();
        let find = |(index, (item, action)): (usize, (&Item, &Action))| {
            let held =
                all.iter().find(|it| it.name == item.name && Some(&*it.path) == action.path())?;
            let read = self.host.state_digests.read(&held.file, |_| true).ok()?;
            Some((index, (held.clone(), read.digest)))
        };
        self.decided()
            .enumerate()
            .filter(|(_, it)| needs::is_state(it.0))
            .filter_map(find)
            .collect()
    }

    fn receive_state(&self, index: usize, length: u64, file: PathBuf) -> io::Result<Held> {
        let found = self.decided().nth(index).filter(|(item, _)| needs::is_state(item));
        let found = found.and_then(|(item, action)| Some((item, action.path()?)));
        let (item, path) =
            found.filter(|_| length <= LARGEST_STATE).ok_or_else(|| out_of_turn("device state"))?;
        let mut bytes = vec![0; length as usize];
        self.channel.receive_bytes(&mut bytes)?;
        store::write_private(&file, &bytes)?;
        let mut held = Held::new(&item.name, path, &file);
        held.stamp = Some(stamp_at(&file)?);
        Ok(held)
    }

    /// The new recovery point, without its disks.
    fn describe(&self, commit: Commit, state: Vec<Held>) -> io::Result<Point> {
        let is_shared = |action: &Action| matches!(action, Action::Shared);
        let states = self.decided().filter(|(item, it)| needs::is_state(item) && !is_shared(it));
        if state.len() != states.count() {
            return Err(out_of_turn("an incomplete round"));
        } else if commit.described.manifest.vm != self.manifest.vm {
            return Err(out_of_turn("another VM's description"));
        }
        let captured_at_ms = now_ms().saturating_sub(commit.age_ms);
        let mut point = Point::new(commit.lineage, captured_at_ms, commit.described);
        (point.quiesced, point.instant_ms) = (commit.quiesced, commit.instant_ms);
        (point.sequence, point.state) = (commit.sequence, state);
        let shared = self.decided().filter(|(_, action)| is_shared(action));
        point.shared = shared.map(|(item, _)| item.name.clone()).collect();
        let loaded = self.decided().filter(|(item, _)| !item.writable);
        point.loaded =
            loaded.filter_map(|(item, it)| Some((item.name.clone(), it.path()?.into()))).collect();
        bootable::keep(self, &mut point);
        Ok(point)
    }
}

impl Preparer for Update<'_> {
    fn is_usable(&self, index: usize) -> bool {
        seed::is_usable(self.disks[&index].file, self.disks[&index].item)
    }

    fn create(&self, index: usize) -> io::Result<()> {
        let Disk { item, to, file } = &self.disks[&index];
        let local = item.local().ok_or_else(|| out_of_turn("a disk"))?;
        staging::create_directory(
            paths::directory(file),
            Some(&local.directory_access),
            self.qemu,
        )?;
        let is_own = to
            .occupant
            .as_ref()
            .is_some_and(|it| it.own && stamp_at(&to.path).ok() == Some(it.stamp));
        let is_needed = self.target().replica().needs.contains(&to.path);
        if is_own && !is_needed && seed::is_usable(&to.path, item) {
            // What the VM left here is mostly what it has now.
            return paths::rename_new(&to.path, file);
        }
        let staged = Staged::open(file, self.channel)?;
        staged.make_empty(item, local.size)?;
        paths::rename_new(&staged.path, file)
    }

    fn adapt(&self, index: usize) -> io::Result<()> {
        let Disk { item, file, .. } = &self.disks[&index];
        if item.header().is_some() {
            image::reset_bitmaps(file, None)?;
            let backing = self.manifest.backing_chain(item).next();
            staging::name_backing(file, item, backing, &self.decision.rewrite.mapping)?;
        }
        Ok(())
    }

    fn check(&self, index: usize) -> io::Result<()> {
        let Disk { item, file, .. } = &self.disks[&index];
        item.local().ok_or_else(|| out_of_turn("a disk"))?;
        confine::check_backing(&self.decision.inspector, file, &item.format)
            .map_err(io::Error::other)
    }
}
