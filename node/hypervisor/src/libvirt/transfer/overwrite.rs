//! Overwrites a volume with the disk of a VM that comes home.
//!
//! Invariants:
//! - Nothing is overwritten before it is kept, unless it is known to be outdated or the VM's policy gives it up.
//! - The VM cannot start on this host from before the first write until its disks are complete.

use std::{io, time::Duration};

use virt::connect::Connect;

use crate::{
    VmId,
    files::{
        activity,
        export::{Export, Mode},
        nbd::Nbd,
        paths,
        status::{Filesystem, stamp_at},
    },
    libvirt::{
        api::failure::Failure,
        disks::{
            overlay, staging,
            undo::Undoable,
            volume::{self, Opener},
        },
        host::{Host, volumes},
        needs::{Manifest, volumes::Volume},
        records::{home::Overwriting, replica::EARLIER_BLOCKS},
        support::now_ms,
    },
};

const REPORTS_EVERY: Duration = Duration::from_secs(1);

/// Has `write` change the volume. `report` is called while a long preparation makes progress.
pub(crate) fn run(
    host: &Host,
    connection: &Connect,
    manifest: &Manifest,
    volume: &Volume,
    report: impl Fn() + Send,
    write: impl FnOnce(&mut Undoable<'_, Nbd>) -> io::Result<()>,
) -> Result<(), Failure> {
    let (vm, opener) = (manifest.vm, Opener::new(connection, volume)?);
    staging::create_directory(paths::directory(&volume.stand_in), None, None)?;
    // An interrupted departure may have left the guest's last writes in it.
    overlay::set_aside(&overlay::path(&volume.stand_in))?;
    let mut export = opener.open(&host.nbd_sockets(), Mode::Write)?;
    let superseded =
        host.records.homes.get(vm).and_then(|it| it.superseded.get(&volume.target).copied());
    let is_expendable = match superseded {
        _ if manifest.ties.as_ref().is_some_and(|it| it.may_lose_home_writes) => true,
        Some(stamp) => {
            stamp.is_some() && stamp == opener.path.as_deref().and_then(|it| stamp_at(it).ok())
        }
        None => {
            let keep = || keep_whole(host, &opener, volume, &mut export);
            activity::watch(std::slice::from_ref(&volume.stand_in), REPORTS_EVERY, report, keep)??
        }
    };
    host.records
        .homes
        .change(vm, |home| _ = home.superseded.insert(volume.target.clone(), None))?;
    host.records.overwriting.put(vm, &Overwriting { name: manifest.name.clone() })?;
    let blocks = paths::sibling(&volume.stand_in, "", &format!("{EARLIER_BLOCKS}{}", now_ms()));
    Ok(write(&mut Undoable::new(&mut export.nbd, (!is_expendable).then_some(blocks)))?)
}

/// All of the VM's volumes are consistent again.
pub(crate) fn finish(host: &Host, vm: VmId) -> io::Result<()> {
    let records = &host.records.overwriting;
    if records.contains(vm) { records.remove(vm) } else { Ok(()) }
}

/// For a volume that may have writes that the VM lacks. False if there is no room for it.
fn keep_whole(
    host: &Host,
    opener: &Opener,
    volume: &Volume,
    export: &mut Export,
) -> Result<bool, Failure> {
    let (name, snapshot) = (&volume.name, format!("lifeboat-kept-{}", now_ms() / 1000));
    let why = "may have writes that its VM lacks";
    if opener.snapshot(&snapshot)? {
        tracing::warn!(
            "{name} {why}, and is kept as the snapshot {snapshot}; remove that when you no longer need it"
        );
        return Ok(true);
    }
    let (file, data) = (paths::dated(&volume.stand_in, "kept"), volume::data(&mut export.nbd)?);
    let bytes: u64 = data.iter().map(|it| it.end - it.start).sum();
    if Filesystem::of(&file)?.spare_bytes < bytes {
        tracing::warn!(
            "{name} {why}, but {} has no room for a copy; only the overwritten blocks are kept there",
            paths::directory(&file).display()
        );
        return Ok(false);
    }
    volumes::copy_to(host, export, &file)?;
    tracing::warn!("{name} {why}, and is kept as {}", file.display());
    Ok(true)
}
