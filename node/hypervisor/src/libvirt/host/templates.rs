//! Finds the *templates*: shut-off VMs whose disks are the backing images of other VMs.
//!
//! Such a disk is described as read-only, as its clones describe it. Both then get one file at any destination, in either order.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::PathBuf,
    sync::Mutex,
};

use crate::{
    VmId,
    libvirt::{
        needs::{Item, Manifest, Role},
        records::Records,
        support::lock,
    },
};

/// The backing images of each VM as it was last described. A VM that has left stays, since it may return to them.
#[derive(Default)]
pub(crate) struct Templates(Mutex<BTreeMap<VmId, BTreeSet<PathBuf>>>);

/// The disks that would make a VM a template if another VM's images were built on them, by their place in the manifest.
fn candidates(manifest: &Manifest) -> Vec<(usize, String, PathBuf)> {
    let volumes = BTreeSet::from_iter(manifest.volumes().iter().map(|it| it.target.clone()));
    let candidate = |(index, item): (usize, &Item)| {
        let target = item.target.clone().filter(|it| !volumes.contains(it))?;
        let local = item.local().filter(|_| item.writable && item.role == Role::Disk)?;
        item.is_plain_file().then(|| (index, target, local.resolved.clone()))
    };
    // A managed save will go on writing.
    let items = manifest.items.iter().enumerate().filter(|_| manifest.live_xml.is_none());
    items.filter_map(candidate).collect()
}

/// Which disks a description shows as templates.
#[derive(Default)]
pub(crate) struct Cloning {
    pub(crate) templates: BTreeSet<String>,
    uncloned: Vec<PathBuf>,
}

impl Cloning {
    pub(crate) fn of(manifest: &Manifest) -> Self {
        let uncloned = candidates(manifest).into_iter().map(|(_, _, path)| path).collect();
        Self { templates: manifest.templates(), uncloned }
    }
}

impl Templates {
    /// Whether a disk has become a template since the VM was described.
    pub(crate) fn has_new(&self, vm: VmId, described: &Cloning) -> bool {
        described.uncloned.iter().any(|path| self.backs_another(vm, path))
    }

    fn backs_another(&self, vm: VmId, path: &PathBuf) -> bool {
        lock(&self.0).iter().any(|(other, images)| *other != vm && images.contains(path))
    }

    /// Notes the VM's backing images, and makes its own disks read-only if it is a template.
    pub(super) fn apply(&self, records: &Records, manifest: &mut Manifest) {
        let vm = manifest.vm;
        let is_backing =
            |item: &&Item| manifest.items.iter().any(|it| it.backing.as_ref() == Some(&item.name));
        let own = manifest.items.iter().filter(is_backing).filter_map(Item::local);
        lock(&self.0).insert(vm, own.map(|it| it.resolved.clone()).collect());
        let candidates = candidates(manifest);
        if candidates.is_empty() {
            return;
        }
        let known = records.protections.get(vm).map(|it| it.templates).unwrap_or_default();
        let of_replicas = records.replica_uses(vm);
        for (index, target, path) in candidates {
            let item = &mut manifest.items[index];
            item.is_template = known.contains(&target)
                || self.backs_another(vm, &path)
                || of_replicas.iter().any(|it| it.path == path);
            item.writable = !item.is_template;
        }
    }
}
