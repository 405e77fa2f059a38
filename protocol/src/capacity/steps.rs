//! The steps of an estimate: up by a probe, back when nobody follows it, down when the link is full.

use core::time::Duration;

use super::{Capacity, Outlook, Probe, constants::*, width::trial};
use crate::{
    directory::DEFAULT_RESERVE_PERMILLE,
    time::Instant,
    units::{BytesPerSec, LINK_TOKENS, scaled},
};

impl Capacity {
    /// The most that arrived in the last rounds.
    pub(super) fn best_arrival(&self) -> BytesPerSec {
        BytesPerSec(self.recent.iter().copied().max().unwrap_or(0))
    }

    pub(super) fn note_full(&mut self, now: Instant, round_trip: Duration, arrived: BytesPerSec) {
        let known_for = self.shortest_round(round_trip) * self.tuning.of(KNOWN_FULL_ROUNDS);
        self.full_at = Some((arrived, now + self.probe_pause() + known_for));
    }

    /// The next probe comes after a pause, and is a small one.
    pub(super) fn pause_probing(&mut self, now: Instant) {
        self.full_rounds = 0;
        self.step_permille = self.tuning.of(FIRST_STEP_PERMILLE);
        self.probe_from = now + self.probe_pause();
    }

    /// A probe takes the reserve, so that it comes the more seldom the larger that is.
    fn probe_pause(&self) -> Duration {
        let reserve = u32::from(self.reserve_permille.max(DEFAULT_RESERVE_PERMILLE));
        self.tuning.of(PROBE_PAUSE) * reserve / DEFAULT_RESERVE_PERMILLE.into()
    }

    /// Less arrives than is allowed. `flows`: what is sent and arrives at this very moment.
    pub(super) fn found_full(
        &mut self,
        now: Instant,
        round_trip: Duration,
        flows: BytesPerSec,
        outlook: &Outlook<impl Fn(BytesPerSec, u16) -> usize>,
    ) -> bool {
        self.full_rounds = self.full_rounds.saturating_add(1);
        self.was_full = true;
        let first_step = self.tuning.of(FIRST_STEP_PERMILLE);
        // At the start, after two steps on end and after a wide one it is the last step that was too much, and no
        // hiccup.
        let wide = self.probe.is_some_and(|probe| probe.wide);
        let leapt = self
            .probe
            .is_some_and(|probe| self.value > probe.before.permille(1000 + first_step * 2));
        let overshot = wide || leapt || self.step_permille > first_step * 2;
        // A step that was hardly used cannot have been too much.
        let overshot = overshot && self.round.tokens >= u64::from(LINK_TOKENS) / 4;
        if !overshot && self.full_rounds < self.tuning.of(ROUNDS_TO_CUT) {
            return false;
        }
        let best = self.best_arrival();
        if best.0 == 0 {
            // Nothing at all arrives: an outage, which says nothing of what the link carries.
            return false;
        }
        // The mean of the round after a large step holds samples from before it.
        let best = if overshot { best.max(flows) } else { best };
        let best = best.max(self.value.permille(self.tuning.of(LEAST_CUT_PERMILLE)));
        self.note_full(now, round_trip, best);
        self.yielding.forget();
        self.pause_probing(now);
        let brought = self.tuning.of(BROUGHT_PERMILLE);
        // Where the last VMs brought less than half of what they could, the next one would bring less still.
        let half_way = |probe: Probe| BytesPerSec(probe.before.0.midpoint(self.value.0));
        let brings_little =
            |probe: Probe| probe.wide && best < probe.before.permille(brought).max(half_way(probe));
        if self.probe.take().is_some_and(brings_little) {
            self.width.failed(now, best.0);
        }
        if best < self.value.permille(self.tuning.of(SAME_PERMILLE)) {
            self.width.forget(best.0);
        } else if let Some(vms) = self.one_more(now, outlook) {
            let tried = self.width.begin(now, round_trip, best, best.0, vms);
            return self.set(tried);
        }
        self.set(best.min(self.value))
    }

    /// Takes a probe back that nobody followed, although nobody says that the link is full: the VM for which
    /// it was made does not begin, or those under way are so small that they end before they fill the link.
    pub(super) fn withdraw(&mut self, now: Instant, probe: Probe) -> bool {
        let best = self.best_arrival();
        self.probe = None;
        self.pause_probing(now);
        if probe.wide && best < probe.before.permille(self.tuning.of(BROUGHT_PERMILLE)) {
            self.width.failed(now, best.0);
        }
        let arrives = match probe.wide {
            true => best.permille(self.tuning.of(ARRIVED_PERMILLE)),
            false => best,
        };
        self.set(arrives.max(probe.before).min(self.value))
    }

    /// The link has been idle for long, so what kept its estimate low may have passed.
    pub(super) fn doubt(&mut self) -> bool {
        if !self.was_full {
            self.step_permille = self.tuning.of(LARGEST_STEP_PERMILLE);
        }
        let doubted = self.seen.max(self.assumed()).permille(self.tuning.of(DOUBTED_TO_PERMILLE));
        self.set(self.value.max(doubted))
    }

    /// How many VMs at a time to try on a link that is full for several, if there is one more.
    fn one_more(
        &self,
        now: Instant,
        outlook: &Outlook<impl Fn(BytesPerSec, u16) -> usize>,
    ) -> Option<u16> {
        let under_way = &outlook.under_way;
        let vms = under_way(self.usable(), self.width.vms());
        let may_try = vms > 1
            && outlook.streams_limit
            && self.width.may_try(now, outlook.one_ends, self.round.arrived);
        let more = u16::try_from(vms + 1).ok().filter(|_| may_try)?;
        let raised = BytesPerSec(scaled(self.usable().0, more.into(), u64::from(more) - 1));
        (under_way(raised, more) > vms).then_some(more)
    }

    /// Raises the estimate, of which so much is `proven`, and which has been followed so far. `pushing`: those under way could use more;
    /// otherwise it is raised only for a further one.
    pub(super) fn probe(
        &mut self,
        now: Instant,
        round_trip: Duration,
        pushing: bool,
        proven: BytesPerSec,
        outlook: &Outlook<impl Fn(BytesPerSec, u16) -> usize>,
    ) -> bool {
        if now < self.probe_from {
            return false;
        }
        if self.probe.take().is_some_and(|probe| probe.wide) {
            self.width.succeeded();
        }
        let wide_step = self.value.permille(1000 + self.tuning.of(WIDE_STEP_PERMILLE));
        let under_way = &outlook.under_way;
        let mut raised = self.stepped_up();
        let vms = self.width.vms();
        let before = under_way(self.usable(), vms);
        let further =
            |raised: BytesPerSec| under_way(self.divided(raised), vms).saturating_sub(before);
        if !pushing {
            if self.full_at.is_some() {
                return false;
            }
            raised = raised.max(wide_step);
        }
        let first_step = self.tuning.of(FIRST_STEP_PERMILLE);
        let smaller = [1, 2, 4].map(|times| self.value.permille(1000 + first_step * times));
        // On a link that has just been full those under way try it first, see [`Self::is_tried_alone`].
        let mut wide = self.full_at.is_none() && further(raised) > 0;
        if !wide && !pushing {
            return false;
        }
        if wide && !self.width.may_try(now, outlook.one_ends, self.round.arrived) {
            // Those under way may use more although it is too soon for a further one.
            let narrow = smaller.into_iter().rev().find(|step| further(*step) == 0);
            let Some(step) = narrow.filter(|_| pushing) else { return false };
            (raised, wide) = (step, false);
        }
        if wide {
            raised = raised.max(wide_step);
            // Half as many more at a time: those that find no room would be under way for nothing.
            let at_a_time = (before / 2).max(1);
            if further(raised) > at_a_time {
                let fits = |step: &BytesPerSec| (1..=at_a_time).contains(&further(*step));
                let (from, by) = (self.value.0, raised.0 - self.value.0);
                let eighths = || (1..8).map(|eighths| BytesPerSec(from + by / 8 * eighths));
                let most = eighths().rev().find(fits);
                let least = || eighths().find(|step| further(*step) > 0);
                raised = most.or_else(least).unwrap_or(raised);
            }
        }
        // A further VM has twice the time that it takes to show what it brings: it may have to wait for room. Those
        // under way show within three rounds whether they can use more.
        let trial = trial(self.tuning, round_trip);
        let ends = if wide { trial * 2 } else { self.shortest_round(round_trip) * 3 };
        let (judged_from, ends) = (now + trial, now + ends);
        self.probe = Some(Probe { before: proven, wide, judged_from, ends });
        self.step_permille = (self.step_permille * 2).min(self.tuning.of(LARGEST_STEP_PERMILLE));
        if self.was_full && raised == self.seen {
            // It is what it was, and probably no more.
            self.step_permille = first_step;
        }
        self.set(raised)
    }

    /// A step that stayed within the reserve would be followed on a full link, too.
    fn first_step_from(&self, estimate: BytesPerSec) -> BytesPerSec {
        BytesPerSec(scaled(
            estimate.0,
            1000 + self.tuning.of(FIRST_STEP_PERMILLE),
            1000 - u64::from(self.reserve_permille),
        ))
    }

    /// Whether a first step is being tried. No VM is begun for that: mostly it fails, and the VM would be under way for nothing.
    pub(crate) fn is_tried_alone(&self) -> bool {
        self.tried_from.is_some_and(|from| self.value == self.first_step_from(from))
    }

    /// The estimate after the next step.
    fn stepped_up(&self) -> BytesPerSec {
        let first_step = self.tuning.of(FIRST_STEP_PERMILLE);
        let raised = self.value.permille(1000 + self.step_permille);
        if self.step_permille == first_step && !self.gives_way() {
            return self.first_step_from(self.value);
        }
        // A link that has followed two steps has mostly recovered: straight back to what it carried, and no further at first.
        let leaps = self.step_permille > first_step * 2 && !self.gives_way();
        let was_more = self.was_full && self.value.permille(1000 + first_step) < self.seen;
        let recovers = was_more && (leaps || raised > self.seen);
        if recovers { self.seen } else { raised }
    }
}
