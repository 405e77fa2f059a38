//! What a link can carry, learnt from what arrives.
//!
//! The issuer of a link's first slice estimates; everyone else goes by its word, and the next
//! estimator goes on from there. Receivers say what arrived, senders what held them back:
//! while tokens held them back and what they sent arrived, there may be more, and the estimate
//! probes upward in growing steps; when clearly less arrived than tokens allowed, round after round,
//! the link is full, and the estimate becomes the most that arrived in the last rounds: a windowed
//! maximum, so that one hiccup of a sender or a receiver is not taken for the link.
//!
//! A *wide* probe is one that the VMs under way cannot follow, since their interfaces carry no more: it
//! takes a further one. If it fails, that VM is under way for nothing, so failed wide probes are
//! repeated ever more seldom, and a wide step is large enough to be worth a start. A link that is full
//! for several VMs is tried with one more by the same rule: [`crate::capacity::width`].

mod constants;
mod memory;
mod search;
mod steps;
pub(crate) mod width;
pub(crate) mod yielding;

use alloc::vec::Vec;
use core::time::Duration;

pub(crate) use self::constants::*;
pub use self::memory::Memory;
use self::{
    width::{Verdict, Width},
    yielding::Yielding,
};
use crate::{
    message::{CapacityGossip, HeldBack},
    time::Instant,
    tuning::Tuning,
    units::{BytesPerSec, LINK_TOKENS, scaled},
};

/// First guess of the capacity of a link of which nothing is configured: 100 Mbit/s.
const DEFAULT_INITIAL: BytesPerSec = BytesPerSec::from_bits(100_000_000);

/// The usable estimate is never raised above this multiple of the best delivered rate: one full probe step.
const MOST_OF_DELIVERED: u64 = 2;

/// What one sender said of its sending on a link.
#[derive(Debug, Clone, Copy)]
pub struct SenderReport {
    /// Bytes per second put on the link.
    pub sent: BytesPerSec,
    /// What held it back.
    pub held_back: HeldBack,
    /// Tokens that it had.
    pub tokens: u16,
}

/// What would become of a link with another estimate.
#[derive(Debug, Clone, Copy)]
pub struct Outlook<F> {
    /// Tokens for which there is a use as long as the estimate is what it is.
    pub divided: u16,
    /// Whether one of those under way will be over soon after a trial that begins now. A further VM that
    /// is begun for the trial then takes that one's place, should it bring nothing.
    pub one_ends: bool,
    /// Whether one of those under way is limited by its streams rather than by an interface. Only then may more streams get
    /// more out of a full link.
    pub streams_limit: bool,
    /// What the VMs cannot do without, whoever else wants the link; everything where time is short.
    pub needed: BytesPerSec,
    /// How many VMs would be under way if so much could be divided among so many at least.
    pub under_way: F,
}

/// Means over the last part of a round: bytes per second, and tokens.
#[derive(Debug, Clone, Copy, Default, Hash)]
struct Round {
    arrived: u64,
    sent: u64,
    tokens: u64,
    /// Of the tokens, those that senders used up, be it that their own hosts carry no more.
    used_up: u64,
    /// Of the tokens, those of senders that the link held back.
    blocked: u64,
    /// Of the tokens, those that senders had to spare which their own hosts held back.
    spare: u64,
    /// Whether one sample shows all that there is a use for used up, and all of it arriving.
    was_followed: bool,
}

impl Round {
    fn add(&mut self, sample: &Self) {
        self.arrived = self.arrived.saturating_add(sample.arrived);
        self.sent = self.sent.saturating_add(sample.sent);
        self.tokens = self.tokens.saturating_add(sample.tokens);
        self.used_up = self.used_up.saturating_add(sample.used_up);
        self.blocked = self.blocked.saturating_add(sample.blocked);
        self.spare = self.spare.saturating_add(sample.spare);
        self.was_followed |= sample.was_followed;
    }

    fn mean(self, samples: u64) -> Self {
        Self {
            arrived: self.arrived / samples,
            sent: self.sent / samples,
            tokens: (self.tokens / samples).min(LINK_TOKENS.into()),
            used_up: self.used_up / samples,
            blocked: self.blocked / samples,
            spare: self.spare / samples,
            was_followed: self.was_followed,
        }
    }

    /// Whether those who can tell say that their tokens are the limit, and hardly anyone that the link
    /// is: the others gain speed, or wait for their guests.
    fn is_used_up(&self, tuning: Tuning) -> bool {
        let hardly_any = self.tokens * tuning.of(HARDLY_PERMILLE);
        self.used_up * 2 >= self.tokens && self.blocked * 1000 <= hardly_any
    }
}

/// A step upward that nobody has followed yet.
#[derive(Debug, Clone, Copy, Hash)]
struct Probe {
    /// The estimate before.
    before: BytesPerSec,
    wide: bool,
    /// From when on it can be seen what a further VM brings.
    judged_from: Instant,
    /// When it is taken back at the latest.
    ends: Instant,
}

/// One link's estimate.
#[derive(Debug, Clone, Hash)]
pub struct Capacity {
    value: BytesPerSec,
    epoch: u64,
    ceiling: Option<BytesPerSec>,
    reserve_permille: u16,
    step_permille: u64,
    full_rounds: u8,
    round: Round,
    /// What arrived in the last rounds, bytes per second, newest first.
    recent: Vec<u64>,
    /// Sums over the round so far.
    sums: Round,
    samples: u64,
    round_ends: Instant,
    /// The most that was ever seen to arrive for two rounds.
    seen: BytesPerSec,
    /// What was believed before anything was measured.
    first: BytesPerSec,
    /// Whether no first guess is configured.
    is_untold: bool,
    /// The result of the last measurement on request.
    measured: Option<BytesPerSec>,
    /// Until when streams may still be gaining speed after a leap. No round begins before.
    ramps_until: Instant,
    /// Since when nothing has been sent.
    idle_since: Option<Instant>,
    probe_from: Instant,
    /// Whether all that was allowed has arrived since the estimate was last cut for less than a tenth.
    delivers: bool,
    /// Whether it was ever found full. Until then nobody knows its end.
    was_full: bool,
    /// What arrived when it was last found full, and until when that is gone by. `None` once more has arrived.
    full_at: Option<(BytesPerSec, Instant)>,
    yielding: Yielding,
    /// The last probe, while what came of it is not known.
    probe: Option<Probe>,
    /// What was proven before, while more is being tried and the end of the link is known: the same on all nodes that
    /// know this epoch, since they put VMs in order by it.
    tried_from: Option<BytesPerSec>,
    /// Rounds in a row at whose end all who sent said that their own hosts carry no more.
    shows_nothing: u8,
    /// Whether nobody has met its end, and those under way cannot, since their own hosts carry no more.
    is_open: bool,
    width: Width,
    /// What people were last told.
    told: BytesPerSec,
    tuning: Tuning,
}

impl Capacity {
    /// Starts from what is configured, or from a guess.
    pub fn new(
        initial: Option<BytesPerSec>,
        ceiling: Option<BytesPerSec>,
        reserve_permille: u16,
        tuning: Tuning,
    ) -> Self {
        let first = initial.unwrap_or(DEFAULT_INITIAL);
        Self {
            value: ceiling.map_or(first, |ceiling| first.min(ceiling)),
            epoch: 0,
            ceiling,
            reserve_permille,
            step_permille: tuning.of(LARGEST_STEP_PERMILLE),
            full_rounds: 0,
            round: Round::default(),
            recent: Vec::new(),
            sums: Round::default(),
            samples: 0,
            round_ends: Instant::default(),
            seen: BytesPerSec(0),
            first,
            is_untold: initial.is_none(),
            measured: None,
            ramps_until: Instant::default(),
            idle_since: None,
            probe_from: Instant::default(),
            delivers: false,
            was_full: false,
            full_at: None,
            yielding: Yielding::default(),
            probe: None,
            tried_from: None,
            shows_nothing: 0,
            is_open: false,
            width: Width::new(tuning),
            told: BytesPerSec(0),
            tuning,
        }
    }

    /// Takes the limits of a newly `configured` link, and its first guess unless something has been measured.
    pub(crate) fn reconfigure(&mut self, configured: Self) {
        if self.epoch == 0 {
            *self = configured;
            return;
        }
        (self.ceiling, self.reserve_permille) = (configured.ceiling, configured.reserve_permille);
        (self.first, self.is_untold) = (configured.first, configured.is_untold);
        self.value = self.bounded(self.value);
        self.tried_from = self.tried_from.filter(|proven| *proven < self.value);
    }

    /// The estimate.
    pub fn value(&self) -> BytesPerSec {
        self.value
    }

    /// Whether nobody has measured it yet, and nobody has configured what the link carries.
    pub fn is_guess(&self) -> bool {
        self.epoch == 0 && self.ceiling.is_none()
    }

    /// Whether the estimate is still the first guess. A transfer that is too short to fill the link leaves it so.
    pub(crate) fn is_assumed(&self) -> bool {
        self.is_guess()
            || self.ceiling.is_none()
                && self.measured.is_none()
                && self.value == self.bounded(self.first)
    }

    /// Whether nobody knows anything of it.
    pub(crate) fn is_unknown(&self) -> bool {
        self.is_guess() && self.is_untold
    }

    /// Whether nobody knows how much more it carries, since those under way cannot use more.
    pub(crate) fn is_open(&self) -> bool {
        self.is_open
    }

    /// Whether people should hear of the estimate: it is more than a fifth off what was last told. It counts
    /// as told from now on.
    pub(crate) fn is_news(&mut self) -> bool {
        let is_news = self.value.0.abs_diff(self.told.0) > self.told.0 / 5;
        if is_news {
            self.told = self.value;
        }
        is_news
    }

    /// What may be divided among the senders: the estimate less the reserve.
    pub fn usable(&self) -> BytesPerSec {
        self.divided(self.value)
    }

    fn divided(&self, estimate: BytesPerSec) -> BytesPerSec {
        estimate.permille(1000 - u64::from(self.reserve_permille))
    }

    /// VMs among which the link is divided at least, as long as so many want it.
    pub fn width(&self) -> u16 {
        self.width.vms()
    }

    /// What to tell the others.
    pub fn gossip(&self, link: crate::ids::LinkId) -> CapacityGossip {
        let Self { value: capacity, epoch, tried_from, is_open, .. } = *self;
        CapacityGossip { link, capacity, epoch, width: self.width.vms(), tried_from, is_open }
    }

    /// The same as [`Self::usable`] of what is proven: the order does not change with each trial.
    pub(crate) fn proven(&self) -> BytesPerSec {
        self.divided(self.tried_from.unwrap_or(self.value))
    }

    /// Goes by another's estimate if it is newer. Returns whether it was.
    pub fn adopt(&mut self, gossip: &CapacityGossip) -> bool {
        let newer = (gossip.epoch, gossip.capacity, gossip.tried_from, gossip.is_open)
            > (self.epoch, self.value, self.tried_from, self.is_open);
        if newer {
            self.epoch = gossip.epoch;
            self.value = self.bounded(gossip.capacity);
            self.tried_from = gossip.tried_from;
            self.is_open = gossip.is_open;
            self.width.adopt(gossip.width);
        }
        newer
    }

    pub(crate) fn set_ceiling(&mut self, ceiling: Option<BytesPerSec>) {
        if self.ceiling != ceiling {
            self.ceiling = ceiling;
            self.value = self.bounded(self.value);
            self.tried_from = self.tried_from.map(|from| self.bounded(from));
        }
    }

    fn bounded(&self, value: BytesPerSec) -> BytesPerSec {
        let least = BytesPerSec(self.tuning.of(LEAST));
        value.max(least).min(self.ceiling.unwrap_or(BytesPerSec(u64::MAX / 2000)))
    }

    /// A message from the sending site has shown this round trip.
    pub(crate) fn heard_round_trip(&mut self, now: Instant, round_trip: Duration) {
        self.yielding.heard(now, round_trip);
    }

    /// Whether the estimate is lower than it could be, for the sake of other traffic. Only the estimator knows.
    pub(crate) fn gives_way(&self) -> bool {
        self.yielding.gives_way()
    }

    /// The estimator's step: `arrived` is the sum over all receivers. Returns whether the estimate changed.
    pub fn learn(
        &mut self,
        now: Instant,
        round_trip: Duration,
        arrived: BytesPerSec,
        senders: &[SenderReport],
        outlook: &Outlook<impl Fn(BytesPerSec, u16) -> usize>,
    ) -> bool {
        let changed = self.judge(now, round_trip, arrived, senders, outlook);
        let before = self.probe.filter(|_| self.was_full).map(|probe| probe.before);
        let tried_from = before.or(self.width.tried_from()).filter(|before| *before < self.value);
        let is_open = !self.was_full && self.shows_nothing > 1;
        let told = (self.tried_from, self.is_open);
        (self.tried_from, self.is_open) = (tried_from, is_open);
        if told != (tried_from, is_open) && !changed {
            // The others go by what is newer.
            self.epoch = self.epoch.saturating_add(1);
        }
        changed
    }

    fn judge(
        &mut self,
        now: Instant,
        round_trip: Duration,
        arrived: BytesPerSec,
        senders: &[SenderReport],
        outlook: &Outlook<impl Fn(BytesPerSec, u16) -> usize>,
    ) -> bool {
        let tuning = self.tuning;
        let all = senders.iter().fold(0_u64, |sum, one| sum.saturating_add(one.sent.0));
        let shortest = self.shortest_round(round_trip);
        // One that began when messages were very late does not last for as long as they took.
        self.round_ends = self.round_ends.min(now + shortest);
        let by = |reason| senders.iter().filter(move |one| one.held_back == reason);
        let tokens = |one: &SenderReport| u64::from(one.tokens);
        // Who has nothing to spare has a host that carries no more. Shares are rounded up to a token.
        let has_none = |one: &&SenderReport| self.spare(one) <= 1 + tokens(one) / 20;
        let all_used = by(HeldBack::Source).filter(has_none).map(tokens);
        let sample = Round {
            arrived: arrived.0,
            sent: all,
            tokens: senders.iter().map(tokens).sum(),
            used_up: by(HeldBack::Tokens).map(tokens).chain(all_used).sum(),
            blocked: by(HeldBack::Link).map(tokens).sum(),
            spare: by(HeldBack::Source).map(|one| self.spare(one)).sum(),
            was_followed: false,
        };
        let was_followed = self.follows(&sample, outlook.divided);
        // Receivers' reports differ in age and can add up to more than was sent, so both ends must confirm a leap.
        let confirmed = Round { arrived: arrived.0.min(all), ..sample };
        let wants_more = self.follows(&confirmed, outlook.divided) && Self::could_use_more(senders);
        if wants_more && self.leap(now, round_trip, BytesPerSec(confirmed.arrived), outlook) {
            return true;
        }
        if now < self.ramps_until {
            self.restart_sampling(now, round_trip);
        } else if now + (shortest - shortest / tuning.of(UNSETTLED_PART)) >= self.round_ends {
            self.sums.add(&Round { was_followed, ..sample });
            self.samples += 1;
        }
        if now < self.round_ends {
            return false;
        }
        let mut sending = senders.iter().filter(|one| one.sent.0 > 0 || one.tokens > 0).peekable();
        let is_any = sending.peek().is_some();
        let shows_nothing = is_any && sending.all(|one| one.held_back == HeldBack::Source);
        self.shows_nothing = if shows_nothing { self.shows_nothing.saturating_add(1) } else { 0 };
        let samples = core::mem::take(&mut self.samples).max(1);
        let mut round = core::mem::take(&mut self.sums).mean(samples);
        // While VMs come and go, what one round sends arrives in another one.
        let most_sent = round.sent.max(self.round.sent);
        let steady = round.sent.abs_diff(self.round.sent) <= most_sent / 8;
        if steady {
            // Receivers' reports differ in age, so a finished migration can be counted beside its successor.
            round.arrived = round.arrived.min(most_sent);
        }
        self.round_ends = now + shortest;
        self.yielding.next_round(now + shortest / 2);
        let before = core::mem::replace(&mut self.round, round);
        self.recent.insert(0, round.arrived);
        self.recent.truncate(tuning.of(REMEMBERED_ROUNDS));
        let held_back = |reason: HeldBack| -> bool {
            let by = senders.iter().filter(|one| one.held_back == reason);
            by.fold(0, |sum: u64, one| sum.saturating_add(one.sent.0)) > round.sent / 2
        };
        let allowed = scaled(self.usable().0, before.tokens.min(round.tokens), LINK_TOKENS.into());
        // What arrives lags behind what is sent: only what two rounds sent can be missed in this one.
        let sent = scaled(before.sent.min(round.sent), tuning.of(FOLLOWED_PERMILLE), 1000);
        // Senders that could not use all tokens say nothing of what more there is; but an estimate far
        // below what the link once carried must not stay there because one of them is stuck.
        let held = before.tokens.min(round.tokens) * 1000;
        let of_divided = |permille: u64| u64::from(outlook.divided) * permille;
        let used_up = round.used_up * 1000 >= round.tokens * tuning.of(NEARLY_ALL_PERMILLE);
        let many = senders.iter().filter(|one| one.tokens > 0).count() >= tuning.of(MANY_SENDERS);
        let change_hands = held >= of_divided(tuning.of(CHANGING_HANDS_PERMILLE)) && many;
        let whole = held >= of_divided(tuning.of(WHOLE_PERMILLE)) || change_hands && used_up;
        let sunken = self.value < self.seen.permille(tuning.of(SUNKEN_PERMILLE));
        let arrives = round.arrived >= scaled(allowed, tuning.of(FOLLOWED_PERMILLE), 1000);
        // What a queue swallows in the first round of a step is sent, and does not arrive.
        let passed_on = round.arrived >= scaled(round.sent, tuning.of(FOLLOWED_PERMILLE), 1000);
        let followed = whole && arrives
            || (whole || change_hands)
                && passed_on
                && round.arrived >= scaled(allowed, tuning.of(MOSTLY_PERMILLE), 1000)
                && round.is_used_up(tuning)
            || round.was_followed && passed_on && round.is_used_up(tuning)
            || sunken && round.arrived > 0 && round.arrived >= sent && held_back(HeldBack::Tokens);
        // Late reports look like a queue. Far below the estimate, only a blocked sender proves one.
        let is_loaded = round.blocked > 0 || round.sent >= self.usable().0 / 2;
        let queueing = round.arrived < sent && steady && is_loaded;
        // As TCP's slow start does until it meets the end: three quarters of what is allowed are enough.
        let explores = !self.was_full
            && round.blocked == 0
            && round.used_up * 2 < round.tokens
            && passed_on
            && round.arrived > self.seen.permille(tuning.of(ARRIVED_PERMILLE)).0
            && round.arrived >= self.usable().permille(round.tokens).0 / 4 * 3;
        let first_step = tuning.of(FIRST_STEP_PERMILLE);
        self.full_at = self.full_at.filter(|(full, until)| {
            (now < *until || self.probe.is_some())
                && round.arrived < full.permille(1000 + first_step / 2).0
        });
        // A probe of a link that has just been full is followed only if more arrives than did then.
        let is_in_vain = self.probe.is_some() && self.full_at.is_some();
        // Reports lag. Rates that the previous estimate already allowed say nothing about the probe.
        let is_unanswered = self.probe.filter(|_| self.was_full).is_some_and(|probe| {
            // Beyond the best known rate, the reserve and a handover of tokens could pass for an answer.
            let is_new = self.is_tried_alone() && self.value > self.seen.max(self.first);
            let (rate, tokens, margin) = match is_new {
                true => (probe.before, round.tokens.max(before.tokens), first_step / 2),
                false => (self.divided(probe.before), round.tokens, first_step / 8),
            };
            round.sent <= rate.permille(tokens).permille(1000 + margin).0
        });
        let followed = (followed || explores) && !is_in_vain && !is_unanswered;
        // What a host cannot use does not have to arrive.
        let could = before.tokens.min(round.tokens).saturating_sub(before.spare.max(round.spare));
        let could = scaled(self.usable().0, could, LINK_TOKENS.into());
        let clearly_short = round.arrived < scaled(could, tuning.of(FULL_PERMILLE), 1000);
        // Where nearly all say that the link holds them back, whatever is missing is its limit, unless it loses a part of
        // all that is sent: then there is always something missing.
        self.delivers |= whole && arrives;
        let nearly_all = round.tokens * tuning.of(NEARLY_ALL_PERMILLE);
        let short = clearly_short
            || self.delivers
                && round.blocked * 1000 >= nearly_all
                && round.arrived < scaled(could, tuning.of(FOLLOWED_PERMILLE), 1000);
        if round.sent == 0 && round.arrived == 0 && senders.iter().all(|one| one.tokens == 0) {
            let since = *self.idle_since.get_or_insert(now);
            self.full_rounds = 0;
            if let Some(probe) = self.probe {
                // Nobody is left to follow it.
                return self.withdraw(now, probe);
            }
            return now.since(since) >= tuning.of(DOUBTED_AFTER) && self.doubt();
        }
        self.idle_since = None;

        if self.width.on_trial() {
            let best = self.recent.iter().take(2).copied().max().unwrap_or(0);
            (self.full_rounds, self.probe_from) = (0, now + tuning.of(PROBE_PAUSE));
            return match self.width.judge(now, best) {
                None => false,
                Some(Verdict::Wider) => {
                    self.set(BytesPerSec(best).permille(tuning.of(ARRIVED_PERMILLE)))
                }
                Some(Verdict::Back(estimate)) => {
                    self.note_full(now, round_trip, estimate);
                    self.set(estimate)
                }
            };
        }
        if let Some(estimate) = self.give_way(now, whole && arrives, outlook.needed) {
            self.probe = None;
            self.full_at = self.full_at.filter(|_| !self.gives_way());
            self.pause_probing(now);
            return self.set(estimate);
        }
        let begins = self.probe.is_some_and(|probe| probe.wide && now < probe.judged_from);
        if begins && !(whole && arrives) {
            if short && held_back(HeldBack::Link) {
                self.note_full(now, round_trip, self.best_arrival());
            }
            self.full_rounds = 0;
            return false;
        }
        // What a queue lets go at once lasts no two rounds.
        self.seen = self.seen.max(BytesPerSec(before.arrived.min(round.arrived)));
        let blocked = held_back(HeldBack::Link) || queueing;
        // Where most gain speed, nobody names the link, and not even what it carried before arrives, nobody can follow yet.
        let gain_speed = round.used_up * 2 < round.tokens && round.blocked == 0;
        let is_early = |probe: &Probe| {
            let less = round.arrived < probe.before.permille(tuning.of(FULL_PERMILLE)).0;
            gain_speed && less && now < probe.judged_from
        };
        let unused = self.probe.filter(|probe| now >= probe.ends && !is_early(probe));
        if let Some(probe) = unused.filter(|_| !(followed || short && blocked)) {
            return self.withdraw(now, probe);
        }
        let pushing = held_back(HeldBack::Link) || Self::could_use_more(senders);
        if round.sent == 0 || !pushing && !followed {
            self.full_rounds = 0;
            false
        } else if short && blocked {
            // Tokens changing hands leave a gap in one round, hardly in two.
            let before = self.value;
            let changed = self.found_full(now, round_trip, arrived.min(BytesPerSec(all)), outlook);
            self.delivers &= clearly_short || self.value >= before;
            changed
        } else {
            self.full_rounds = 0;
            // Of what was only explored, what arrives is known to be carried.
            let carried = BytesPerSec(round.arrived).permille(tuning.of(ARRIVED_PERMILLE));
            let proven = if explores { carried.min(self.value) } else { self.value };
            followed && self.probe(now, round_trip, pushing || explores, proven, outlook)
        }
    }

    /// Whether those who would send more with more tokens send most of what all do that could: who has a host that carries no more
    /// cannot say it for them, however few tokens these have.
    fn could_use_more(senders: &[SenderReport]) -> bool {
        let sent = |is_counted: fn(HeldBack) -> bool| {
            let counted = senders.iter().filter(|one| is_counted(one.held_back));
            counted.fold(0_u64, |sum, one| sum.saturating_add(one.sent.0))
        };
        let starved = sent(|by| by == HeldBack::Tokens);
        starved > sent(|by| !matches!(by, HeldBack::Tokens | HeldBack::Source))
    }

    /// Forgets what was measured lately, and the rounds before: it was not the whole.
    pub fn start_round(&mut self, now: Instant, round_trip: Duration) {
        self.round = Round::default();
        self.recent.clear();
        self.full_rounds = 0;
        self.restart_sampling(now, round_trip);
    }

    /// Begins the present round again.
    fn restart_sampling(&mut self, now: Instant, round_trip: Duration) {
        (self.sums, self.samples) = (Round::default(), 0);
        self.round_ends = now + self.shortest_round(round_trip);
    }

    fn shortest_round(&self, round_trip: Duration) -> Duration {
        let round_trips = round_trip * self.tuning.of(ROUND_TRIPS_OF_A_ROUND);
        self.tuning.of(SHORTEST_ROUND).max(round_trips)
    }

    /// Whether a sample shows that `divided` tokens are used up, and that all that they allow arrives.
    fn follows(&self, sample: &Round, divided: u16) -> bool {
        let of_tokens = |tokens: u64, permille| tokens * self.tuning.of(permille) / 1000;
        let allowed = scaled(self.usable().0, sample.tokens, LINK_TOKENS.into());
        sample.tokens > 0
            && sample.tokens >= of_tokens(divided.into(), WHOLE_PERMILLE)
            && sample.used_up >= of_tokens(sample.tokens, NEARLY_ALL_PERMILLE)
            && sample.arrived >= scaled(allowed, self.tuning.of(FOLLOWED_PERMILLE), 1000)
    }

    /// Tokens that a sender has beyond what it sends.
    fn spare(&self, sender: &SenderReport) -> u64 {
        let used = scaled(sender.sent.0, LINK_TOKENS.into(), self.usable().0.max(1));
        u64::from(sender.tokens).saturating_sub(used)
    }

    /// The estimate, if other traffic decides it; not before it is known what we could take. `arrives`: all that was allowed did.
    fn give_way(
        &mut self,
        now: Instant,
        arrives: bool,
        needed: BytesPerSec,
    ) -> Option<BytesPerSec> {
        if !(self.was_full || self.gives_way() || self.ceiling == Some(self.value)) {
            return None;
        }
        let proven = self.probe.map_or(self.value, |probe| probe.before);
        let needed = BytesPerSec(scaled(needed.0, 1000, 1000 - u64::from(self.reserve_permille)));
        self.yielding.judge(now, self.tuning, arrives, proven, needed)
    }

    /// No increase goes beyond this. While few tokens are in use, step after step would otherwise seem to succeed.
    fn highest_plausible(&self) -> BytesPerSec {
        let delivered = self.seen.0.max(self.round.arrived.min(self.round.sent));
        let usable_permille = 1000 - u64::from(self.reserve_permille);
        BytesPerSec(scaled(delivered, MOST_OF_DELIVERED * 1000, usable_permille)).max(self.first)
    }

    fn set(&mut self, value: BytesPerSec) -> bool {
        self.replace(self.bounded(value.min(self.highest_plausible().max(self.value))))
    }

    fn replace(&mut self, value: BytesPerSec) -> bool {
        if value == self.value {
            return false;
        }
        self.value = value;
        self.epoch = self.epoch.saturating_add(1);
        true
    }
}

#[cfg(test)]
mod tests;
