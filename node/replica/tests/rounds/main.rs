//! Sessions, rounds and the exchange of blocks, on disks in memory.

mod calendar;
mod conformance;
mod exchange;
mod passes;
mod sessions;
mod site;

const MIB: u64 = 1 << 20;
const GIB: u64 = 1 << 30;
