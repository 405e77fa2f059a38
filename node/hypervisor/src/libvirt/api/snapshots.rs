//! Moves libvirt's snapshot metadata. Never changes the snapshots' data.

use serde::{Deserialize, Serialize};
use virt::{domain::Domain, error::Error, sys};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Snapshot {
    pub(crate) xml: String,
    pub(crate) current: bool,
}

/// All snapshots of a domain, parents first.
pub(crate) fn read(domain: &Domain) -> Result<Vec<Snapshot>, Error> {
    let mut snapshots = Vec::new();
    for snapshot in domain.list_all_snapshots(sys::VIR_DOMAIN_SNAPSHOT_LIST_TOPOLOGICAL)? {
        let xml = snapshot.xml_desc(sys::VIR_DOMAIN_SNAPSHOT_XML_SECURE)?;
        snapshots.push(Snapshot { xml, current: snapshot.is_current(0)? });
    }
    Ok(snapshots)
}

/// Makes libvirt forget them, since it refuses to migrate a guest that has any.
pub(crate) fn detach(domain: &Domain) -> Result<(), Error> {
    let flags =
        sys::VIR_DOMAIN_SNAPSHOT_DELETE_METADATA_ONLY | sys::VIR_DOMAIN_SNAPSHOT_DELETE_CHILDREN;
    let roots = domain.list_all_snapshots(sys::VIR_DOMAIN_SNAPSHOT_LIST_ROOTS)?;
    roots.iter().try_for_each(|snapshot| snapshot.delete(flags))
}

/// Makes libvirt know them. Can be repeated.
pub(crate) fn attach(domain: &Domain, snapshots: &[Snapshot]) -> Result<(), Error> {
    for snapshot in snapshots {
        let current = if snapshot.current { sys::VIR_DOMAIN_SNAPSHOT_CREATE_CURRENT } else { 0 };
        domain.create_snapshot_xml(
            &snapshot.xml,
            sys::VIR_DOMAIN_SNAPSHOT_CREATE_REDEFINE | current,
        )?;
    }
    Ok(())
}
