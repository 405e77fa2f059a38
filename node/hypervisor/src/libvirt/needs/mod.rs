//! The model of everything a VM needs from its host.
//!
//! `references` finds what a definition names, `survey` examines it on disk and follows backing chains, and
//! `describe` combines all of a VM's definitions into a [`Manifest`].
//!
//! Invariant: whatever cannot be examined becomes a blocking finding, never a missing item.

pub(super) mod describe;
pub(super) mod estimates;
mod policy;
pub(super) mod pools;
pub(super) mod references;
pub(super) mod residents;
pub(super) mod survey;

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, SocketAddr},
    path::{Path, PathBuf},
};

use serde::{Deserialize, Serialize};

use super::standby::protection::{Purpose, Travelling};
use crate::{
    VmId,
    files::{access::Access, digests::Digest, image::Qcow2, status::Stamp},
    preflight::{Finding, Mapping},
};

/// Where libvirt keeps firmware variables unless a definition says otherwise.
pub(super) const NVRAM_DIRECTORY: &str = "/var/lib/libvirt/qemu/nvram";

pub(super) fn tpm_directory(vm: VmId) -> PathBuf {
    format!("/var/lib/libvirt/swtpm/{vm}").into()
}

/// libvirt refuses `/` in names; a peer's is replaced so that the path stays in this directory.
pub(super) fn managed_save(name: &str) -> PathBuf {
    format!("/var/lib/libvirt/qemu/save/{}.save", name.replace('/', "_")).into()
}

/// A VM as its source describes it to a destination.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Manifest {
    pub(super) vm: VmId,
    pub(super) name: String,
    /// The number of its QEMU's run; `None` if it is shut off.
    pub(super) run: Option<u32>,
    /// The XML of the running guest, or of its managed save.
    pub(super) live_xml: Option<String>,
    /// `None` for a transient domain.
    pub(super) persistent_xml: Option<String>,
    pub(super) items: Vec<Item>,
    /// What the source has found by itself.
    pub(super) findings: Vec<Finding>,
    /// The pools that its volumes are in.
    pub(super) pools: Vec<pools::Pool>,
    /// Whether disk images may be copied.
    pub(super) copy_storage: bool,
    /// Whether its policy accepts losing snapshots that cannot travel.
    pub(super) may_lose_snapshots: bool,
    /// The CPU that the source's hypervisor offers, as a `<cpu>` element.
    pub(super) host_cpu: Option<String>,
    pub(super) libvirt_version: u32,
    pub(super) addresses: Vec<IpAddr>,
    pub(super) mappings: BTreeMap<String, Mapping>,
    #[serde(default)]
    pub(super) protection: Option<Travelling>,
}

impl Manifest {
    pub(super) fn definitions(&self) -> impl Iterator<Item = &str> {
        self.live_xml.iter().chain(&self.persistent_xml).map(String::as_str)
    }

    /// `None` for a VM that is not protected.
    pub(super) fn purpose(&self) -> Option<Purpose> {
        self.protection.as_ref().map(|protection| protection.purpose)
    }

    pub(super) fn is_round(&self) -> bool {
        self.purpose() == Some(Purpose::Round)
    }

    /// The images below an item, from the top.
    pub(super) fn backing_chain<'a>(&'a self, item: &'a Item) -> impl Iterator<Item = &'a Item> {
        let below =
            |above: &&Item| self.items.iter().find(|it| Some(&it.name) == above.backing.as_ref());
        std::iter::successors(below(&item), below).take(self.items.len())
    }
}

/// One file, device or network disk.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Item {
    /// Its path, or a description of its address.
    pub(super) name: String,
    pub(super) role: Role,
    /// The guest's name for the disk whose chain it is in.
    pub(super) target: Option<String>,
    pub(super) format: String,
    pub(super) writable: bool,
    /// Whether the guest is writing to it now.
    pub(super) changing: bool,
    /// Whether the definition expects other VMs to write to it too.
    pub(super) shareable: bool,
    pub(super) encrypted: bool,
    /// The name of the item that is its backing image.
    pub(super) backing: Option<String>,
    /// Whether its header names that image, and not only the definition.
    pub(super) backing_in_header: bool,
    /// What the VM's policy says about it.
    pub(super) declared: Option<Declared>,
    pub(super) backend: Backend,
}

impl Item {
    pub(super) fn path(&self) -> &Path {
        Path::new(&self.name)
    }

    pub(super) fn local(&self) -> Option<&Local> {
        match &self.backend {
            Backend::Local(local) => Some(local),
            _ => None,
        }
    }

    pub(super) fn header(&self) -> Option<&Qcow2> {
        self.local()?.header.as_ref()
    }

    /// The size that a guest sees.
    pub(super) fn virtual_size(&self) -> Option<u64> {
        Some(self.header().map_or(self.local()?.size, |header| header.virtual_size))
    }

    /// Whether only QEMU can copy it. Other changing files are copied as they are, and the migration stream
    /// brings their final contents.
    pub(super) fn needs_mirror(&self) -> bool {
        self.changing && self.role == Role::Disk
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Role {
    /// Any image in the chain of a disk.
    Disk,
    /// A CD-ROM image, kernel, initrd or other file that is only loaded.
    Media,
    /// Firmware variables, TPM state or persistent memory.
    DeviceState,
    /// The memory of a managed save or snapshot.
    SavedMemory,
    /// A directory that is exported to the guest.
    Export,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Declared {
    Shared,
    Copy,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) enum Backend {
    Local(Box<Local>),
    /// `addresses` is what the source resolves `servers` to.
    Network {
        servers: Vec<(String, u16)>,
        addresses: BTreeSet<SocketAddr>,
    },
    /// It can be neither identified nor copied.
    Opaque,
}

/// Something in the source's file system.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Local {
    pub(super) kind: Kind,
    /// Its path with all links followed.
    pub(super) resolved: PathBuf,
    pub(super) identity: String,
    pub(super) stamp: Stamp,
    pub(super) size: u64,
    pub(super) allocated: u64,
    /// Whether some QEMU has it open for writing.
    pub(super) has_writer: bool,
    /// Who else is defined to write to it.
    pub(super) other_writer: Option<String>,
    pub(super) access: Access,
    pub(super) directory_access: Access,
    pub(super) header: Option<Qcow2>,
    /// The probe file beside it, if one could be written.
    pub(super) probe: Option<u64>,
    pub(super) digest: Option<Digest>,
}

impl Local {
    pub(super) fn is_sparse_raw(&self) -> bool {
        self.header.is_none() && self.allocated < self.size
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Kind {
    File,
    Device,
    Directory,
}

impl Kind {
    /// The directory that holds the probe file for something of this kind.
    pub(super) fn probe_directory(self, resolved: &Path) -> Option<&Path> {
        match self {
            Self::File => resolved.parent(),
            Self::Directory => Some(resolved),
            Self::Device => None,
        }
    }
}
