//! Whether a disk that travels would be copied over that of another VM.
//!
//! libvirt copies into whatever has the disk's path at the destination. A guest that runs there defends its images
//! with locks; one that is shut off does not, and one that is paused may be a porter, about to end. So the source
//! asks the destination's libvirt for the disks of these, on the way that the migration takes next.

use std::path::PathBuf;

use virt::{connect::Connect, domain::Domain, sys};

use super::{
    calls::Failure,
    disk_files,
    domain::id_of,
    domain_xml::{self, Disk},
    porter_xml, raw,
};

/// Refuses the move of a domain whose disk has the path of another one's at the libvirt of this URI.
pub(super) fn refuse(domain: &Domain, destination: &str) -> Result<(), Failure> {
    // Without keepalive: the carrier bridges outages, and closes the way when it gives up.
    let there = Connect::open(Some(destination))?;
    let path_there = |disk: Disk| match disk.pool {
        Some(pool) => Some(disk_files::directory_of(&there, &pool)?.join(disk.source?)),
        None => disk.source.map(PathBuf::from),
    };
    let travel = disks(domain)?.into_iter().filter(porter_xml::is_carried);
    let written: Vec<PathBuf> = travel.filter_map(path_there).collect();
    let at_rest = sys::VIR_CONNECT_GET_ALL_DOMAINS_STATS_SHUTOFF
        | sys::VIR_CONNECT_GET_ALL_DOMAINS_STATS_PAUSED;
    for raw::Drives { domain: other, mut paths } in raw::drives(&there, at_rest)? {
        if id_of(&other) == id_of(domain) {
            continue;
        }
        // The volume of a pool has no path while its VM is shut off.
        if paths.contains(&None) && other.id().is_none() {
            paths.extend(disks(&other)?.into_iter().map(path_there));
        }
        if let Some(path) = paths.iter().flatten().find(|path| written.contains(path)) {
            return Err(Failure::Refused(format!(
                "its disk {} would overwrite that of {} at the destination: give one of the two another path",
                path.display(),
                other.name()?
            )));
        }
    }
    Ok(())
}

fn disks(domain: &Domain) -> Result<Vec<Disk>, Failure> {
    Ok(domain_xml::describe(&domain.xml_desc(0)?).map_err(Failure::Refused)?.disks)
}
