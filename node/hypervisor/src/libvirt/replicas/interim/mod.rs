//! Keeps a recovery point current during a live migration, in which libvirt allows no round.
//!
//! The source sends [what the guest writes](lifeboat_replica::live), as a crash would leave it. If the VM does not
//! arrive, that is merged into the replica. The lineage stays, because the source's bitmap covers all of these writes.
//! libvirt's mirror cannot serve: it reorders writes, and ending a synchronous one can crash QEMU.
//!
//! This file is the destination's end.

mod mirrors;
mod overlay_files;
mod overlays;
mod source;

use std::{
    fs, io,
    os::unix::fs::MetadataExt,
    path::Path,
    sync::{Arc, Mutex},
};

use lifeboat_replica::{
    live::{Extents, Layer},
    storage::Files,
    target::{self, ReplicaHost},
};
use serde::{Deserialize, Serialize};

pub(crate) use self::source::{Migration, send, send_again};
pub(super) use self::{
    mirrors::paused as with_mirrors_paused,
    overlays::{LONGEST_HOLD, close},
    source::{CAPTURE, clean_up, is_capturing, let_go_soon},
};
use super::storage;
use crate::{
    VmId,
    files::{
        at,
        channel::FileChannel,
        export::{Export, Mode},
        if_present, image,
        instant::{Copy, Patch},
        local::LocalFiles,
        paths,
        scratch::ScratchFile,
    },
    libvirt::{
        activity::incoming::{Interim, Received},
        api::failure::Failure,
        host::Host,
        records::{
            arrival::Arrival,
            replica::{self, Held, Point},
        },
        support::{lock, now_ms},
    },
};

/// The destination answers each with `()`.
#[derive(Serialize, Deserialize)]
pub(crate) enum Message {
    /// Comes before each capture, which a dead link could prolong.
    Probe,
    /// One for each disk. Their data follows.
    Changes(Vec<Extents>),
    #[serde(untagged)]
    Files(Patch),
}

/// Comes before each piece of data. The carrier knows it from file copies, and leaves out what the mirror has sent too.
#[derive(Serialize, Deserialize)]
pub(super) enum Piece {
    Data(u64),
}

/// Returns when the channel is closed.
pub(crate) fn receive(host: &Host, vm: VmId, channel: &FileChannel) -> io::Result<()> {
    let Ok(mut message) = channel.receive() else { return Ok(()) };
    let point = host.records.replicas.get(vm).and_then(|it| it.point);
    let point = point.ok_or_else(|| io::Error::other("the VM has no replica here"))?;
    let disks = in_order(&point);
    let layer = |held: &&Held| {
        let size = point.item(held)?.virtual_size().unwrap_or(0).next_multiple_of(512);
        Ok(Layer::new(ScratchFile::beside(&held.file, 0)?, size))
    };
    let layers = || disks.iter().map(layer).collect::<io::Result<Vec<_>>>();
    let received = Arc::new(Mutex::new(match message {
        Message::Files(_) => Received::Files(
            disks.iter().map(|it| Copy::beside(&it.file)).collect::<Result<_, _>>()?,
        ),
        _ => Received::Changes(layers()?),
    }));
    let has_room = |bytes| disks.iter().try_for_each(|held| check_room(host, &held.file, bytes));
    loop {
        let at_ms = now_ms();
        let applied = match (&message, &mut *lock(&received)) {
            (Message::Probe, _) => None,
            (Message::Changes(all), Received::Changes(kept)) if all.len() == kept.len() => {
                let bytes = all.iter().zip(&*kept).map(|(it, layer)| it.check(layer.size()));
                has_room(bytes.sum::<io::Result<u64>>()?)?;
                let mut incoming = layers()?;
                for (layer, extents) in incoming.iter_mut().zip(all) {
                    layer.receive(extents, |bytes| {
                        channel.receive::<Piece>().and_then(|_| channel.receive_bytes(bytes))
                    })?;
                }
                Some(kept.iter_mut().zip(&mut incoming).try_for_each(|(old, new)| old.absorb(new)))
            }
            (Message::Files(patch), Received::Files(copies)) => {
                has_room(patch.check(copies.len())?)?;
                patch.receive(copies, |bytes| channel.receive_bytes(bytes))?;
                Some(patch.apply(copies))
            }
            _ => return Err(io::Error::other("the source sent changes of other disks")),
        };
        if let Some(applied) = applied {
            applied.inspect_err(|_| drop(host.activity.incoming.take_interim(vm)))?;
            let interim = Interim { at_ms, received: Arc::clone(&received) };
            host.activity.incoming.set_interim(vm, interim);
        }
        channel.send(&())?;
        let Ok(next) = channel.receive() else { return Ok(()) };
        message = next;
    }
}

/// The same for a source that has lost its connection. It sends everything anew.
pub(crate) fn receive_again(host: &Host, vm: VmId, channel: &FileChannel) -> Result<(), Failure> {
    match host.activity.resumable.socket(vm) {
        Some(_) => Ok(receive(host, vm, channel)?),
        None => Err(Failure::Refused("the VM's transfer has ended".into())),
    }
}

/// For an incoming migration that an earlier daemon may have begun.
pub(crate) fn listen_again(host: &Arc<Host>, vm: VmId) {
    let socket = host.activity.resumable.socket(vm).filter(|_| host.records.arrivals.contains(vm));
    let weak = Arc::downgrade(host);
    let receive = move |channel: &FileChannel| {
        weak.upgrade().map_or(Ok(()), |host| receive_again(&host, vm, channel))
    };
    if let Some(Err(error)) = socket.map(|it| host.activity.incoming.resume(vm, &it, receive)) {
        tracing::warn!(%vm, %error, "no further recovery point until this migration ends");
    }
}

/// As the source lists them.
pub(super) fn in_order(point: &Point) -> Vec<&Held> {
    let mut disks = Vec::from_iter(&point.disks);
    disks.sort_by_key(|held| &held.name);
    disks
}

/// Changes are stored twice for a moment, and the migration itself writes the same blocks. Migrations go first.
pub(super) fn check_room(host: &Host, replica: &Path, bytes: u64) -> io::Result<()> {
    let space = LocalFiles.space(replica)?;
    let needed = 3 * bytes + host.reserved(storage::NO_VM, space.filesystem);
    match space.spare_bytes() >= needed {
        true => Ok(()),
        false => Err(target::no_space(replica, "for a recovery point beside the migration")),
    }
}

/// Call it after the rollback of an arrival. Makes this the replica's recovery point.
pub(crate) fn commit(
    host: &Host,
    vm: VmId,
    arrival: &Arrival,
    interim: &Interim,
) -> io::Result<()> {
    let received = lock(&interim.received);
    let lineage = arrival.inherited.as_ref().and_then(|it| it.lineage);
    let replica = host.target(vm).replica();
    // A rollback that keeps the files of an arrival leaves the replica their base.
    let is_alone = |held: &Held| held.file.metadata().is_ok_and(|it| it.nlink() == 1);
    let fits = |it: &&Point| {
        Some(it.lineage) == lineage
            && it.disks.len() == received.disks()
            && it.disks.iter().all(is_alone)
    };
    let point = replica
        .sound_point(&LocalFiles)
        .filter(fits)
        .ok_or_else(|| io::Error::other("the replica has changed or is in use"))?;
    for (index, held) in in_order(point).into_iter().enumerate() {
        let partial = paths::partial(&held.file);
        write_delta(host, &partial, &received, index, held, &point.item(held)?.format)
            .inspect_err(|_| drop(fs::remove_file(&partial)))
            .map_err(at(&partial))?;
        LocalFiles.replace(&partial, &replica::delta_of(&held.file))?;
    }
    host.target(vm).commit_interim(interim.at_ms)
}

fn write_delta(
    host: &Host,
    file: &Path,
    received: &Received,
    index: usize,
    base: &Held,
    format: &str,
) -> io::Result<()> {
    if_present(fs::remove_file(file))?;
    let layer = match received {
        Received::Changes(layers) => &layers[index],
        Received::Files(copies) => {
            return overlay_files::write(file, &copies[index], &base.file, format);
        }
    };
    image::create_overlay(file, layer.size(), &base.file, format, true)?;
    layer.write_to(&mut Export::open(&host.nbd_sockets(), file, "qcow2", Mode::Write)?.nbd)?;
    fs::File::open(file)?.sync_all()
}
