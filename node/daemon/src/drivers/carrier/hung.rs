//! When a carrier counts as hung: it leaves a request without an answer for too long.
//!
//! What a hypervisor sends to a hung carrier waits, and with it a guest that is paused for its last bytes.
//! Only time in which this daemon itself ran counts: a daemon that stood still, alone or with its host, has
//! not heard a carrier that answered. A carrier that is computing, or waiting for a processor or a disk,
//! gets more time, unless a guest is paused. One that still reports events gets it in any case.

use std::{
    fs,
    future::Future,
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU32, Ordering::Relaxed},
    },
    time::Duration,
};

use lifeboat_carrier::ClientError;
use tokio::time::{Instant, sleep};

/// The steps in which time is counted; a longer one counts as one.
const STEP: Duration = Duration::from_millis(100);
/// A step of this length says that the daemon stood still, and the carrier gets its time anew.
const STOOD_STILL: Duration = Duration::from_secs(1);
/// How many steps a carrier may take to answer: 5 s. It never waits for the network before it does, and
/// its end costs the moves of this host what they have sent.
const MOST_STEPS: u32 = 50;
/// How many while a guest of this host is paused for its move, whose pause grows by as much: 2 s, which
/// is longer than carriers wait for each other then.
const MOST_STEPS_PAUSED: u32 = 20;

/// How many while a guest runs ahead of its memory, out of here or into here, and would end with the carrier: one
/// that hangs for a minute does not come back.
const MOST_STEPS_AHEAD: u32 = 600;

/// The limit, 30 s, for a carrier that is busy while no guest is paused. It ends an endless loop.
const MOST_STEPS_BUSY: u32 = 300;

/// Why a request has no answer.
#[derive(Debug)]
pub(super) enum Unanswered {
    /// The carrier hangs.
    Hangs,
    /// The carrier refused, or is gone.
    Failed(ClientError),
}

/// How many steps a carrier may take to answer, as the daemon's loop knows the guests of its moves.
#[derive(Debug, Clone)]
pub(super) struct Patience(Arc<AtomicU32>);

impl Default for Patience {
    fn default() -> Self {
        Self(Arc::new(AtomicU32::new(MOST_STEPS)))
    }
}

impl Patience {
    /// `paused`: one stands still for its move; `ahead`: one misses memory that has to come.
    pub(super) fn set(&self, paused: bool, ahead: bool) {
        let steps = match (paused, ahead) {
            (_, true) => MOST_STEPS_AHEAD,
            (true, false) => MOST_STEPS_PAUSED,
            (false, false) => MOST_STEPS,
        };
        self.0.store(steps, Relaxed);
    }

    fn steps(&self) -> u32 {
        self.0.load(Relaxed)
    }
}

/// How long a request has been waiting, in steps.
#[derive(Debug, Default)]
struct Waited {
    steps: u32,
    /// The steps at whose end the carrier was not busy.
    idle: u32,
    /// The steps since its last event.
    silent: u32,
}

impl Waited {
    fn step(&mut self, took: Duration, busy: bool) {
        if took < STOOD_STILL {
            self.steps += 1;
            self.silent += 1;
            self.idle += u32::from(!busy);
        } else {
            *self = Self::default();
        }
    }

    fn note_event(&mut self) {
        (self.idle, self.silent) = (0, 0);
    }

    fn is_too_long(&self, patience: &Patience) -> bool {
        match patience.steps() {
            MOST_STEPS => self.idle >= MOST_STEPS || self.steps >= MOST_STEPS_BUSY,
            limit => self.silent >= limit || self.steps >= limit.max(MOST_STEPS_BUSY),
        }
    }
}

/// Whether a thread of the process is runnable or waits for a disk. A stopped or deadlocked one has none.
fn is_busy(process: i32) -> bool {
    let Ok(threads) = fs::read_dir(format!("/proc/{process}/task")) else { return false };
    let mut stats =
        threads.flatten().filter_map(|thread| fs::read_to_string(thread.path().join("stat")).ok());
    // The state follows the thread's name, which is in parentheses and may contain any.
    stats.any(|stat| stat.rsplit_once(") ").is_some_and(|(_, state)| state.starts_with(['R', 'D'])))
}

/// Asks until there is an answer, or the carrier counts as hung. The caller sets `has_event` at each event.
pub(super) async fn answered<T, F>(
    patience: &Patience,
    process: Option<i32>,
    has_event: &AtomicBool,
    ask: impl Fn() -> F,
) -> Result<T, Unanswered>
where
    F: Future<Output = Result<T, ClientError>>,
{
    let mut asked = pin!(ask());
    let mut waited = Waited::default();
    loop {
        let began = Instant::now();
        tokio::select! {
            biased;
            answer = &mut asked => match answer {
                // Late by the clock, but not yet by the time in which this daemon ran.
                Err(ClientError::Late) => asked.set(ask()),
                answer => return answer.map_err(Unanswered::Failed),
            },
            () = sleep(STEP) => {
                waited.step(began.elapsed(), process.is_some_and(is_busy));
                if has_event.swap(false, Relaxed) {
                    waited.note_event();
                }
                if waited.is_too_long(patience) {
                    return Err(Unanswered::Hangs);
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Steps until the carrier counts as hung.
    fn steps(paused: bool, ahead: bool, mut waited: Waited, took: Duration) -> u32 {
        let patience = Patience::default();
        patience.set(paused, ahead);
        let mut steps = 0;
        while !waited.is_too_long(&patience) {
            waited.step(took, false);
            steps += 1;
        }
        steps
    }

    #[test]
    fn a_paused_guest_waits_less_long_and_one_that_would_end_longer() {
        let within = |paused, ahead| steps(paused, ahead, Waited::default(), STEP) * STEP;
        assert_eq!(within(false, false), Duration::from_secs(5));
        assert_eq!(within(true, false), Duration::from_secs(2));
        assert_eq!(within(true, true), Duration::from_secs(60));
        let begun = steps(true, false, Waited { steps: 30, idle: 0, silent: 30 }, STEP);
        assert_eq!(begun, 0, "a pause that begins while it hangs");
    }

    #[test]
    fn time_in_which_the_daemon_stood_still_does_not_count() {
        // On a machine that has too much to do, steps take longer.
        assert_eq!(steps(false, false, Waited::default(), STEP * 5), MOST_STEPS);
        let mut waited = Waited { steps: MOST_STEPS - 1, idle: MOST_STEPS - 1, silent: 0 };
        waited.step(Duration::from_secs(60), false);
        assert_eq!(steps(false, false, waited, STEP), MOST_STEPS, "it has its time anew");
    }

    #[test]
    fn a_busy_carrier_gets_more_time_unless_a_guest_is_paused() {
        for (paused, ahead, seconds) in [(false, false, 30), (true, false, 2), (true, true, 60)] {
            let (patience, mut waited) = (Patience::default(), Waited::default());
            patience.set(paused, ahead);
            while !waited.is_too_long(&patience) {
                waited.step(STEP, true);
            }
            assert_eq!(waited.steps * STEP, Duration::from_secs(seconds));
        }
    }

    #[test]
    fn a_carrier_that_reports_events_gets_more_time_although_a_guest_is_paused() {
        let (patience, mut waited) = (Patience::default(), Waited::default());
        patience.set(true, false);
        while !waited.is_too_long(&patience) {
            waited.step(STEP, false);
            if waited.steps % 10 == 0 {
                waited.note_event();
            }
        }
        assert_eq!(waited.steps * STEP, Duration::from_secs(30));
    }

    #[test]
    fn a_running_process_is_busy_and_a_stopped_one_is_not() {
        use rustix::process::{Pid, Signal, WaitOptions, getpid, kill_process, waitpid};

        assert!(is_busy(getpid().as_raw_pid()));
        let mut child = std::process::Command::new("sleep").arg("60").spawn().unwrap();
        let pid = Pid::from_child(&child);
        kill_process(pid, Signal::STOP).unwrap();
        waitpid(Some(pid), WaitOptions::UNTRACED).unwrap();
        let busy = is_busy(pid.as_raw_pid());
        child.kill().unwrap();
        child.wait().unwrap();
        assert!(!busy);
    }

    #[tokio::test]
    async fn what_is_late_by_the_clock_alone_is_asked_again() {
        let asked = std::cell::Cell::new(0);
        let nobody = Patience::default();
        let no_event = AtomicBool::new(false);
        let answer = answered(&nobody, None, &no_event, || {
            asked.set(asked.get() + 1);
            std::future::ready(if asked.get() < 3 {
                Err(ClientError::Late)
            } else {
                Ok(asked.get())
            })
        });
        assert!(matches!(answer.await, Ok(3)));
    }
}
