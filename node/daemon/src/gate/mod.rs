//! The files through which the daemon tells libvirt's hook which VMs may start on this host.
//!
//! They are files because the hook runs before the daemon does. Until the daemon has published this boot's fences,
//! every VM that another host could have taken is held. All calls block.
//!
//! Invariant: an unreadable file never lets a VM start.

mod changes;
mod formats;
mod marks;
mod runs;
mod starts;
mod stops;
#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
};

use lifeboat_hypervisor::{optional, preflight::Finding, replicas::LocalDisk};
use lifeboat_protocol::{codes::Code, ids::VmId};
use lifeboat_recovery::{Fences, Marks as Marked};

pub use self::{formats::Guarded, starts::Domain, stops::Stamp};
use self::{
    formats::{Boot, ByVm, Exposed, parse_id, update},
    marks::{Listing, Mark, Marks},
};

/// Where the packages put the script that runs `lifeboat libvirt-hook`.
pub const HOOK: &str = "/etc/libvirt/hooks/qemu.d/lifeboat";

const GUARDED: &str = "guarded.json";
const EXPOSED: &str = "recoverable.json";
const FENCES: &str = "fences.json";

#[derive(Debug, Clone)]
pub struct Gate {
    state_dir: PathBuf,
    marks: Marks,
}

impl Gate {
    pub fn new(state_dir: &Path, run_dir: &Path) -> Self {
        Self { state_dir: state_dir.to_owned(), marks: Marks::new(run_dir) }
    }

    /// Removes the dirty bitmaps of a VM that has no QEMU. A failure must not keep it from starting.
    pub fn remove_bitmaps(&self, definition: &str, is_starting: bool) {
        let _ = optional::remove_bitmaps(&self.state_dir, definition, is_starting);
    }

    /// Records that the VM is about to run. It must not start if this fails.
    pub fn note_start(&self, domain: &Domain) -> io::Result<()> {
        domain.id.map_or(Ok(()), |vm| {
            optional::note_start(&self.state_dir, lifeboat_hypervisor::VmId(vm.0))
        })
    }

    /// Why the VM's disks are not fit for a start from this definition.
    pub fn check_disks(&self, definition: &str) -> Option<String> {
        optional::check_start(&self.state_dir, definition)
    }

    /// The files and devices that a definition lets its guest write to.
    pub fn written_disks(definition: &str) -> Vec<LocalDisk> {
        optional::written_disks(definition)
    }

    /// A finding if VMs depend on the gate, and libvirt would not find its script at `hook`.
    pub fn check_hook(&self, hook: &Path) -> Option<Finding> {
        if hook.metadata().is_ok_and(|it| it.is_file() && it.mode() & 0o100 != 0) {
            return None;
        }
        let (code, hook) = (Code::GateMissing.name(), hook.display());
        let problem = |risk| format!("{hook} is not an executable file, so {risk}");
        let fix = format!(
            "reinstall the package, or in the source tree run `install -D -m 755 node/packaging/libvirt-hook {hook}`; then restart libvirtd or virtqemud"
        );
        if self.holds_any().ok()? {
            let risk = "after a boot this host would start VMs that another site has recovered";
            return Some(Finding::blocker(code, problem(risk), fix));
        }
        let risk = "nothing keeps a manager from starting a VM here that runs on another host";
        self.guarded().ok()??.first_key_value().map(|_| Finding::warning(code, problem(risk), fix))
    }

    /// A random number that lasts until the next boot. A damaged file counts as a boot.
    pub(crate) fn boot(&self) -> io::Result<u64> {
        let path = self.marks.file("boot.json");
        if let Ok(Some(Boot { id })) = lifeboat_store::read(&path) {
            return Ok(id);
        }
        let id = getrandom::u64().map_err(|error| io::Error::other(error.to_string()))?;
        self.marks.create_directory()?;
        update(&path, &Boot { id }).map(|()| id)
    }

    /// The VMs that are held after a boot. `None` until a daemon with ownership records has run.
    pub fn guarded(&self) -> io::Result<Option<BTreeMap<VmId, Guarded>>> {
        Ok(lifeboat_store::read(&self.state_dir.join(GUARDED))?.map(ByVm::into_map))
    }

    /// Durable once it returns.
    pub(crate) fn set_guarded(&self, vms: &BTreeMap<VmId, Guarded>) -> io::Result<()> {
        update(&self.state_dir.join(GUARDED), &ByVm::new(vms))?;
        // An earlier release notes a refused start only by name.
        let lacks_id = |name| self.marks.read(Mark::Held, name).is_some_and(|id| id.is_empty());
        let mut unidentified = vms.iter().filter(|(_, it)| lacks_id(&it.name));
        unidentified.try_for_each(|(vm, it)| self.marks.set(Mark::Held, &it.name, &vm.to_string()))
    }

    /// The names of the VMs that a host without ownership records could recover.
    pub fn exposed(&self) -> io::Result<BTreeSet<String>> {
        Ok(lifeboat_store::read::<Exposed>(&self.state_dir.join(EXPOSED))?.unwrap_or_default().vms)
    }

    /// Durable once it returns.
    pub fn set_exposed(&self, vms: &BTreeSet<String>) -> io::Result<()> {
        update(&self.state_dir.join(EXPOSED), &Exposed { vms: vms.clone() })
    }

    /// Reads the durable files.
    pub(crate) fn check(state_dir: &Path) -> Result<(), lifeboat_store::Error> {
        lifeboat_store::read::<ByVm<Guarded>>(&state_dir.join(GUARDED))?;
        lifeboat_store::read::<Exposed>(&state_dir.join(EXPOSED)).map(drop)
    }

    /// From now on in this boot, exactly these VMs are refused.
    pub fn publish(&self, fences: &Fences) -> io::Result<()> {
        self.marks.create_directory()?;
        update(&self.marks.file(FENCES), &ByVm::new(fences))
    }

    fn published(&self) -> io::Result<Option<Fences>> {
        Ok(lifeboat_store::read(&self.marks.file(FENCES))?.map(ByVm::into_map))
    }

    /// Fails if the marks cannot be listed, because an empty list would hide a start.
    pub(crate) fn marked(&self) -> io::Result<Marked> {
        let listing = self.marks.list()?;
        Ok(Marked {
            starting: self.starting(&listing),
            wanted: self.held_in(&listing).into_iter().filter_map(|domain| domain.id).collect(),
            released: listing.names(Mark::Released).map(str::to_owned).collect(),
        })
    }

    pub fn forget_wanted(&self, vm: VmId) {
        for domain in self.held().filter(|domain| domain.id == Some(vm)) {
            self.marks.take(Mark::Held, &domain.name);
        }
    }

    /// None for a user who may not list the marks.
    fn held(&self) -> impl Iterator<Item = Domain> {
        self.marks.list().map(|it| self.held_in(&it)).unwrap_or_default().into_iter()
    }

    fn held_in(&self, listing: &Listing) -> Vec<Domain> {
        let id = |name| self.marks.read(Mark::Held, name).and_then(|id| parse_id(&id));
        listing
            .names(Mark::Held)
            .map(|name| Domain { name: name.to_owned(), id: id(name) })
            .collect()
    }

    pub(crate) fn forget_released(&self, name: &str) {
        self.marks.take(Mark::Released, name);
    }
}
