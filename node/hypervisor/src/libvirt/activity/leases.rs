//! Which test recoveries are still being driven. A restarted daemon knows of none.

use std::{
    collections::BTreeMap,
    sync::{Mutex, MutexGuard},
    time::{Duration, Instant},
};

use crate::libvirt::support::lock;

const LASTS: Duration = Duration::from_secs(30);

#[derive(Default)]
pub(crate) struct Leases {
    renewed: Mutex<BTreeMap<u64, Instant>>,
    changing: Mutex<()>,
}

impl Leases {
    pub(crate) fn renew(&self, run: u64) {
        let mut renewed = lock(&self.renewed);
        renewed.retain(|_, at| at.elapsed() < LASTS);
        renewed.insert(run, Instant::now());
    }

    pub(crate) fn holds(&self, run: u64) -> bool {
        lock(&self.renewed).get(&run).is_some_and(|at| at.elapsed() < LASTS)
    }

    /// Held while a copy is created or removed, because copies share their networks.
    pub(crate) fn change_alone(&self) -> MutexGuard<'_, ()> {
        lock(&self.changing)
    }
}
