//! What this host remembers for the verdict: the last test of each replica, and the VMs that are unprotected on purpose.
//!
//! An unreadable file counts as empty, which gives no VM a better verdict, and is not replaced.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    path::{Path, PathBuf},
    sync::Mutex,
};

use lifeboat_hypervisor::VmId;
use lifeboat_store::{Format, PUBLIC};
use serde::{Deserialize, Serialize};

use crate::{
    drivers::{lock, standby::files},
    test_results::{LastTest, TestOutcome},
};

#[derive(Default, Clone, PartialEq, Serialize, Deserialize)]
struct Tests {
    vms: BTreeMap<VmId, Tested>,
}

#[derive(Clone, PartialEq, Serialize, Deserialize)]
struct Tested {
    /// Unix time on this host.
    at_ms: u64,
    outcome: TestOutcome,
    boot_ms: Option<u64>,
    reason: Option<String>,
}

impl Format for Tests {
    const KIND: &'static str = "last-tests";
    const VERSION: u32 = 1;
}

#[derive(Default, Clone, PartialEq, Serialize, Deserialize)]
struct Unprotected {
    vms: BTreeSet<VmId>,
}

impl Format for Unprotected {
    const KIND: &'static str = "unprotected";
    const VERSION: u32 = 1;
}

/// Each call blocks.
pub(super) struct Notes {
    state_dir: PathBuf,
    writing: Mutex<()>,
}

/// The VMs that an operator has unprotected on this host. Blocks.
pub(crate) fn unprotected(state_dir: &Path) -> io::Result<BTreeSet<VmId>> {
    Ok(Notes::new(state_dir).read::<Unprotected>()?.vms)
}

/// Whether each file is readable, and what follows from giving it up. Blocks.
pub(crate) fn check(state_dir: &Path) -> [(Result<(), lifeboat_store::Error>, &'static str); 2] {
    let notes = Notes::new(state_dir);
    let tests = lifeboat_store::read::<Tests>(&notes.path::<Tests>());
    let unprotected = lifeboat_store::read::<Unprotected>(&notes.path::<Unprotected>());
    [
        (tests.map(drop), "the replicas here then count as untested"),
        (
            unprotected.map(drop),
            "then repeat `lifeboat unprotect` for the VMs that need no replica",
        ),
    ]
}

impl Notes {
    pub(super) fn new(state_dir: &Path) -> Self {
        Self { state_dir: state_dir.into(), writing: Mutex::default() }
    }

    pub(super) fn tests(&self) -> BTreeMap<VmId, LastTest> {
        let aged = |(vm, Tested { at_ms, outcome, boot_ms, reason })| {
            // A clock that was set back must not keep a test fresh.
            (
                vm,
                LastTest {
                    outcome,
                    age_s: files::now_ms().abs_diff(at_ms) / 1000,
                    boot_ms,
                    reason,
                },
            )
        };
        self.read::<Tests>().unwrap_or_default().vms.into_iter().map(aged).collect()
    }

    /// `None` when the replica goes.
    pub(super) fn set_test(&self, vm: VmId, test: Option<LastTest>) -> io::Result<()> {
        self.change(|Tests { vms }| match test {
            Some(LastTest { outcome, boot_ms, reason, age_s }) => {
                let at_ms = files::now_ms().saturating_sub(age_s.saturating_mul(1000));
                vms.insert(vm, Tested { at_ms, outcome, boot_ms, reason });
            }
            None => drop(vms.remove(&vm)),
        })
    }

    pub(super) fn unprotected(&self) -> BTreeSet<VmId> {
        self.read::<Unprotected>().unwrap_or_default().vms
    }

    pub(super) fn set_unprotected(&self, vm: VmId, is_on_purpose: bool) -> io::Result<()> {
        self.change(|Unprotected { vms }| {
            _ = if is_on_purpose { vms.insert(vm) } else { vms.remove(&vm) }
        })
    }

    fn path<T: Format>(&self) -> PathBuf {
        self.state_dir.join(format!("{}.json", T::KIND))
    }

    fn read<T: Format + Default>(&self) -> io::Result<T> {
        Ok(lifeboat_store::read(&self.path::<T>())?.unwrap_or_default())
    }

    fn change<T: Format + Default + Clone + PartialEq>(
        &self,
        change: impl FnOnce(&mut T),
    ) -> io::Result<()> {
        let (_alone, before) = (lock(&self.writing), self.read::<T>()?);
        let mut after = before.clone();
        change(&mut after);
        match after == before {
            true => Ok(()),
            false => Ok(lifeboat_store::write(&self.path::<T>(), &after, PUBLIC)?),
        }
    }
}

#[cfg(test)]
mod tests {
    use lifeboat_store::testing;

    use super::*;

    #[test]
    fn stored_notes_open_whole_and_unreadable_ones_are_kept() {
        testing::check_unreleased::<Tests>();
        testing::check_unreleased::<Unprotected>();
        let (directory, vm) = (tempfile::tempdir().unwrap(), VmId([1; 16]));
        let (notes, file) =
            (Notes::new(directory.path()), directory.path().join("last-tests.json"));
        notes.set_test(vm, Some(LastTest::default())).unwrap();
        assert_eq!(Notes::new(directory.path()).tests()[&vm].outcome, TestOutcome::Failed);
        for text in testing::unreadable(&std::fs::read_to_string(&file).unwrap()) {
            std::fs::write(&file, &text).unwrap();
            assert!(notes.tests().is_empty() && notes.set_test(vm, None).is_err());
            assert_eq!(std::fs::read_to_string(&file).unwrap(), text);
        }
    }
}
