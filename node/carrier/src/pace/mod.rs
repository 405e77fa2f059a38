//! The right to send, enforced: one budget per link for all moves of this host.
//!
//! Invariants:
//! - *within the share*: over any interval the bytes dispatched on a link are at most rate x interval, plus
//!   one burst (10 ms of the rate; up to 200 ms while timers are late) and one frame;
//! - *a grant that ran out stops the bytes*: 22 ms before `valid_until_ns` the last frame is dispatched, and
//!   the streams' writers stop in the middle of one ([`Share::lapses_in`]). The kernel has at most about 20 ms
//!   of the share unsent ([`crate::socket::Tuning`]); a stream that has any left when the grant ends is cut;
//! - *work conserving*: tokens never wait while any move of the link could send.
//!
//! Control frames (acknowledgements, pings, closes) never come here.

mod bucket;
mod link;
mod meter;
mod share;
mod turns;

pub(crate) use link::{Head, Link, Queue};
pub(crate) use share::{Share, UNSENT};
