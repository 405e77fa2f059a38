//! What earlier releases have stored still opens.

mod client;
mod journal;
mod stores;
