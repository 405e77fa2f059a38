//! What release 0.1.0 stored, and code that was written against it, keep working.

mod client;
mod driver;
mod journal;
mod stores;
#[rustfmt::skip]
mod surface;
