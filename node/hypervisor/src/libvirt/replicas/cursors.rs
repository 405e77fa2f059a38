//! Stores how far the rounds since a replica's recovery point have got, so that the next one continues there.
//!
//! Invariant: before a round writes to a file, the record has no cursor of it that is untrue, or that says it is closed.

use std::{
    collections::BTreeMap,
    fs::File,
    io,
    os::unix::fs::{FileExt, OpenOptionsExt},
    path::{Path, PathBuf},
};

use lifeboat_replica::{blocks::Ledger, position::Position};

use super::{room::Intake, storage::durable_stamp};
use crate::{
    VmId,
    files::{at, paths, status::Stamp},
    libvirt::{
        host::Host,
        records::replica::{Basis, Cursor, delta_of},
    },
};

/// The cursors of one VM during a round. The caller has the VM's turn.
pub(super) struct Cursors<'a> {
    host: &'a Host,
    vm: VmId,
    /// By replica file. Each is true for what is durable, but may not be stored yet.
    all: BTreeMap<PathBuf, Cursor>,
    /// Whether the stored ones have been examined, so that these may replace them.
    is_complete: bool,
}

/// What is noted while the blocks of one disk arrive.
pub(super) struct Leg<'a, 'b> {
    cursors: &'a mut Cursors<'b>,
    file: &'a Path,
    basis: &'a Basis,
    intake: Intake<'a>,
    /// Where to save what is overwritten.
    kept_blocks: Option<PathBuf>,
}

impl Basis {
    /// The file that rounds write to.
    fn target(&self, replica: &Path) -> PathBuf {
        if self.is_delta { delta_of(replica) } else { replica.into() }
    }
}

impl Cursor {
    /// Whether it still holds for a replica file that now has this basis.
    pub(super) fn holds(&self, replica: &Path, basis: &Basis) -> bool {
        let is_same =
            |now: Stamp| now.inode == self.inode && self.closed.is_none_or(|it| it == now);
        self.basis == *basis && Stamp::read(&basis.target(replica)).is_ok_and(is_same)
    }
}

impl<'b> Cursors<'b> {
    pub(super) fn new(host: &'b Host, vm: VmId) -> Self {
        Self { host, vm, all: BTreeMap::new(), is_complete: false }
    }

    /// A stored cursor holds. [`Self::store`] forgets the others.
    pub(super) fn keep(&mut self, file: &Path, cursor: Cursor) {
        self.all.insert(file.into(), cursor);
    }

    /// Call it before a replica file is made anew, because the new one may get the same inode.
    pub(super) fn forget(host: &Host, vm: VmId, file: &Path) -> io::Result<()> {
        let mut replica = host.records.replicas.get(vm).unwrap_or_default();
        match replica.cursors.remove(file) {
            Some(_) => host.records.replicas.put(vm, &replica),
            None => Ok(()),
        }
    }

    /// Leaves out the cursors from before a recovery point that the round has made.
    pub(super) fn store(&mut self) -> io::Result<()> {
        let replicas = &self.host.records.replicas;
        let Some(mut replica) = replicas.get(self.vm) else { return Ok(()) };
        self.all.retain(|_, it| it.basis.lineage == replica.point.as_ref().map(|it| it.lineage));
        if replica.cursors != self.all {
            replica.cursors.clone_from(&self.all);
            replicas.put(self.vm, &replica)?;
        }
        self.is_complete = true;
        Ok(())
    }

    /// Blocks for a replica file follow, and the source relies on the position `from`.
    pub(super) fn open<'a>(
        &'a mut self,
        file: &'a Path,
        basis: &'a Basis,
        from: Position,
        intake: Intake<'a>,
        kept_blocks: Option<PathBuf>,
    ) -> io::Result<Leg<'a, 'b>> {
        if let Some(cursor) = self.all.get_mut(file) {
            (cursor.position, cursor.closed) = (from, None);
            self.store()?;
        }
        Ok(Leg { cursors: self, file, basis, intake, kept_blocks })
    }

    /// The round is over, and its files are closed.
    pub(super) fn close(&mut self) -> io::Result<()> {
        if !self.is_complete {
            return Ok(());
        }
        self.all.retain(|file, it| it.basis.target(file).exists());
        for (file, cursor) in &mut self.all {
            cursor.closed = Some(durable_stamp(&cursor.basis.target(file))?);
        }
        self.store()
    }
}

impl Leg<'_, '_> {
    /// Whether the source relies on blocks that were written earlier.
    pub(super) fn is_continued(&self) -> bool {
        self.cursors.all.contains_key(self.file)
    }
}

impl Ledger for Leg<'_, '_> {
    fn admit(&mut self, bytes: u64) -> io::Result<()> {
        self.intake.admit(bytes)
    }

    /// It may be the VM's disk that is damaged, and the replica that has the last good copy.
    fn differs(&mut self, offset: u64, old: &[u8]) -> io::Result<()> {
        let Some(path) = &self.kept_blocks else { return Ok(()) };
        // The file reads as zeros where it has nothing.
        if old.iter().all(|byte| *byte == 0) && path.try_exists()? {
            return Ok(());
        }
        self.intake.admit(old.len() as u64)?;
        keep_block(path, offset, old).map_err(at(path))
    }

    fn reached(&mut self, position: Position, is_checkpoint: bool) -> io::Result<()> {
        let inode = Stamp::read(&self.basis.target(self.file))?.inode;
        let cursor = Cursor { position, basis: self.basis.clone(), inode, closed: None };
        self.cursors.all.insert(self.file.into(), cursor);
        if is_checkpoint { self.cursors.store() } else { Ok(()) }
    }
}

/// Writes to a sparse file at the disk's offset. What an earlier verification has saved there stays.
fn keep_block(path: &Path, offset: u64, bytes: &[u8]) -> io::Result<()> {
    let mut options = File::options();
    options.read(true).write(true).create(true).mode(0o600).custom_flags(libc::O_NOFOLLOW);
    let (file, mut saved) = (options.open(path)?, vec![0; bytes.len()]);
    let length = file.read_at(&mut saved, offset)?;
    if saved[..length].iter().all(|byte| *byte == 0) {
        file.write_all_at(bytes, offset).and_then(|()| file.sync_all())?;
        File::open(paths::directory(path))?.sync_all()?;
    }
    Ok(())
}
