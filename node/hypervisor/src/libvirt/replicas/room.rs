//! Makes room for a round by the bytes that it really writes.

use std::{io, path::Path};

use lifeboat_replica::ranges::{length, overlap};

use super::history::prune;
use crate::{
    VmId,
    files::{
        chain::{self, Layer},
        paths,
        status::{Filesystem, allocated_at},
    },
    libvirt::{
        disks::overlay::is_open,
        host::Host,
        records::replica::{delta_of, top_of},
    },
};

/// For an image's tables, and for the small files of a round.
const HEADROOM: u64 = 1 << 20;
/// `statfs` types that overwrite a block in place: XFS, ext4, tmpfs.
const WRITES_IN_PLACE: [u32; 3] = [0x5846_5342, 0xef53, 0x0102_1994];

/// Admits the blocks of one disk as they arrive.
pub(super) struct Intake<'a> {
    host: &'a Host,
    vm: VmId,
    file: &'a Path,
    may_delete: bool,
    /// What other arrivals had reserved when that was last counted. It shrinks as they write.
    reserved: u64,
}

impl<'a> Intake<'a> {
    /// `dirty_bytes` is what the disk's dirty bitmap marks. Blocks that are rewritten unchanged count there too, so a
    /// round goes on even if that cannot fit. But it then deletes nothing.
    pub(super) fn new(
        host: &'a Host,
        vm: VmId,
        file: &'a Path,
        dirty_bytes: Option<u64>,
    ) -> io::Result<Self> {
        let Filesystem { id, free_bytes, .. } = Filesystem::of(file)?;
        let most = || free_bytes + host.records.reclaimable(id) + allocated_at(&delta_of(file));
        let may_delete = dirty_bytes.is_none_or(|dirty| dirty <= free_bytes || dirty <= most());
        Ok(Self { host, vm, file, may_delete, reserved: reserved(host, vm, id) })
    }

    pub(super) fn admit(&mut self, bytes: u64) -> io::Result<()> {
        let Filesystem { id, free_bytes, .. } = Filesystem::of(self.file)?;
        if free_bytes >= bytes + HEADROOM + self.reserved + prune::reserve(self.file)? {
            return Ok(());
        }
        self.reserved = reserved(self.host, self.vm, id);
        let needed = bytes + HEADROOM + self.reserved;
        if self.may_delete {
            prune::make_room(self.host, self.file, needed)?;
        }
        match Filesystem::of(self.file)?.free_bytes >= needed {
            true => Ok(()),
            false => Err(no_space(self.file, "for the blocks that have changed")),
        }
    }
}

/// What the other arrivals have reserved on a file system, and not yet written.
pub(super) fn reserved(host: &Host, vm: VmId, filesystem: u64) -> u64 {
    let arrivals = host.records.other_arrivals(vm);
    arrivals.iter().flat_map(|it| it.outstanding(filesystem)).map(|(_, bytes)| bytes).sum()
}

/// What the merge of a complete delta takes.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub(super) struct Merge {
    /// By which the replica grows.
    pub(super) growth: u64,
    /// The old blocks that an undo image saves.
    pub(super) undo: u64,
}

impl Merge {
    /// An upper bound, which is cheap to find.
    pub(super) fn at_most(file: &Path, saves_point: bool) -> io::Result<Self> {
        let delta = delta_of(file);
        if !delta.try_exists()? {
            return Ok(Self::default());
        }
        // A trimmed range takes no space in the delta.
        let undo = match saves_point {
            true => length(&Layer::qcow2(&delta).present()?) + HEADROOM,
            false => 0,
        };
        Ok(Self { growth: allocated_at(&delta), undo })
    }

    /// Reads the replica's tables.
    pub(super) fn measure(file: &Path, format: &str, saves_point: bool) -> io::Result<Self> {
        let (most, top) = (Self::at_most(file, saves_point)?, top_of(file, format));
        if most == Self::default() {
            return Ok(most);
        }
        let (delta, old) = (Layer::qcow2(&delta_of(file)), chain::data(&top, false)?);
        let undo = length(&overlap(&delta.present()?, &old)) + HEADROOM;
        let is_in_place = WRITES_IN_PLACE.contains(&(rustix::fs::statfs(file)?.f_type as u32))
            && top.file == file
            && !is_open(file)?;
        let rewritten = match is_in_place {
            true => length(&overlap(&chain::data(&delta, true)?, &chain::data(&top, true)?)),
            false => 0,
        };
        Ok(Self { growth: most.growth.saturating_sub(rewritten), undo: most.undo.min(undo) })
    }
}

/// Makes room for the merge of these replicas, each with its format. False if the undo images do not fit too.
///
/// A merge that ran out of space could not be undone.
pub(super) fn for_merge(
    host: &Host,
    replicas: &[(&Path, &str)],
    saves_point: bool,
) -> io::Result<bool> {
    let mut by_filesystem = std::collections::BTreeMap::<u64, Vec<(&Path, &str)>>::new();
    for one in replicas {
        by_filesystem.entry(Filesystem::of(one.0)?.id).or_default().push(*one);
    }
    let mut fits = true;
    for replicas in by_filesystem.values() {
        let path = replicas[0].0;
        let total = |of: &dyn Fn(&Path, &str) -> io::Result<Merge>| {
            replicas.iter().try_fold(Merge::default(), |sum, (file, format)| {
                let Merge { growth, undo } = of(file, format)?;
                io::Result::Ok(Merge { growth: sum.growth + growth, undo: sum.undo + undo })
            })
        };
        let has = |bytes: u64| Filesystem::of(path).map(|it| it.free_bytes >= bytes);
        let most = total(&|file, _| Merge::at_most(file, saves_point))?;
        if has(most.growth + most.undo + prune::reserve(path)?)? {
            continue;
        }
        let Merge { growth, undo } =
            total(&|file, format| Merge::measure(file, format, saves_point))?;
        prune::make_room(host, path, growth + undo)?;
        if !has(growth + undo)? {
            fits = false;
            prune::make_room(host, path, growth)?;
        }
        if !has(growth)? {
            return Err(no_space(path, &format!("to merge {} MiB", growth.div_ceil(1 << 20))));
        }
    }
    Ok(fits)
}

pub(super) fn no_space(file: &Path, purpose: &str) -> io::Error {
    let directory = paths::directory(file).display();
    let text =
        format!("not enough disk space in {directory} {purpose}; free space there [no-space]");
    io::Error::new(io::ErrorKind::StorageFull, text)
}
