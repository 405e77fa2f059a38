//! The queue and the results of this host's boot trials.
//!
//! VMs with the same hardware share one trial. Results are only in memory, since a reboot may change them.
//!
//! Invariants:
//! - One trial runs at a time. A long series rests for as long as it works.
//! - However many VMs a check covers, they wait for their trials for [`BURST`] in all.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::{Condvar, Mutex, PoisonError},
    time::{Duration, Instant},
};

use crate::{VmId, libvirt::support::lock, preflight::Finding};

/// That of a refusal.
pub(crate) const CODE: &str = "boot-failed";
const BURST: Duration = Duration::from_secs(4);
/// A series ends after so long without a trial.
const SERIES_ENDS_AFTER: Duration = Duration::from_secs(10);
/// Nothing shows when an administrator has removed the cause of a failure. The first is for a check of a recovery.
const FAILURE_LASTS: [Duration; 2] = [Duration::from_secs(30), Duration::from_secs(300)];
/// A success depends on more than its key has, such as the release of swtpm.
const SUCCESS_LASTS: Duration = Duration::from_secs(24 * 3600);
/// How often a replica is looked at without a known change, after a success and otherwise.
const REVIEWED_EVERY: [Duration; 2] = [Duration::from_secs(3600), Duration::from_secs(300)];

/// A hash of a trial's definition, and of this host's libvirt and QEMU.
pub(crate) type Key = [u8; 32];

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Outcome {
    Started,
    /// With libvirt's reason.
    Refused(String),
    /// libvirt has refused even an empty VM, with this reason.
    StartsNothing(String),
    /// The trial has failed for another reason that does not concern the VM.
    Inconclusive(String),
}

impl Outcome {
    pub(crate) fn refusal(self, host: &str) -> Option<Finding> {
        let Self::Refused(why) = self else { return None };
        Some(Finding::blocker(
            CODE,
            format!("libvirt on {host} cannot start it: {why}"),
            "install what that host lacks, or change the VM's definition",
        ))
    }
}

pub(crate) type Work = Box<dyn FnOnce() -> Outcome + Send>;

/// How long a caller waits for a trial.
#[derive(Clone, Copy)]
pub(crate) enum Patience {
    None,
    /// Only at the beginning of a series.
    Brief,
    /// Its trial comes first.
    For(Duration),
}

#[derive(Default)]
pub(crate) struct Trials {
    state: Mutex<State>,
    ended: Condvar,
}

#[derive(Default)]
struct State {
    outcomes: BTreeMap<Key, (Instant, Outcome)>,
    queue: VecDeque<(Key, Work)>,
    running: Option<Key>,
    has_worker: bool,
    /// When the present series began, and when it was last active.
    series: Option<(Instant, Instant)>,
    replicas: BTreeMap<VmId, Review>,
}

/// The trial that stands for a replica's latest point.
struct Review {
    at: Instant,
    /// A hash of all that the key was derived from.
    basis: u64,
    /// `None` if the definition may not be given to libvirt.
    key: Option<Key>,
}

impl State {
    fn current(&self, key: &Key, patience: Patience) -> Option<&Outcome> {
        let (at, outcome) = self.outcomes.get(key)?;
        let lasts = match (outcome, patience) {
            (Outcome::Started, _) => SUCCESS_LASTS,
            (_, Patience::Brief) => FAILURE_LASTS[0],
            _ => FAILURE_LASTS[1],
        };
        (at.elapsed() < lasts).then_some(outcome)
    }

    fn outcome(&self, key: &Key) -> Option<Outcome> {
        self.outcomes.get(key).map(|(_, outcome)| outcome.clone())
    }
}

impl Trials {
    /// Has the trial run unless its result is current. Gives the last result, if there is one. If `start_worker` is
    /// called, it must have [`work`](Self::work) run on another thread.
    pub(crate) fn ask(
        &self,
        (key, work): (Key, Work),
        patience: Patience,
        start_worker: impl FnOnce() -> bool,
    ) -> Option<Outcome> {
        let (mut state, now) = (lock(&self.state), Instant::now());
        if let Some(outcome) = state.current(&key, patience) {
            return Some(outcome.clone());
        }
        let place = state.queue.iter().position(|(queued, _)| *queued == key);
        match (patience, place) {
            _ if state.running == Some(key) => {}
            (Patience::For(_), _) => {
                place.map(|it| state.queue.remove(it));
                state.queue.push_front((key, work));
            }
            (_, None) => state.queue.push_back((key, work)),
            (_, Some(_)) => {}
        }
        let series = state.series.filter(|it| state.has_worker || now - it.1 < SERIES_ENDS_AFTER);
        let began = series.map_or(now, |it| it.0);
        (state.series, state.has_worker) = (Some((began, now)), state.has_worker || start_worker());
        let wait = match patience {
            // Its renewal is only a precaution.
            _ if state.outcome(&key) == Some(Outcome::Started) => Duration::ZERO,
            Patience::None => Duration::ZERO,
            Patience::Brief => BURST.saturating_sub(now - began),
            Patience::For(time) => time,
        };
        let waited =
            self.ended.wait_timeout_while(state, wait, |it| it.current(&key, patience).is_none());
        waited.unwrap_or_else(PoisonError::into_inner).0.outcome(&key)
    }

    /// Runs trials until none is left.
    pub(crate) fn work(&self) {
        loop {
            let mut state = lock(&self.state);
            let Some((key, work)) = state.queue.pop_front() else {
                state.has_worker = false;
                return;
            };
            state.running = Some(key);
            drop(state);
            let began = Instant::now();
            let outcome = work();
            let (mut state, now) = (lock(&self.state), Instant::now());
            state.outcomes.retain(|_, (at, _)| now - *at < 2 * SUCCESS_LASTS);
            state.outcomes.insert(key, (now, outcome));
            let series = state.series.map_or(began, |it| it.0);
            (state.running, state.series) = (None, Some((series, now)));
            drop(state);
            self.ended.notify_all();
            if now - series > BURST {
                std::thread::sleep((now - began).min(BURST));
            }
        }
    }

    pub(crate) fn queued(&self) -> usize {
        lock(&self.state).queue.len()
    }

    pub(crate) fn note_replica(&self, vm: VmId, basis: u64, key: Option<Key>) {
        lock(&self.state).replicas.insert(vm, Review { at: Instant::now(), basis, key });
    }

    pub(crate) fn is_review_due(&self, vm: VmId, basis: u64) -> bool {
        let state = lock(&self.state);
        state.replicas.get(&vm).is_none_or(|it| {
            let has_started = it.key.and_then(|key| state.outcome(&key)) == Some(Outcome::Started);
            it.basis != basis || it.at.elapsed() > REVIEWED_EVERY[usize::from(!has_started)]
        })
    }

    pub(crate) fn of_replica(&self, vm: VmId) -> Option<Outcome> {
        let state = lock(&self.state);
        state.outcome(&state.replicas.get(&vm)?.key?)
    }

    pub(crate) fn retain_replicas(&self, vms: &[VmId]) {
        lock(&self.state).replicas.retain(|vm, _| vms.contains(vm));
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;

    #[test]
    fn hundreds_of_vms_cost_one_worker_and_one_trial_for_each_kind_of_hardware() {
        let (trials, tried) = (Trials::default(), Arc::new(Mutex::new(Vec::new())));
        let mut workers = 0;
        let mut ask = |kind: u8, patience| {
            let tried = Arc::clone(&tried);
            let work = move || {
                lock(&tried).push(kind);
                if kind == 0 { Outcome::Refused("no".into()) } else { Outcome::Started }
            };
            let start = || {
                workers += 1;
                true
            };
            trials.ask(([kind; 32], Box::new(work)), patience, start)
        };
        (0..300).for_each(|vm: u16| assert_eq!(ask((vm % 3) as u8, Patience::None), None));
        ask(2, Patience::For(Duration::ZERO));
        trials.work();
        assert_eq!(ask(0, Patience::Brief), Some(Outcome::Refused("no".into())));
        assert_eq!(ask(1, Patience::Brief), Some(Outcome::Started));
        assert_eq!((workers, trials.queued(), lock(&tried).clone()), (1, 0, vec![2, 0, 1]));
    }
}
