//! Decides whether libvirt may start a VM on this host, after the host has booted.
//!
//! Another site may have recovered a VM while this host was off. So a VM that could be recovered is held until the
//! daemon has asked that site. libvirt's hook and the daemon share this state as files, because the hook runs before
//! the daemon does. VMs are given by name, as libvirt gives them to its hooks.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs, io,
    os::unix::fs::DirBuilderExt,
    path::{Path, PathBuf},
};

use crate::durable;

/// Where the packages put the script that runs `lifeboat libvirt-hook`.
pub(crate) const HOOK: &str = "/etc/libvirt/hooks/qemu.d/lifeboat";

const CLEARED: &str = "cleared";
const HELD: &str = "held-";
const FENCED: &str = "fenced-";
const RELEASED: &str = "released-";

/// Why a VM may not start.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Refusal {
    /// No other site has answered since this host booted. The daemon starts the VM once one has.
    Held,
    /// Another host has recovered it, or has begun to.
    Fenced,
}

#[derive(Debug, Clone)]
pub(crate) struct Gate {
    /// Outlives a boot.
    recoverable: PathBuf,
    /// The driver's records of protected VMs. A VM that has just arrived has one before it is listed.
    protected: PathBuf,
    /// Named after the boot, in case `run_dir` outlives it.
    marks: PathBuf,
}

impl Gate {
    pub(crate) fn new(state_dir: &Path, run_dir: &Path) -> Self {
        let boot = fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap_or_default();
        Self {
            recoverable: state_dir.join("recoverable.json"),
            protected: state_dir.join("protected"),
            marks: run_dir.join(format!("gate-{}", boot.trim())),
        }
    }

    /// For the hook. Notes a VM that it holds.
    pub(crate) fn ask(&self, vm: &str) -> io::Result<Option<Refusal>> {
        if self.has(RELEASED, vm) {
            return Ok(None);
        }
        if self.has(FENCED, vm) {
            return Ok(Some(Refusal::Fenced));
        }
        if self.is_cleared() || !self.recoverable()?.contains(vm) {
            return Ok(None);
        }
        self.mark(HELD, vm)?;
        // The daemon may have cleared the host, and looked for held VMs, in between.
        if self.is_cleared() && self.unmark(HELD, vm) {
            return self.ask(vm);
        }
        Ok(Some(Refusal::Held))
    }

    /// The operator's override, until the next boot. False, without a change, if nothing would stop the VM.
    pub(crate) fn release(&self, vm: &str) -> io::Result<bool> {
        // An unreadable list stops every VM.
        let is_listed = || self.recoverable().map_or(true, |vms| vms.contains(vm));
        let is_stopped = self.has(FENCED, vm) || !self.is_cleared() && is_listed();
        if is_stopped {
            self.mark(RELEASED, vm)?;
        }
        Ok(is_stopped)
    }

    /// The VMs that another site could recover.
    pub(crate) fn recoverable(&self) -> io::Result<BTreeSet<String>> {
        let name = |record: fs::DirEntry| {
            let record: serde_json::Value =
                serde_json::from_slice(&fs::read(record.path()).ok()?).ok()?;
            record["name"].as_str().map(String::from)
        };
        let protected = fs::read_dir(&self.protected).into_iter().flatten().flatten();
        Ok(protected.filter_map(name).chain(self.listed()?).collect())
    }

    fn listed(&self) -> io::Result<BTreeSet<String>> {
        match fs::read(&self.recoverable) {
            Ok(bytes) => Ok(serde_json::from_slice(&bytes)?),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(BTreeSet::new()),
            Err(error) => Err(error),
        }
    }

    /// Durable once it returns.
    pub(crate) fn set_recoverable(&self, vms: &BTreeSet<String>) -> io::Result<()> {
        if self.listed().is_ok_and(|known| known == *vms) {
            return Ok(());
        }
        durable::replace(&self.recoverable, &serde_json::to_vec(vms)?, 0o644)
    }

    pub(crate) fn is_cleared(&self) -> bool {
        self.has(CLEARED, "")
    }

    /// From now on only fenced VMs are refused.
    pub(crate) fn clear(&self) -> io::Result<()> {
        self.mark(CLEARED, "")
    }

    /// Makes exactly these the fenced VMs.
    pub(crate) fn set_fenced(&self, vms: &BTreeSet<String>) -> io::Result<()> {
        vms.iter().try_for_each(|vm| self.mark(FENCED, vm))?;
        for vm in self.marked(FENCED).difference(vms) {
            self.unmark(FENCED, vm);
        }
        Ok(())
    }

    /// The VMs whose start was refused as [`Refusal::Held`].
    pub(crate) fn held(&self) -> BTreeSet<String> {
        self.marked(HELD)
    }

    /// Those of [`Self::held`] that still may not start, and why.
    pub(crate) fn refused(&self) -> BTreeMap<String, Refusal> {
        let why = |vm: &str| match self.has(FENCED, vm) {
            true => Some(Refusal::Fenced),
            false => (!self.is_cleared()).then_some(Refusal::Held),
        };
        let held = self.held().into_iter().filter(|vm| !self.has(RELEASED, vm));
        held.filter_map(|vm| why(&vm).map(|refusal| (vm, refusal))).collect()
    }

    /// True, once, if a held VM may now start.
    pub(crate) fn take_startable(&self, vm: &str) -> bool {
        let may_start = self.has(RELEASED, vm) || self.is_cleared() && !self.has(FENCED, vm);
        may_start && self.unmark(HELD, vm)
    }

    fn path(&self, kind: &str, vm: &str) -> PathBuf {
        self.marks.join(format!("{kind}{}", vm.replace('/', "_")))
    }

    fn has(&self, kind: &str, vm: &str) -> bool {
        self.path(kind, vm).exists()
    }

    fn mark(&self, kind: &str, vm: &str) -> io::Result<()> {
        // The mode of `run_dir`, which this may be the first to create.
        fs::DirBuilder::new().recursive(true).mode(0o751).create(&self.marks)?;
        fs::write(self.path(kind, vm), "")
    }

    fn unmark(&self, kind: &str, vm: &str) -> bool {
        fs::remove_file(self.path(kind, vm)).is_ok()
    }

    fn marked(&self, kind: &str) -> BTreeSet<String> {
        let entries = fs::read_dir(&self.marks).into_iter().flatten().flatten();
        entries
            .filter_map(|entry| Some(entry.file_name().to_str()?.strip_prefix(kind)?.to_owned()))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(vms: &[&str]) -> BTreeSet<String> {
        vms.iter().map(ToString::to_string).collect()
    }

    #[test]
    fn a_recoverable_vm_is_held_until_the_host_is_cleared_and_a_fenced_one_beyond() {
        let directory = tempfile::tempdir().unwrap();
        let gate = Gate::new(directory.path(), &directory.path().join("run"));
        assert_eq!(gate.ask("web").unwrap(), None);
        gate.set_recoverable(&names(&["web", "db"])).unwrap();
        assert_eq!(gate.ask("router").unwrap(), None);
        assert_eq!(["web", "db"].map(|vm| gate.ask(vm).unwrap()), [Some(Refusal::Held); 2]);
        assert!(!gate.take_startable("web"));

        gate.set_fenced(&names(&["db"])).unwrap();
        gate.clear().unwrap();
        assert_eq!(["web", "web", "db"].map(|vm| gate.take_startable(vm)), [true, false, false]);
        assert_eq!(["web", "db"].map(|vm| gate.ask(vm).unwrap()), [None, Some(Refusal::Fenced)]);

        let rebooted = Gate::new(directory.path(), &directory.path().join("next"));
        assert_eq!(rebooted.ask("web").unwrap(), Some(Refusal::Held));
    }

    #[test]
    fn a_release_applies_only_to_a_vm_that_is_stopped() {
        let directory = tempfile::tempdir().unwrap();
        let gate = Gate::new(directory.path(), directory.path());
        gate.set_recoverable(&names(&["web", "db"])).unwrap();
        assert_eq!(["web", "typo"].map(|vm| gate.release(vm).unwrap()), [true, false]);
        assert_eq!(["web", "db"].map(|vm| gate.ask(vm).unwrap()), [None, Some(Refusal::Held)]);
    }

    #[test]
    fn a_protected_vm_is_held_before_it_is_listed() {
        let directory = tempfile::tempdir().unwrap();
        fs::create_dir(directory.path().join("protected")).unwrap();
        fs::write(directory.path().join("protected/id.json"), r#"{"name": "db"}"#).unwrap();
        let gate = Gate::new(directory.path(), directory.path());
        assert_eq!(gate.ask("db").unwrap(), Some(Refusal::Held));
    }

    #[test]
    fn an_unreadable_list_is_an_error_and_not_an_empty_one() {
        let directory = tempfile::tempdir().unwrap();
        fs::write(directory.path().join("recoverable.json"), "[\"we").unwrap();
        assert!(Gate::new(directory.path(), directory.path()).ask("web").is_err());
    }
}
