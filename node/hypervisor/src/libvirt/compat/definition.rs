//! Moves a shut-off VM as a definition alone. The daemon uses a transfer instead, which also moves files.

use std::sync::Arc;

use virt::{connect::Connect, domain::Domain, sys};

use super::disk_files;
use crate::{
    HypervisorError, RunState, VmId,
    libvirt::{
        api::{
            calls::{self, refused},
            client::DEFINE,
            domain::refuse_over_saved_state,
            domain_xml,
            failure::Failure,
            raw, xml,
        },
        config::Storage,
        durable,
        host::{
            Host, autostart, describe,
            obstacles::{self, Versions},
        },
        needs::Role,
    },
};

/// Refuses a VM that has more than its definition would carry.
pub(crate) async fn export(host: &Arc<Host>, vm: VmId) -> Result<String, HypervisorError> {
    let work = move |host: &Arc<Host>, connection: &Connect| {
        calls::about(connection, vm, |domain| read(host, domain, vm))
    };
    host.client
        .on_storage_once(host, vm, "give a VM's definition", work)
        .await?
        .ok_or(HypervisorError::NoSuchVm(vm))
}

fn read(host: &Host, domain: &Domain, vm: VmId) -> Result<String, Failure> {
    if domain.is_active()? {
        return Err(Failure::Refused("it is not shut off".into()));
    }
    let text = domain.xml_desc(
        sys::VIR_DOMAIN_XML_INACTIVE | sys::VIR_DOMAIN_XML_SECURE | sys::VIR_DOMAIN_XML_MIGRATABLE,
    )?;
    let described = domain_xml::describe(&text).map_err(Failure::Refused)?;
    let manifest = describe::manifest(host, domain, vm)?;
    let has_disks =
        manifest.items.iter().any(|item| item.role == Role::Disk && item.path().is_absolute());
    let more = [
        (manifest.live_xml.is_some() || domain.has_managed_save(0)?, "its saved state"),
        (domain.num_snapshots(0)? > 0, "its snapshots"),
        (raw::checkpoints(domain)? > 0, "its checkpoints"),
        (has_disks && host.config.storage == Storage::Local, "its disks"),
    ];
    if let Some(what) = more
        .iter()
        .filter(|(has, _)| *has)
        .map(|(_, what)| what)
        .chain(&described.kept_beside)
        .next()
    {
        return Err(Failure::Refused(format!("{what} would be left behind")));
    }
    let irrelevant = || Versions { libvirt: 0, qemu: 0 };
    if let Some(obstacle) =
        obstacles::find(xml::parse(&text)?.root_element(), RunState::ShutOff, false, irrelevant)
            .pop()
    {
        return Err(Failure::Refused(obstacle.to_string()));
    }
    let text = if domain.autostart()? { autostart::marked(&text) } else { text };
    Ok(disk_files::noted(&text, &disk_files::of(&domain.connect()?, &described)))
}

pub(crate) async fn import(host: &Arc<Host>, definition: String) -> Result<(), HypervisorError> {
    let described =
        domain_xml::describe(&definition).map_err(|problem| refused(DEFINE, problem))?;
    let question = described.id.map(|vm| host.client.open_question(vm, DEFINE)).transpose()?;
    let define = move |_: &Arc<Host>, connection: &Connect| {
        let _question = question;
        if let Some(missing) =
            disk_files::missing_here(&definition, &disk_files::of(connection, &described))
        {
            return Err(Failure::Refused(missing));
        }
        // libvirt would take it as the live guest's definition from its next start on.
        if let Some(domain) =
            described.id.map(|vm| calls::find(connection, vm)).transpose()?.flatten()
        {
            if domain.is_active()? {
                return Err(Failure::Refused("a live copy is on this host".into()));
            }
            refuse_over_saved_state(&domain)?;
        }
        durable::define(connection, &definition).map(drop)
    };
    host.client.on_storage(host, DEFINE, define).await
}
