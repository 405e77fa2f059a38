//! Reads what earlier releases have stored.

pub(crate) mod claims;
