//! The durable record of the disks that migrations have left on storage that may fail with their source site.
//!
//! Both hosts keep it, so that an evacuation's report has it when one of them is gone.

use std::{collections::BTreeMap, path::PathBuf};

use lifeboat_store::Error;
use serde::{Deserialize, Serialize};

use crate::{
    VmId,
    files::store::Store,
    preflight::{DiskAtRisk, DisksAtRisk, Finding},
};

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
struct Record {
    /// By source host, for the VM's last migration from there.
    from: BTreeMap<String, Vec<DiskAtRisk>>,
}

impl lifeboat_store::Format for Record {
    const KIND: &'static str = "at-risk";
    const VERSION: u32 = 1;
}

pub(crate) struct AtRisk(Store<Record>);

impl AtRisk {
    pub(super) fn open(directory: PathBuf) -> Self {
        Self(Store::open(directory))
    }

    /// A failure costs a line of the report, so it does not stop the migration.
    pub(crate) fn note(&self, vm: VmId, source: &str, disks: &[DiskAtRisk]) {
        let before = self.0.get(vm).unwrap_or_default();
        let mut record = before.clone();
        record.from.insert(source.to_owned(), disks.to_vec());
        record.from.retain(|_, disks| !disks.is_empty());
        let stored = match record.from.is_empty() {
            _ if record == before => Ok(()),
            true => self.0.remove(vm),
            false => self.0.put(vm, &record),
        };
        if let Err(error) = stored {
            tracing::warn!(%vm, %error, ?disks, "cannot record the disks that stay at the source site");
        }
    }

    pub(crate) fn all(&self) -> DisksAtRisk {
        self.0.vms().into_iter().filter_map(|vm| Some((vm, self.0.get(vm)?.from))).collect()
    }

    /// Reads every record again, and reports those that cannot be read.
    pub(crate) fn refresh(&self) -> impl Iterator<Item = Finding> {
        self.0.refresh().into_iter().map(|(_, error)| {
            let problem = format!("a report may omit disks on shared storage, because of {error}");
            Finding::warning(
                Error::CODE,
                problem,
                error.remedy("the next migration writes it again"),
            )
        })
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_stored_record_opens_whole() {
        lifeboat_store::testing::check_unreleased::<super::Record>();
    }
}
