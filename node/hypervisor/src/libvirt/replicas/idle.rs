//! Keeps the recovery point of an unchanged VM current, without a round.
//!
//! The source notes what the kernel says about each file before a capture. While that stays the same, nothing has been
//! written since. A write that is still in a cache of the guest or of QEMU is not on the VM's own disk either.
//! A network file system may report a write late, so for a disk there QEMU's write counter must be the same too.
//! A volume has no such signs, so it counts as unchanged only while its VM stays off.
//!
//! Invariant: whatever cannot be examined counts as changed.

use std::{
    cell::LazyCell,
    collections::BTreeMap,
    fs,
    os::unix::fs::MetadataExt,
    path::Path,
    sync::{Arc, Mutex},
};

use virt::domain::Domain;

use super::tracking;
use crate::{
    VmId,
    files::{
        signs::{self, Sign},
        status::{Filesystem, Stamp, stamp_of},
    },
    libvirt::{
        activity::phase::Work,
        api::{
            calls,
            domain::{DEFINITIONS, next_start, refuse_if_it_hangs},
            link,
        },
        host::Host,
        needs::Manifest,
        records::replica::Replica,
        support::{lock, now_ms},
    },
    preflight::{Assessment, Disposition},
    replicas::Current,
};

/// A file that was written this recently could be written again without getting another time.
const SETTLES_WITHIN_S: u64 = 2;
/// The replica's host stores a confirmation once in this time. After its restart, the data seems that much older.
const STORED_EVERY_MS: u64 = 60_000;

/// The signs of all that a recovery point holds.
pub(super) struct Signs {
    files: signs::Signs,
    /// The write requests that QEMU has completed, by target.
    writes: Vec<(String, i64)>,
}

/// The lineage and the signs of each VM's last recovery point.
#[derive(Default)]
pub(super) struct Idle(Mutex<BTreeMap<VmId, (u64, Arc<Signs>)>>);

impl Signs {
    /// Call it before the capture. `None` if a write could go unnoticed.
    pub(super) fn of_files(
        domain: &Domain,
        manifest: &Manifest,
        assessment: &Assessment,
    ) -> Option<Self> {
        let decided = manifest.items.iter().zip(&assessment.files);
        let held = decided.filter(|(item, file)| {
            file.disposition != Disposition::Shared && !manifest.is_blank(item)
        });
        let mut writes = Vec::new();
        let signs = held.map(|(item, _)| {
            if let Some(rest) = manifest.trusted_rest(item) {
                let mut files = rest.iter().filter_map(|(path, sign)| match sign {
                    Sign::File(stamp) => Some((path, *stamp)),
                    _ => None,
                });
                return files
                    .all(|(path, stamp)| has_settled(path, stamp) == Some(true))
                    .then(|| rest.clone());
            }
            // It changes only with the VM's definition or state.
            if !item.writable && manifest.volume_of(item).is_some() {
                return Some(Vec::new());
            }
            let sign = Sign::read(item.path()).filter(|_| item.volume.is_none())?;
            let is_certain = match &sign {
                Sign::Missing => false,
                _ if item.overlay.is_some() => false,
                // Another host may write to it while no guest here does.
                Sign::Device { .. } => item.changing && tracking::is_plain(manifest, item),
                Sign::File(stamp) if item.writable => {
                    if item.changing && Filesystem::of(item.path()).ok()?.networked {
                        let target =
                            item.target.clone().filter(|_| tracking::is_plain(manifest, item))?;
                        writes.push((target.clone(), write_requests(domain, &target)?));
                    }
                    has_settled(item.path(), *stamp)?
                }
                Sign::File(stamp) => item.local()?.stamp == *stamp,
            };
            is_certain.then(|| vec![(item.path().to_owned(), sign)])
        });
        Some(Self { files: signs.collect::<Option<Vec<_>>>()?.concat(), writes })
    }

    /// Adds libvirt's files, which the round has changed itself. `None` if the VM is no longer as in the manifest.
    pub(super) fn with_definitions(
        mut self,
        host: &Host,
        domain: &Domain,
        manifest: &Manifest,
    ) -> Option<Self> {
        let (name, stored) = (format!("{}.xml", manifest.name), Path::new(DEFINITIONS));
        for directory in [&host.config.run_directory, stored, &stored.join("autostart")] {
            let path = directory.join(&name);
            self.files.push((path.clone(), Sign::read(&path)?));
        }
        let is_same = |text: &Option<String>, flags| {
            text.as_ref().is_none_or(|text| domain.xml_desc(flags).is_ok_and(|now| now == *text))
        };
        let is_as_captured = domain.is_active().ok()? == manifest.run.is_some()
            && is_same(&manifest.live_xml, 0)
            && is_same(&manifest.persistent_xml, next_start(domain).ok()?);
        is_as_captured.then_some(self)
    }

    fn hold(&self, find: impl Fn() -> Option<Domain>) -> bool {
        let has_not_written = |domain: Domain| {
            refuse_if_it_hangs(&domain).is_ok()
                && self
                    .writes
                    .iter()
                    .all(|(target, then)| write_requests(&domain, target) == Some(*then))
        };
        signs::hold(&self.files) && (self.writes.is_empty() || find().is_some_and(has_not_written))
    }
}

fn write_requests(domain: &Domain, target: &str) -> Option<i64> {
    domain.block_stats(target).ok().map(|it| it.wr_req).filter(|it| *it >= 0)
}

fn has_settled(path: &Path, stamp: Stamp) -> Option<bool> {
    let metadata = fs::metadata(path).ok().filter(|it| stamp_of(it) == stamp)?;
    Some(u64::try_from(metadata.mtime()).ok()?.abs_diff(now_ms() / 1000) > SETTLES_WITHIN_S)
}

impl Idle {
    pub(super) fn note_point(&self, vm: VmId, lineage: u64, signs: Option<Signs>) {
        let mut all = lock(&self.0);
        all.remove(&vm);
        all.extend(signs.map(|signs| (vm, (lineage, signs.into()))));
    }

    pub(super) fn forget(&self, vm: VmId) {
        lock(&self.0).remove(&vm);
    }

    /// The last recovery points of those VMs that have not changed since.
    pub(super) fn check(&self, host: &Host, vms: Vec<VmId>) -> Vec<Current> {
        let connection = LazyCell::new(|| link::open(&host.config.uri).ok());
        let check = |vm| {
            let (lineage, signs) = lock(&self.0).get(&vm).cloned()?;
            let find = || calls::find((*connection).as_ref()?, vm).ok()?;
            let is_current = !host.activity.is_migrating(vm) && signs.hold(find);
            if !is_current {
                lock(&self.0).retain(|other, (known, _)| (*other, *known) != (vm, lineage));
            }
            is_current.then_some(Current { vm, lineage })
        };
        vms.into_iter().filter_map(check).collect()
    }
}

/// Destination: notes that a point was current at `at_ms`. False unless the replica has that point, and is intact.
pub(super) fn confirm(host: &Host, source: &str, at_ms: u64, current: &Current) -> bool {
    let (replicas, vm) = (&host.records.replicas, current.vm);
    let Ok(_turn) = host.activity.begin(vm, Work::CleanUp) else { return false };
    let is_usable = |it: &Replica| {
        it.source.as_ref().is_some_and(|terms| terms.host == source)
            && !it.is_discarded
            && it.promotion.is_none()
            && it
                .sound_point(&crate::files::local::LocalFiles)
                .is_some_and(|it| it.lineage == current.lineage && !it.merging)
    };
    let Some(mut replica) =
        replicas.get(vm).filter(|it| replicas.check(vm).is_ok() && is_usable(it))
    else {
        return false;
    };
    let (Some(point), at_ms) = (&mut replica.point, at_ms.min(now_ms())) else { return false };
    let before_ms = point.confirmed_at_ms.replace(at_ms).unwrap_or(point.captured_at_ms);
    if before_ms / STORED_EVERY_MS != at_ms / STORED_EVERY_MS {
        return replicas.put(vm, &replica).is_ok();
    }
    replicas.amend(vm, |known| *known = replica);
    true
}
