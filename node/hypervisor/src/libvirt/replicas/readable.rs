//! Reads from a VM's volumes before a recovery relies on them. Failed storage may still accept connections.

use std::{io, time::Duration};

use virt::connect::Connect;

use crate::{
    files::{export::Mode, nbd::Context},
    libvirt::{
        api::{
            failure::Failure,
            xml::{self, Query},
        },
        disks::volume::Opener,
        host::Host,
        needs::{
            Manifest,
            volumes::Volume,
            wiring::{self, Wiring},
        },
    },
    preflight::Finding,
};

/// A distributed store may have lost only some parts of a volume.
const SAMPLES: u64 = 8;
const SAMPLE_BYTES: u64 = 512;
const SAMPLE_WITHIN: Duration = Duration::from_secs(5);

/// A blocker for the first volume that cannot be read. `definition` is the one that this host has accepted, so nothing is
/// opened that the guest would not open.
pub(super) fn check(
    host: &Host,
    connection: &Connect,
    manifest: &Manifest,
    definition: &str,
) -> Result<Option<Finding>, Failure> {
    let document = xml::parse(definition)?;
    let is_encrypted = |volume: &Volume| {
        manifest.items.iter().any(|it| it.target.as_ref() == Some(&volume.target) && it.encrypted)
    };
    let volumes =
        manifest.volumes().iter().filter(|it| !manifest.is_on_files() && !is_encrypted(it));
    for volume in volumes {
        let mut disks = document.root_element().all("devices/disk").into_iter();
        let Some(disk) = disks.find(|it| wiring::key(*it).as_ref() == Some(&volume.target)) else {
            continue;
        };
        let volume = Volume { wiring: Wiring::of_disk(disk), identity: None, ..volume.clone() };
        // QEMU can open more kinds of disks than Lifeboat can.
        let Ok(opener) = Opener::new(connection, &volume) else { continue };
        if let Err(error) = sample(host, &opener) {
            let problem = format!("its volume {} cannot be read: {error}", volume.name);
            let fix = "bring that storage back, or recover the VM from its replica";
            return Ok(Some(Finding::blocker("storage-unreachable", problem, fix)));
        }
    }
    Ok(None)
}

fn sample(host: &Host, opener: &Opener) -> io::Result<()> {
    let mut export = opener.open(&host.nbd_sockets(), Mode::Read(Context::Zeros))?;
    export.nbd.set_patience(SAMPLE_WITHIN)?;
    let (sectors, mut bytes) = (export.nbd.size() / SAMPLE_BYTES, [0; SAMPLE_BYTES as usize]);
    let mut offsets = (0..SAMPLES.min(sectors)).map(|it| sectors / SAMPLES * it * SAMPLE_BYTES);
    offsets.try_for_each(|offset| export.nbd.read(offset, &mut bytes)).map_err(|error| match error
        .kind()
    {
        io::ErrorKind::WouldBlock => io::Error::other("its storage does not answer"),
        _ => error,
    })
}
