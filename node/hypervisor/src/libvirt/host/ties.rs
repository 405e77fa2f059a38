//! Finds the [`Ties`] of a VM of this host, from its manifest and the settings. Runs no program.

use std::{collections::BTreeSet, path::Path};

use roxmltree::Node;
use virt::connect::Connect;

use super::Host;
use crate::{
    files::{paths, status::Filesystem},
    libvirt::{
        api::{
            failure::Failure,
            xml::{self, Query},
        },
        needs::{
            Backend, Declared, Item, Manifest, Role, exposure, manager,
            pools::Pool,
            references, survey,
            ties::{Mark, Port, Ties},
            variables,
            volumes::Volume,
            wiring::{self, Wiring},
        },
    },
    preflight::{Finding, Manager, Settings, Surviving},
};

/// The manager of this host: the one that is configured, or else that of one of its domains.
pub(crate) fn manager_of_host(host: &Host) -> Option<Manager> {
    host.settings().manager.or_else(|| host.listed.manager()).filter(|it| *it != Manager::None)
}

/// Also gives what the operator should know about them.
pub(super) fn of(
    host: &Host,
    connection: &Connect,
    manifest: &Manifest,
    is_persistent: bool,
) -> Result<(Ties, Option<Finding>), Failure> {
    let (settings, known) =
        (host.settings(), host.records.homes.get(manifest.vm).unwrap_or_default());
    let documents: Vec<_> = manifest.definitions().map(xml::parse).collect::<Result<_, _>>()?;
    let domains = Vec::from_iter(documents.iter().map(|it| it.root_element()));
    let at = Mark { site: settings.site.clone(), host: settings.host.clone() };
    let mut ties =
        Ties { at, home: domains.iter().find_map(|it| Mark::of(*it)), ..Ties::default() };
    if ties.is_away() {
        let files = manifest.items.iter().filter(|it| it.local().is_some());
        ties.directories = files.map(|it| (paths::directory(it.path()).into(), false)).collect();
        return Ok((ties, None));
    }
    let (before, own) =
        (known.ties.unwrap_or_default(), domains.iter().find_map(|it| manager::of(*it)));
    if settings.manager != Some(Manager::None) {
        // The host stays managed although its last managed VM has left.
        ties.manager =
            own.or_else(|| manager_of_host(host)).map(|it| it.to_string()).or(before.manager);
    }
    let is_managed = ties.manager.is_some();
    ties.is_transient = !is_persistent || known.lent_definition.is_some();

    let storage = Storage::new(&settings, connection)?;
    let is_protected =
        host.records.protections.get(manifest.vm).is_some_and(|it| it.terms.is_some());
    let replicated = if is_protected { &before.volumes[..] } else { &[] };
    for domain in &domains {
        for disk in domain.all("devices/disk") {
            let volume = volume(manifest, disk, &storage, replicated);
            let is_new = |new: &Volume| ties.volumes.iter().all(|it| it.target != new.target);
            ties.volumes.extend(volume.filter(is_new));
        }
    }
    for item in manifest.items.iter().filter(|it| it.local().is_some()) {
        let is_volume = ties.volumes.iter().any(|it| Some(&it.target) == item.target.as_ref());
        let is_nvram = item.role == Role::DeviceState
            && domains.iter().any(|it| variables::file(*it).as_deref() == Some(item.path()));
        // These managers keep a kernel in the VM's own directory.
        let is_boot_file = item.role == Role::Media && own.is_some();
        if is_volume
            || item.is_device()
            || item.role == Role::Export
            || item.target.is_none() && !is_nvram && !is_boot_file
        {
            continue;
        }
        let fails = storage.fails(item);
        let is_local =
            !is_shared(item) && item.declared != Some(Declared::Shared) && !storage.survives(item);
        if fails || is_managed && is_local {
            *ties.directories.entry(paths::directory(item.path()).into()).or_default() |= fails;
        }
    }
    ties.ports = ports(&domains, is_managed, &before.ports);
    ties.logs = domains.iter().filter(|_| is_managed).flat_map(|it| logs(*it)).collect();

    let advice = own.filter(|_| settings.manager.is_none()).map(|manager| {
        let (site, word) = (&settings.site, manager.word());
        Finding::warning(
            "vm-managed",
            format!("{manager} manages it, but site {site} is not set up for a manager, so its shared storage does not leave with it"),
            format!("run `lifeboat config set --site {site} manager.kind={word}`, and see storage.md"),
        )
    });
    Ok((ties, advice))
}

/// What the operator has declared about shared storage.
struct Storage<'a> {
    settings: &'a Settings,
    pools: Vec<Pool>,
}

impl<'a> Storage<'a> {
    fn new(settings: &'a Settings, connection: &Connect) -> Result<Self, Failure> {
        let mut declared = settings.survives.iter().chain(&settings.evacuates);
        let names_pool = declared.any(|it| matches!(it, Surviving::Pool(_)));
        Ok(Self { settings, pools: if names_pool { Pool::all(connection)? } else { Vec::new() } })
    }

    fn survives(&self, item: &Item) -> bool {
        self.settings.survives.iter().any(|it| exposure::covers(it, item, &self.pools))
    }

    /// Whether an image must be copied to another site, even if that could reach it.
    fn fails(&self, item: &Item) -> bool {
        if item.declared == Some(Declared::Copy) && matches!(item.backend, Backend::Network { .. })
        {
            return true;
        }
        let Settings { manager, evacuates, .. } = self.settings;
        let covers = |declared: &Surviving| match declared {
            Surviving::All => is_shared(item),
            other => exposure::covers(other, item, &self.pools),
        };
        let is_declared = evacuates.iter().any(covers)
            || manager.is_some_and(|it| it != Manager::None) && is_shared(item);
        // Such a device is copied to a device of the destination.
        let has_own_way = item.is_device() && item.declared == Some(Declared::Copy);
        is_declared && !has_own_way && !self.survives(item)
    }
}

/// Whether an image is of a kind that other hosts may reach.
fn is_shared(item: &Item) -> bool {
    match &item.backend {
        Backend::Network { .. } => true,
        Backend::Local(local) => {
            item.is_device() || Filesystem::of(&local.resolved).is_ok_and(|it| it.networked)
        }
        Backend::Opaque => false,
    }
}

/// A read-only file is copied as it is, and needs no stand-in. The volumes that are `replicated` stay volumes until they
/// are declared to survive, so that removing a setting drops no replica.
fn volume<'a>(
    manifest: &Manifest,
    disk: Node<'a, 'a>,
    storage: &Storage<'_>,
    replicated: &[Volume],
) -> Option<Volume> {
    let reference = references::disk(disk, &manifest.pools)?;
    let depth = usize::from(wiring::own_image(disk) != disk);
    let name = survey::name_of(reference.address(depth)?);
    let top = manifest.items.iter().find(|it| it.name == name)?;
    let chain = Vec::from_iter([top].into_iter().chain(manifest.backing_chain(top)));
    let writable = reference.is_writable();
    let is_plain_file = top.local().is_some() && !top.is_device();
    let stays = replicated.iter().any(|it| it.name == name) && !storage.survives(top);
    ((stays || chain.iter().any(|it| storage.fails(it))) && (writable || !is_plain_file))
        .then(|| Volume::of(manifest.vm, disk, &chain, writable))?
}

/// `domains` has the running guest first. What is plugged in where is taken from the `known` ports.
fn ports<'a>(domains: &[Node<'a, 'a>], is_managed: bool, known: &[Port]) -> Vec<Port> {
    let mut all = Vec::<Port>::new();
    for domain in domains {
        for interface in domain.all("devices/interface") {
            let Some(mac) = wiring::key(interface).filter(|_| is_port(interface, is_managed))
            else {
                continue;
            };
            // A persistent definition lacks what libvirt chooses for each run.
            if let Some(port) = all.iter_mut().find(|it| it.mac == mac) {
                port.wiring = Wiring::of_interface(interface);
                continue;
            }
            let device = interface.attribute_at("target", "dev");
            let mut plug =
                known.iter().find(|it| it.mac == mac).map(|it| it.plug.clone()).unwrap_or_default();
            if let Some(bridge) = interface.attribute_at("source", "bridge") {
                plug.bridge = Some(bridge.into());
                plug.is_open_vswitch |=
                    interface.attribute_at("virtualport", "type") == Some("openvswitch");
            }
            all.push(Port {
                mac,
                wiring: Wiring::of_interface(interface),
                addresses: device.map(|it| manager::addresses(*domain, it)).unwrap_or_default(),
                device: device.map(Into::into),
                is_precreated: interface.attribute_at("target", "managed") == Some("no"),
                plug,
            });
        }
    }
    all
}

fn is_port<'a>(interface: Node<'a, 'a>, is_managed: bool) -> bool {
    let has_script = interface.attribute_at("script", "path").is_some_and(|it| !it.is_empty());
    match interface.attribute("type") {
        // With a script or an address of its own, libvirt connects it.
        Some("ethernet") => !has_script && interface.first("source/ip").is_none(),
        Some("bridge") if interface.attribute_at("source", "network").is_none() => {
            is_managed || interface.attribute_at("virtualport", "type") == Some("openvswitch")
        }
        _ => false,
    }
}

fn logs<'a>(domain: Node<'a, 'a>) -> BTreeSet<std::path::PathBuf> {
    let consoles = ["devices/serial", "devices/console"].into_iter().flat_map(|it| domain.all(it));
    let files = consoles.flat_map(|it| {
        let is_file = it.attribute("type") == Some("file");
        [it.attribute_at("log", "file"), it.attribute_at("source", "path").filter(|_| is_file)]
    });
    files
        .flatten()
        .map(Path::new)
        .filter(|it| !it.starts_with("/var/log/libvirt"))
        .map(Into::into)
        .collect()
}
