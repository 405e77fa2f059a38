//! What `status` reports about peers beyond [`Status`], whose public type cannot gain fields.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::api::Status;

/// The daemon's answer to a status request.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct FullStatus {
    #[serde(flatten)]
    pub(crate) status: Status,
    #[serde(flatten)]
    pub(crate) peers: PeerData,
}

/// The maps are by host name.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct PeerData {
    /// How old the newest data about each host is. A host that was never seen is absent.
    pub(crate) data_age_ms: BTreeMap<String, u64>,
    /// What each partial evacuation moves, by its id.
    pub(crate) selections: BTreeMap<String, String>,
    /// Problems that only the daemon knows of, such as those of its UPS.
    pub(crate) daemon_problems: Vec<String>,
    /// The hosts that share no wire version with this one, and the newest version of each.
    pub(crate) incompatible_wire_versions: BTreeMap<String, u8>,
}
