//! Removes the sockets that an arriving guest's QEMU made, which it does not always do itself.
//!
//! They go as soon as QEMU is done with them: whoever sends the VM away from here makes others under the same names.

use std::{
    collections::BTreeMap,
    fs,
    path::PathBuf,
    sync::{Mutex, MutexGuard},
};

use crate::VmId;

/// The arrivals that are under way here, as far as this process knows.
#[derive(Default)]
pub(super) struct Arrivals(Mutex<BTreeMap<VmId, Arrival>>);

/// One of them.
#[derive(Debug, Clone)]
pub(super) struct Arrival {
    begun: bool,
    sockets: Vec<PathBuf>,
}

impl Arrivals {
    /// One begins; QEMU will make these sockets.
    pub(super) fn expect(&self, vm: VmId, sockets: Vec<PathBuf>) {
        self.all().insert(vm, Arrival { begun: false, sockets });
    }

    /// The VM has begun to arrive: what its QEMU does from now on is of this arrival.
    pub(super) fn begins(&self, vm: VmId) {
        if let Some(arrival) = self.all().get_mut(&vm) {
            arrival.begun = true;
        }
    }

    /// All of it has come, or its QEMU has ended: nothing comes over its sockets any more.
    pub(super) fn ends(&self, vm: VmId) {
        if let Some(arrival) = self.all().get_mut(&vm).filter(|arrival| arrival.begun) {
            remove(std::mem::take(&mut arrival.sockets));
        }
    }

    /// The VM leaves: the sockets are those of its departure by now.
    pub(super) fn forget(&self, vm: VmId) {
        self.all().remove(&vm);
    }

    /// It is over, one way or the other; returns what there was of it.
    pub(super) fn over(&self, vm: VmId) -> Option<Arrival> {
        let mut arrival = self.all().remove(&vm)?;
        remove(std::mem::take(&mut arrival.sockets));
        Some(arrival)
    }

    fn all(&self) -> MutexGuard<'_, BTreeMap<VmId, Arrival>> {
        self.0.lock().expect("nothing panics while it holds this")
    }
}

fn remove(sockets: Vec<PathBuf>) {
    for socket in sockets {
        // QEMU may have removed it itself.
        let _ = fs::remove_file(socket);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sockets_go_when_the_arrival_ends_and_those_of_a_departure_stay() {
        let directory = tempfile::tempdir().unwrap();
        let (arrivals, vm) = (Arrivals::default(), VmId([1; 16]));
        let socket = directory.path().join("socket");
        let here = || fs::write(&socket, "").unwrap();
        arrivals.expect(vm, vec![socket.clone()]);
        here();
        arrivals.ends(vm);
        assert!(socket.exists(), "that was the end of an earlier one");
        arrivals.begins(vm);
        arrivals.ends(vm);
        assert!(!socket.exists());

        here();
        arrivals.ends(vm);
        assert!(arrivals.over(vm).is_some() && socket.exists(), "it is another's by now");
        arrivals.expect(vm, vec![socket.clone()]);
        arrivals.forget(vm);
        assert!(arrivals.over(vm).is_none() && socket.exists());
    }
}
