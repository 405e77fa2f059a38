//! Changes to what libvirt stores about a domain: its definition, autostart and snapshots.
#![expect(clippy::disallowed_methods, reason = "these are the durable forms of those calls")]

use std::{io, path::Path};

use virt::{connect::Connect, domain::Domain, sys};

use super::{remove, sync};
use crate::{
    VmId,
    libvirt::api::{
        calls,
        domain::{DEFINITIONS, definition_of},
        failure::Failure,
        snapshots::Snapshot,
    },
};

/// Where libvirt keeps snapshots, checkpoints and managed saves.
const STATE: &str = "/var/lib/libvirt/qemu";
/// The libvirt version that introduced `VIR_DOMAIN_UNDEFINE_KEEP_TPM`.
const KEEPS_TPM_SINCE: u32 = 8_009_000;

/// Syncs the definitions that libvirt has written or removed by itself, as it does in a migration.
pub(crate) fn sync_definitions() -> io::Result<()> {
    sync(Path::new(DEFINITIONS))
}

pub(crate) fn sync_autostart() -> io::Result<()> {
    sync(&Path::new(DEFINITIONS).join("autostart"))?;
    sync_definitions()
}

fn sync_snapshots(name: &str) -> io::Result<()> {
    for kind in ["snapshot", "checkpoint"] {
        let all = Path::new(STATE).join(kind);
        sync(&all.join(name))?;
        sync(&all)?;
    }
    Ok(())
}

/// Syncs all that libvirt has written or removed for a domain.
pub(crate) fn sync_metadata(name: &str) -> io::Result<()> {
    sync_autostart()?;
    sync_snapshots(name)?;
    sync(&Path::new(STATE).join("save"))
}

pub(crate) fn define(connection: &Connect, definition: &str) -> Result<Domain, Failure> {
    let domain = connection.define_domain_xml(definition)?;
    sync_definitions()?;
    Ok(domain)
}

/// Removes a definition and keeps its NVRAM and TPM state. Without further `flags` libvirt refuses it for a domain
/// with a managed save, snapshots or checkpoints.
pub(crate) fn undefine(domain: &Domain, flags: u32) -> Result<(), Failure> {
    let (connection, name) = (domain.connect()?, domain.name()?);
    let mut flags = flags | sys::VIR_DOMAIN_UNDEFINE_KEEP_NVRAM;
    if connection.lib_version()? >= KEEPS_TPM_SINCE {
        flags |= sys::VIR_DOMAIN_UNDEFINE_KEEP_TPM;
    } else {
        let (definition, backend) = (definition_of(domain)?, "<backend type='emulator'");
        if definition.contains(backend) && !definition.contains("persistent_state=") {
            let keeping = format!("{backend} persistent_state='yes'");
            define(&connection, &definition.replace(backend, &keeping))?;
        }
    }
    domain.undefine_flags(flags)?;
    Ok(sync_metadata(&name)?)
}

/// Removes the `file` with a VM's definition, if libvirt has the VM as a transient domain, or it `has_left` this host.
///
/// The file of any other VM that libvirt does not know may be a real definition, which libvirt has failed to load.
pub(crate) fn remove_stray_definition(
    connection: &Connect,
    vm: VmId,
    file: &Path,
    has_left: bool,
) -> Result<(), Failure> {
    let is_transient = calls::about(connection, vm, |it: &Domain| Ok(!it.is_persistent()?))?;
    if !is_transient.unwrap_or(has_left) {
        return Ok(());
    }
    remove(file)?;
    // Somebody may have defined it in this moment.
    let read = |it: &Domain| Ok(it.is_persistent()?.then(|| definition_of(it)).transpose()?);
    let definition = calls::about(connection, vm, read)?.flatten();
    definition.map_or(Ok(()), |it| define(connection, &it).map(drop))
}

pub(crate) fn set_autostart(domain: &Domain, is_on: bool) -> Result<(), Failure> {
    domain.set_autostart(is_on)?;
    Ok(sync_autostart()?)
}

/// Sets or removes the element of a namespace, in the definitions that `flags` select.
pub(crate) fn set_metadata(
    domain: &Domain,
    (prefix, namespace): (&str, &str),
    element: Option<&str>,
    flags: u32,
) -> Result<(), Failure> {
    let kind = sys::VIR_DOMAIN_METADATA_ELEMENT.cast_signed();
    domain.set_metadata(kind, element, Some(prefix), Some(namespace), flags)?;
    if flags != sys::VIR_DOMAIN_AFFECT_LIVE {
        sync_definitions()?;
    }
    Ok(())
}

/// Makes libvirt forget a domain's snapshots, since it refuses to migrate a guest that has any. Their data stays.
pub(crate) fn detach_snapshots(domain: &Domain) -> Result<(), Failure> {
    let flags =
        sys::VIR_DOMAIN_SNAPSHOT_DELETE_METADATA_ONLY | sys::VIR_DOMAIN_SNAPSHOT_DELETE_CHILDREN;
    let roots = domain.list_all_snapshots(sys::VIR_DOMAIN_SNAPSHOT_LIST_ROOTS)?;
    roots.iter().try_for_each(|snapshot| snapshot.delete(flags))?;
    if !roots.is_empty() {
        sync_snapshots(&domain.name()?)?;
    }
    Ok(())
}

/// Makes libvirt know them. Can be repeated.
pub(crate) fn attach_snapshots(domain: &Domain, snapshots: &[Snapshot]) -> Result<(), Failure> {
    for snapshot in snapshots {
        let current = if snapshot.current { sys::VIR_DOMAIN_SNAPSHOT_CREATE_CURRENT } else { 0 };
        domain.create_snapshot_xml(
            &snapshot.xml,
            sys::VIR_DOMAIN_SNAPSHOT_CREATE_REDEFINE | current,
        )?;
    }
    if !snapshots.is_empty() {
        sync_snapshots(&domain.name()?)?;
    }
    Ok(())
}
