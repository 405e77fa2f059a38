//! What `status` reports about peers beyond [`Status`], whose public type cannot gain fields.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::{
    Status,
    outage::Outage,
    problem::Problem,
    recovered::{Conflict, Recovered},
};

/// The daemon's answer to a status request.
#[derive(Debug, Serialize, Deserialize)]
pub struct FullStatus {
    #[serde(flatten)]
    pub status: Status,
    #[serde(flatten)]
    pub peers: PeerData,
}

/// The maps are by host name.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct PeerData {
    /// How old the newest data about each host is. A host that was never seen is absent.
    pub data_age_ms: BTreeMap<String, u64>,
    /// What each partial evacuation moves, by its id.
    pub selections: BTreeMap<String, String>,
    /// The last recoveries of each VM, oldest first.
    pub recoveries: Vec<Recovered>,
    /// How many VMs were recovered for each evacuation, by its id.
    pub vms_recovered: BTreeMap<String, usize>,
    pub conflicts: Vec<Conflict>,
    #[serde(flatten)]
    pub outage: Outage,
    /// Problems that only the daemon knows of, such as those of its UPS.
    pub daemon_problems: Vec<Problem>,
    /// The hosts that share no wire version with this one, and the newest version of each.
    pub incompatible_wire_versions: BTreeMap<String, u8>,
    /// The hosts whose member lists or shared settings differ from this one's.
    pub differences: Vec<DifferenceInfo>,
    /// A problem for each unlisted key that has lately tried to connect.
    pub refused_keys: Vec<Problem>,
}

/// Hosts that agree with each other and differ from this one.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct DifferenceInfo {
    pub hosts: Vec<String>,
    /// Whether it has outlasted the time in which a change spreads.
    pub lasting: bool,
    /// One clause for each host or setting that differs.
    pub details: Vec<String>,
    /// Whether more may differ.
    pub partial: bool,
}

/// The released [`crate::HostInfo`] gains no public method.
pub trait Reachability {
    /// Whether what is known of the host is current.
    fn is_heard(&self) -> bool;
}

impl Reachability for crate::HostInfo {
    fn is_heard(&self) -> bool {
        matches!(&*self.state, "alive" | "suspected")
    }
}
