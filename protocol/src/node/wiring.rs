//! Lends each component the others that it may read.

use super::Node;
use crate::{
    bandwidth::{self, Bandwidth},
    compat::ownership::{self, Ownership},
    departures::Departure,
    failover::{self, Failover},
    inventory::{self, Inventories},
    manifest::{self, Manifests},
    migration::{self, Migrations},
    permits::{self, Permits},
    replication::{self, Replication},
    report::Report,
    scheduler::{self, Scheduler},
};

/// Builds a component from its state and `$node`'s other fields. Functions could not borrow those separately.
macro_rules! wire {
    (inventory, $node:ident, $state:expr) => {
        Inventories {
            state: $state,
            local: &$node.local,
            host: &$node.host,
            cluster: &$node.cluster,
        }
    };
    (ownership, $node:ident, $state:expr) => {
        Ownership {
            inventory: wire!(inventory, $node, &$node.inventory),
            state: $state,
            local: &$node.local,
            host: &$node.host,
            outbox: &$node.outbox,
            cluster: &$node.cluster,
        }
    };
    (permits, $node:ident, $state:expr) => {
        Permits {
            leases: &$node.leases,
            inventory: wire!(inventory, $node, &$node.inventory),
            state: $state,
            local: &$node.local,
            host: &$node.host,
            outbox: &$node.outbox,
            cluster: &$node.cluster,
        }
    };
    (failover, $node:ident, $state:expr) => {
        Failover {
            permits: wire!(permits, $node, &$node.permits),
            state: $state,
            local: &$node.local,
            leases: &$node.leases,
        }
    };
    (bandwidth, $node:ident, $state:expr) => {
        Bandwidth {
            // Nobody grants tokens to a host that has left, so it first completes its switchovers.
            has_left: $node.host.is_stopping()
                && !$node.migration.departures().all().any(Departure::switches_over),
            reserved: $node.migration.arrivals().reserved(),
            state: $state,
            local: &$node.local,
            host: &$node.host,
            cluster: &$node.cluster,
            requests: &$node.requests,
        }
    };
    (migration, $node:ident, $state:expr) => {
        Migrations {
            released: wire!(ownership, $node, &$node.ownership).into(),
            permits: wire!(permits, $node, &$node.permits),
            bandwidth: wire!(bandwidth, $node, &$node.bandwidth),
            inventory: wire!(inventory, $node, &$node.inventory),
            state: $state,
            local: &$node.local,
            host: &$node.host,
            outbox: &$node.outbox,
            cluster: &$node.cluster,
            requests: &$node.requests,
        }
    };
    (manifest, $node:ident, $state:expr) => {
        Manifests {
            migration: wire!(migration, $node, &$node.migration),
            inventory: wire!(inventory, $node, &$node.inventory),
            state: $state,
            local: &$node.local,
            host: &$node.host,
            requests: &$node.requests,
        }
    };
    (scheduler, $node:ident, $state:expr, $migration:expr) => {
        Scheduler {
            bandwidth: wire!(bandwidth, $node, &$node.bandwidth),
            inventory: wire!(inventory, $node, &$node.inventory),
            migration: wire!(migration, $node, $migration),
            state: $state,
            local: &$node.local,
            host: &$node.host,
            cluster: &$node.cluster,
            requests: &$node.requests,
        }
    };
    (replication, $node:ident, $state:expr) => {
        Replication {
            bandwidth: wire!(bandwidth, $node, &$node.bandwidth),
            migration: wire!(migration, $node, &$node.migration),
            requests: &$node.requests,
            state: $state,
            local: &$node.local,
            host: &$node.host,
            cluster: &$node.cluster,
        }
    };
}

impl Node {
    pub(super) fn inventory(&self) -> Inventories<'_> {
        wire!(inventory, self, &self.inventory)
    }

    pub(super) fn inventory_mut(&mut self) -> Inventories<'_, &mut inventory::State> {
        wire!(inventory, self, &mut self.inventory)
    }

    pub(super) fn ownership(&self) -> Ownership<'_> {
        wire!(ownership, self, &self.ownership)
    }

    pub(super) fn ownership_mut(&mut self) -> Ownership<'_, &mut ownership::State> {
        wire!(ownership, self, &mut self.ownership)
    }

    pub(super) fn permits(&self) -> Permits<'_> {
        wire!(permits, self, &self.permits)
    }

    pub(super) fn permits_mut(&mut self) -> Permits<'_, &mut permits::State> {
        wire!(permits, self, &mut self.permits)
    }

    pub(super) fn failover(&self) -> Failover<'_> {
        wire!(failover, self, &self.failover)
    }

    pub(super) fn failover_mut(&mut self) -> Failover<'_, &mut failover::State> {
        wire!(failover, self, &mut self.failover)
    }

    pub(super) fn bandwidth(&self) -> Bandwidth<'_> {
        wire!(bandwidth, self, &self.bandwidth)
    }

    pub(super) fn bandwidth_mut(&mut self) -> Bandwidth<'_, &mut bandwidth::State> {
        wire!(bandwidth, self, &mut self.bandwidth)
    }

    pub(super) fn migration(&self) -> Migrations<'_> {
        wire!(migration, self, &self.migration)
    }

    pub(super) fn migration_mut(&mut self) -> Migrations<'_, &mut migration::State> {
        wire!(migration, self, &mut self.migration)
    }

    pub(super) fn manifest(&self) -> Manifests<'_> {
        wire!(manifest, self, &self.manifest)
    }

    pub(super) fn manifest_mut(&mut self) -> Manifests<'_, &mut manifest::State> {
        wire!(manifest, self, &mut self.manifest)
    }

    pub(super) fn scheduler_mut(
        &mut self,
    ) -> Scheduler<'_, &mut scheduler::State, &mut migration::State> {
        wire!(scheduler, self, &mut self.scheduler, &mut self.migration)
    }

    pub(super) fn replication(&self) -> Replication<'_> {
        wire!(replication, self, &self.replication)
    }

    pub(super) fn replication_mut(&mut self) -> Replication<'_, &mut replication::State> {
        wire!(replication, self, &mut self.replication)
    }

    pub(super) fn report(&self) -> Report<'_> {
        Report {
            local: &self.local,
            host: &self.host,
            cluster: &self.cluster,
            requests: &self.requests,
            inventory: self.inventory(),
            bandwidth: self.bandwidth(),
            migration: self.migration(),
            manifest: self.manifest(),
            scheduler: wire!(scheduler, self, &self.scheduler, &self.migration),
        }
    }
}
