//! Mirrors the disks of a migrating guest that has volumes, while it keeps writing to those.
//!
//! libvirt's mirror copies either a whole disk or an overlay. So the destination is first brought up to date by other
//! means, and a dirty bitmap then tells what to send, batch after batch. To libvirt, these disks look like shared storage.
//!
//! Invariant: the destination's libvirt finishes the migration only after the last batch is durable there, and QEMU
//! has [shown](proof) that the bitmaps have seen every write. The [gate](gate) ensures that, and the migration fails
//! without the source's daemon.
//!
//! This file is the destination's end.

mod gate;
mod guest;
mod proof;
mod source;

use std::{
    io,
    path::PathBuf,
    sync::{Arc, Mutex},
};

use lifeboat_replica::live::{Extents, Layer};
use serde::{Deserialize, Serialize};

pub(crate) use self::{guest::Guest, source::Mirror};
use super::interim::{self, Piece};
use crate::{
    VmId,
    files::{
        channel::FileChannel,
        export::{Export, Mode},
        scratch::ScratchFile,
    },
    libvirt::{
        activity::incoming::{Interim, Received},
        host::Host,
        support::{lock, now_ms},
    },
};

/// Its data follows. The destination answers with `()` once that is durable.
#[derive(Serialize, Deserialize)]
struct Batch {
    /// In the order of the disks' names.
    disks: Vec<Extents>,
    kind: Kind,
}

#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
enum Kind {
    /// The guest has written meanwhile.
    Partial,
    /// With it, the copies are as the disks were at one instant.
    Instant,
    /// The guest has stopped for its switchover.
    Last,
}

/// The image that the arriving guest will write to.
pub(crate) struct Target {
    /// That of its item.
    pub(crate) name: String,
    pub(crate) file: PathBuf,
    pub(crate) format: String,
    pub(crate) size: u64,
}

/// Returns after the last batch, or when the channel is closed. QEMU writes to no image before its guest resumes.
pub(crate) fn receive(
    host: &Host,
    vm: VmId,
    channel: &FileChannel,
    targets: &[Target],
) -> io::Result<()> {
    let open = |it: &Target| Export::open(&host.nbd_sockets(), &it.file, &it.format, Mode::Write);
    let mut exports = targets.iter().map(open).collect::<io::Result<Vec<_>>>()?;
    let mut points = Points::of(host, vm, targets)?;
    while let Ok(Batch { disks, kind }) = channel.receive() {
        if disks.len() != targets.len() {
            return Err(io::Error::other("the source sent changes of other disks"));
        }
        let (at_ms, mut layers, mut bytes) = (now_ms(), layers(targets)?, 0);
        for ((extents, layer), export) in disks.iter().zip(&mut layers).zip(&mut exports) {
            bytes += extents.check(layer.size())?;
            layer.receive(extents, |bytes| {
                channel.receive::<Piece>().and_then(|_| channel.receive_bytes(bytes))
            })?;
            if !extents.is_empty() {
                layer.write_to(&mut export.nbd)?;
            }
        }
        if kind == Kind::Last {
            drop(exports);
            return channel.send(&());
        }
        let instant_ms = Some(at_ms).filter(|_| kind == Kind::Instant);
        if let Some(Err(error)) = points.as_mut().map(|it| it.add(&mut layers, bytes, instant_ms)) {
            tracing::warn!(%vm, %error, "no further recovery point until this migration ends");
            points = None;
        }
        channel.send(&())?;
    }
    Ok(())
}

fn layers(targets: &[Target]) -> io::Result<Vec<Layer<ScratchFile>>> {
    targets.iter().map(|it| Ok(Layer::new(ScratchFile::beside(&it.file, 0)?, it.size))).collect()
}

/// Keeps the batches for an [interim recovery point](super::interim).
struct Points<'a> {
    host: &'a Host,
    vm: VmId,
    targets: &'a [Target],
    /// The batches since the last instant.
    later: Vec<Layer<ScratchFile>>,
    received: Arc<Mutex<Received>>,
}

impl<'a> Points<'a> {
    /// `None` unless the VM has a replica of exactly these disks.
    fn of(host: &'a Host, vm: VmId, targets: &'a [Target]) -> io::Result<Option<Self>> {
        let point = host.records.replicas.get(vm).and_then(|it| it.point);
        let names = point.iter().flat_map(interim::in_order).map(|it| &it.name);
        if !names.eq(targets.iter().map(|it| &it.name)) {
            return Ok(None);
        }
        let received = Arc::new(Mutex::new(Received::Changes(layers(targets)?)));
        Ok(Some(Self { host, vm, targets, later: layers(targets)?, received }))
    }

    fn add(
        &mut self,
        batch: &mut [Layer<ScratchFile>],
        bytes: u64,
        instant_ms: Option<u64>,
    ) -> io::Result<()> {
        let Self { host, vm, .. } = *self;
        self.targets.iter().try_for_each(|it| interim::check_room(host, &it.file, bytes))?;
        self.later.iter_mut().zip(batch).try_for_each(|(old, new)| old.absorb(new))?;
        let Some(at_ms) = instant_ms else { return Ok(()) };
        if let Received::Changes(kept) = &mut *lock(&self.received) {
            let absorbed = kept.iter_mut().zip(&mut self.later).try_for_each(|(a, b)| a.absorb(b));
            absorbed.inspect_err(|_| drop(host.activity.incoming.take_interim(vm)))?;
        }
        let received = Arc::clone(&self.received);
        host.activity.incoming.set_interim(vm, Interim { at_ms, received });
        Ok(())
    }
}
