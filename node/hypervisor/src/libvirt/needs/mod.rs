//! The model of everything a VM needs from its host.
//!
//! `references` finds what a definition names, `survey` examines it on disk and follows backing chains, and
//! `describe` combines all of a VM's definitions into a [`Manifest`].
//!
//! Invariant: whatever cannot be examined becomes a blocking finding, never a missing item.

pub(super) mod estimates;
pub(super) mod exposure;
pub(super) mod hidden;
pub(super) mod machine;
pub(super) mod manager;
pub(super) mod networks;
pub(super) mod placement;
pub(super) mod platform;
pub(super) mod policy;
pub(super) mod pools;
pub(super) mod references;
pub(super) mod residents;
pub(super) mod resources;
pub(super) mod rewrite;
pub(super) mod survey;
pub(super) mod ties;
pub(super) mod variables;
pub(super) mod volumes;
pub(super) mod wiring;

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, SocketAddr},
    path::{Path, PathBuf},
};

use serde::{Deserialize, Serialize};

use super::api::xml::{self, Query};
use crate::{
    VmId,
    files::{
        access::Access, chain::Layer, digests::Digest, image::Qcow2, signs::Signs, status::Stamp,
    },
    preflight::{Finding, Mapping},
    replicas::Terms,
};

/// Where libvirt keeps firmware variables unless a definition says otherwise.
pub(crate) const NVRAM_DIRECTORY: &str = "/var/lib/libvirt/qemu/nvram";

/// The directory of libvirt's default pool.
pub(crate) const IMAGES_DIRECTORY: &str = "/var/lib/libvirt/images";

pub(crate) fn tpm_directory(vm: VmId) -> PathBuf {
    format!("/var/lib/libvirt/swtpm/{vm}").into()
}

/// libvirt refuses `/` in names; a peer's is replaced so that the path stays in this directory.
pub(crate) fn managed_save(name: &str) -> PathBuf {
    format!("/var/lib/libvirt/qemu/save/{}.save", name.replace('/', "_")).into()
}

/// A VM as its source describes it to a destination.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Manifest {
    pub(crate) vm: VmId,
    pub(crate) name: String,
    /// The number of its QEMU's run; `None` if it is shut off.
    pub(crate) run: Option<u32>,
    /// If it is shut off: the number of that period, which ends with its next start. Without one, it may have run at any time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) stopped: Option<u64>,
    /// The XML of the running guest, or of its managed save.
    pub(crate) live_xml: Option<String>,
    /// What its next start would use. An earlier release has none for a transient domain.
    pub(crate) persistent_xml: Option<String>,
    pub(crate) items: Vec<Item>,
    /// What the source has found by itself.
    pub(crate) findings: Vec<Finding>,
    /// The pools that its volumes are in.
    pub(crate) pools: Vec<pools::Pool>,
    /// Whether disk images may be copied.
    pub(crate) copy_storage: bool,
    /// Whether its policy accepts losing snapshots that cannot travel.
    pub(crate) may_lose_snapshots: bool,
    /// The CPU that the source's hypervisor offers, as a `<cpu>` element.
    pub(crate) host_cpu: Option<String>,
    /// The source's processor, if its hypervisor cannot describe the CPU that it offers.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) processor: Option<String>,
    pub(crate) libvirt_version: u32,
    pub(crate) addresses: Vec<IpAddr>,
    pub(crate) mappings: BTreeMap<String, Mapping>,
    #[serde(default)]
    pub(crate) protection: Option<Travelling>,
    /// The names of other tools' checkpoints.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub(crate) checkpoints: BTreeSet<String>,
    /// The hardware of all its snapshots, as one definition.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) snapshots: Option<String>,
    /// `None` from an earlier release.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) ties: Option<ties::Ties>,
}

impl Manifest {
    pub(crate) fn definitions(&self) -> impl Iterator<Item = &str> {
        self.live_xml.iter().chain(&self.persistent_xml).map(String::as_str)
    }

    /// A definition as it is after a recovery, which puts the block devices that the guest writes to on files.
    pub(crate) fn with_devices_on_files(
        &self,
        text: &str,
    ) -> Result<String, super::api::failure::Failure> {
        let mut devices = self.items.iter().filter(|item| item.is_device() && item.writable);
        devices.try_fold(text.to_owned(), |text, item| match &item.target {
            Some(target) if text.contains(&item.name) => {
                rewrite::put_on_file(&text, target, &item.file_path())
            }
            _ => Ok(text),
        })
    }

    /// `None` for a VM that is not protected.
    pub(crate) fn purpose(&self) -> Option<Purpose> {
        self.protection.as_ref().map(|protection| protection.purpose)
    }

    pub(crate) fn is_round(&self) -> bool {
        self.purpose() == Some(Purpose::Round)
    }

    /// Whether the item is a disk that this round takes for all zeros. A migration takes every disk as it is.
    pub(crate) fn is_blank(&self, item: &Item) -> bool {
        let terms = self.protection.as_ref().and_then(|it| it.terms.as_ref());
        self.is_round()
            && item.writable
            && item.role == Role::Disk
            && terms
                .zip(item.target.as_ref())
                .is_some_and(|(it, target)| it.excluded.contains(target))
    }

    /// The signs on which a round takes a volume or a block device for unchanged. Only a verification finds what another
    /// host writes to it, so a migration, which gives the VM the copy, does not rely on them.
    pub(crate) fn trusted_rest<'a>(&self, item: &'a Item) -> Option<&'a Signs> {
        item.rest.as_ref().filter(|_| self.is_round() && !item.is_plain_file())
    }

    /// Whether a running guest's disk is all of its image, and QEMU sees each write. It does not see the SCSI commands that
    /// it passes through.
    pub(crate) fn shows_all_writes(&self, item: &Item) -> bool {
        let examine = || {
            let document = xml::parse(self.live_xml.as_deref()?).ok()?;
            let mut disks = document.root_element().all("devices/disk").into_iter();
            let disk =
                disks.find(|it| it.attribute_at("target", "dev") == item.target.as_deref())?;
            Some(disk.first("source/slices").is_none() && disk.attribute("device") != Some("lun"))
        };
        examine() == Some(true)
    }

    /// The targets of the disks that are [templates](Item::is_template).
    pub(crate) fn templates(&self) -> BTreeSet<String> {
        self.items.iter().filter(|it| it.is_template).filter_map(|it| it.target.clone()).collect()
    }

    /// Also removes the pools that only the other items are in.
    pub(crate) fn retain_items(&mut self, stays: impl Fn(&Item) -> bool) {
        let removed = Vec::from_iter(self.items.extract_if(.., |item| !stays(item)));
        self.pools.retain(|pool| {
            let has =
                |item: &Item| pool.directory.as_ref().is_some_and(|it| item.path().starts_with(it));
            self.items.iter().any(has) || !removed.iter().any(has)
        });
    }

    /// The names of the CD-ROMs that the next boot does not need.
    pub(crate) fn live_only_media(&self) -> BTreeSet<String> {
        let document = self.persistent_xml.as_deref().map(xml::parse);
        let Some(Ok(document)) = document else { return BTreeSet::new() };
        let named = references::of_domain(document.root_element(), &self.pools);
        let media = self.items.iter().filter(|it| it.is_in_drive()).map(|it| it.name.clone());
        media.filter(|name| named.iter().all(|it| it.name().as_ref() != Some(name))).collect()
    }

    /// The images below an item, from the top.
    pub(crate) fn backing_chain<'a>(&'a self, item: &'a Item) -> impl Iterator<Item = &'a Item> {
        let below =
            |above: &&Item| self.items.iter().find(|it| Some(&it.name) == above.backing.as_ref());
        std::iter::successors(below(&item), below).take(self.items.len())
    }

    /// The space that an item and its backing images take.
    pub(crate) fn data_bytes(&self, item: &Item) -> u64 {
        self.backing_chain(item).chain([item]).filter_map(Item::local).map(|it| it.allocated).sum()
    }

    /// Images that only a snapshot names, and below which the guest writes by now, as after `virsh blockcommit`.
    pub(crate) fn outdated_overlays(&self) -> impl Iterator<Item = &Item> {
        self.items.iter().filter(|item| {
            let mut used =
                self.items.iter().filter(|it| it.writable).flat_map(|it| self.backing_chain(it));
            !item.writable
                && self
                    .backing_chain(item)
                    .any(|it| it.writable && (item.target.is_none() || it.target == item.target))
                && used.all(|it| it.name != item.name)
        })
    }
}

/// One file, device or network disk.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Item {
    /// Its path, or a description of its address.
    pub(crate) name: String,
    pub(crate) role: Role,
    /// The guest's name for the disk whose chain it is in.
    pub(crate) target: Option<String>,
    pub(crate) format: String,
    pub(crate) writable: bool,
    /// Whether it is the VM's own disk, but counts as read-only because it backs other VMs' images.
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub(crate) is_template: bool,
    /// Whether the guest is writing to it now.
    pub(crate) changing: bool,
    /// Whether the definition expects other VMs to write to it too.
    pub(crate) shareable: bool,
    pub(crate) encrypted: bool,
    /// The name of the item that is its backing image.
    pub(crate) backing: Option<String>,
    /// Whether its header names that image, and not only the definition.
    pub(crate) backing_in_header: bool,
    /// What the VM's policy says about it.
    pub(crate) declared: Option<Declared>,
    pub(crate) backend: Backend,
    /// In a round, at the source: the temporary overlay that has the guest's writes.
    #[serde(skip)]
    pub(crate) overlay: Option<Cover>,
    /// At the source: the volume that has its contents. There is then no file at its path.
    #[serde(skip)]
    pub(crate) volume: Option<Box<volumes::Volume>>,
    /// At the source, for a disk of a shut-off VM: what would show a start of the VM, or another write by this host.
    #[serde(skip)]
    pub(crate) rest: Option<Signs>,
}

/// A temporary overlay that a round looks through.
#[derive(Debug, Clone)]
pub(crate) struct Cover {
    pub(crate) file: PathBuf,
    pub(crate) stamp: Stamp,
    /// The lineage of the recovery point that the image below equals.
    pub(crate) since: Option<u64>,
    /// Whether that image has another size.
    pub(crate) is_resized: bool,
}

impl Item {
    /// The image that reads as the guest sees the disk.
    pub(crate) fn top(&self) -> Layer {
        match &self.overlay {
            Some(overlay) => Layer::qcow2(&overlay.file),
            None => Layer::new(self.path(), &self.format),
        }
    }

    /// The stamp of that image.
    pub(crate) fn top_stamp(&self) -> Option<Stamp> {
        self.overlay.as_ref().map(|it| it.stamp).or(self.local().map(|it| it.stamp))
    }

    pub(crate) fn path(&self) -> &Path {
        Path::new(&self.name)
    }

    /// Whether the VM writes to it when it runs.
    pub(crate) fn is_own(&self) -> bool {
        self.writable || self.is_template
    }

    /// Whether it is the medium of a CD-ROM drive.
    pub(crate) fn is_in_drive(&self) -> bool {
        self.role == Role::Media && self.target.is_some() && !self.writable
    }

    /// Whether its stamp shows every write.
    pub(crate) fn is_plain_file(&self) -> bool {
        self.volume.is_none() && self.local().is_some_and(|local| local.kind == Kind::File)
    }

    pub(crate) fn is_device(&self) -> bool {
        self.local().is_some_and(|local| local.kind == Kind::Device)
    }

    /// Its path, or for a block device that of the file which stands for it.
    pub(crate) fn file_path(&self) -> PathBuf {
        match self.is_device() {
            true => Path::new(IMAGES_DIRECTORY).join(format!(
                "{}.img",
                self.name.trim_start_matches('/').replace('-', "--").replace('/', "-")
            )),
            false => self.path().into(),
        }
    }

    pub(crate) fn local(&self) -> Option<&Local> {
        match &self.backend {
            Backend::Local(local) => Some(local),
            _ => None,
        }
    }

    pub(crate) fn header(&self) -> Option<&Qcow2> {
        self.local()?.header.as_ref()
    }

    /// The size that a guest sees.
    pub(crate) fn virtual_size(&self) -> Option<u64> {
        Some(self.header().map_or(self.local()?.size, |header| header.virtual_size))
    }

    /// Whether it is a disk that only QEMU can read consistently. Other changing files are copied as they are, and the migration stream
    /// brings their final contents.
    pub(crate) fn is_live_disk(&self) -> bool {
        self.changing && self.role == Role::Disk
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Role {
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
pub(crate) enum Declared {
    Shared,
    Copy,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) enum Backend {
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
pub(crate) struct Local {
    pub(crate) kind: Kind,
    /// Its path with all links followed.
    pub(crate) resolved: PathBuf,
    pub(crate) identity: String,
    pub(crate) stamp: Stamp,
    pub(crate) size: u64,
    pub(crate) allocated: u64,
    /// Whether some QEMU has it open for writing.
    pub(crate) has_writer: bool,
    /// Who else is defined to write to it.
    pub(crate) other_writer: Option<String>,
    /// The same, also if this VM only reads it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) written_by: Option<String>,
    pub(crate) access: Access,
    pub(crate) directory_access: Access,
    pub(crate) header: Option<Qcow2>,
    /// The probe file beside it, if one could be written.
    pub(crate) probe: Option<u64>,
    pub(crate) digest: Option<Digest>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Kind {
    File,
    Device,
    Directory,
}

impl Kind {
    /// The directory that holds the probe file for something of this kind.
    pub(crate) fn probe_directory(self, resolved: &Path) -> Option<&Path> {
        match self {
            Self::File => resolved.parent(),
            Self::Directory => Some(resolved),
            Self::Device => None,
        }
    }
}

/// What a source tells a destination about a VM's protection.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Travelling {
    pub(crate) terms: Option<Terms>,
    /// The terms that lead back to the source.
    pub(crate) reversed: Terms,
    pub(crate) obsolete: BTreeSet<String>,
    pub(crate) bitmaps: BTreeSet<u64>,
    /// An estimate of what the replica lacks, by disk.
    pub(crate) pending: BTreeMap<String, u64>,
    pub(crate) memory_bytes: u64,
    pub(crate) purpose: Purpose,
    /// Whether the guest's file systems may be frozen.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) frozen: bool,
    /// The data of each disk that must be compared in full.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) untracked: BTreeMap<String, u64>,
    /// Whether the replica has a disk that the VM no longer has.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_last_copy: bool,
    /// The disks of the last recovery point whose files the source no longer has.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub(crate) deleted: BTreeSet<String>,
    /// As in [`Manifest::templates`].
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub(crate) templates: BTreeSet<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Purpose {
    Round,
    Migration,
    /// A migration that must not use the replica.
    FullCopy,
}

/// Whether an item is device state that a recovery point holds, unless it is shared.
pub(crate) fn is_state(item: &Item) -> bool {
    item.writable && !matches!(item.role, Role::Disk | Role::SavedMemory)
}
