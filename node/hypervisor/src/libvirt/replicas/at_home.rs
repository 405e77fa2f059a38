//! Recovers a VM on its home host: the replicas of its stand-ins go to its volumes.

use virt::connect::Connect;

use crate::{
    VmId,
    files::{
        export::{Export, Mode},
        nbd::Context,
    },
    libvirt::{
        admission::home,
        api::failure::Failure,
        disks::volume,
        durable,
        host::Host,
        needs::volumes::Volume,
        records::replica::{Held, Point, Replica},
        transfer::overwrite,
    },
    preflight::Finding,
};

fn pairs<'a>(
    volumes: &'a [Volume],
    point: Option<&'a Point>,
) -> impl Iterator<Item = (&'a Volume, &'a Held)> {
    volumes.iter().filter_map(move |volume| {
        Some((volume, point?.disks.iter().find(|it| volume.has_stand_in(&it.path))?))
    })
}

/// A blocker for each volume that cannot take its disk.
pub(super) fn check(
    host: &Host,
    connection: &Connect,
    vm: VmId,
    volumes: &[Volume],
    point: Option<&Point>,
) -> Vec<Finding> {
    let check = |(volume, held)| {
        home::check(host, connection, vm, volume, point?.item(held).ok()?.virtual_size()?)
    };
    pairs(volumes, point).filter_map(check).collect()
}

/// The caller has the VM's turn. Can be repeated.
pub(super) fn fill_volumes(
    host: &Host,
    connection: &Connect,
    volumes: &[Volume],
    replica: &Replica,
) -> Result<(), Failure> {
    let Some(point) = replica.point.as_ref().filter(|_| !volumes.is_empty()) else { return Ok(()) };
    let manifest = &point.described.manifest;
    for (volume, held) in pairs(volumes, Some(point)) {
        let format = &point.item(held)?.format;
        let mut from =
            Export::open(&host.nbd_sockets(), &held.file, format, Mode::Read(Context::Zeros))?;
        let all = 0..from.nbd.size();
        overwrite::run(
            host,
            connection,
            manifest,
            volume,
            || (),
            |to| volume::copy(&mut from.nbd, to, &[all]),
        )?;
    }
    Ok(overwrite::finish(host, manifest.vm)?)
}

/// The VM is defined on its volumes. A file that stays only takes space.
pub(super) fn remove_stand_ins(volumes: &[Volume], replica: &Replica) {
    for (_, held) in pairs(volumes, replica.point.as_ref()) {
        if let Err(error) = durable::remove(&held.path) {
            tracing::warn!(%error, "cannot remove {}, which the VM does not use", held.path.display());
        }
    }
}
