//! Measures and reads the volumes of this host's VMs, so that a manifest can have files in their place.
//!
//! Invariant: no file is written for that. A volume is read when it is sent.

use std::{
    collections::BTreeMap,
    fs::File,
    io,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
    sync::Mutex,
    time::{Duration, Instant},
};

use virt::connect::Connect;

use super::Host;
use crate::{
    files::{
        access::Access,
        at,
        chunks::{self, Exported},
        digests::Digest,
        export::{Export, Mode},
        nbd::Context,
        paths,
        status::Stamp,
    },
    libvirt::{
        api::{failure::Failure, link, names},
        disks::{
            staging,
            volume::{self, Opener},
        },
        needs::{
            Item, Kind, Local, Manifest,
            volumes::{Measure, Measures, Volume},
        },
        support::lock,
    },
};

/// How long a size is good for a forecast.
pub(crate) const FOR_FORECASTS: Duration = Duration::from_secs(600);
/// How long storage that has failed is left alone.
const RETRY_AFTER: Duration = Duration::from_secs(20);

/// The last results, by stand-in.
#[derive(Default)]
pub(crate) struct Measured {
    results: Mutex<BTreeMap<PathBuf, (Instant, Measure)>>,
}

/// Takes earlier results that are `fresh` enough.
pub(crate) fn measure(
    host: &Host,
    connection: &Connect,
    manifest: &Manifest,
    fresh: Duration,
) -> Measures {
    let measure = |volume: &Volume| {
        let known = lock(&host.measured.results).get(&volume.stand_in).cloned();
        let known = known.filter(|(at, result)| match result {
            Ok(_) => at.elapsed() < fresh,
            Err(_) => at.elapsed() < fresh.min(RETRY_AFTER),
        });
        let result = known.map(|(_, result)| result).unwrap_or_else(|| {
            let result = examine(host, connection, volume).map_err(|it| it.to_string());
            let mut all = lock(&host.measured.results);
            all.retain(|_, (at, _)| at.elapsed() < FOR_FORECASTS);
            all.insert(volume.stand_in.clone(), (Instant::now(), result.clone()));
            result
        });
        let with_version = |local: Local| match volume.writable {
            true => local,
            false => Local { stamp: version(host, manifest, volume, local.size), ..local },
        };
        (volume.target.clone(), result.map(with_version))
    };
    manifest.volumes().iter().map(measure).collect()
}

/// The stamp of a read-only volume. Unless it is a file, it may be another with each start of its VM: a manager writes a new
/// configuration drive under the same name.
fn version(host: &Host, manifest: &Manifest, volume: &Volume, size: u64) -> Stamp {
    let is_file = manifest.items.iter().any(|it| it.name == volume.name && it.is_plain_file());
    let witness = match manifest.run {
        _ if is_file => volume.name.clone().into(),
        Some(_) => names::pid_file(&host.config.run_directory, &manifest.name),
        None => names::log_file(&manifest.name),
    };
    let modified = witness.metadata().map_or((0, 0), |it| (it.mtime(), it.mtime_nsec()));
    Stamp::new(0, size, modified)
}

/// The checksum of an item of this host's VM, which is computed in the background. `None` if that takes longer than `within`.
pub(crate) fn digest(
    host: &Host,
    manifest: &Manifest,
    item: &Item,
    within: Duration,
) -> io::Result<Option<Digest>> {
    let Some(&Local { ref resolved, size, stamp, .. }) = item.local() else { return Ok(None) };
    let Some(volume) = manifest.volume_of(item).cloned() else {
        return host.digests.wait(resolved, within);
    };
    let (uri, sockets) = (host.config.uri.clone(), host.nbd_sockets());
    let compute = move || chunks::checksum(&open(&uri, &sockets, &volume, size)?, size);
    host.digests.wait_for(resolved, stamp, within, compute)
}

/// A volume of this size, as the contents of its stand-in.
pub(crate) fn open(uri: &str, sockets: &Path, volume: &Volume, size: u64) -> io::Result<Exported> {
    let opener = link::open(uri).map_err(Failure::from).and_then(|it| Opener::new(&it, volume));
    let export = opener.map_err(io::Error::other)?.open(sockets, Mode::Read(Context::Zeros));
    export.and_then(|it| Exported::new(it, size)).map_err(at(volume.name.as_ref()))
}

/// Describes the VM as another site will have it.
pub(crate) fn put_on_files(
    host: &Host,
    connection: &Connect,
    manifest: &mut Manifest,
    fresh: Duration,
) -> Result<(), Failure> {
    manifest.put_on_files(&measure(host, connection, manifest, fresh))
}

pub(crate) fn read(host: &Host, connection: &Connect, volume: &Volume) -> Result<Export, Failure> {
    Ok(Opener::new(connection, volume)?.open(&host.nbd_sockets(), Mode::Read(Context::Zeros))?)
}

/// Copies a volume to a new sparse raw file.
pub(crate) fn copy_to(host: &Host, from: &mut Export, file: &Path) -> Result<(), Failure> {
    let partial = paths::partial(file);
    let created = File::create(&partial)?;
    Access::of_qemu().apply(&created, None)?;
    created.set_len(from.nbd.size())?;
    let copied =
        Export::open(&host.nbd_sockets(), &partial, "raw", Mode::Write).and_then(|mut to| {
            let data = volume::data(&mut from.nbd)?;
            volume::copy(&mut from.nbd, &mut to.nbd, &data)
        });
    copied.inspect_err(|_| drop(std::fs::remove_file(&partial)))?;
    Ok(paths::rename_new(&partial, file)?)
}

fn examine(host: &Host, connection: &Connect, volume: &Volume) -> Result<Local, Failure> {
    let (file, directory) = (&volume.stand_in, paths::directory(&volume.stand_in));
    staging::create_directory(directory, None, None)?;
    let mut export = read(host, connection, volume)?;
    let size = export.nbd.size();
    Ok(Local {
        kind: Kind::File,
        resolved: file.clone(),
        identity: format!("volume {}", file.display()),
        stamp: Stamp::new(0, size, (0, 0)),
        size,
        allocated: volume::data(&mut export.nbd)?.iter().map(|it| it.end - it.start).sum(),
        has_writer: false,
        other_writer: None,
        written_by: None,
        access: Access::of_qemu(),
        directory_access: Access::of(&directory.metadata()?),
        header: None,
        probe: None,
        digest: None,
    })
}
