//! The private message types. They can gain fields with a new wire version, which the public ones cannot.

use alloc::{string::String, vec::Vec};

use serde::{Deserialize, Serialize};

use super::{Addressed, Direct, Echo, Heartbeat, Inventory, InventoryVm};
use crate::{
    ids::{EvacuationId, Incarnation, LinkId, MoveId, NodeId, SiteId, VmId},
    restart::{Consent, Power, Stopped},
    savings::Measured,
    units::BytesPerSec,
    vm::{Outcome, Vm},
};

/// What follows the version byte. The first four variants are those of [`super::Message`].
/// Of those, nodes send only `Direct`, and convert the others on receipt.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Frame {
    Heartbeat(Heartbeat),
    Inventory(Inventory),
    Direct(Direct),
    Addressed(Addressed),
    Extended(Addressed, Extension),
    /// [`Direct::Reserve`] for a shut-off VM that is to boot.
    ReserveRestart(MoveId, EvacuationId, Vm),
    /// Since version 15.
    Declined(Declined),
}

/// The destination of a restart could not boot the VM, and has durably given up the commit.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Declined {
    pub(crate) id: MoveId,
    pub(crate) reason: String,
    /// The source's newest heartbeat. It limits the message's life, as it does a commit's.
    pub(crate) heard: Echo,
}

/// The fields of a heartbeat or status that [`Heartbeat`] lacks.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Extension {
    /// The newest version that the author supports, whichever version the message travels in.
    pub(crate) wire_version: u8,
    /// `None` if the author does not compare configurations.
    pub(crate) configuration: Option<Configuration>,
    pub(crate) demand: Option<Demand>,
}

/// A summary of the author's configuration.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Configuration {
    pub(crate) digest: Digest,
    /// The site in which the author lists itself.
    pub(crate) site: SiteId,
    /// The author's own announcement if it is an issuer, and those that it passes on.
    pub(crate) issuers: Vec<Announcement>,
}

/// The hash of all of a host's settings.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub(crate) struct Digest(pub(crate) u64);

/// A host's statement that it issues tokens.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct Announcement {
    pub(crate) issuer: NodeId,
    /// It issues for the links that lead to this site.
    pub(crate) site: SiteId,
    pub(crate) digest: Digest,
    /// Its incarnation, and the milliseconds since that started.
    pub(crate) stamp: (Incarnation, u64),
}

/// A request for tokens to update replicas.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct Demand {
    pub(crate) links: Vec<LinkId>,
    /// For all senders on a link together; `None` for half of the link.
    pub(crate) ceiling: Option<BytesPerSec>,
}

/// One part of a host's inventory. See [`Inventory`] for the fields that both have.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct InventoryPart {
    pub(crate) incarnation: Incarnation,
    pub(crate) version: u64,
    pub(crate) part: u16,
    pub(crate) parts: u16,
    pub(crate) vms: Vec<InventoryVm>,
    pub(crate) facts: Vec<Fact>,
}

/// What an inventory reports besides the list of VMs.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) enum Fact {
    /// A completed migration.
    Outcome(EvacuationId, Outcome),
    /// Its savings.
    Measured(EvacuationId, VmId, Measured),
    /// An upper bound of a guest's memory that is not zero, in bytes.
    Touched(VmId, u64),
    /// A VM's own consent. This and the following have no form in version 13.
    Consent(VmId, Consent),
    Restarting(VmId),
    /// A completed migration was a restart.
    Restarted(EvacuationId, VmId, Stopped),
    Power(Power),
    /// The first VM boots after the second. This has no form in version 14.
    Needs(VmId, VmId),
}
