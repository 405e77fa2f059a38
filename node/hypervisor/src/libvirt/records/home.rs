//! What this host remembers about a VM beyond its definition, which a manager may replace or remove at any time.

use std::{collections::BTreeMap, io, path::PathBuf, sync::Mutex};

use lifeboat_store::Error;
use serde::{Deserialize, Serialize};

use crate::{
    VmId,
    files::{
        status::Stamp,
        store::{Fault, Store},
    },
    libvirt::{needs::ties::Ties, support::lock},
};

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Home {
    /// As they were when the VM last lived here with them.
    pub(crate) ties: Option<Ties>,
    pub(crate) has_autostart: bool,
    /// The element in its metadata.
    pub(crate) policy: Option<String>,
    /// When that was first seen, in Unix milliseconds.
    pub(crate) policy_since_ms: u64,
    /// The QEMU process whose own definition was seen to have that policy.
    pub(crate) policy_run: Option<String>,
    /// The QEMU process that was last seen.
    pub(crate) run: Option<String>,
    /// When the VM was last here, to within a day.
    pub(crate) seen_at_ms: u64,
    /// Set while a transient VM has a definition that Lifeboat gave it, with the QEMU process that is to end with that.
    pub(crate) lent_definition: Option<Lent>,
    /// Whether its taps have yet to be plugged in after its return.
    pub(crate) is_unplugged: bool,
    /// The volumes whose contents are known to be elsewhere too, by target. Those in files have their stamps.
    pub(crate) superseded: BTreeMap<String, Option<Stamp>>,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Lent {
    pub(crate) run: Option<String>,
}

impl lifeboat_store::Format for Home {
    const KIND: &'static str = "home";
    const VERSION: u32 = 1;
}

/// Exists while a VM's volumes may be partly overwritten. The libvirt hook refuses its start.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct Overwriting {
    pub(crate) name: String,
}

impl lifeboat_store::Format for Overwriting {
    const KIND: &'static str = "overwriting";
    const VERSION: u32 = 1;
}

pub(crate) struct Homes {
    records: Store<Home>,
    writing: Mutex<()>,
}

impl Homes {
    pub(crate) fn open(directory: PathBuf) -> Self {
        Self { records: Store::open(directory), writing: Mutex::default() }
    }

    pub(crate) fn get(&self, vm: VmId) -> Option<Home> {
        self.records.get(vm)
    }

    pub(crate) fn ties(&self, vm: VmId) -> Option<Ties> {
        self.get(vm)?.ties
    }

    pub(crate) fn vms(&self) -> Vec<VmId> {
        self.records.vms()
    }

    pub(crate) fn check(&self, vm: VmId) -> Result<(), Error> {
        self.records.check(vm)
    }

    pub(crate) fn refresh(&self) -> Vec<Fault> {
        self.records.refresh()
    }

    /// Changes a record durably. One without ties and without a policy is removed.
    pub(crate) fn change(&self, vm: VmId, change: impl FnOnce(&mut Home)) -> io::Result<()> {
        let _alone = lock(&self.writing);
        let before = self.records.get(vm);
        let mut record = before.clone().unwrap_or_default();
        change(&mut record);
        match Some(record).filter(|it| it.ties.is_some() || it.policy.is_some()) {
            after if after == before => Ok(()),
            Some(record) => self.records.put(vm, &record),
            None => self.records.remove(vm),
        }
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn stored_records_open_whole() {
        lifeboat_store::testing::check_unreleased::<super::Home>();
        lifeboat_store::testing::check_unreleased::<super::Overwriting>();
    }
}
