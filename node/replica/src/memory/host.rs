//! A replica's host in memory.

use std::{
    cell::{Cell, RefCell},
    collections::{BTreeMap, BTreeSet},
    io,
    path::{Path, PathBuf},
};

use serde::{Deserialize, Serialize};

use super::Storage;
use crate::{
    retention::Retention,
    storage::{Files, Images},
    target::{Description, History, Item, Replacement, Replica, ReplicaHost, Schema},
};

/// VMs that have only disks, without backing images.
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct Plain;

/// The disks of such a VM, by their names.
pub type Definition = BTreeMap<String, Shape>;

/// One of them.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Shape {
    format: String,
    size: u64,
}

impl Shape {
    /// The format is `raw` or `qcow2`.
    pub fn new(format: &str, size: u64) -> Self {
        Self { format: format.into(), size }
    }
}

impl Schema for Plain {
    type Description = Definition;
    type Terms = Retention;
    type Finding = ();
    type Origin = ();

    fn retention(terms: &Retention) -> Retention {
        *terms
    }
}

impl Description for Definition {
    type Item = Shape;

    fn item(&self, name: &str) -> Option<&Shape> {
        self.get(name)
    }

    fn blank(&self) -> BTreeSet<String> {
        BTreeSet::new()
    }

    fn drop_backing_images(&mut self, _: &str) -> io::Result<()> {
        Ok(())
    }
}

impl Item for Shape {
    fn format(&self) -> &str {
        &self.format
    }

    fn size(&self) -> u64 {
        self.size
    }
}

/// Each change of a record is one step of its storage.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct Host {
    /// Its one file system.
    pub storage: Storage,
    /// Its Unix time and its running time.
    pub now_ms: Cell<u64>,
    replicas: RefCell<BTreeMap<usize, Replica<Plain>>>,
    histories: RefCell<BTreeMap<usize, History<Plain>>>,
}

impl Host {
    fn put<T: Clone>(
        &self,
        all: &RefCell<BTreeMap<usize, T>>,
        vm: usize,
        record: Option<&T>,
    ) -> io::Result<()> {
        self.storage.step()?;
        match record {
            Some(record) => all.borrow_mut().insert(vm, record.clone()),
            None => all.borrow_mut().remove(&vm),
        };
        Ok(())
    }
}

impl ReplicaHost for Host {
    type Vm = usize;
    type Schema = Plain;

    fn name(&self) -> String {
        "memory".into()
    }

    fn now_ms(&self) -> u64 {
        self.now_ms.get()
    }

    fn running_ms(&self) -> u64 {
        self.now_ms.get()
    }

    fn min_retention_ms(&self) -> Option<u64> {
        None
    }

    fn files(&self) -> &impl Files {
        &self.storage
    }

    fn images(&self) -> &impl Images {
        &self.storage
    }

    fn state_directory(&self) -> &Path {
        Path::new("/state")
    }

    fn replica(&self, vm: usize) -> Option<Replica<Plain>> {
        self.replicas.borrow().get(&vm).cloned()
    }

    fn put_replica(&self, vm: usize, replica: Option<&Replica<Plain>>) -> io::Result<()> {
        self.put(&self.replicas, vm, replica)
    }

    fn histories(&self) -> Vec<usize> {
        self.histories.borrow().keys().copied().collect()
    }

    fn history(&self, vm: usize) -> Option<History<Plain>> {
        self.histories.borrow().get(&vm).cloned()
    }

    fn is_history_readable(&self, _: usize) -> bool {
        true
    }

    fn put_history(&self, vm: usize, history: Option<&History<Plain>>) -> io::Result<()> {
        self.put(&self.histories, vm, history)
    }

    fn exclusively<T>(&self, work: impl FnOnce() -> T) -> T {
        work()
    }

    fn reserved(&self, _: usize, _: u64) -> u64 {
        0
    }

    fn is_arriving(&self, _: usize) -> bool {
        false
    }

    fn test_copies(&self) -> Vec<(usize, Vec<PathBuf>)> {
        Vec::new()
    }

    fn end_test(&self, _: usize) -> io::Result<()> {
        self.storage.set_open([]);
        Ok(())
    }

    fn settle(&self, _: usize, path: &Path, _: Replacement<Plain>, _: bool) -> io::Result<()> {
        Err(io::Error::other(format!("{} is no file of a plain VM", path.display())))
    }
}
