//! Finds the storage that a domain or snapshot definition names. Touches no file.

use std::path::{Path, PathBuf};

use roxmltree::Node;

use super::{Role, pools::Pool, survey, tpm_directory, variables};
use crate::libvirt::api::xml::Query;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Address {
    Path(PathBuf),
    Network { name: String, servers: Vec<(String, u16)> },
    Opaque(String),
}

/// One image of a backing chain.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Layer {
    pub(super) address: Address,
    pub(crate) format: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Reference {
    pub(crate) role: Role,
    pub(super) target: Option<String>,
    /// The chain from the top, as far as the definition gives it.
    pub(crate) layers: Vec<Layer>,
    /// Whether the definition says that the chain ends there.
    pub(super) terminated: bool,
    pub(super) writable: bool,
    pub(super) shareable: bool,
    pub(super) encrypted: bool,
    /// Whether the VM starts without it.
    pub(super) optional: bool,
}

impl Reference {
    /// The name that its top image has in a manifest.
    pub(crate) fn name(&self) -> Option<String> {
        Some(survey::name_of(&self.layers.first()?.address))
    }

    pub(crate) fn is_writable(&self) -> bool {
        self.writable
    }

    /// That of the image so far below the top.
    pub(crate) fn address(&self, depth: usize) -> Option<&Address> {
        Some(&self.layers.get(depth)?.address)
    }

    /// The names of a disk's images, each with its target.
    pub(crate) fn images(&self) -> Vec<(String, PathBuf)> {
        let named =
            |layer: &Layer| Some((self.target.clone()?, survey::name_of(&layer.address).into()));
        self.layers.iter().filter_map(named).collect()
    }

    /// The path that the guest writes to, if there is one.
    pub(crate) fn written_path(&self) -> Option<&Path> {
        match &self.layers.first()?.address {
            Address::Path(path) if self.writable => Some(path),
            _ => None,
        }
    }

    /// Where the guest writes to, if it does, and the format in which that can be read without a key.
    pub(crate) fn written_image(self) -> Option<(Address, String)> {
        let top = self.layers.into_iter().next().filter(|_| self.writable)?;
        Some((top.address, top.format.filter(|_| !self.encrypted).unwrap_or_else(|| "raw".into())))
    }

    /// The path of its top image, if the VM cannot start without it.
    pub(crate) fn required_path(&self) -> Option<&Path> {
        match &self.layers.first()?.address {
            Address::Path(path) if !self.optional => Some(path),
            _ => None,
        }
    }

    pub(crate) fn file(role: Role, path: impl Into<PathBuf>, writable: bool) -> Self {
        let layers =
            vec![Layer { address: Address::Path(path.into()), format: Some("raw".into()) }];
        // libvirt creates device state at the first start.
        let optional = role == Role::DeviceState;
        Self {
            role,
            target: None,
            layers,
            terminated: true,
            writable,
            shareable: false,
            encrypted: false,
            optional,
        }
    }
}

pub(crate) fn of_domain<'a>(domain: Node<'a, 'a>, pools: &[Pool]) -> Vec<Reference> {
    let disks = domain.all("devices/disk").into_iter();
    let mut found: Vec<Reference> = disks.filter_map(|node| disk(node, pools)).collect();
    let texts = |paths: &[&str]| -> Vec<&str> {
        let nodes = paths.iter().flat_map(|path| domain.all(path));
        nodes.filter_map(|node| node.text()).filter(|text| !text.trim().is_empty()).collect()
    };
    let mut loaded = texts(&["os/kernel", "os/initrd", "os/dtb", "os/shim", "os/acpi/table"]);
    loaded.extend(domain.all("sysinfo/entry").iter().filter_map(|entry| entry.attribute("file")));
    found.extend(loaded.into_iter().map(|path| Reference::file(Role::Media, path, false)));

    let mut state: Vec<PathBuf> =
        texts(&["os/nvram", "devices/memory/source/path"]).into_iter().map(Into::into).collect();
    state.extend(domain.attribute_at("os/varstore", "path").map(PathBuf::from));
    state.extend(variables::unnamed(domain));
    for backend in domain.all("devices/tpm/backend") {
        if backend.attribute("type") == Some("emulator") {
            let version =
                if backend.attribute("version") == Some("1.2") { "tpm1.2" } else { "tpm2" };
            let usual = || Some(tpm_directory(domain.text_at("uuid")?.parse().ok()?).join(version));
            state.extend(backend.attribute_at("source", "path").map(PathBuf::from).or_else(usual));
        }
    }
    found.extend(state.into_iter().map(|path| Reference::file(Role::DeviceState, path, true)));
    if let Some(nvram) = domain.first("os/nvram").and_then(|node| disk(node, pools)) {
        found.push(Reference {
            role: Role::DeviceState,
            target: Some("nvram".into()),
            optional: true,
            ..nvram
        });
    }
    for export in domain.all("devices/filesystem") {
        if let Some(directory) = export.attribute_at("source", "dir") {
            let target = export.attribute_at("target", "dir").map(Into::into);
            found.push(Reference { target, ..Reference::file(Role::Export, directory, true) });
        }
    }
    found
}

/// What reverting to a snapshot needs. A file that is already gone at the source does not block the VM.
pub(crate) fn of_snapshot<'a>(snapshot: Node<'a, 'a>, pools: &[Pool]) -> Vec<Reference> {
    let domains = ["domain", "inactiveDomain"].into_iter().filter_map(|name| snapshot.first(name));
    let overlays =
        ["disks/disk", "revertDisks/disk"].into_iter().flat_map(|path| snapshot.all(path));
    let memory = snapshot.attribute_at("memory", "file");
    domains
        .flat_map(|domain| of_domain(domain, pools))
        .chain(overlays.filter_map(|node| disk(node, pools)))
        .chain(memory.map(|path| Reference::file(Role::SavedMemory, path, false)))
        .map(|reference| Reference { writable: false, optional: true, ..reference })
        .collect()
}

/// `None` for an empty drive.
pub(crate) fn disk<'a>(node: Node<'a, 'a>, pools: &[Pool]) -> Option<Reference> {
    let format = node.attribute_at("driver", "type").unwrap_or("raw");
    let mut layers = vec![Layer { address: address(node, pools)?, format: Some(format.into()) }];
    let mut below = node.first("backingStore");
    while let Some(store) = below
        && let Some(address) = address(store, pools)
    {
        layers
            .push(Layer { address, format: store.attribute_at("format", "type").map(Into::into) });
        below = store.first("backingStore");
    }
    let is_cdrom = node.attribute("device") == Some("cdrom");
    Some(Reference {
        role: if is_cdrom { Role::Media } else { Role::Disk },
        target: node.attribute_at("target", "dev").map(Into::into),
        layers,
        terminated: below.is_some(),
        writable: !is_cdrom && node.first("readonly").or(node.first("transient")).is_none(),
        shareable: node.first("shareable").is_some(),
        encrypted: node.first("encryption").or(node.first("source/encryption")).is_some(),
        optional: node.attribute_at("source", "startupPolicy") == Some("optional"),
    })
}

fn address<'a>(node: Node<'a, 'a>, pools: &[Pool]) -> Option<Address> {
    let source = node.first("source")?;
    let path = |name| {
        source
            .attribute(name)
            .filter(|path| !path.is_empty())
            .map(|path| Address::Path(path.into()))
    };
    match node.attribute("type").unwrap_or("file") {
        "file" => path("file"),
        "block" => path("dev"),
        "dir" => path("dir"),
        "volume" => {
            let (pool, volume) = (source.attribute("pool")?, source.attribute("volume")?);
            Some(match pools.iter().find(|known| known.name == pool) {
                Some(pool) => pool.address_of(volume),
                None => Address::Opaque(format!("volume {volume} of the missing pool {pool}")),
            })
        }
        "network" => {
            let protocol = source.attribute("protocol")?;
            let servers = servers(source, protocol);
            let server = servers.first().map(|(host, port)| format!("{host}:{port}"));
            let server =
                server.as_deref().or(source.attribute_at("host", "socket")).unwrap_or_default();
            let name =
                format!("{protocol}://{server}/{}", source.attribute("name").unwrap_or_default());
            Some(Address::Network { name, servers })
        }
        kind => Some(Address::Opaque(format!(
            "{kind} disk {}",
            node.attribute_at("target", "dev").unwrap_or_default()
        ))),
    }
}

/// The TCP servers that a `<source>` lists.
pub(super) fn servers<'a>(source: Node<'a, 'a>, protocol: &str) -> Vec<(String, u16)> {
    let usual: &[u16] = match protocol {
        "nbd" => &[10809],
        "iscsi" | "iscsi-direct" => &[3260],
        "rbd" => &[3300, 6789],
        "gluster" => &[24007],
        "nfs" => &[2049],
        "http" => &[80],
        "https" => &[443],
        "ssh" => &[22],
        _ => &[],
    };
    let mut servers = Vec::new();
    for host in source.all("host") {
        let Some(name) = host.attribute("name") else { continue };
        let port: Option<u16> = host.attribute("port").and_then(|port| port.parse().ok());
        let ports = if port.is_some() { port.as_slice() } else { usual };
        servers.extend(ports.iter().map(|port| (name.to_owned(), *port)));
    }
    servers
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_kind_of_storage_is_found() {
        let xml = "<domain><uuid>11111111-1111-1111-1111-111111111111</uuid>
            <os><kernel>/k</kernel><nvram template='/t'>/n</nvram></os><devices>
            <disk type='file'><source file='/a&amp;b'/><shareable/>
              <backingStore type='block'><source dev='/dev/base'/><backingStore/></backingStore></disk>
            <disk type='volume'><source pool='p' volume='v'/><readonly/></disk>
            <disk type='volume'><source pool='q' volume='v'/></disk>
            <disk type='network'><source protocol='nbd' name='e'><host name='h'/></source></disk>
            <disk type='nvme'><source type='pci'/><target dev='vde'/></disk>
            <disk type='file' device='cdrom'><source file='/c.iso'/></disk>
            <disk type='file' device='cdrom'><source index='3'/></disk>
            <tpm><backend type='emulator' version='2.0'/></tpm></devices></domain>";
        let pool = Pool {
            name: "p".into(),
            kind: "dir".into(),
            active: true,
            directory: Some("/p".into()),
            remote: None,
        };
        let found = of_domain(roxmltree::Document::parse(xml).unwrap().root_element(), &[pool]);
        let path = |path: &str| Address::Path(path.into());
        assert_eq!((&found[0].layers[1].address, found[0].terminated), (&path("/dev/base"), true));
        let tops: Vec<_> =
            found.iter().map(|one| (one.layers[0].address.clone(), one.writable)).collect();
        assert_eq!(
            tops,
            [
                (path("/a&b"), true),
                (path("/p/v"), false),
                (Address::Opaque("volume v of the missing pool q".into()), true),
                (
                    Address::Network {
                        name: "nbd://h:10809/e".into(),
                        servers: vec![("h".into(), 10809)]
                    },
                    true
                ),
                (Address::Opaque("nvme disk vde".into()), true),
                (path("/c.iso"), false),
                (path("/k"), false),
                (path("/n"), true),
                (path("/var/lib/libvirt/swtpm/11111111-1111-1111-1111-111111111111/tpm2"), true),
            ]
        );
    }
}
