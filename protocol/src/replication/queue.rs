//! The order in which a host's due rounds run.
//!
//! Two rounds run at once. The *regular* lane takes the longest overdue and never interrupts it, so every round ends.
//! The *express* lane takes short rounds first, and interrupts a long one for them, so a seeding delays nothing for long.
//! The rounds of a group take no lane, because they wait for each other. The long rounds of VMs that are off have a
//! third lane, the *background* one.

use alloc::vec::Vec;
use core::{cmp::Reverse, time::Duration};

use super::{Job, Round};
use crate::{
    ids::{LinkId, VmId},
    sorted::{Map, Set},
    time::Instant,
};

/// Time after which a round counts as long. With less, guests are frozen more often; with more, short rounds wait longer.
const LONG_AFTER: Duration = Duration::from_secs(60);

/// Pause after a failed round. It doubles with each further failure.
const FIRST_PAUSE: Duration = Duration::from_secs(2);
const LONGEST_PAUSE: Duration = Duration::from_secs(60);

/// How long a VM's next round is expected to take.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
enum Length {
    /// Its last round was completed, so this one is an increment.
    Short,
    #[default]
    Unknown,
    Long,
}

/// What has become of a job's earlier rounds.
#[derive(Debug, Clone, Copy, Default, Hash)]
struct History {
    length: Length,
    failures: u32,
    ended_at: Option<Instant>,
}

#[derive(Debug, Clone, Hash)]
struct Entry {
    job: Job,
    /// When the job's times were true.
    given_at: Instant,
    history: History,
}

impl Entry {
    fn failed_at(&self) -> Option<Instant> {
        self.history.ended_at.filter(|_| self.history.failures > 0)
    }

    fn backs_off(&self, now: Instant) -> bool {
        let doublings = self.history.failures.saturating_sub(1).min(8);
        let pause = (FIRST_PAUSE * (1 << doublings)).min(LONGEST_PAUSE);
        self.failed_at().is_some_and(|at| now.since(at) < pause)
    }

    /// Lowest goes first. A failure sends a job to the end of the queue.
    fn rank(&self, now: Instant) -> (Reverse<Duration>, Option<Instant>) {
        let overdue = self.job.overdue.saturating_add(now.since(self.given_at));
        let waited = self.failed_at().map_or(overdue, |at| overdue.min(now.since(at)));
        (Reverse(waited), self.history.ended_at)
    }
}

#[derive(Debug, Clone, Copy, Hash)]
struct Running {
    round: Round,
    since: Instant,
}

#[derive(Debug, Clone, Default, Hash)]
pub(super) struct Queue {
    entries: Map<VmId, Entry>,
    regular: Option<Running>,
    express: Option<Running>,
    background: Option<Round>,
    grouped: Vec<Round>,
}

impl Queue {
    pub(super) fn jobs(&self) -> impl Iterator<Item = &Job> {
        self.entries.values().map(|entry| &entry.job)
    }

    pub(super) fn running(&self) -> impl Iterator<Item = Round> {
        self.regular
            .iter()
            .chain(&self.express)
            .map(|running| running.round)
            .chain(self.background)
            .chain(self.grouped.iter().copied())
    }

    /// The jobs that are due, and neither run nor back off.
    pub(super) fn waiting(&self, now: Instant) -> impl Iterator<Item = &Job> {
        let waits = move |entry: &&Entry| {
            entry.job.due_in.is_zero() && !entry.backs_off(now) && !self.is_running(entry.job.vm)
        };
        self.entries.values().filter(waits).map(|entry| &entry.job)
    }

    fn is_running(&self, vm: VmId) -> bool {
        self.running().any(|round| round.vm == vm)
    }

    /// Replaces the jobs. Returns whether more than their times has changed.
    pub(super) fn set_jobs(&mut self, now: Instant, jobs: impl IntoIterator<Item = Job>) -> bool {
        let entry = |job: Job| {
            let known = self.entries.get(&job.vm).filter(|known| known.job.to == job.to);
            let history = known.map(|known| known.history).unwrap_or_default();
            (job.vm, Entry { job, given_at: now, history })
        };
        let entries: Map<VmId, Entry> = jobs.into_iter().map(entry).collect();
        let essence = |Entry { job, .. }: &Entry| (job.vm, job.to, job.due_in.is_zero());
        let is_same = entries.values().map(essence).eq(self.entries.values().map(essence));
        let is_due =
            |round: &Round| entries.get(&round.vm).map(essence) == Some((round.vm, round.to, true));
        self.stop(|round| !is_due(round));
        self.entries = entries;
        !is_same
    }

    /// A round that was no longer listed has been interrupted, which is no failure.
    pub(super) fn ended(&mut self, now: Instant, vm: VmId, succeeded: bool) {
        let was_listed = self.is_running(vm);
        self.stop(|round| round.vm == vm);
        let Some(Entry { job, history, .. }) = self.entries.get_mut(&vm) else { return };
        if succeeded {
            // The daemon says when the next one is due.
            job.due_in = Duration::MAX;
            *history = History { length: Length::Short, failures: 0, ended_at: Some(now) };
        } else if was_listed {
            (history.failures, history.ended_at) = (history.failures.saturating_add(1), Some(now));
        }
    }

    pub(super) fn retry(&mut self, vm: VmId) {
        if let Some(entry) = self.entries.get_mut(&vm) {
            entry.history.failures = 0;
        }
    }

    /// Stops all rounds but these, and notes which have become long.
    pub(super) fn keep_only(&mut self, now: Instant, rounds: &[Round]) {
        for Running { round, since } in self.regular.iter().chain(&self.express) {
            let entry = self.entries.get_mut(&round.vm);
            if let Some(entry) = entry.filter(|_| now.since(*since) >= LONG_AFTER) {
                entry.history.length = Length::Long;
            }
        }
        self.stop(|round| !rounds.contains(round));
    }

    fn stop(&mut self, stops: impl Fn(&Round) -> bool) {
        self.grouped.retain(|round| !stops(round));
        self.background.take_if(|round| stops(round));
        for lane in [&mut self.regular, &mut self.express] {
            lane.take_if(|running| stops(&running.round));
        }
    }

    /// Starts those of the `waiting` rounds that have a lane and tokens. Returns the links of the running rounds and of
    /// those that lack only tokens.
    pub(super) fn start(
        &mut self,
        now: Instant,
        mut waiting: Vec<Round>,
        has_tokens: impl Fn(LinkId) -> bool,
    ) -> Set<LinkId> {
        waiting.sort_by_key(|round| self.entries[&round.vm].rank(now));
        let is_grouped = |round: &mut Round| self.entries[&round.vm].job.is_grouped;
        let (grouped, mut unpaced): (Vec<Round>, Vec<Round>) =
            waiting.extract_if(.., is_grouped).partition(|round| has_tokens(round.link));
        self.grouped.extend(grouped);
        let is_background = |round: &mut Round| self.entries[&round.vm].job.is_background;
        let long = Vec::from_iter(waiting.extract_if(.., is_background));
        if self.background.is_none() {
            self.background = long.iter().copied().find(|round| has_tokens(round.link));
            unpaced.extend(long.iter().filter(|_| self.background.is_none()));
        }
        let begin = |round| Running { round, since: now };
        if self.regular.is_none()
            && let Some(first) = waiting.iter().position(|round| has_tokens(round.link))
        {
            self.regular = Some(begin(waiting.remove(first)));
        }
        let fit = waiting.iter().filter(|round| has_tokens(round.link) && self.fits(now, round));
        if let Some(shortest) = fit.min_by_key(|round| self.length(round)) {
            self.express = Some(begin(*shortest));
        }
        waiting.retain(|round| self.regular.is_none() || self.fits(now, round));
        self.running().chain(waiting).chain(unpaced).map(|round| round.link).collect()
    }

    /// Whether a round may take the express lane.
    fn fits(&self, now: Instant, round: &Round) -> bool {
        self.express.is_none_or(|running| {
            now.since(running.since) >= LONG_AFTER && self.length(round) < Length::Long
        })
    }

    fn length(&self, round: &Round) -> Length {
        self.entries[&round.vm].history.length
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::NodeId;

    const TO: NodeId = NodeId(9);

    fn at(seconds: u64) -> Instant {
        Instant(seconds * 1_000_000_000)
    }

    fn vm(number: u8) -> VmId {
        VmId([number; 16])
    }

    /// Jobs that are due, each with the seconds by which it is overdue.
    fn due(all: &[(u8, u64)]) -> Vec<Job> {
        let job = |&(number, overdue): &(u8, u64)| {
            Job::new(vm(number), TO, Duration::ZERO).overdue_by(Duration::from_secs(overdue))
        };
        all.iter().map(job).collect()
    }

    /// The VMs that run after scheduling, the regular lane first.
    fn run(queue: &mut Queue, seconds: u64) -> Vec<u8> {
        let now = at(seconds);
        queue.keep_only(now, &queue.running().collect::<Vec<_>>());
        let waiting = queue.waiting(now).map(|job| Round::new(job.vm, job.to, LinkId(1)));
        queue.start(now, waiting.collect(), |_| true);
        queue.running().map(|round| round.vm.0[0]).collect()
    }

    #[test]
    fn the_two_longest_overdue_run() {
        let mut queue = Queue::default();
        assert!(queue.set_jobs(at(0), due(&[(1, 5), (2, 50), (3, 20)])));
        assert_eq!(run(&mut queue, 0), [2, 3]);
        assert!(!queue.set_jobs(at(1), due(&[(1, 99), (2, 51), (3, 21)])), "only times differ");
        assert_eq!(run(&mut queue, 1), [2, 3]);
        queue.ended(at(2), vm(2), true);
        assert_eq!(run(&mut queue, 2), [1, 3]);
        assert!(queue.set_jobs(at(3), due(&[(1, 0)])));
        assert_eq!(run(&mut queue, 3), [1]);
    }

    #[test]
    fn a_group_runs_beside_two_full_lanes() {
        let (mut queue, mut jobs) =
            (Queue::default(), due(&[(1, 9), (2, 8), (3, 7), (4, 2), (5, 1)]));
        jobs[3..].iter_mut().for_each(|job| job.is_grouped = true);
        queue.set_jobs(at(0), jobs);
        assert_eq!(run(&mut queue, 0), [1, 2, 4, 5]);
        queue.ended(at(1), vm(4), true);
        assert_eq!(run(&mut queue, 1), [1, 2, 5]);
    }

    #[test]
    fn vms_that_are_off_take_turns_in_a_lane_of_their_own() {
        let (mut queue, mut jobs) = (Queue::default(), due(&[(1, 900), (2, 800), (3, 2), (4, 1)]));
        jobs[..2].iter_mut().for_each(|job| job.is_background = true);
        queue.set_jobs(at(0), jobs[..2].iter().copied());
        assert_eq!(run(&mut queue, 0), [1]);
        queue.set_jobs(at(1), jobs);
        assert_eq!(run(&mut queue, 1), [3, 4, 1]);
        queue.ended(at(2), vm(1), true);
        assert_eq!(run(&mut queue, 2), [3, 4, 2]);
    }

    #[test]
    fn seedings_delay_an_increment_by_a_minute_at_most() {
        let mut queue = Queue::default();
        queue.set_jobs(at(0), due(&[(1, 0)]));
        run(&mut queue, 0);
        queue.ended(at(0), vm(1), true);
        queue.set_jobs(at(0), due(&[(1, 0), (2, 900), (3, 800), (4, 700)]));
        assert_eq!(run(&mut queue, 0), [2, 1]);
        queue.ended(at(1), vm(1), true);
        assert_eq!(run(&mut queue, 1), [2, 3]);
        queue.set_jobs(at(30), due(&[(1, 0), (2, 930), (3, 830), (4, 730)]));
        assert_eq!(run(&mut queue, 60), [2, 3]);
        assert_eq!(run(&mut queue, 61), [2, 1]);
        queue.ended(at(62), vm(1), true);
        assert_eq!(run(&mut queue, 62), [2, 4], "it may be short");
        assert_eq!(run(&mut queue, 9000), [2, 4], "long rounds do not interrupt each other");
    }

    #[test]
    fn failures_back_off_up_to_a_minute() {
        let mut queue = Queue::default();
        queue.set_jobs(at(0), due(&[(1, 0)]));
        let mut starts = Vec::new();
        for second in 0..200 {
            if run(&mut queue, second) == [1] {
                starts.push(second);
                queue.ended(at(second), vm(1), false);
            }
        }
        assert_eq!(starts, [0, 2, 6, 14, 30, 62, 122, 182]);
        queue.retry(vm(1));
        assert_eq!(run(&mut queue, 200), [1]);
    }

    #[test]
    fn a_failed_round_lets_the_others_go_first_but_an_interrupted_one_does_not() {
        let mut queue = Queue::default();
        queue.set_jobs(at(0), due(&[(1, 900), (2, 800), (3, 20), (4, 10)]));
        assert_eq!(run(&mut queue, 0), [1, 2]);
        queue.ended(at(1), vm(1), false);
        queue.keep_only(at(1), &[]);
        queue.ended(at(1), vm(2), false);
        assert_eq!(run(&mut queue, 5), [2, 3]);
    }

    #[test]
    fn a_link_without_tokens_is_asked_for_and_blocks_no_lane() {
        let mut queue = Queue::default();
        queue.set_jobs(at(0), due(&[(1, 900), (2, 0)]));
        let waiting = [1, 2].map(|it| Round::new(vm(it), TO, LinkId(it.into())));
        let links = queue.start(at(0), waiting.into(), |link| link == LinkId(2));
        assert_eq!(queue.running().collect::<Vec<_>>(), [waiting[1]]);
        assert_eq!(links, Set::from_iter([LinkId(1), LinkId(2)]));
    }
}
