//! Finds the disks of a VM that a copy to another host would have to include.

use std::path::PathBuf;

use virt::connect::Connect;

use crate::{
    VmId,
    libvirt::{
        api::{calls, failure::Failure, xml},
        needs::{
            Role,
            pools::Pool,
            references::{self, Address},
        },
    },
};

/// The top images of the writable disks.
fn addresses(definition: &str, pools: &[Pool]) -> Result<Vec<Address>, Failure> {
    let document = xml::parse(definition)?;
    let all = references::of_domain(document.root_element(), pools).into_iter();
    Ok(all.filter(|it| it.role == Role::Disk).filter_map(|it| it.written_address()).collect())
}

/// The files and devices that a guest writes to, as far as its definition names them. For libvirt's hook, which must
/// not call libvirt.
pub fn written_paths(definition: &str) -> Vec<PathBuf> {
    let path = |address| if let Address::Path(path) = address { Some(path) } else { None };
    addresses(definition, &[]).into_iter().flatten().filter_map(path).collect()
}

/// See [`crate::replicas::Standby::local_disks`].
pub(super) fn list(
    connection: &Connect,
    vm: VmId,
    definition: Option<String>,
) -> Result<Vec<PathBuf>, Failure> {
    let own = || calls::about(connection, vm, |domain| Ok(domain.xml_desc(0)?));
    let Some(definition) = definition.map_or_else(own, |it| Ok(Some(it)))? else {
        return Ok(Vec::new());
    };
    let pools = Pool::if_named(connection, [definition.as_str()].into_iter())?;
    let path = |address| match address {
        Address::Path(path) => Some(Ok(path)),
        Address::Network { .. } => None,
        Address::Opaque(what) => Some(Err(Failure::Refused(format!("it writes to {what}")))),
    };
    addresses(&definition, &pools)?.into_iter().filter_map(path).collect()
}
