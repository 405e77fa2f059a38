//! Batteries that several hosts share, and that last longer with each host that [switches off](crate::switch_off).
//!
//! Each host reports which battery it has, and what earlier switch-offs have gained. From that, any host can plan which
//! hosts to empty first.
//!
//! Invariant: an expected gain only changes the order. Restarts and the start of an evacuation go by the runtime that
//! the UPS reports.

pub(crate) mod history;
pub(crate) mod meter;
pub(crate) mod plan;

use serde::{Deserialize, Serialize};

pub use self::{history::Point, plan::Gain};
use crate::ids::fnv1a;

/// What a driver knows of its host's battery, besides the runtime.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Battery {
    pub(crate) id: u64,
    /// The UPS's load, in thousandths of its rating.
    pub load_permille: Option<u16>,
    /// Whether the host's own file allows it to switch off.
    pub may_switch_off: bool,
}

impl Battery {
    /// Hosts that give the same name share the battery.
    pub fn named(name: &str) -> Self {
        Self { id: fnv1a(name.as_bytes()), load_permille: None, may_switch_off: false }
    }
}

/// What a host with a UPS adds to its status.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct Supply {
    pub(crate) battery: Battery,
    /// Whether it would stay on although its evacuation is complete.
    pub(crate) is_needed: bool,
    /// One host's part of the present load, in thousandths, as the switch-offs of this outage have shown it.
    pub(crate) measured_share: Option<u16>,
}

impl Supply {
    pub(crate) fn will_switch_off(&self) -> bool {
        self.battery.may_switch_off && !self.is_needed
    }
}

/// The hosts' part of a fully loaded UPS's load, in thousandths, until a switch-off has shown it. The rest is storage
/// and network. With more, large VMs go early for a gain that does not come.
const HOSTS_DRAW: u32 = 600;
/// What a UPS consumes itself, in thousandths of its rating.
const OWN_LOSS: u32 = 50;
/// Assumed for a UPS that does not report its load.
const USUAL_LOAD: u16 = 250;

/// One host's part of the load, in thousandths, if nothing has been measured.
pub(crate) fn assumed_share(load_permille: Option<u16>, hosts_on: usize) -> u16 {
    let load = u32::from(load_permille.unwrap_or(USUAL_LOAD));
    let all = HOSTS_DRAW * load / (load + OWN_LOSS);
    (all as usize / hosts_on.max(1)) as u16
}
