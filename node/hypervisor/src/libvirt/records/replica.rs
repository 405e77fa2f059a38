//! What this driver stores in the [records of replicas](lifeboat_replica::target), and how it reports them.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    path::{Path, PathBuf},
};

pub(crate) use lifeboat_replica::{
    names::{EARLIER_BLOCKS, KEPT_BLOCKS, MARK, backlog_of, delta_of, kept_blocks_of},
    target::Held,
};
use lifeboat_replica::{retention::Retention, target};
use serde::{Deserialize, Serialize};

use crate::{
    VmId,
    files::{local::LocalFiles, paths, provenance::Origin},
    guests::Address,
    libvirt::{
        api::failure::Failure,
        needs::{Backend, Item, Manifest, Role, rewrite},
        support::now_ms,
    },
    preflight::Finding,
    replicas::{self, Definition, Summary},
};

#[derive(Debug, Clone, Default)]
pub(crate) struct Libvirt;

pub(crate) type Replica = target::Replica<Libvirt>;
pub(crate) type Replacement = target::Replacement<Libvirt>;
pub(crate) type Point = target::Point<Libvirt>;
pub(crate) type Promotion = target::Promotion<Libvirt>;
pub(crate) type Layered = target::Layered<Libvirt>;

impl target::Schema for Libvirt {
    type Description = Described;
    type Terms = replicas::Terms;
    type Finding = Finding;
    type Origin = Origin;

    fn retention(terms: &replicas::Terms) -> Retention {
        terms.retention
    }
}

impl target::Item for Item {
    fn format(&self) -> &str {
        &self.format
    }

    fn size(&self) -> u64 {
        self.virtual_size().unwrap_or(0)
    }
}

impl target::Description for Described {
    type Item = Item;

    fn item(&self, name: &str) -> Option<&Item> {
        self.manifest.items.iter().find(|item| item.name == name)
    }

    fn blank(&self) -> BTreeSet<String> {
        self.blank.clone()
    }

    fn drop_backing_images(&mut self, disk: &str) -> io::Result<()> {
        let Manifest { items, persistent_xml, .. } = &mut self.manifest;
        let Some(item) = items.iter_mut().find(|it| it.name == disk) else { return Ok(()) };
        (item.backing, item.backing_in_header) = (None, false);
        if let Backend::Local(local) = &mut item.backend
            && let Some(header) = &mut local.header
        {
            (header.backing_file, header.backing_format) = (None, None);
        }
        let (target, text) = (item.target.clone(), persistent_xml.get_or_insert_default());
        *text = rewrite::drop_backing_images(text, target.as_deref().unwrap_or_default())
            .map_err(io::Error::other)?;
        items.retain(|it| it.writable || it.role != Role::Disk || it.target != target);
        Ok(())
    }
}

/// The replica of a disk that will be at `path`. A disk of another VM, format or backing image has another, so that
/// a round never has to replace the file of a recovery point.
pub(crate) fn file_of(vm: VmId, path: &Path, item: &Item, backing: Option<&Path>) -> PathBuf {
    let backing = backing.map(|path| paths::resolve(path).unwrap_or_else(|_| path.to_owned()));
    let backing = backing.unwrap_or_default();
    let key = blake3::hash(format!("{vm} {} {}", item.format, backing.display()).as_bytes());
    paths::sibling(path, ".", &format!("{MARK}{}", &key.to_hex()[..12]))
}

/// Whether this host had accepted a point's definition, as far as is known.
pub(crate) fn can_boot(point: &Point) -> bool {
    point.unbootable.is_empty()
        || point.described.is_outdated && point.unbootable.iter().all(|it| !it.blocks)
}

/// What would keep a recovery from a point from working, or be different afterwards.
fn findings(point: &Point) -> Vec<Finding> {
    let refusals = point.unbootable.iter().cloned();
    let refusals = refusals.map(|it| Finding { blocks: !can_boot(point), ..it });
    refusals.chain(point.described.warnings()).collect()
}

pub(crate) fn report(vm: VmId, replica: &Replica) -> replicas::Replica {
    let (point, source) = (replica.point.as_ref(), replica.source.as_ref());
    replicas::Replica {
        vm,
        name: replica.name.clone(),
        memory_bytes: replica.memory_bytes,
        source: source.map(|terms| terms.host.clone()).unwrap_or_default(),
        every_s: source.map_or(0, |terms| terms.every_s),
        age_ms: point.map(|it| it.age_ms(now_ms())),
        quiesced: point.is_some_and(|point| point.quiesced),
        damage: replica.damage(&LocalFiles, &[]),
        findings: point.map(findings).unwrap_or_default(),
    }
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Commit {
    pub(crate) lineage: u64,
    /// The time since the capture. The hosts' clocks may differ.
    pub(crate) age_ms: u64,
    pub(crate) quiesced: bool,
    pub(crate) described: Described,
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub(crate) instant_ms: Option<u64>,
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub(crate) sequence: Option<u64>,
}

/// A VM as it would boot.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Described {
    pub(crate) summary: Summary,
    /// As of a shut-off VM. Its definition has its passwords.
    pub(crate) manifest: Manifest,
    /// The items that are on network file systems.
    pub(crate) networked: BTreeSet<String>,
    /// What the guest has reported, by MAC. Only in a recovery point of a VM with a readiness check.
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub(crate) addresses: BTreeMap<String, BTreeSet<Address>>,
    /// Whether the definition is that of an earlier point, since this host would refuse the VM's own.
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub(crate) is_outdated: bool,
    /// The disks that are left out of replication, and read as zeros.
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub(crate) blank: BTreeSet<String>,
}

impl Described {
    /// Takes an earlier definition, if that has the same files apart from its CD-ROMs.
    pub(crate) fn fall_back_on(&mut self, earlier: &Self) {
        let files = |it: &Self| {
            let fixed = it.manifest.items.iter().filter(|item| !item.is_in_drive());
            BTreeSet::from_iter(fixed.map(|it| {
                (
                    it.name.clone(),
                    it.target.clone(),
                    it.format.clone(),
                    it.backing.clone(),
                    it.writable,
                )
            }))
        };
        let fits = self.manifest.name == earlier.manifest.name && files(self) == files(earlier);
        if fits && self.text() != earlier.text() {
            let Manifest { items, persistent_xml, pools, .. } = earlier.manifest.clone();
            self.manifest.items.retain(|item| !item.is_in_drive());
            self.manifest.items.extend(items.into_iter().filter(Item::is_in_drive));
            (self.manifest.persistent_xml, self.manifest.pools) = (persistent_xml, pools);
            (self.summary.memory_bytes, self.is_outdated) = (earlier.summary.memory_bytes, true);
        }
    }

    /// How a VM that is recovered from it differs from the original.
    pub(crate) fn warnings(&self) -> Vec<Finding> {
        let outdated = self.is_outdated.then(|| {
            Finding::warning(
                "definition-outdated",
                "a recovery uses an earlier definition, because the replica's host refuses the latest one",
                "check the VM's devices afterwards",
            )
        });
        let blank = self.blank.iter().map(|name| {
            Finding::warning(
                "disk-blank",
                format!("{name} is not replicated, so a recovery puts a blank disk in its place"),
                "the guest must boot without its contents, and format it again",
            )
        });
        outdated.into_iter().chain(blank).collect()
    }

    pub(crate) fn text(&self) -> &str {
        self.manifest.persistent_xml.as_deref().unwrap_or_default()
    }

    pub(crate) fn into_definition(mut self) -> Result<Definition, Failure> {
        let text = self.manifest.persistent_xml.take().unwrap_or_default();
        let details = serde_json::to_value(&self).map_err(std::io::Error::from)?;
        Ok(Definition {
            summary: self.summary,
            text,
            details,
            predates_point: false,
            state_from: None,
            device_state: Vec::new(),
        })
    }

    pub(crate) fn from_definition(definition: Definition) -> Result<Self, Failure> {
        let mut described: Self = serde_json::from_value(definition.details).map_err(|error| {
            Failure::Refused(format!("its stored definition is unreadable: {error}"))
        })?;
        described.manifest.persistent_xml = Some(definition.text);
        Ok(described)
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use std::process::Command;

    use lifeboat_store::testing;

    use std::fs;

    use super::*;
    use crate::files::{access::Access, image, status::stamp_at};

    /// A released record with one disk, whose file is in `directory`.
    pub(crate) fn stored_in(directory: &Path) -> Replica {
        let name = "b1/replicas/00000000-0000-4000-8000-000000000001.json";
        let text = fs::read_to_string(testing::released(name)).unwrap();
        let text = text.replace("/var/lib/libvirt/images", directory.to_str().unwrap());
        let mut replica: Replica = serde_json::from_str(&text).unwrap();
        let point = replica.point.as_mut().unwrap();
        let (held, item) = (&mut point.disks[0], &mut point.described.manifest.items[0]);
        fs::write(&held.file, "replica").unwrap();
        held.stamp = stamp_at(&held.file).ok();
        item.format = "raw".into();
        let Backend::Local(local) = &mut item.backend else { panic!("the disk is a file") };
        local.access = Access::of(&held.file.metadata().unwrap());
        point.backings.clear();
        replica
    }

    #[test]
    fn stored_replica_files_are_found_under_the_same_names() {
        let point = testing::check::<Replica>("b1/replicas").remove(0).point.unwrap();
        let (held, base) = (&point.disks[0], &point.backings[0].0);
        let item = point.item(held).unwrap();
        assert_eq!(file_of(point.described.manifest.vm, &held.path, item, Some(base)), held.file);

        let packed = testing::released(&format!(
            "b1/images/{}.gz",
            held.file.file_name().unwrap().display()
        ));
        let file = tempfile::NamedTempFile::new().unwrap();
        fs::write(&file, Command::new("gzip").arg("-dc").arg(packed).output().unwrap().stdout)
            .unwrap();
        let header = image::Qcow2::read(file.as_file()).unwrap().unwrap();
        assert_eq!(Some(header.virtual_size), item.virtual_size());
        assert_eq!(header.backing_path(&held.file).as_ref(), Some(base));
    }

    #[test]
    fn stored_records_open_whole_and_unreadable_ones_fail_closed() {
        crate::files::store::tests::check::<Replica>("b1/replicas");
        lifeboat_store::testing::check_optional::<Replica>();
    }
}
