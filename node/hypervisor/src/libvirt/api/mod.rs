//! libvirt's calls, events and XML. Knows nothing of replicas or transfers.

pub(super) mod callbacks;
pub(super) mod calls;
pub(super) mod client;
pub(super) mod domain;
pub(super) mod domain_xml;
pub(super) mod events;
pub(super) mod failure;
pub(super) mod jobs;
pub(super) mod link;
pub(super) mod monitor;
pub(super) mod names;
pub(super) mod owner;
pub(super) mod pool;
pub(super) mod process;
pub(super) mod raw;
pub(super) mod snapshots;
pub(super) mod sockets;
pub(super) mod state;
pub(super) mod switchover;
pub(super) mod xml;
