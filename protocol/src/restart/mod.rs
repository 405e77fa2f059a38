//! Restart migration: the guest is shut down, its last disk changes are sent, and it boots at the destination.
//!
//! It is the handover of a shut-off VM, with a shutdown before it and a boot in place of the resume.
//!
//! Invariants:
//! - no guest is shut down without consent, a recent check that it can boot, a reservation, and a durable record that it has to run again;
//! - the source boots it again unless it has committed, and the commit is durable before it is sent;
//! - a commit ends only when the destination has durably declined it, which it does only if the guest has not run there.

pub(crate) mod rule;
pub(crate) mod stop_order;

use core::{fmt, str::FromStr};

use serde::{Deserialize, Serialize};

/// When an operator allows a VM to be restarted.
#[derive(
    Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum Consent {
    /// It only migrates live.
    #[default]
    Never,
    /// If a live migration would miss its deadline.
    IfLate,
    /// In place of a live migration.
    Always,
}

impl Consent {
    /// Its name in policies, flags and JSON.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Never => "never",
            Self::IfLate => "if-late",
            Self::Always => "always",
        }
    }
}

impl fmt::Display for Consent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl FromStr for Consent {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let mut all = [Self::Never, Self::IfLate, Self::Always].into_iter();
        all.find(|it| it.name() == text).ok_or("expected never, if-late or always")
    }
}

/// What the source's hypervisor has to do to a guest. Each may be repeated, and none is answered.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum PowerOrder {
    /// Ask it to shut down.
    ShutDown,
    /// Pause it, flush its disks, and end it.
    PowerOff,
    /// Boot it.
    Start,
    /// Define it again as it was when it left, because its destination could not boot it.
    Define,
}

/// How the guest of a completed restart had stopped. A later variant replaces an earlier one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Stopped {
    /// Its source has not said.
    Unknown,
    /// It shut down.
    Cleanly,
    /// It was powered off, so it booted as after a crash.
    ByForce,
}

/// What a host reads from its UPS.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Power {
    /// Whether one is configured.
    pub has_ups: bool,
    /// On mains: about how long the host would run on battery.
    pub battery_ms: Option<u64>,
    /// Whether it was last seen on battery.
    pub on_battery: bool,
    /// Whether it cannot be read.
    pub is_unavailable: bool,
    /// On battery, the consent of the VMs that have none from their policy or their evacuation.
    pub consent: Consent,
}
