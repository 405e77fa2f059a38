//! Lets [`lifeboat_replica::target`] keep replicas and their points on this host.

use std::{
    io,
    path::{Path, PathBuf},
};

use lifeboat_replica::{
    storage::{Files, Images},
    target::{ReplicaHost, Target},
};

use super::replacement;
use crate::{
    VmId,
    files::{local::LocalFiles, paths},
    libvirt::{
        drill,
        host::Host,
        records::{
            history::History,
            replica::{Libvirt, Replacement, Replica},
        },
        support::{milliseconds, now_ms},
    },
};

impl Host {
    /// What this host has of a VM that lives elsewhere, or has done so.
    pub(crate) fn target(&self, vm: VmId) -> Target<'_, Self> {
        Target::new(self, vm)
    }
}

impl ReplicaHost for Host {
    type Vm = VmId;
    type Schema = Libvirt;

    fn name(&self) -> String {
        self.settings().host.clone()
    }

    fn now_ms(&self) -> u64 {
        now_ms()
    }

    fn running_ms(&self) -> u64 {
        self.records.histories.running_time.now_ms()
    }

    fn min_retention_ms(&self) -> Option<u64> {
        self.settings().confinement.min_retention.map(milliseconds)
    }

    fn files(&self) -> &impl Files {
        &LocalFiles
    }

    fn images(&self) -> &impl Images {
        &self.images
    }

    fn state_directory(&self) -> &Path {
        paths::directory(&self.config.definitions)
    }

    fn replica(&self, vm: VmId) -> Option<Replica> {
        self.records.replicas.get(vm)
    }

    fn put_replica(&self, vm: VmId, replica: Option<&Replica>) -> io::Result<()> {
        let replicas = &self.records.replicas;
        replica.map_or_else(|| replicas.remove(vm), |it| replicas.put(vm, it))
    }

    fn histories(&self) -> Vec<VmId> {
        self.records.histories.vms()
    }

    fn history(&self, vm: VmId) -> Option<History> {
        self.records.histories.find(vm)
    }

    fn is_history_readable(&self, vm: VmId) -> bool {
        self.records.histories.is_readable(vm)
    }

    fn put_history(&self, vm: VmId, history: Option<&History>) -> io::Result<()> {
        self.records.histories.put(vm, history)
    }

    fn exclusively<T>(&self, work: impl FnOnce() -> T) -> T {
        self.records.histories.exclusively(work)
    }

    fn reserved(&self, vm: VmId, filesystem: u64) -> u64 {
        let arrivals = self.records.other_arrivals(vm);
        arrivals.iter().flat_map(|it| it.outstanding(filesystem)).map(|(_, bytes)| bytes).sum()
    }

    fn is_arriving(&self, vm: VmId) -> bool {
        self.records.arrivals.contains(vm)
    }

    fn test_copies(&self) -> Vec<(VmId, Vec<PathBuf>)> {
        let copies = &self.records.copies;
        let files = |vm| Some((vm, Vec::from_iter(copies.get(vm)?.files)));
        copies.vms().into_iter().filter_map(files).collect()
    }

    fn end_test(&self, vm: VmId) -> io::Result<()> {
        drill::end(self, vm).map_err(io::Error::other)
    }

    fn settle(
        &self,
        vm: VmId,
        path: &Path,
        replacement: Replacement,
        has_committed: bool,
    ) -> io::Result<()> {
        match has_committed {
            true => replacement::keep(self, vm, path, replacement),
            false => replacement::undo(self, path, replacement),
        }
    }
}
