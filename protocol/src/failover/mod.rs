//! Decides when this host recovers a VM without an operator.
//!
//! It adds no way to get a permit. It only supplies the excuses of an ordinary takeover, from two sources: a fence agent
//! has confirmed that a host is off, or that host's [lease](crate::leases) has ended here and at the arbiter.
//!
//! The driver [plans](Plan) the recovery of each opted-in VM. A VM is *armed* if that plan and the decision would succeed
//! with its owner lost. For a [lost](Stage::Lost) VM, the driver declares its *intent*. Only an intent leads to fencing,
//! or to a hold and a claim at the arbiter.

mod decision;
mod evidence;
mod releases;
mod requests;
mod shutdowns;
mod texts;

use core::ops::Deref;

pub(crate) use self::evidence::State;
pub use self::{
    decision::{Evidence, Obstacle, Plan, Stage, View},
    shutdowns::Shutdown,
};
use crate::{
    leases::{Own, Settings},
    local::Local,
    permits::Permits,
};

/// [`State`] with the components that it reads.
pub(crate) struct Failover<'a, S = &'a State> {
    pub(crate) state: S,
    pub(crate) local: &'a Local,
    pub(crate) leases: &'a Own,
    pub(crate) permits: Permits<'a>,
}

impl<S: Deref<Target = State>> Failover<'_, S> {
    fn settings(&self) -> &Settings {
        self.leases.settings()
    }
}
