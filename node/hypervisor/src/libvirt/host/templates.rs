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

impl Templates {
    /// Notes the VM's backing images, and makes its own disks read-only if it is a template.
    pub(super) fn apply(&self, records: &Records, manifest: &mut Manifest) {
        let vm = manifest.vm;
        let is_backing =
            |item: &&Item| manifest.items.iter().any(|it| it.backing.as_ref() == Some(&item.name));
        let own = manifest.items.iter().filter(is_backing).filter_map(Item::local);
        lock(&self.0).insert(vm, own.map(|it| it.resolved.clone()).collect());
        // A managed save will go on writing.
        if manifest.live_xml.is_some() {
            return;
        }
        let known = records.protections.get(vm).map(|it| it.templates).unwrap_or_default();
        let of_replicas = records.replica_uses(vm);
        let backs_another = |path: &PathBuf| {
            lock(&self.0).iter().any(|(other, images)| *other != vm && images.contains(path))
                || of_replicas.iter().any(|it| it.path == *path)
        };
        let volumes = BTreeSet::from_iter(manifest.volumes().iter().map(|it| it.target.clone()));
        for item in manifest.items.iter_mut().filter(|it| it.writable && it.role == Role::Disk) {
            let target =
                item.target.as_ref().filter(|it| item.is_plain_file() && !volumes.contains(*it));
            item.is_template = target.zip(item.local()).is_some_and(|(target, local)| {
                known.contains(target) || backs_another(&local.resolved)
            });
            item.writable = !item.is_template;
        }
    }
}
