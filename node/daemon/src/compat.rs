//! Converts what hosts of earlier releases send and expect.

pub(crate) mod claims;
pub(crate) mod drills;
pub(crate) mod pings;
pub(crate) mod recovery;
pub(crate) mod requests;
