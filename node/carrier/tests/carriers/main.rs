//! Two carriers on loopback, each in a runtime of its own, with a link in between that can be cut.

mod adoption;
mod copied_disks;
mod dedup;
mod first_version;
mod hostile;
mod measure;
mod outage;
mod pacing;
mod relay;
mod slow_peer;
mod sockets;
mod streams;
mod world;
