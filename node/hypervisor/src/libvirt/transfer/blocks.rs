//! Sends one disk as its guest sees it, as far as it differs from what the destination has.
//!
//! The later writes of a running guest follow in [batches](super::batches).

use std::{io, ops::Range, path::Path, time::Instant};

use lifeboat_replica::{
    blocks::{self, Ledger},
    disks::{CapturedDisk, Changes, Disk, WritableDisk},
    position::Position,
    round::{Round, Start, Task},
};
use virt::domain::Domain;

use super::Request;
use crate::{
    files::{
        channel::FileChannel,
        copy::Step,
        export::{Export, Mode},
        nbd::{Context, Nbd},
    },
    libvirt::{
        activity::outgoing::Transfer,
        api::failure::Failure,
        host::{Host, volumes},
        needs::{Item, Manifest, Role},
    },
};

/// Source, for a disk that no guest writes to.
pub(crate) fn send(
    host: &Host,
    domain: &Domain,
    manifest: &Manifest,
    index: usize,
    (channel, transfer): (&FileChannel, &Transfer),
) -> Result<(), Failure> {
    let item = manifest.items.get(index).filter(|it| it.writable && it.role == Role::Disk);
    let item: &Item =
        item.ok_or_else(|| io::Error::other("the destination asked for an unknown disk"))?;
    let mut export = match &item.volume {
        Some(volume) => volumes::read(host, &domain.connect()?, volume)?,
        None => Export::open_chain(&host.nbd_sockets(), &[item.top()], Mode::Read(Context::Zeros))?,
    };
    compare(manifest, item, &mut export.nbd, channel, transfer)
}

/// The same from a disk that is open.
pub(crate) fn compare(
    manifest: &Manifest,
    item: &Item,
    disk: &mut Nbd,
    channel: &FileChannel,
    transfer: &Transfer,
) -> Result<(), Failure> {
    if Some(disk.size()) != item.virtual_size().map(|it| it.next_multiple_of(512)) {
        return Err(Failure::Changed(item.name.clone()));
    }
    let (mut disks, mut start, began) = ([Unknown(disk)], Start::choose([], &[]), Instant::now());
    start.data_bytes = manifest.data_bytes(item);
    let mut round = Round::begin(0, Task::complete(false), &[start], &mut disks)?;
    let report = |step| {
        transfer.advance(match step {
            blocks::Step::Sent(bytes) => Step::Sent(bytes),
            blocks::Step::Skipped(bytes) => Step::Skipped(bytes),
            _ => Step::Compared,
        });
    };
    Ok(blocks::send(channel, &mut round, &mut disks[0], false, || began.elapsed(), report)?)
}

/// Destination. The disk is durable afterwards.
pub(crate) fn receive(
    channel: &FileChannel,
    index: usize,
    disk: &mut impl WritableDisk,
) -> io::Result<()> {
    channel.send(&Request::Blocks(index))?;
    receive_into(channel, disk)
}

/// The same once the source has agreed to a comparison.
pub(super) fn receive_into(channel: &FileChannel, disk: &mut impl WritableDisk) -> io::Result<()> {
    blocks::receive(channel, disk, &mut NoLedger)
}

/// The same into a device, or into a raw file that keeps what an earlier attempt has brought.
pub(super) fn receive_file(
    host: &Host,
    channel: &FileChannel,
    index: usize,
    file: &Path,
) -> io::Result<()> {
    receive(channel, index, &mut Export::open(&host.nbd_sockets(), file, "raw", Mode::Write)?.nbd)
}

/// A disk of whose changes nothing is known.
struct Unknown<'a>(&'a mut Nbd);

impl Disk for Unknown<'_> {
    fn size(&self) -> u64 {
        self.0.size()
    }

    fn zeros(&mut self, range: Range<u64>) -> io::Result<Vec<Range<u64>>> {
        self.0.flagged(range)
    }

    fn read(&mut self, offset: u64, bytes: &mut [u8]) -> io::Result<()> {
        self.0.read(offset, bytes)
    }
}

impl CapturedDisk for Unknown<'_> {
    fn changes(&mut self, _since: u64) -> Changes {
        Changes::Unknown
    }

    fn is_tracked(&self) -> bool {
        false
    }
}

/// An interrupted comparison begins again, and finds what has arrived.
struct NoLedger;

impl Ledger for NoLedger {
    fn admit(&mut self, _bytes: u64) -> io::Result<()> {
        Ok(())
    }

    fn differs(&mut self, _offset: u64, _old: &[u8]) -> io::Result<()> {
        Ok(())
    }

    fn reached(&mut self, _position: Position, _is_checkpoint: bool) -> io::Result<()> {
        Ok(())
    }
}
