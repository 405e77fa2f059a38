//! Decides which of a VM's files this host has, without asking the VM's host.
//!
//! A lost host cannot prove anything, so a file that the VM writes to is used only on evidence that was recorded
//! before.

use std::{
    collections::BTreeSet,
    path::{Path, PathBuf},
};

use lifeboat_protocol::codes::Code;

use super::backup;
use crate::{
    files::{
        access, paths, sharing,
        status::{self, Filesystem},
    },
    libvirt::{
        admission,
        api::{failure::Failure, xml},
        disks::overlay,
        needs::{
            Backend, Declared, Item, Kind, Local, Manifest, Role,
            references::{self, Reference},
            residents::Use,
            survey,
        },
        records::{
            arrival::Arrival,
            replica::{Described, Held, Replica},
        },
    },
    preflight::{Finding, Mapping},
};

pub(super) const CODE: &str = "recovery-failed";
pub(super) const STATE_LOST: &str = "state-lost";
/// Where libvirt writes when it defines and starts a VM.
const LIBVIRT_DIRECTORIES: [&str; 3] =
    ["/etc/libvirt/qemu", "/var/lib/libvirt/qemu", "/var/log/libvirt"];
/// With less, a guest is paused as soon as it writes.
const LEAST_FREE_MIB: u64 = 16;

/// What the decisions about one VM's files are based on.
pub(super) struct Files<'a> {
    pub(super) described: &'a Described,
    pub(super) replica: &'a Replica,
    /// An unfinished incoming migration, whose files will be gone before the recovery.
    pub(super) arrival: Option<&'a Arrival>,
}

impl Files<'_> {
    /// Whether the VM could be recovered here on the very disks that it writes to.
    pub(super) fn are_shared(&self, mapping: &Mapping) -> bool {
        let is_shared = |item: &Item| {
            item.declared == Some(Declared::Shared)
                || self.held(item).is_none()
                    && !item.is_template
                    && self.check(item, &mapping.path(item.path())).is_none()
        };
        let items = self.described.manifest.items.iter();
        !self.described.summary.is_pinned
            && items.filter(|item| item.is_own() && item.role == Role::Disk).all(is_shared)
    }

    /// A warning for each disk that the VM had, then or in its `latest` description, and will not boot with.
    pub(super) fn lacking(&self, latest: Option<&Described>) -> Result<Vec<Finding>, Failure> {
        let document = xml::parse(self.described.text())?;
        let attached =
            references::of_domain(document.root_element(), &self.described.manifest.pools);
        let mut seen: BTreeSet<String> = attached.iter().filter_map(Reference::name).collect();
        // The `latest` description may be from before they were declared to be volumes.
        seen.extend(self.described.manifest.volumes().iter().map(|it| it.name.clone()));
        let booted = Vec::from_iter(
            self.described
                .manifest
                .items
                .iter()
                .filter(|it| it.writable && seen.contains(&it.name)),
        );
        // An external snapshot gives a disk another top image, and the chain of one then includes the other.
        let is_attached = |other: &Described, top: &Item| {
            let includes = |all: &Described, one: &Item| {
                all.manifest.items.iter().any(|it| it.target == one.target && it.name == one.name)
            };
            booted.iter().any(|own| {
                own.target == top.target && (includes(other, own) || includes(self.described, top))
            })
        };
        let mut findings = Vec::new();
        for described in [self.described].into_iter().chain(latest) {
            let mut targets = BTreeSet::new();
            let has_data_file =
                |item: &&Item| item.header().is_some_and(|it| it.data_file.is_some());
            let disks = described.manifest.items.iter().filter(|item| item.role == Role::Disk);
            for item in disks.clone() {
                let is_data_file = !has_data_file(&item)
                    && disks.clone().filter(has_data_file).any(|it| it.target == item.target);
                // A chain is listed from its top.
                let is_top = !is_data_file && (targets.insert(&item.target) || item.writable);
                if is_top && !is_attached(described, item) && seen.insert(item.name.clone()) {
                    let fix = match self.held(item) {
                        Some(held) => format!(
                            "its replica is kept as {}; attach it with `virsh attach-disk` once that file exists",
                            held.path.display()
                        ),
                        None => {
                            "attach it from shared storage or a backup with `virsh attach-disk`"
                                .into()
                        }
                    };
                    let problem = format!(
                        "the recovered VM lacks the disk {}, which the recovered definition does not have",
                        item.name
                    );
                    findings.push(Finding::warning("disk-missing", problem, fix));
                }
            }
        }
        Ok(findings)
    }

    /// A blocker if another image is backed by a file that the VM writes to. `former`: the images of the instance that
    /// it replaces, which are kept together.
    pub(super) fn check_overlays(
        &self,
        item: &Item,
        path: &Path,
        former: &BTreeSet<PathBuf>,
    ) -> Option<Finding> {
        item.local().filter(|_| item.writable)?;
        let resolved = paths::resolve(path).unwrap_or_else(|_| path.to_owned());
        // A file that a replica replaces is kept together with its temporary overlay. A round of the instance that it
        // replaces ends before that.
        let is_replaced = self.held(item).is_some();
        let is_left = |it: &Path| {
            former.contains(it)
                || overlay::is_leftover(it, &resolved)
                || overlay::is_outdated(it, &resolved)
                || it.to_string_lossy().ends_with(backup::SCRATCH)
        };
        let image = match admission::list_overlays(&resolved) {
            Ok(all) => all.into_iter().find(|it| !(is_replaced && is_left(it)))?,
            Err(error) => return Some(admission::unlisted(path, &error)),
        };
        Some(admission::in_use(path, &format!("the image {}", image.display())))
    }

    pub(super) fn held(&self, item: &Item) -> Option<&Held> {
        let point = self.replica.point.as_ref()?;
        point.disks.iter().chain(&point.state).find(|held| held.name == item.name)
    }

    /// `path` is where this host's definition names the item.
    pub(super) fn check(&self, item: &Item, path: &Path) -> Option<Finding> {
        let blocked = |problem: String, fix: &str| Some(Finding::blocker(CODE, problem, fix));
        let theirs = match &item.backend {
            Backend::Local(theirs) => theirs,
            Backend::Network { servers, .. }
                if !sharing::is_reachable(&sharing::addresses(servers)) =>
            {
                return blocked(
                    format!("the server of {} is unreachable", item.name),
                    "restore that storage",
                );
            }
            Backend::Network { .. } => return None,
            Backend::Opaque if item.declared == Some(Declared::Shared) => return None,
            Backend::Opaque => {
                return blocked(
                    format!("{} cannot be identified", item.name),
                    "start the VM by hand",
                );
            }
        };
        let resolved = paths::resolve(path).unwrap_or_else(|_| path.to_owned());
        let own = survey::examine(path, item.format == "qcow2").ok();
        let own =
            own.filter(|own| !self.arrival.is_some_and(|it| it.has_placed(&resolved, own.stamp)));
        match (self.held(item), own) {
            (Some(held), _) if held.path != resolved => blocked(
                format!("its replica was made for {}", held.path.display()),
                "restore the earlier [[mapping]]",
            ),
            // It may belong to a shut-off VM of another host.
            (Some(held), Some(own))
                if Some(own.stamp) != held.stamp
                    && Filesystem::of(path).is_ok_and(|it| it.networked) =>
            {
                blocked(
                    format!("another file is at {}", path.display()),
                    "move it away if nothing needs it",
                )
            }
            (Some(held), _) if item.is_device() => Some(Finding::warning(
                "device-replaced",
                format!(
                    "the file {} takes the place of the block device {}",
                    held.path.display(),
                    item.name
                ),
                "`virsh blockcopy` can move it to a device later",
            )),
            (Some(_), _) => None,
            // The migration has set the replica's own copy aside, and puts it back.
            (None, None)
                if !item.writable
                    && self.arrival.is_some()
                    && self.replica.needs.contains(&resolved) =>
            {
                None
            }
            (None, Some(own)) if self.is_same(item, theirs, &own) => None,
            (None, own) if item.role == Role::DeviceState => Some(Finding::warning(
                STATE_LOST,
                format!(
                    "its NVRAM or TPM state {} is {}",
                    item.name,
                    if own.is_some() { "an older copy" } else { "lost" }
                ),
                "have the guest's recovery keys ready; `lifeboat protect` keeps this state",
            )),
            (None, _) if item.writable => blocked(
                format!(
                    "{} has no replica here, and is not known to be on shared storage",
                    item.name
                ),
                "restore it from a backup and define the VM from state_dir/kept/",
            ),
            (None, _) => blocked(
                format!("{} is missing here, or may be another file", item.name),
                "copy it here from a backup and define the VM from state_dir/kept/",
            ),
        }
    }

    /// Whether this host's file is the one that the VM had, or a verified copy of one that it only reads.
    fn is_same(&self, item: &Item, theirs: &Local, own: &Local) -> bool {
        let shape =
            |it: &Local| it.header.as_ref().map(|header| header.virtual_size).ok_or(it.size);
        let was_proven =
            self.replica.point.as_ref().is_some_and(|it| it.shared.contains(&item.name));
        let on_network = self.described.networked.contains(&item.name)
            && Filesystem::of(&own.resolved).is_ok_and(|it| it.networked)
            && own.stamp.inode == theirs.stamp.inode;
        let is_copy = !item.writable
            && (self.replica.needs.contains(&own.resolved)
                || item.role == Role::Media && shape(own) == shape(theirs));
        item.declared == Some(Declared::Shared)
            || own.kind == theirs.kind
                && (was_proven
                    || on_network
                    || is_copy
                    || own.kind == Kind::Device && own.identity == theirs.identity)
    }
}

/// For a VM that would stay on its volumes at another `site`. That is the cause of any refusal by the allow-list.
pub(super) fn check_volumes(manifest: &Manifest, site: &str, findings: &mut Vec<Finding>) {
    let home = manifest.site_of_volumes().filter(|it| *it != site && !manifest.is_on_files());
    let Some(home) = home else { return };
    let blocks = findings.iter().any(|it| it.blocks);
    findings.retain(|it| it.code != "not-allowed");
    let warning = Finding::warning(
        "volume-unprotected",
        format!("its disks are on storage that fails with site {home}, and have no replica here"),
        format!("protect it while it runs, or recover it within site {home}"),
    );
    findings.insert(0, Finding { blocks, ..warning });
}

/// A warning for each file system on which libvirt, or the guest with these `files`, could not write.
pub(super) fn check_writable<'a>(files: impl Iterator<Item = &'a Path>) -> Vec<Finding> {
    let (of_libvirt, mut seen) = (LIBVIRT_DIRECTORIES.map(Path::new), BTreeSet::new());
    let check = |directory: &Path| {
        let found = Filesystem::of(directory).ok()?;
        let state = match found.free_bytes >> 20 {
            _ if found.read_only => "is read-only".to_owned(),
            mib @ ..LEAST_FREE_MIB => format!("has only {mib} MiB free"),
            _ => return None,
        };
        let problem = format!("{} {state}, so the VM may fail to boot", directory.display());
        let warning = Finding::warning(
            Code::StorageUnwritable.name(),
            problem,
            "free space there, or repair it",
        );
        seen.insert(found.id).then_some(warning)
    };
    files.map(paths::directory).chain(of_libvirt).filter_map(check).collect()
}

/// A blocker if another VM uses a file that this one writes to.
pub(super) fn check_unused(item: &Item, path: &Path, uses: &[Use]) -> Option<Finding> {
    item.local().filter(|_| item.writable && !item.shareable)?;
    let resolved = paths::resolve(path).unwrap_or_else(|_| path.to_owned());
    let user = uses.iter().find(|other| other.path == resolved)?;
    Some(admission::in_use(path, &format!("VM {}", user.vm_name)))
}

/// The same if any process has locked it.
pub(super) fn check_unlocked(item: &Item, path: &Path) -> Option<Finding> {
    item.local().filter(|_| item.writable && !item.shareable)?;
    let is_locked = access::open(path).is_ok_and(|file| status::has_user(&file));
    is_locked.then(|| admission::in_use(path, "a process, perhaps on the lost host"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::libvirt::records::replica::tests::stored_in;

    #[test]
    fn storage_is_shared_only_on_evidence() {
        let top = tempfile::tempdir().unwrap();
        let replica = stored_in(top.path());
        let point = replica.point.as_ref().unwrap();
        let mut described = point.described.clone();
        let shares = |described: &Described, replica: &Replica| {
            Files { described, replica, arrival: None }.are_shared(&Mapping::default())
        };
        std::fs::copy(&point.disks[0].file, &point.disks[0].path).unwrap();
        assert!(!shares(&described, &Replica::default()), "a local file of the same name");
        assert!(!shares(&described, &replica), "a replica");
        described.manifest.items[0].declared = Some(Declared::Shared);
        assert!(shares(&described, &Replica::default()));
        described.summary.is_pinned = true;
        assert!(!shares(&described, &Replica::default()));
    }

    #[test]
    fn each_disk_outside_the_definition_is_named_once() {
        let top = tempfile::tempdir().unwrap();
        let replica = stored_in(top.path());
        let mut described = replica.point.as_ref().unwrap().described.clone();
        let lacking = |described: &Described, latest: &Described| {
            let files = Files { described, replica: &replica, arrival: None };
            Vec::from_iter(files.lacking(Some(latest)).unwrap().iter().map(ToString::to_string))
        };
        assert_eq!(lacking(&described, &described), [""; 0]);
        let attach = |described: &mut Described, name: &str, target: &str, writable| {
            let items = &mut described.manifest.items;
            items.push(Item {
                name: name.into(),
                target: Some(target.into()),
                writable,
                ..items[0].clone()
            });
        };
        attach(&mut described, "/images/live-only", "vdx", true);
        let mut latest = described.clone();
        attach(&mut latest, "/images/newer", "vdy", false);
        let [first, second] = lacking(&described, &latest).try_into().unwrap();
        assert!(first.contains("/images/live-only") && second.contains("/images/newer"));
    }
}
