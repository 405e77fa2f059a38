//! Finds and reads the disks of a VM that a copy to another host would have to include.

use std::{collections::BTreeSet, sync::Arc};

use virt::{connect::Connect, domain::Domain};

use super::{Replication, operations::on_thread};
use crate::{
    HypervisorError, VmId,
    files::{at, contents},
    libvirt::{
        api::{
            calls, domain_xml,
            failure::Failure,
            xml::{self, Query},
        },
        needs::{
            Role,
            pools::Pool,
            references::{self, Address},
        },
    },
    replicas::{Contents, LocalDisk},
};

/// The top images of the writable disks, each with its format.
fn images(definition: &str, pools: &[Pool]) -> Result<Vec<(Address, String)>, Failure> {
    let document = xml::parse(definition)?;
    let all = references::of_domain(document.root_element(), pools).into_iter();
    Ok(all.filter(|it| it.role == Role::Disk).filter_map(|it| it.written_image()).collect())
}

/// The files and devices that a guest writes to, as far as its definition names them. For libvirt's hook, which must
/// not call libvirt.
pub fn written_disks(definition: &str) -> Vec<LocalDisk> {
    let disk = |(address, format)| match address {
        Address::Path(path) => Some(LocalDisk { path, format }),
        _ => None,
    };
    images(definition, &[]).into_iter().flatten().filter_map(disk).collect()
}

fn list(
    connection: &Connect,
    vm: VmId,
    definition: Option<String>,
) -> Result<Vec<LocalDisk>, Failure> {
    let own = || calls::about(connection, vm, |domain| Ok(domain.xml_desc(0)?));
    let Some(definition) = definition.map_or_else(own, |it| Ok(Some(it)))? else {
        return Ok(Vec::new());
    };
    let pools = Pool::if_named(connection, [definition.as_str()].into_iter())?;
    let disk = |(address, format)| match address {
        Address::Path(path) => Some(Ok(LocalDisk { path, format })),
        Address::Network { .. } => None,
        Address::Opaque(what) => Some(Err(Failure::Refused(format!("it writes to {what}")))),
    };
    images(&definition, &pools)?.into_iter().filter_map(disk).collect()
}

/// A device does not count, since it may be activated only when its VM starts.
fn first_missing(definition: &str, pools: &[Pool]) -> Result<Option<String>, Failure> {
    for (address, _) in images(definition, pools)? {
        if let Address::Path(path) = address
            && !path.starts_with("/dev")
            && !path.try_exists().map_err(at(&path))?
        {
            return Ok(Some(path.display().to_string()));
        }
    }
    let document = xml::parse(definition)?;
    let disks = document.root_element().all("devices/disk");
    Ok(disks.into_iter().filter(|it| it.first("readonly").is_none()).find_map(|disk| {
        let pool = disk.attribute_at("source", "pool")?;
        pools.iter().all(|it| it.name != pool).then(|| format!("in the pool {pool}"))
    }))
}

/// Fails unless the VM writes to each of these targets, and to another one.
pub(super) fn check_excluded(domain: &Domain, excluded: &BTreeSet<String>) -> Result<(), Failure> {
    let disks = domain_xml::describe(&domain.xml_desc(0)?).unwrap_or_default().disks;
    let targets =
        BTreeSet::from_iter(disks.into_iter().filter(|it| it.written).map(|it| it.target));
    match excluded.difference(&targets).next() {
        Some(target) => Err(Failure::Refused(format!(
            "it writes to no disk {target}; name the target of a writable disk from `virsh domblklist`"
        ))),
        None if *excluded == targets => Err(Failure::Refused(
            "that would leave out all of its disks; exclude fewer, or run `lifeboat unprotect`"
                .into(),
        )),
        None => Ok(()),
    }
}

impl Replication {
    pub(crate) async fn missing_disk(
        self: &Arc<Self>,
        vm: VmId,
    ) -> Result<Option<String>, HypervisorError> {
        on_thread(self, "check a VM's disks", move |_, connection, _| {
            let Some(text) = calls::about(connection, vm, |domain| Ok(domain.xml_desc(0)?))? else {
                return Ok(None);
            };
            first_missing(&text, &Pool::if_named(connection, [text.as_str()].into_iter())?)
        })
        .await
    }

    pub(crate) async fn local_disks(
        self: &Arc<Self>,
        vm: VmId,
        definition: Option<String>,
    ) -> Result<Vec<LocalDisk>, HypervisorError> {
        on_thread(self, "list a VM's disks", move |_, connection, _| {
            list(connection, vm, definition)
        })
        .await
    }

    pub(crate) async fn contents(
        self: &Arc<Self>,
        disk: LocalDisk,
    ) -> Result<Contents, HypervisorError> {
        on_thread(self, "read a disk", move |replication, _, interrupt| {
            Ok(contents::read(&replication.host.nbd_sockets(), &disk, || interrupt.check())?)
        })
        .await
    }
}
