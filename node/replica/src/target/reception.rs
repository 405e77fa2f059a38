//! Receives one round, and stores how far it has got, so that the next one continues there.
//!
//! Invariant: before a round writes to a file, the record has no cursor of it that is untrue, or that says it is closed.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    path::{Path, PathBuf},
};

use serde::{Deserialize, Serialize};

use super::{
    Held, Intake, Item, Point, Replica, ReplicaHost, Target, history::Reason, record::top_of,
};
use crate::{
    blocks::Ledger,
    names::{self, backlog_of, delta_of},
    position::{Lineage, Position},
    round::{Kind, Opening},
    storage::{Files, Images, Layer, Stamp, at},
};

/// What the replica's host has at the start of a round. Disks are given by the source's numbers.
#[derive(Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Holding {
    /// That of its recovery point.
    pub lineage: Option<Lineage>,
    /// The disks that are exactly as at that recovery point.
    pub intact: BTreeSet<usize>,
    /// Whether something other than Lifeboat has changed the replica.
    pub is_damaged: bool,
    /// The highest of its points.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sequence: Option<u64>,
    /// Of the disks that rounds have written to since that point. `None` if this round must not pause.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub positions: Option<BTreeMap<usize, Position>>,
    /// The checksums of that point's device state, which a round need not send again. The caller fills them in.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub state: BTreeMap<usize, String>,
}

/// A disk that goes to the replica.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Incoming {
    /// Without a stamp.
    pub held: Held,
    /// As QEMU calls it.
    pub format: String,
    /// The size that a guest sees.
    pub size: u64,
    /// Its backing images on this host.
    pub backings: Vec<PathBuf>,
    /// Whether it is left out of replication.
    pub is_blank: bool,
}

/// The blocks of one disk that follow.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Leg {
    /// The source's number of the disk.
    pub index: usize,
    /// Whether a range is compared in full. Otherwise the source sends what has changed.
    pub whole: bool,
    /// The data that its dirty bitmap marks.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub dirty_bytes: Option<u64>,
    /// The position that the source relies on.
    #[serde(default)]
    pub from: Position,
    /// Whether all blocks should be equal.
    #[serde(default)]
    pub verifies: bool,
}

/// Makes and checks the replica files of a round's disks.
pub trait Preparer {
    /// Whether the disk's replica file exists, and can be compared with it.
    fn is_usable(&self, index: usize) -> bool;

    /// Makes that file, with any contents.
    fn create(&self, index: usize) -> io::Result<()>;

    /// Gives a file whose contents are unknown the disk's backing images.
    fn adapt(&self, index: usize) -> io::Result<()>;

    /// Fails if the file must not be opened.
    fn check(&self, index: usize) -> io::Result<()>;
}

/// The position of one disk's copy, and what must be unchanged for it to hold.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Cursor {
    position: Position,
    basis: Basis,
    /// That of the file that rounds write to.
    inode: u64,
    /// Its stamp, unless a round may have written to it since.
    closed: Option<Stamp>,
}

/// What a disk's copy is built on.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Basis {
    /// That of the replica's recovery point.
    lineage: Option<Lineage>,
    size: u64,
    /// Whether rounds write to the delta, and not to the replica itself.
    is_delta: bool,
    /// The images below the one that they write to.
    below: Vec<Stamp>,
}

impl Basis {
    /// The file that rounds write to.
    fn written(&self, replica: &Path) -> PathBuf {
        if self.is_delta { delta_of(replica) } else { replica.into() }
    }
}

impl Cursor {
    /// Whether it still holds for a replica file that now has this basis.
    fn holds(&self, files: &impl Files, replica: &Path, basis: &Basis) -> bool {
        let is_same =
            |now: Stamp| now.inode == self.inode && self.closed.is_none_or(|it| it == now);
        self.basis == *basis && files.stamp(&basis.written(replica)).is_ok_and(is_same)
    }
}

impl Holding {
    /// The recovery point that a disk is exactly as at.
    fn point_of(&self, index: usize) -> Option<Lineage> {
        self.lineage.filter(|_| self.intact.contains(&index))
    }

    /// The same, if no round is known to have written to it since.
    pub fn untouched(&self, index: usize) -> Option<Lineage> {
        self.point_of(index)
            .filter(|_| self.positions.as_ref().is_some_and(|it| !it.contains_key(&index)))
    }

    /// The positions that a disk's copy is at, the best first.
    pub fn offered(&self, index: usize) -> impl Iterator<Item = Position> {
        let stored = self.positions.as_ref().and_then(|all| all.get(&index).copied());
        stored.into_iter().chain(self.point_of(index).map(Position::at))
    }
}

impl Leg {
    /// What the source announces of the disk with this number.
    pub fn of(index: usize, opening: &Opening) -> Self {
        Self {
            index,
            whole: opening.kind == Kind::Whole,
            dirty_bytes: (opening.kind == Kind::Changes).then_some(opening.bytes),
            from: opening.from,
            verifies: opening.kind == Kind::Verification,
        }
    }
}

impl Incoming {
    /// Without backing images.
    pub fn new(held: Held, format: &str, size: u64) -> Self {
        Self { held, format: format.into(), size, backings: Vec::new(), is_blank: false }
    }

    fn stamped_backings(&self, files: &impl Files) -> io::Result<Vec<(PathBuf, Stamp)>> {
        self.backings.iter().map(|it| Ok((it.clone(), files.stamp(it).map_err(at(it))?))).collect()
    }

    fn basis(
        &self,
        files: &impl Files,
        lineage: Option<Lineage>,
        is_delta: bool,
    ) -> io::Result<Basis> {
        let own = is_delta.then(|| files.stamp(&self.held.file)).transpose()?;
        let backings = self.stamped_backings(files)?.into_iter().map(|it| it.1);
        Ok(Basis {
            lineage,
            size: self.size,
            is_delta,
            below: own.into_iter().chain(backings).collect(),
        })
    }
}

/// One round at the replica's host. Call [`Self::close`] unless it makes a recovery point.
#[derive(Debug, Default)]
pub struct Reception {
    disks: BTreeMap<usize, Incoming>,
    bases: BTreeMap<usize, Basis>,
    /// The disks of which the source need send only changes.
    current: BTreeSet<usize>,
    /// By replica file. Each is true for what is durable, but may not be stored yet.
    cursors: BTreeMap<PathBuf, Cursor>,
    /// Whether the stored cursors have been examined, so that these may replace them.
    is_examined: bool,
    open: Option<Open>,
}

/// What is noted while the blocks of one disk arrive.
#[derive(Debug)]
struct Open {
    index: usize,
    intake: Intake,
    /// Where to save what is overwritten.
    kept_blocks: Option<PathBuf>,
}

impl Reception {
    /// The replica's record must own their files.
    pub fn new(disks: BTreeMap<usize, Incoming>) -> Self {
        Self { disks, ..Self::default() }
    }

    /// Prepares the disks' files, and finds out what they hold.
    pub fn examine(
        &mut self,
        target: Target<'_, impl ReplicaHost>,
        preparer: &impl Preparer,
    ) -> io::Result<Holding> {
        let (files, replica) = (target.files(), target.replica());
        target.require(&replica)?;
        let damage = replica.damage(files, &[]);
        if let Some(damage) = &damage {
            if replica.cursors.is_empty() {
                let name = &replica.name;
                tracing::warn!(
                    "the replica of {name} is compared in full: {damage} [replica-damaged]"
                );
            }
            target.drop_dependants(Reason::Lost(damage))?;
        }
        // Read-only files that a round has replaced are put back unless it commits.
        let (can_resume, point) = (replica.replaced.is_empty(), replica.point.as_ref());
        let (lineage, mut intact, mut positions) =
            (point.map(|it| it.lineage), BTreeSet::new(), BTreeMap::new());
        for (&index, disk) in &self.disks {
            let file = &disk.held.file;
            let old = point.and_then(|it| Some((it, it.disks.iter().find(|it| it.file == *file)?)));
            let cursor = replica.cursors.get(file).filter(|it| {
                let basis = disk.basis(files, lineage, it.basis.is_delta);
                can_resume && basis.is_ok_and(|basis| it.holds(files, file, &basis))
            });
            let is_sound = old.is_some() && damage.is_none()
                || cursor.is_some_and(|it| it.basis.is_delta || it.closed.is_some());
            let exists = is_sound
                || target.renew(preparer, index, &disk.held, old.is_some()).map_err(at(file))?;
            preparer.check(index)?;
            let (old, cursor) = (old.filter(|_| exists), cursor.filter(|_| exists));
            // A disk that is part of the recovery point is written through a delta.
            let is_delta = cursor.map_or(old.is_some(), |it| it.basis.is_delta);
            self.bases.insert(index, disk.basis(files, lineage, is_delta)?);
            if let Some((point, old)) = old
                && point.item(old)?.size() == disk.size
                && damage.is_none()
                && !replica.doubted.contains(file)
            {
                intact.insert(index);
                if files.try_exists(&delta_of(file))? {
                    positions.insert(index, Position::at(point.lineage));
                }
            }
            if let Some(cursor) = cursor {
                positions.insert(index, cursor.position);
                self.cursors.insert(file.clone(), cursor.clone());
            }
        }
        self.store(target)?;
        let positions = can_resume.then_some(positions);
        let tracked = positions.iter().flatten().filter(|(_, it)| it.is_tracked());
        self.current = &intact | &tracked.map(|(index, _)| *index).collect();
        let (is_damaged, sequence) = (damage.is_some(), target.last_sequence());
        Ok(Holding { lineage, intact, is_damaged, sequence, positions, state: BTreeMap::new() })
    }

    /// Gives the image that a leg's blocks go to.
    pub fn open(&mut self, target: Target<'_, impl ReplicaHost>, leg: Leg) -> io::Result<Layer> {
        let is_due = leg.whole || self.current.contains(&leg.index);
        let found = self.disks.get(&leg.index).zip(self.bases.get(&leg.index)).filter(|_| is_due);
        let (disk, basis) = found.ok_or_else(|| out_of_turn("a disk"))?;
        let (Incoming { held, format, size, is_blank, .. }, is_delta) =
            (disk.clone(), basis.is_delta);
        let mut replica = target.replica();
        // Its delta may then hold blocks that no bitmap covers.
        if leg.whole && replica.doubted.insert(held.file.clone()) {
            target.put(&replica)?;
        }
        let intake = Intake::new(target, &held.file, leg.dirty_bytes)?;
        // Damage on the VM's own disk cannot be told from new writes.
        let is_original = replica.originals.contains_key(&held.file) && !is_blank;
        let kept_blocks = match leg.whole && is_original && is_delta {
            true => Some(target.announce_earlier_blocks(&mut replica, &held)?),
            false => leg.verifies.then(|| names::kept_blocks_of(&held.path)),
        };
        let cursor = self.cursors.get_mut(&held.file);
        let is_continued = cursor.map(|it| (it.position, it.closed) = (leg.from, None)).is_some();
        if is_continued {
            self.store(target)?;
        }
        self.open = Some(Open { index: leg.index, intake, kept_blocks });
        self.current.insert(leg.index);
        let own = Layer::new(&held.file, &format);
        let image = match is_delta {
            true => target.open_delta(&own, size, is_continued),
            false => target.images().resize(&own, size).map(|()| own),
        };
        image.map_err(at(&held.path))
    }

    /// Takes note of the blocks of the leg that was opened last.
    pub fn ledger<'a>(&'a mut self, target: Target<'a, impl ReplicaHost>) -> impl Ledger {
        Entries { reception: self, target }
    }

    /// A recovery point with the disks. Fails unless the source has sent all that they lack.
    pub fn point<H: ReplicaHost>(
        &self,
        target: Target<'_, H>,
        mut point: Point<H::Schema>,
    ) -> io::Result<Point<H::Schema>> {
        if self.current.len() != self.disks.len() {
            return Err(out_of_turn("an incomplete round"));
        }
        for disk in self.disks.values() {
            // The replica is later opened in the format that is described here.
            if point.item(&disk.held)?.format() != disk.format {
                return Err(out_of_turn("another VM's description"));
            }
            point.backings.extend(disk.stamped_backings(target.files())?);
            point.disks.push(disk.held.clone());
        }
        Ok(point)
    }

    /// The round has failed at this host. Its deltas may be unreadable, or fill a disk that guests use.
    pub fn discard(&self, target: Target<'_, impl ReplicaHost>, is_full: bool) -> io::Result<()> {
        let mut replica = target.replica();
        if replica.point.as_ref().is_some_and(|point| point.merging) {
            return Ok(());
        }
        target.files().remove(self.disks.values().map(|it| delta_of(&it.held.file)))?;
        let point = replica.sound_point(target.files()).filter(|_| !is_full);
        let mut layers = point.and_then(|it| it.layers().ok()).into_iter().flatten();
        let Some(corrupt) = layers.find(|it| target.images().is_corrupt(it)) else { return Ok(()) };
        // The next round then makes the replica anew.
        replica.point.iter_mut().for_each(|point| point.corrupt = Some(corrupt.file.clone()));
        target.put(&replica)
    }

    /// The round is over, and its files are closed.
    pub fn close(&mut self, target: Target<'_, impl ReplicaHost>) -> io::Result<()> {
        if !self.is_examined {
            return Ok(());
        }
        self.cursors.retain(|file, it| target.files().exists(&it.basis.written(file)));
        for (file, cursor) in &mut self.cursors {
            cursor.closed = Some(target.files().sync(&cursor.basis.written(file))?);
        }
        self.store(target)
    }

    /// Leaves out the cursors from before a recovery point that the round has made.
    fn store(&mut self, target: Target<'_, impl ReplicaHost>) -> io::Result<()> {
        let Some(mut replica) = target.host.replica(target.vm) else { return Ok(()) };
        let lineage = replica.point.as_ref().map(|it| it.lineage);
        self.cursors.retain(|_, it| it.basis.lineage == lineage);
        if replica.cursors != self.cursors {
            replica.cursors.clone_from(&self.cursors);
            target.put(&replica)?;
        }
        self.is_examined = true;
        Ok(())
    }
}

impl<H: ReplicaHost> Target<'_, H> {
    /// Makes sure that a disk has a replica file, with unknown contents. False if that is new.
    fn renew(
        self,
        preparer: &impl Preparer,
        index: usize,
        held: &Held,
        is_in_point: bool,
    ) -> io::Result<bool> {
        let (files, file) = (self.files(), &held.file);
        // They were made for other contents.
        files.remove([delta_of(file), backlog_of(file)])?;
        let exists = preparer.is_usable(index);
        if !exists {
            // The new file may get the same inode.
            let mut replica = self.replica();
            replica.cursors.remove(file).map(|_| self.put(&replica)).transpose()?;
            // Its data may still be readable, and the source may die before it has sent the disk again.
            if is_in_point && files.try_exists(file)? {
                files.rename(file, &names::dated(&held.path, "kept", self.host.now_ms()))?;
            }
            files.remove([file])?;
            preparer.create(index)?;
        }
        preparer.adapt(index).map(|()| exists)
    }

    /// The source relies on the delta's blocks if it `is_continued`.
    fn open_delta(self, replica: &Layer, size: u64, is_continued: bool) -> io::Result<Layer> {
        let (delta, top) = (Layer::qcow2(&delta_of(&replica.file)), top_of(self.files(), replica));
        if !self.images().size(&delta).is_ok_and(|it| it.div_ceil(512) == size.div_ceil(512)) {
            if is_continued {
                return Err(io::Error::other(
                    "the changes that were received earlier cannot be read; the next round sends them again",
                ));
            }
            self.images().create(&delta.file, size, Some(&top))?;
        }
        self.images().attach(&delta.file, &top).map(|()| delta)
    }

    /// The file for the blocks of the present point that a full comparison overwrites.
    fn announce_earlier_blocks(
        self,
        replica: &mut Replica<H::Schema>,
        held: &Held,
    ) -> io::Result<PathBuf> {
        let time_s = replica.point.as_ref().map_or(0, |it| it.captured_at_ms / 1000);
        let file = names::sibling(&held.path, "", &format!("{}{time_s}", names::EARLIER_BLOCKS));
        if replica.earlier_blocks.insert(file.clone()) {
            self.put(replica)?;
        }
        Ok(file)
    }
}

struct Entries<'a, H: ReplicaHost> {
    reception: &'a mut Reception,
    target: Target<'a, H>,
}

impl<H: ReplicaHost> Entries<'_, H> {
    fn open(&mut self) -> io::Result<&mut Open> {
        self.reception.open.as_mut().ok_or_else(|| out_of_turn("blocks"))
    }
}

impl<H: ReplicaHost> Ledger for Entries<'_, H> {
    fn admit(&mut self, bytes: u64) -> io::Result<()> {
        let target = self.target;
        self.open()?.intake.admit(target, bytes)
    }

    /// It may be the VM's disk that is damaged, and the replica that has the last good copy.
    fn differs(&mut self, offset: u64, old: &[u8]) -> io::Result<()> {
        let (target, files) = (self.target, self.target.files());
        let Open { intake, kept_blocks: Some(path), .. } = self.open()? else { return Ok(()) };
        // The file reads as zeros where it has nothing.
        if old.iter().all(|byte| *byte == 0) && files.try_exists(path)? {
            return Ok(());
        }
        intake.admit(target, old.len() as u64)?;
        files.keep_block(path, offset, old).map_err(at(path))
    }

    fn reached(&mut self, position: Position, is_checkpoint: bool) -> io::Result<()> {
        let index = self.open()?.index;
        let Reception { disks, bases, cursors, .. } = self.reception;
        let (file, basis) = (&disks[&index].held.file, bases[&index].clone());
        let inode = self.target.files().stamp(&basis.written(file))?.inode;
        cursors.insert(file.clone(), Cursor { position, basis, inode, closed: None });
        if is_checkpoint { self.reception.store(self.target) } else { Ok(()) }
    }
}

/// The error for a message that the source should not have sent now.
pub fn out_of_turn(what: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("the source sent {what} out of turn"))
}
