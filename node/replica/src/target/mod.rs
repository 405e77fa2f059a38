//! The replica's host: receives rounds, merges them, and keeps earlier recovery points.
//!
//! A [`Replica`] and a [`History`] record one VM's files. A [`Reception`] takes a round's blocks, `merge` makes them the
//! recovery point, and `undo` and `keep` save what they overwrite. `prune` and `room` delete points, and `seal` and `sharing` make them
//! independent of a VM that has taken the replica over. A [`Selected`] point boots after `rewind`, or `layered` on overlays.
//!
//! Invariant: after a power cut at any step, every listed point reads as it did.

mod conversion;
mod history;
mod keep;
mod layered;
mod merge;
mod minimum;
mod presence;
mod prune;
mod reception;
mod record;
mod rewind;
mod room;
mod seal;
mod select;
mod sharing;
mod undo;

use std::{
    collections::BTreeSet,
    fmt::{Debug, Display},
    io,
    path::{Path, PathBuf},
};

use serde::{Serialize, de::DeserializeOwned};

pub use self::{
    history::{Earlier, Form, History, shown},
    merge::Next,
    presence::Unavailable,
    reception::{Holding, Incoming, Leg, Preparer, Reception, out_of_turn},
    record::{Held, Layered, Point, Promotion, Replacement, Replica},
    room::{Intake, exclusive_bytes, no_space},
    select::{Listed, Selected},
};
pub use crate::compat::reserve;
use crate::{
    retention::Retention,
    storage::{Files, Images},
};

/// A value within a record.
pub trait Stored: Debug + Clone + Serialize + DeserializeOwned {}

impl<T: Debug + Clone + Serialize + DeserializeOwned> Stored for T {}

/// What a hypervisor driver stores in the records.
pub trait Schema: Debug + Clone + Default {
    /// A VM as it would boot.
    type Description: Description;
    /// The terms of a protection.
    type Terms: Stored;
    /// A reason why a VM would not boot.
    type Finding: Stored;
    /// Where a read-only file has come from.
    type Origin: Stored;

    /// Which points those terms keep.
    fn retention(terms: &Self::Terms) -> Retention;
}

/// A VM as it would boot.
pub trait Description: Stored {
    /// One of its files.
    type Item: Item;

    /// By its name.
    fn item(&self, name: &str) -> Option<&Self::Item>;

    /// The disks that are left out of replication, and read as zeros.
    fn blank(&self) -> BTreeSet<String>;

    /// Describes a disk as one without backing images.
    fn drop_backing_images(&mut self, disk: &str) -> io::Result<()>;
}

/// One of a VM's files.
pub trait Item {
    /// As QEMU calls it.
    fn format(&self) -> &str;

    /// The size that a guest sees.
    fn size(&self) -> u64;
}

/// A host that keeps replicas.
pub trait ReplicaHost: Sized {
    /// Identifies a VM, also in the names of files.
    type Vm: Copy + Ord + Display;
    /// What it stores in the records.
    type Schema: Schema;

    /// Its name, for messages.
    fn name(&self) -> String;

    /// Unix time.
    fn now_ms(&self) -> u64;

    /// How long it has run, over all of its starts. This never overstates the time that has passed.
    fn running_ms(&self) -> u64;

    /// For how long it keeps points whatever their source asks for.
    fn min_retention_ms(&self) -> Option<u64>;

    /// Its files.
    fn files(&self) -> &impl Files;

    /// The same as disk images.
    fn images(&self) -> &impl Images;

    /// Has the directories `replicas` and `points`, for device state and descriptions.
    fn state_directory(&self) -> &Path;

    /// Does not touch the disk.
    fn replica(&self, vm: Self::Vm) -> Option<Replica<Self::Schema>>;

    /// Stores or removes that record, durably.
    fn put_replica(&self, vm: Self::Vm, replica: Option<&Replica<Self::Schema>>) -> io::Result<()>;

    /// The VMs that have a history.
    fn histories(&self) -> Vec<Self::Vm>;

    /// Does not touch the disk.
    fn history(&self, vm: Self::Vm) -> Option<History<Self::Schema>>;

    /// False if the VM may have a history that cannot be read.
    fn is_history_readable(&self, vm: Self::Vm) -> bool;

    /// Stores or removes that record, durably.
    fn put_history(&self, vm: Self::Vm, history: Option<&History<Self::Schema>>) -> io::Result<()>;

    /// Runs `work` while no other thread changes a history.
    fn exclusively<T>(&self, work: impl FnOnce() -> T) -> T;

    /// What the arrivals of other VMs have reserved on a file system, and not yet written.
    fn reserved(&self, vm: Self::Vm, filesystem: u64) -> u64;

    /// Whether the VM is migrating to this host. No recovery point makes room for it.
    fn is_arriving(&self, vm: Self::Vm) -> bool;

    /// The VMs that have a test copy, each with that copy's own files.
    fn test_copies(&self) -> Vec<(Self::Vm, Vec<PathBuf>)>;

    /// Removes a VM's test copy, if it has one.
    fn end_test(&self, vm: Self::Vm) -> io::Result<()>;

    /// Keeps a new read-only file at its `path` if its round `has_committed`, and otherwise puts the earlier one back. Can
    /// be repeated.
    fn settle(
        &self,
        vm: Self::Vm,
        path: &Path,
        replacement: Replacement<Self::Schema>,
        has_committed: bool,
    ) -> io::Result<()>;
}

/// One VM on a host. Unless a call says otherwise, nothing else may work on that VM meanwhile.
pub struct Target<'a, H: ReplicaHost> {
    host: &'a H,
    vm: H::Vm,
    /// The time of a point that must not make room, because a recovery needs it.
    chosen_ms: Option<u64>,
}

impl<H: ReplicaHost> Clone for Target<'_, H> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<H: ReplicaHost> Copy for Target<'_, H> {}

impl<'a, H: ReplicaHost> Target<'a, H> {
    /// The VM need have nothing there yet.
    pub fn new(host: &'a H, vm: H::Vm) -> Self {
        Self { host, vm, chosen_ms: None }
    }

    /// Its replica, or an empty one.
    pub fn replica(self) -> Replica<H::Schema> {
        self.host.replica(self.vm).unwrap_or_default()
    }

    /// Its history, or an empty one.
    pub fn history(self) -> History<H::Schema> {
        self.host.history(self.vm).unwrap_or_default()
    }

    /// Where a recovery point keeps an item of device state.
    pub fn state_file(self, key: u64, index: usize) -> PathBuf {
        self.host.state_directory().join(format!("replicas/{}.{key:016x}.{index}", self.vm))
    }

    fn put(self, replica: &Replica<H::Schema>) -> io::Result<()> {
        self.host.put_replica(self.vm, Some(replica))
    }

    fn files(self) -> &'a impl Files {
        self.host.files()
    }

    fn images(self) -> &'a impl Images {
        self.host.images()
    }
}
