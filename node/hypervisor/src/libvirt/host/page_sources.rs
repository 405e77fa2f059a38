//! The images on this host from which an arriving guest's page cache can be filled.

use std::{collections::BTreeMap, path::PathBuf, sync::Mutex};

use super::Host;
use crate::{
    VmId,
    libvirt::{
        needs::{Manifest, Role, policy},
        support::lock,
    },
    preflight::{Assessment, Disposition},
};

const MOST_REMEMBERED: usize = 4096;

/// Each with whether it is on shared storage.
type Images = BTreeMap<PathBuf, bool>;

/// What the last assessment of each VM has found here.
#[derive(Default)]
pub(crate) struct Assessed(Mutex<BTreeMap<VmId, Images>>);

impl Assessed {
    pub(crate) fn note(&self, manifest: &Manifest, assessment: &Assessment) {
        let allowed = manifest.run.is_some() && policy::deduplicates(manifest);
        let disks = manifest
            .items
            .iter()
            .zip(&assessment.files)
            .filter(|(item, _)| allowed && item.role == Role::Disk && item.local().is_some());
        let present = disks
            .map(|(_, file)| file)
            .filter(|it| matches!(it.disposition, Disposition::Shared | Disposition::Identical));
        let mut all = lock(&self.0);
        if all.len() >= MOST_REMEMBERED {
            all.clear();
        }
        all.insert(
            manifest.vm,
            present
                .map(|it| (it.destination.clone().into(), it.disposition == Disposition::Shared))
                .collect(),
        );
    }
}

pub(crate) fn of(host: &Host, vm: VmId) -> Option<Images> {
    let mut images = lock(&host.assessed.0).get(&vm).cloned();
    let point = host.records.replicas.get(vm).and_then(|it| it.point);
    if let Some(point) = point
        .filter(|it| it.described.summary.is_active && policy::deduplicates(&it.described.manifest))
    {
        // A backing image never changes, so it may be read as a local one.
        for file in point
            .disks
            .into_iter()
            .map(|it| it.file)
            .chain(point.backings.into_iter().map(|it| it.0))
        {
            images.get_or_insert_default().entry(file).or_insert(false);
        }
    }
    images
}

pub(crate) fn of_replicas(host: &Host) -> Images {
    host.records.replicas.vms().into_iter().filter_map(|vm| of(host, vm)).flatten().collect()
}
