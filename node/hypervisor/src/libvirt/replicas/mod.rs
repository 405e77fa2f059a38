//! Replicas: rounds, their use in a migration, and recovery.
//!
//! [`lifeboat_replica`] decides what a round reads and sends, and keeps the replica's files through `target`. At the source,
//! `capture` holds a VM still and `sender` sends it. At the destination, `update` and `reception` receive it. `handover`
//! ties both to a migration. `operations` has the entry points.

mod agent;
mod apparmor;
mod at_home;
mod backup;
mod bootable;
mod buffer;
mod capture;
pub(super) mod captured;
mod cold_start;
pub(super) mod definitions;
mod device_state;
mod evidence;
pub(super) mod handover;
mod idle;
pub(super) mod interim;
pub(super) mod kept;
mod last_copy;
mod layered;
pub(super) mod local_disks;
pub(super) mod media;
mod merge;
pub(super) mod operations;
pub(super) mod overlaid;
pub(super) mod pause;
mod promotion;
pub(super) mod quota;
mod readable;
pub(super) mod reading;
mod reception;
pub(super) mod recovery;
mod relay;
mod replacement;
mod retirement;
pub(super) mod round;
mod seal;
mod seed;
pub(super) mod sender;
pub(super) mod start;
pub(super) mod storage;
mod target;
pub(super) mod tracking;
mod trial;
pub(super) mod unmerged;
pub(super) mod update;
pub(super) mod upkeep;
mod wind_down;
pub(super) mod withdrawal;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex},
};

use self::{definitions::Definitions, pause::Pauses};
use crate::{VmId, libvirt::host::Host};

pub(crate) struct Replication {
    host: Arc<Host>,
    definitions: Definitions,
    pauses: Pauses,
    idle: idle::Idle,
    /// VMs whose last migration failed while it updated the replica.
    failed: Mutex<BTreeSet<VmId>>,
    /// Protected VMs that are gone from this host, or one of whose disks is.
    missing: Mutex<BTreeSet<VmId>>,
    /// What was last logged about a VM's upkeep.
    complaints: Mutex<BTreeMap<VmId, String>>,
}

impl Replication {
    pub(crate) fn new(host: Arc<Host>) -> Arc<Self> {
        Arc::new(Self {
            host,
            definitions: Definitions::default(),
            pauses: Pauses::default(),
            idle: idle::Idle::default(),
            failed: Mutex::default(),
            missing: Mutex::default(),
            complaints: Mutex::default(),
        })
    }

    /// libvirt has reported an event about a VM.
    pub(crate) fn note_event(&self, vm: VmId) {
        self.definitions.outdate(vm);
    }
}
