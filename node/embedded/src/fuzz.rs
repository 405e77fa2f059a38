//! What the embedded hypervisor and the WAN emulator decode, for the fuzzer.

use serde_json::Value;

use crate::{control, hypervisor, wan};

pub use hypervisor::fuzz::{migration_seed, migration_stream};

/// Reads a line of a control socket, as the embedded hypervisor, as the WAN emulator, and as their
/// clients.
pub fn control_line(line: &[u8]) {
    let understood = [
        control::fuzz_line::<hypervisor::protocol::Request>(line),
        control::fuzz_line::<wan::protocol::Request>(line),
    ];
    for written in understood.into_iter().flatten() {
        assert!(written.is_object(), "a request is written as an object");
    }
    if serde_json::from_slice::<Value>(line).is_ok() {
        drop(serde_json::from_slice::<hypervisor::protocol::Event>(line));
        drop(serde_json::from_slice::<hypervisor::protocol::Description>(line));
        drop(serde_json::from_slice::<hypervisor::protocol::Look>(line));
        drop(serde_json::from_slice::<hypervisor::protocol::Progress>(line));
        drop(serde_json::from_slice::<control::Refusal>(line));
    }
}
