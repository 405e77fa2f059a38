//! What this host reports, to operators and to other hosts. It reads all components and changes none.

pub(crate) mod deadlines;
pub(crate) mod heartbeat;
pub(crate) mod listing;
pub(crate) mod missing;
mod partial;
pub(crate) mod plan;
pub(crate) mod progress;
pub(crate) mod publisher;
mod ratio;
pub(crate) mod views;
mod volumes;

use crate::{
    bandwidth::Bandwidth, cluster::Cluster, host::Host, inventory::Inventories, local::Local,
    manifest::Manifests, migration::Migrations, requests::Requests, scheduler::Scheduler,
};

pub(crate) struct Report<'a> {
    pub(crate) local: &'a Local,
    pub(crate) host: &'a Host,
    pub(crate) cluster: &'a Cluster,
    pub(crate) requests: &'a Requests,
    pub(crate) inventory: Inventories<'a>,
    pub(crate) bandwidth: Bandwidth<'a>,
    pub(crate) migration: Migrations<'a>,
    pub(crate) manifest: Manifests<'a>,
    pub(crate) scheduler: Scheduler<'a>,
}
