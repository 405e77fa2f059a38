//! Disks on shared storage that fails with their site. At another site, a raw file *stands in* for each.
//!
//! The file has what the guest sees, so it needs neither the volume's backing images nor its credentials.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
};

use quick_xml::escape::escape;
use roxmltree::Node;
use serde::{Deserialize, Serialize};

use super::{
    Backend, Declared, IMAGES_DIRECTORY, Item, Local, Manifest, Role,
    rewrite::Rewrite,
    ties::Mark,
    wiring::{self, Wiring, Wirings},
};
use crate::{
    VmId,
    files::sharing,
    libvirt::api::{failure::Failure, xml::Query},
    preflight::{Finding, Mapping},
};

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Volume {
    pub(crate) target: String,
    /// That of its top image in a manifest.
    pub(crate) name: String,
    pub(crate) wiring: Wiring,
    pub(crate) stand_in: PathBuf,
    pub(crate) writable: bool,
    pub(crate) has_backing: bool,
    /// That of a block device, whose path may lead to another after a reboot.
    pub(crate) identity: Option<String>,
    /// Whether the guest writes to a temporary overlay.
    #[serde(skip)]
    pub(crate) is_overlaid: bool,
    /// The number that libvirt has given the image in the running QEMU.
    #[serde(skip)]
    pub(crate) index: Option<String>,
}

/// A volume's stand-in as it would be if it existed, or why the volume cannot be read.
pub(crate) type Measure = Result<Local, String>;
/// By target.
pub(crate) type Measures = BTreeMap<String, Measure>;

impl Volume {
    /// `chain` has the disk's own images, from the top.
    pub(crate) fn of<'a>(
        vm: VmId,
        disk: Node<'a, 'a>,
        chain: &[&Item],
        writable: bool,
    ) -> Option<Self> {
        let (image, top, target) = (wiring::own_image(disk), chain.first()?, wiring::key(disk)?);
        // The servers of a Ceph cluster come and go.
        let lasting = match image.attribute_at("source", "protocol") {
            Some("rbd") => image.attribute_at("source", "name")?,
            _ => &top.name,
        };
        let key = &blake3::hash(lasting.as_bytes()).to_hex()[..8];
        Some(Self {
            stand_in: Path::new(IMAGES_DIRECTORY).join(format!("{vm}-{target}-{key}.raw")),
            target,
            name: top.name.clone(),
            wiring: Wiring::of_disk(disk),
            writable,
            has_backing: chain.len() > 1,
            identity: top.local().filter(|_| top.is_device()).map(|it| it.identity.clone()).filter(
                |it| {
                    // Other paths, such as that of a logical volume, are names.
                    sharing::is_worldwide(it) || top.path().parent() == Some("/dev".as_ref())
                },
            ),
            is_overlaid: image != disk,
            index: image
                .attribute_at("source", "index")
                .or(image.attribute("index"))
                .map(Into::into),
        })
    }

    /// Whether a network disk of this name is the same. Any server of a Ceph cluster leads to all of its images.
    pub(crate) fn has_address(&self, name: &str) -> bool {
        fn image(name: &str) -> Option<&str> {
            Some(name.strip_prefix("rbd://")?.split_once('/')?.1)
        }
        name == self.name || image(name).is_some_and(|it| Some(it) == image(&self.name))
    }

    /// Whether this is its stand-in, in whichever directory.
    pub(crate) fn has_stand_in(&self, file: &Path) -> bool {
        file.file_name() == self.stand_in.file_name()
    }

    fn on_file(&self, mapping: &Mapping) -> Wiring {
        let file = mapping.path(&self.stand_in);
        Wiring {
            kind: "file".into(),
            format: Some("raw".into()),
            elements: format!("<source file='{}'/>", escape(file.to_string_lossy())),
            is_partial: true,
        }
    }
}

/// Whether a file is named like a stand-in for one of the VM's volumes.
pub(crate) fn is_stand_in(vm: VmId, file: &Path) -> bool {
    let name = file.file_name().unwrap_or_default().to_string_lossy();
    name.starts_with(&format!("{vm}-")) && name.ends_with(".raw")
}

impl Manifest {
    pub(crate) fn volumes(&self) -> &[Volume] {
        self.ties.as_ref().map_or(&[], |it| &it.volumes)
    }

    /// `None` unless the VM writes to a volume.
    pub(crate) fn site_of_volumes(&self) -> Option<&str> {
        let ties = self.ties.as_ref().filter(|it| it.volumes.iter().any(|it| it.writable))?;
        Some(&ties.at.site)
    }

    pub(crate) fn is_on_files(&self) -> bool {
        self.ties.as_ref().is_some_and(|it| it.is_on_files)
    }

    /// The volume that an item stands in for.
    pub(crate) fn volume_of(&self, item: &Item) -> Option<&Volume> {
        self.volumes().iter().find(|it| self.is_on_files() && it.stand_in == item.path())
    }

    /// Whether the VM would have files in place of its volumes at a site.
    pub(crate) fn needs_files_at(&self, site: &str) -> bool {
        self.ties.as_ref().is_some_and(|it| !it.volumes.is_empty() && it.at.site != site)
    }

    /// The stand-ins at a destination. None unless the manifest [is on files](Self::put_on_files).
    pub(crate) fn stand_ins(&self, mapping: &Mapping) -> Wirings {
        let volumes = self.volumes().iter().filter(|_| self.is_on_files());
        volumes.map(|it| (it.target.clone(), it.on_file(mapping))).collect()
    }

    /// Those with which it was put on files.
    pub(crate) fn measures(&self) -> Measures {
        let measure =
            |item: &Item| Some((self.volume_of(item)?.target.clone(), Ok(item.local()?.clone())));
        self.items.iter().filter_map(measure).collect()
    }

    /// One of the VM's definitions, as this manifest has them.
    pub(crate) fn on_files(&self, definition: &str) -> Result<String, Failure> {
        let Some(ties) = self.ties.as_ref().filter(|it| it.is_on_files) else {
            return Ok(definition.into());
        };
        let rewrite = Rewrite {
            wirings: self.stand_ins(&Mapping::default()),
            metadata: [(Mark::NAMESPACE.into(), Some(ties.mark().to_xml()))].into(),
            ..Rewrite::default()
        };
        rewrite.apply(definition)
    }

    /// Describes the VM as another site will have it. Source and destination must get the same items from this.
    pub(crate) fn put_on_files(&mut self, measures: &Measures) -> Result<(), Failure> {
        let Some(ties) = self.ties.as_mut().filter(|it| !it.volumes.is_empty() && !it.is_on_files)
        else {
            return Ok(());
        };
        ties.is_on_files = true;
        for volume in ties.volumes.clone() {
            self.replace_by_file(volume, measures);
        }
        let (live, persistent) = (self.live_xml.take(), self.persistent_xml.take());
        self.live_xml = live.map(|it| self.on_files(&it)).transpose()?;
        self.persistent_xml = persistent.map(|it| self.on_files(&it)).transpose()?;
        let texts = String::from_iter(self.definitions());
        self.pools.retain(|it| texts.contains(&format!(" pool='{}'", escape(&it.name))));
        if self.snapshots.take().is_some() {
            let problem = "its snapshots cannot travel with a disk that becomes a file";
            self.findings.push(match self.may_lose_snapshots {
                true => Finding::warning(
                    "snapshots-lost",
                    problem,
                    "its policy accepts this with accept-loss",
                ),
                false => Finding::blocker(
                    "snapshots-lost",
                    problem,
                    "delete them, or set accept-loss='snapshots' in its policy",
                ),
            });
        }
        Ok(())
    }

    fn replace_by_file(&mut self, volume: Volume, measures: &Measures) {
        let is_its = |item: &Item| item.target.as_ref() == Some(&volume.target);
        let Some(index) = self.items.iter().position(is_its) else { return };
        let (top, name) = (self.items[index].clone(), &volume.name);
        let mut blocked = |code, problem: String, fix| {
            self.findings.push(Finding::blocker(code, problem, fix));
            Backend::Opaque
        };
        let backend = match measures.get(&volume.target) {
            _ if top.shareable => blocked(
                "disk-multi-writer",
                format!("other VMs may write to {name} too, so their copies would diverge"),
                "detach it, or declare that its storage survives the site",
            ),
            _ if self.items.iter().any(|it| is_its(it) && it.encrypted) => blocked(
                "disk-encrypted",
                format!("QEMU encrypts {name}, and a file in its place would not be encrypted"),
                "encrypt inside the guest instead, or declare that its storage survives the site",
            ),
            Some(Ok(local)) => Backend::Local(Box::new(local.clone())),
            Some(Err(why)) => blocked(
                "file-unreadable",
                format!("the source cannot read {name}: {why}"),
                "restore that storage, or recover the VM from its replica",
            ),
            None => Backend::Opaque,
        };
        // Another disk may have one of these as its backing image.
        let others = self.items.iter().filter(|it| !is_its(it));
        let others = others
            .filter(|it| self.volumes().iter().all(|one| Some(&one.target) != it.target.as_ref()));
        let needed =
            Vec::from_iter(others.flat_map(|it| self.backing_chain(it)).map(|it| it.name.clone()));
        self.items.retain(|it| !is_its(it) || needed.contains(&it.name));
        let stand_in = Item {
            name: volume.stand_in.to_string_lossy().into(),
            role: if top.role == Role::Media { Role::Media } else { Role::Disk },
            format: "raw".into(),
            backing: None,
            backing_in_header: false,
            declared: Some(Declared::Copy),
            backend,
            volume: volume.writable.then(|| Box::new(volume.clone())),
            ..top
        };
        self.items.insert(index, stand_in);
    }
}
