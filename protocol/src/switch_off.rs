//! When an evacuated host may switch itself off, so that a shared battery lasts longer for the others.
//!
//! Invariants:
//! - only the host itself decides, and no message can order it;
//! - it stays on while anything depends on it, and whenever it is unsure.

use alloc::string::String;
use core::{fmt, time::Duration};

use crate::time::Instant;

/// Nothing may have stood in the way for so long. The others then know that the host is empty, and it has heard of a
/// cancellation.
const SETTLES_FOR: Duration = Duration::from_secs(3);

/// Why a host stays on. VMs are given by name.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Obstacle {
    /// Its UPS does not show a current outage.
    NotOnBattery,
    /// No active evacuation moves all of its VMs to another site.
    NotEvacuated,
    /// It was evacuated before this outage, which may be a flicker.
    OutageTooShort,
    /// VMs are leaving, or a handover is open.
    Migrating,
    /// Its hypervisor or its journal does not work.
    Faulty,
    /// It reaches no destination, so it would not learn of a cancellation.
    CutOff,
    /// This VM is pinned or blocked.
    VmStays(String),
    /// No other reachable host could recover this VM.
    OnlyReplica(String),
    /// The host of this VM is unreachable, so the copy here may be needed.
    CopyNeeded(String),
    /// Nothing stands in the way, but not for long enough yet.
    Settling,
}

impl Obstacle {
    /// Whether an operator would wonder why the host is still on.
    pub fn is_noteworthy(&self) -> bool {
        use Obstacle::*;
        matches!(self, Faulty | CutOff | VmStays(_) | OnlyReplica(_) | CopyNeeded(_))
    }
}

impl fmt::Display for Obstacle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NotOnBattery => f.write_str("it is not known to be on battery"),
            Self::NotEvacuated => f.write_str("it is not being evacuated"),
            Self::OutageTooShort => f.write_str("the outage has only just begun"),
            Self::Migrating => f.write_str("its migrations have not ended"),
            Self::Faulty => f.write_str("its hypervisor or its journal does not work"),
            Self::CutOff => f.write_str("it reaches no destination"),
            Self::VmStays(vm) => write!(f, "the VM {vm} is still there"),
            Self::OnlyReplica(vm) => write!(f, "no other host could recover the VM {vm}"),
            Self::CopyNeeded(vm) => write!(f, "it has a copy of {vm}, whose host is unreachable"),
            Self::Settling => f.write_str("it has only just become empty"),
        }
    }
}

/// An outage, as a current reading of the host's UPS shows it.
#[derive(Debug, Clone, Copy)]
#[non_exhaustive]
pub struct Outage {
    pub(crate) lasted: Duration,
    pub(crate) flicker: Duration,
}

impl Outage {
    /// It has `lasted` so long. One that is shorter than `flicker` counts only if the evacuation began during it.
    pub fn new(lasted: Duration, flicker: Duration) -> Self {
        Self { lasted, flicker }
    }
}

/// The decision of a host that has opted in.
#[derive(Debug, Clone, Default)]
pub struct SwitchOff {
    /// The last result, and since when it has held.
    last: Option<(Option<Obstacle>, Instant)>,
}

impl SwitchOff {
    /// Call it about once a second, with the result of [`Node::check_switch_off`](crate::Node::check_switch_off).
    ///
    /// # Errors
    /// Why the host stays on. An obstacle that has only just appeared is given as [`Obstacle::Settling`].
    pub fn review(&mut self, now: Instant, checked: Result<(), Obstacle>) -> Result<(), Obstacle> {
        let found = checked.err();
        let since = self.last.take().filter(|(last, _)| *last == found).map_or(now, |(_, at)| at);
        self.last = Some((found.clone(), since));
        match found {
            _ if now.since(since) < SETTLES_FOR => Err(Obstacle::Settling),
            Some(obstacle) => Err(obstacle),
            None => Ok(()),
        }
    }
}
