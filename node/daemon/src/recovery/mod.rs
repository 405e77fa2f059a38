//! Recoveries and what they rest on: the jobs of the start gate, takeovers, stored operations, tests and failover.

pub(crate) mod boot_order;
mod comparison;
mod device_state;
pub(crate) mod drill;
pub(crate) mod failover;
mod jobs;
pub(crate) mod operations;
pub(crate) mod owners;
pub(crate) mod recover;
mod takeover;
mod unfence;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex},
};

use lifeboat_protocol::VmId;
use lifeboat_recovery::RequestId;

use self::{comparison::Readings, failover::Losses, operations::Operations};
use crate::{
    config::Config,
    definitions::Definitions,
    drivers::{boots::Boots, failover::Driver, standby::Local},
    gate::Gate,
    replication::Replication,
};

pub(crate) struct Recovery {
    local: Arc<Local>,
    definitions: Arc<Definitions>,
    replication: Arc<Replication>,
    gate: Gate,
    boots: Arc<Boots>,
    failover: Arc<Driver>,
    operations: Operations,
    readings: Readings,
    /// What libvirt is starting, for each request of its hook.
    starting: Mutex<BTreeMap<RequestId, String>>,
    /// The VMs that a request is recovering onto this host.
    taking_over: Mutex<BTreeSet<VmId>>,
    losses: Losses,
}

impl Recovery {
    pub(crate) fn new(
        config: &Config,
        local: Arc<Local>,
        definitions: Arc<Definitions>,
        replication: Arc<Replication>,
        failover: Arc<Driver>,
    ) -> Arc<Self> {
        let gate = Gate::new(&config.state_dir, &config.run_dir);
        Arc::new(Self {
            boots: Boots::new(Arc::clone(&local), gate.clone()),
            operations: Operations::open(config, Arc::clone(&local)),
            local,
            definitions,
            replication,
            gate,
            failover,
            readings: Readings::default(),
            starting: Mutex::default(),
            taking_over: Mutex::default(),
            losses: Losses::default(),
        })
    }

    pub(crate) fn boots(&self) -> &Arc<Boots> {
        &self.boots
    }

    pub(crate) fn failover(&self) -> &Arc<Driver> {
        &self.failover
    }

    pub(crate) fn operations(&self) -> &Operations {
        &self.operations
    }
}
