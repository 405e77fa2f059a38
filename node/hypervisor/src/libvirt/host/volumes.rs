//! Measures the volumes of this host's VMs, so that a manifest can have files in their place.

use std::{
    collections::BTreeMap,
    fs::File,
    path::PathBuf,
    sync::Mutex,
    time::{Duration, Instant},
};

use virt::connect::Connect;

use super::Host;
use crate::{
    files::{
        access::Access,
        export::{Export, Mode},
        nbd::Context,
        paths,
        status::Stamp,
    },
    libvirt::{
        api::failure::Failure,
        disks::{
            staging,
            volume::{self, Opener},
        },
        needs::{
            Kind, Local, Manifest, survey,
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
    /// Held while a read-only volume is copied.
    copying: Mutex<()>,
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
            Ok(_) => volume.writable && at.elapsed() < fresh,
            Err(_) => at.elapsed() < fresh.min(RETRY_AFTER),
        });
        let result = known.map(|(_, result)| result).unwrap_or_else(|| {
            let result = examine(host, connection, volume).map_err(|it| it.to_string());
            let mut all = lock(&host.measured.results);
            all.retain(|_, (at, _)| at.elapsed() < FOR_FORECASTS);
            all.insert(volume.stand_in.clone(), (Instant::now(), result.clone()));
            result
        });
        (volume.target.clone(), result)
    };
    manifest.volumes().iter().map(measure).collect()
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
pub(crate) fn copy_to(
    host: &Host,
    from: &mut Export,
    file: &std::path::Path,
) -> Result<(), Failure> {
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

/// A read-only volume gets its stand-in on this host, and travels as any other file.
fn examine(host: &Host, connection: &Connect, volume: &Volume) -> Result<Local, Failure> {
    let (file, directory) = (&volume.stand_in, paths::directory(&volume.stand_in));
    staging::create_directory(directory, None, None)?;
    if !volume.writable {
        let _alone = lock(&host.measured.copying);
        if !file.try_exists()? {
            copy_to(host, &mut read(host, connection, volume)?, file)?;
        }
        return Ok(survey::examine(file, false)?);
    }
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
