//! Leases, which let a recovering host excuse a silent one without an operator.
//!
//! A host makes a [`Promise`] for each VM and each host that could recover it: it is busy with that VM only while it
//! has a lease from that host or from the arbiter. `protocol/spec/` proves the rules.
//!
//! | Part | Runs in |
//! |---|---|
//! | [`Holder`] | Each host's lease guard, which outlives the daemon |
//! | [`Grantor`] | The daemon of a recovering host, and the arbiter |
//! | [`Arbiter`] | The arbiter |
//!
//! These items serve Lifeboat's own drivers, and are no public interface.

mod arbiter;
mod grantor;
mod holder;
mod lapse;
mod own;
mod terms;

pub use self::{
    arbiter::{Arbiter, Claims, Finding, HostFinding, Inquiry, Messages, Record},
    grantor::{Grantor, Tenant},
    holder::{Holder, Memory, Promises, Report, Watchdog, Wishes},
    terms::{Answer, Grant, List, OptIn, Promise, Settings, Timing, Version},
};
pub(crate) use self::{
    holder::GONE_AFTER,
    lapse::{SessionState, Suspension},
    own::Own,
    terms::{HOLD, Release, surely},
};
