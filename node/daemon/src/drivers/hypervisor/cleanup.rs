//! Keeps clean-ups after migrations from piling up in a VM's task queue.

use std::{
    collections::BTreeMap,
    sync::{Arc, Weak},
};

use lifeboat_protocol::VmId;

/// While this exists, no second clean-up is queued for its VM.
pub(crate) type Ticket = Arc<()>;

/// The clean-ups that are queued or running.
#[derive(Default)]
pub(super) struct Cleanups(BTreeMap<VmId, Weak<()>>);

impl Cleanups {
    /// A ticket for the VM, unless one is outstanding.
    pub(super) fn admit(&mut self, vm: VmId) -> Option<Ticket> {
        self.0.retain(|_, ticket| ticket.strong_count() > 0);
        let ticket = (!self.0.contains_key(&vm)).then(Ticket::default)?;
        self.0.insert(vm, Arc::downgrade(&ticket));
        Some(ticket)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_clean_up_per_vm_at_a_time() {
        let mut cleanups = Cleanups::default();
        let ticket = cleanups.admit(VmId([1; 16])).unwrap();
        assert!(cleanups.admit(VmId([1; 16])).is_none());
        assert!(cleanups.admit(VmId([2; 16])).is_some());
        drop(ticket);
        assert!(cleanups.admit(VmId([1; 16])).is_some());
    }
}
