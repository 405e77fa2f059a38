//! The question after a boot, asked without a daemon.
//!
//! libvirt starts VMs before the daemon runs. If every awaited host still has the very record under which this host
//! owned a VM, the daemon would let it start too. Anything else is left to the daemon.

use alloc::{collections::BTreeSet, string::String, vec::Vec};

use crate::{
    compat::ownership::probe as released,
    ids::{NodeId, VmId},
    owner_terms::Probe,
    permits::probe as permits,
};

impl Probe {
    /// The names of the hosts that have yet to agree. The VM may start once there is none.
    pub fn awaited(&self) -> &BTreeSet<String> {
        &self.awaited
    }

    /// [`Self::message`] for a node without [`Facts::converts`](super::Facts::converts).
    pub fn question(vm: VmId, nonce: u64) -> Vec<u8> {
        released::question(vm, nonce)
    }

    /// The message for each awaited host. `nonce` is random.
    pub fn message(&self, vm: VmId, nonce: u64) -> Vec<u8> {
        if self.has_permits { permits::question(vm, nonce) } else { released::question(vm, nonce) }
    }

    /// Takes any message of a host. Returns false if the host disagrees, so that waiting is useless.
    pub fn receive(&mut self, from: &str, nonce: u64, bytes: &[u8]) -> bool {
        let agrees = match self.has_permits {
            true => permits::agrees(self.digest, NodeId::of(from), nonce, bytes),
            false => released::agrees(self.digest, nonce, bytes),
        };
        if agrees == Some(true) {
            self.awaited.remove(from);
        }
        agrees != Some(false)
    }
}
