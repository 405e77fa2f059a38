//! How fast guests rewrite their memory while they rest, so that it is known before they move.
//!
//! QEMU compares some pages some time apart, one in five hundred. That is rough, the more so the smaller the guest:
//! several looks are averaged. One that lasts longer shows whether it is the same memory again and again.
//!
//! Invariant: *nobody waits for it*. It has places of its own for its calls, and leaves guests alone that move.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex, MutexGuard},
    time::{Duration, Instant},
};

use super::Inventory;
use crate::{
    HypervisorError, VmId,
    libvirt::api::{
        calls::{self, QUICK},
        domain::{job_side, refuse_if_it_hangs},
        failure::Failure,
        raw,
    },
};

/// How far apart QEMU's two looks are, in seconds, for each of a round: of a guest of 128 MiB that rewrites 8 MB/s
/// single ones found 1 to 12.
const ROUND: [u8; 4] = [1, 1, 1, 8];
/// Time between two rounds. Of memory that guests share with other processes a look may make pages resident
/// that nobody has touched, 2 MiB in each GiB.
const EVERY: Duration = Duration::from_secs(3600);
/// The pauses after the first rounds. Those often measure a boot, which would make a plan twenty times too long.
const FIRST_PAUSES: [Duration; 3] =
    [Duration::from_secs(15), Duration::from_secs(60), Duration::from_secs(180)];
/// When a look that found nothing is repeated: a hypervisor may be slow, or too old for it.
const AGAIN_AFTER: Duration = Duration::from_secs(60);
/// How long it takes beyond a look until the result can be had.
const BESIDES: Duration = Duration::from_millis(500);
/// Part of what the short looks lead to expect, thousandths, below which a long one shows that the same is
/// rewritten again and again.
const AGAIN_PERMILLE: u64 = 700;

#[derive(Default)]
pub(super) struct DirtyRates(Mutex<BTreeMap<VmId, Known>>);

/// What is known of a guest.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Rewrites {
    /// Bytes per second.
    pub(super) bytes_per_sec: u64,
    /// Bytes of the memory that it keeps rewriting, if that is not all of it.
    pub(super) set: Option<u64>,
}

struct Known {
    rewrites: Option<Rewrites>,
    looks: usize,
    /// When to look again. While a look is under way that is long after it.
    due_at: Instant,
}

impl Known {
    /// How far apart the next two looks are.
    fn seconds(&self) -> u8 {
        ROUND[self.looks % ROUND.len()]
    }

    /// What the last look has found.
    fn add(&mut self, found: u64) {
        let (place, seconds) = (self.looks % ROUND.len(), self.seconds());
        self.looks += 1;
        let is_round_over = self.looks.is_multiple_of(ROUND.len());
        let pause = *FIRST_PAUSES.get((self.looks - 1) / ROUND.len()).unwrap_or(&EVERY);
        self.due_at = Instant::now() + if is_round_over { pause } else { Duration::ZERO };
        let Some(before) = &mut self.rewrites else {
            self.rewrites = Some(Rewrites { bytes_per_sec: found, set: None });
            return;
        };
        if seconds == 1 {
            let looks = place as u64;
            before.bytes_per_sec = (before.bytes_per_sec * looks + found) / (looks + 1);
        } else {
            let again = found * 1000 < before.bytes_per_sec * AGAIN_PERMILLE;
            before.set = again.then(|| found * u64::from(seconds)).filter(|set| *set > 0);
        }
    }
}

impl DirtyRates {
    /// What was measured, if anything was.
    pub(super) fn of(&self, vm: VmId) -> Option<Rewrites> {
        self.known().get(&vm)?.rewrites
    }

    /// Forgets VMs that are not here any more.
    pub(super) fn keep(&self, present: &BTreeSet<VmId>) {
        self.known().retain(|vm, _| present.contains(vm));
    }

    /// If it is time to look: for how many seconds.
    fn is_time(&self, vm: VmId) -> Option<u8> {
        let now = Instant::now();
        let mut all = self.known();
        let known = all.entry(vm).or_insert(Known { rewrites: None, looks: 0, due_at: now });
        (now >= known.due_at).then(|| {
            known.due_at = now + AGAIN_AFTER;
            known.seconds()
        })
    }

    fn known(&self) -> MutexGuard<'_, BTreeMap<VmId, Known>> {
        self.0.lock().expect("nothing panics while it holds this")
    }
}

/// Measures a VM that runs and does not move, if it is time to.
pub(super) fn keep_measuring(inventory: &Arc<Inventory>, vm: VmId) {
    let Some(seconds) = inventory.dirty_rates.is_time(vm) else { return };
    let inventory = Arc::clone(inventory);
    inventory.host.client.runtime.clone().spawn(async move {
        match measure(&inventory, vm, seconds).await {
            Ok(found) => {
                let mut known = inventory.dirty_rates.known();
                if let (Some(found), Some(known)) = (found, known.get_mut(&vm)) {
                    known.add(found);
                }
            }
            // An older libvirt or QEMU cannot do it; then the figure comes from the migration.
            Err(error) => {
                tracing::debug!(%vm, %error, "cannot measure the dirty rate before migration")
            }
        }
    });
}

/// Bytes per second; `None` if QEMU has not found out, or the VM has gone.
async fn measure(
    inventory: &Inventory,
    vm: VmId,
    seconds: u8,
) -> Result<Option<u64>, HypervisorError> {
    let (link, pool) = (&inventory.host.client.link, &inventory.host.client.samplers);
    let begin = calls::call_apart(link, pool, vm, "sample a VM's dirty rate", QUICK, move |vm| {
        refuse_if_it_hangs(vm)?;
        if job_side(vm)?.is_some() {
            return Err(Failure::Refused("it is migrating".into()));
        }
        Ok(raw::sample_dirty_rate(vm, seconds)?)
    });
    begin.await?;
    tokio::time::sleep(Duration::from_secs(seconds.into()) + BESIDES).await;
    let read = calls::call_apart(link, pool, vm, "report a VM's dirty rate", QUICK, |vm| {
        refuse_if_it_hangs(vm)?;
        Ok(raw::dirty_rate(vm)?)
    });
    Ok(read.await?.flatten())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn found(looks: &[u64]) -> Rewrites {
        let mut known = Known { rewrites: None, looks: 0, due_at: Instant::now() };
        looks.iter().for_each(|found| known.add(*found));
        known.rewrites.expect("something was found")
    }

    #[test]
    fn short_looks_are_averaged() {
        assert_eq!(found(&[12]), Rewrites { bytes_per_sec: 12, set: None });
        assert_eq!(found(&[12, 0, 9]).bytes_per_sec, 7);
        assert_eq!(found(&[12, 0, 9, 7, 3]).bytes_per_sec, 3, "another round is another time");
    }

    #[test]
    fn a_long_look_shows_what_is_rewritten_again_and_again() {
        assert_eq!(found(&[100, 100, 100, 20]), Rewrites { bytes_per_sec: 100, set: Some(160) });
        assert_eq!(found(&[100, 100, 100, 90]).set, None);
        assert_eq!(found(&[0, 0, 0, 0]).set, None);
    }

    #[test]
    fn a_measurement_of_a_boot_is_soon_replaced() {
        let mut known = Known { rewrites: None, looks: 0, due_at: Instant::now() };
        let pauses_s = [(); 4].map(|()| {
            ROUND.iter().for_each(|_| known.add(1));
            (known.due_at - Instant::now()).as_secs_f64().round()
        });
        assert_eq!(pauses_s, [15.0, 60.0, 180.0, 3600.0]);
    }

    #[test]
    fn a_guest_is_left_alone_between_two_looks() {
        let (rates, vm) = (DirtyRates::default(), VmId([1; 16]));
        assert_eq!(rates.is_time(vm), Some(1));
        assert_eq!(rates.is_time(vm), None);
        rates.keep(&BTreeSet::new());
        assert_eq!(rates.is_time(vm), Some(1), "it has come back");
    }
}
