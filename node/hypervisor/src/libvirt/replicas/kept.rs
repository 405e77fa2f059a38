//! Finds the kept disks of this host, and removes one that nothing here needs.
//!
//! Whether its VM still exists is for the caller to decide, who can ask the other hosts.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs, io,
    path::{Path, PathBuf},
};

use virt::connect::Connect;

use crate::{
    VmId,
    files::{
        access, at, if_present, paths, removal,
        status::{Filesystem, allocated_at},
    },
    kept::{KeptDisk, KeptDisks},
    libvirt::{
        api::{
            failure::Failure,
            xml::{self, Query},
        },
        disks::{overlay, retired},
        host::Host,
        needs::{
            self,
            pools::Pool,
            residents::{Resident, Use},
        },
    },
};

/// The path that a kept file had, and the Unix time in its name. `None` for any other file.
fn parse(file: &Path) -> Option<(PathBuf, u64)> {
    let name = file.file_name()?.to_str()?;
    let (_, end) = name.rsplit_once(".lifeboat-")?;
    // A base is the image below a kept overlay.
    let time = end.strip_prefix("kept-").or(end.strip_prefix("base-"))?;
    let time_s = time.strip_suffix(".delta").unwrap_or(time).parse().ok()?;
    Some((file.with_file_name(name.split(".lifeboat-").next()?), time_s))
}

/// What this host's domains and records say about files.
#[derive(Default)]
struct Knowledge {
    /// The files that must stay, each with the reason.
    needed: BTreeMap<PathBuf, String>,
    /// Why further files may be needed.
    doubt: Option<String>,
    /// The files that the saved definitions of undefined instances name.
    saved: BTreeMap<PathBuf, VmId>,
    /// The paths at which VMs have their disks, or would have them after a recovery.
    disks: BTreeMap<PathBuf, VmId>,
    /// The same for their saved memory. Only Lifeboat keeps such a file, when it undefines an instance.
    memory: BTreeMap<PathBuf, VmId>,
    complete_vms: BTreeSet<VmId>,
}

impl Knowledge {
    fn add_domain(&mut self, resident: &Resident) {
        for Use { vm, vm_name, path, writes, unreadable, .. } in resident.uses() {
            self.needed.insert(path.clone(), format!("the VM {vm_name} uses it"));
            self.disks.extend(writes.then(|| (path.clone(), *vm)));
            if *unreadable {
                let image = path.display();
                self.doubt = Some(format!("{image} cannot be read, and may be backed by it"));
            }
        }
        let is_lost = |it: &Use| it.writes && it.path.is_absolute() && !it.path.exists();
        self.complete_vms.extend((!resident.uses().iter().any(is_lost)).then_some(resident.vm()));
    }

    fn add_records(&mut self, host: &Host) {
        let records = &host.records;
        if records.hide_uses() {
            self.doubt =
                Some("a record that may name it is unreadable; see `lifeboat doctor`".into());
        }
        for vm in records.replicas.vms() {
            let Some(replica) = records.replicas.get(vm) else { continue };
            let held = replica.point.iter().flat_map(|it| it.disks.iter().chain(&it.state));
            self.disks.extend(held.map(|it| (it.path.clone(), vm)));
            let asides = replica.promotion.iter().flat_map(|it| it.asides.values());
            for file in replica.needs.iter().chain(&replica.owned).chain(asides) {
                self.needed
                    .insert(file.clone(), format!("the replica of {} needs it", replica.name));
            }
        }
        for arrival in records.arrivals.vms().into_iter().filter_map(|vm| records.arrivals.get(vm))
        {
            // A migration that fails gives them their names back.
            let why = format!("the migration of {} has not ended", arrival.name());
            self.needed.extend(arrival.asides().map(|file| (file.clone(), why.clone())));
        }
        for vm in retired::vms(&host.config.definitions) {
            let text = retired::definition(&host.config.definitions, vm);
            self.saved.extend(retired::chains(&text).into_iter().map(|file| (file, vm)));
            let name = xml::parse(&text)
                .ok()
                .and_then(|it| Some(it.root_element().first("name")?.text()?.to_owned()));
            self.memory.extend(name.map(|name| (needs::managed_save(&name), vm)));
        }
    }

    /// The VM of a kept file, and whether that is certain.
    fn vm_of(&self, file: &Path, former: &Path) -> Option<(VmId, bool)> {
        const UUID_LENGTH: usize = 36;
        // The copy of a volume, and the second name of a manager's disk, begin with the UUID.
        let in_name = || file.file_name()?.to_str()?.get(..UUID_LENGTH)?.parse().ok();
        let is_known = |vm: &VmId| self.saved.values().any(|it| it == vm);
        let certain = self.saved.get(file).or(self.memory.get(former)).copied();
        let certain = certain.or_else(|| in_name().filter(is_known));
        let likely = || self.disks.get(former).copied().or_else(in_name);
        certain.map(|vm| (vm, true)).or_else(|| likely().map(|vm| (vm, false)))
    }

    fn obstacle(&self, file: &Path, overlays: &[PathBuf]) -> io::Result<Option<String>> {
        Ok(if let Some(why) = self.needed.get(file) {
            Some(why.clone())
        } else if let Some(image) = overlays.iter().find(|it| parse(it).is_none()) {
            Some(format!("it is the backing file of {}", image.display()))
        } else if overlay::is_open(file)? {
            Some("a process has it open, such as an export".into())
        } else if Filesystem::of(file)?.networked {
            Some("it is on a network file system, where a VM of another host may use it".into())
        } else {
            self.doubt.clone()
        })
    }
}

pub(crate) fn list(host: &Host, connection: &Connect) -> Result<KeptDisks, Failure> {
    let (pools, mut known) = (Pool::all(connection)?, Knowledge::default());
    known.add_records(host);
    for resident in Resident::all_but(None, connection, &host.config.run_directory, &pools)? {
        known.add_domain(&resident);
    }
    let named = known.disks.keys().chain(known.saved.keys()).chain(known.memory.keys());
    let of_pools = pools.iter().filter(|it| it.active && it.holds_files());
    let directories =
        (named.filter(|it| it.is_absolute()).map(|it| paths::directory(it).to_owned()))
            .chain(of_pools.filter_map(|it| it.directory.clone()))
            .chain(host.settings().directories.clone())
            .chain([needs::IMAGES_DIRECTORY, needs::NVRAM_DIRECTORY].map(PathBuf::from));
    let all = regular_files(directories)?;
    let mut files = Vec::new();
    let mut overlays = BTreeMap::<PathBuf, Vec<PathBuf>>::new();
    let has_any = all.iter().any(|it| parse(it).is_some());
    for image in all.iter().filter(|_| has_any) {
        if let Some(below) = retired::backing(image).and_then(|it| it.canonicalize().ok()) {
            overlays.entry(below).or_default().push(image.clone());
        }
    }
    for path in all {
        let Some((former, time_s)) = parse(&path) else { continue };
        let (vm, overlays) =
            (known.vm_of(&path, &former), overlays.remove(&path).unwrap_or_default());
        let obstacle = known.obstacle(&path, &overlays);
        files.push(KeptDisk {
            bytes: allocated_at(&path),
            time_s,
            vm: vm.map(|it| it.0),
            is_certain: vm.is_some_and(|it| it.1),
            obstacle: obstacle
                .unwrap_or_else(|error| Some(format!("it cannot be checked ({error})"))),
            overlays,
            path,
        });
    }
    Ok(KeptDisks { files, complete_vms: known.complete_vms })
}

/// With the links in their directories' paths followed.
fn regular_files(directories: impl Iterator<Item = PathBuf>) -> io::Result<BTreeSet<PathBuf>> {
    let mut files = BTreeSet::new();
    for directory in BTreeSet::from_iter(directories.filter_map(|it| it.canonicalize().ok())) {
        let list = || fs::read_dir(&directory)?.collect::<io::Result<Vec<_>>>();
        let entries = if_present(access::or_as_owner(&directory, list)).map_err(at(&directory))?;
        let regular =
            entries.into_iter().flatten().filter(|it| it.file_type().is_ok_and(|it| it.is_file()));
        files.extend(regular.map(|it| it.path()));
    }
    Ok(files)
}

/// Checks again, since the host may have changed while the operator read the list.
pub(crate) fn remove(
    host: &Host,
    connection: &Connect,
    vm: VmId,
    file: &Path,
) -> Result<(), Failure> {
    let _no_arrival_begins = host.records.admit_alone();
    let all = list(host, connection)?.files;
    let why = match all.into_iter().find(|it| it.path == file && it.vm == Some(vm)) {
        None => "it is no longer a kept disk of that VM".into(),
        Some(KeptDisk { obstacle: Some(why), .. }) => why,
        Some(KeptDisk { overlays, .. }) => match overlays.first() {
            Some(image) => format!("it is the backing file of {}", image.display()),
            None => return Ok(removal::remove_all([file])?),
        },
    };
    Err(Failure::Refused(why))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_dated_names_are_kept_disks() {
        for name in ["kept-17", "base-17", "kept-17.delta", "overlay.qcow2.lifeboat-kept-17"] {
            let file = format!("/i/db.img.lifeboat-{name}");
            assert_eq!(parse(file.as_ref()), Some(("/i/db.img".into(), 17)), "{name}");
        }
        for name in ["kept-blocks", "kept-17.lifeboat-part", "kept-17.bak", "replica-17", "kept-"] {
            assert_eq!(parse(format!("/i/db.img.lifeboat-{name}").as_ref()), None, "{name}");
        }
    }
}
