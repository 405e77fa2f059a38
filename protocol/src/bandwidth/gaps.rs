//! Lets other migrations use the link while a sender has no data for it.
//!
//! Zero pages, cached pages and a busy processor leave gaps in a migration's stream. The coordinator limits such a
//! sender to a little more than its mean rate, and the rest goes down the order.
//!
//! Invariants:
//! - no VM gives up tokens to one of lower priority, or while its guest is paused;
//! - no VM is limited to less than its floor;
//! - a limit applies only if another VM gets the tokens;
//! - set-up and TCP's slow start are no gaps.

use alloc::vec::Vec;
use core::time::Duration;

use crate::{
    allocation::Share,
    capacity::SenderReport,
    departures::stall::STALLED_RATE,
    ids::{LinkId, NodeId, VmId},
    message::{HeadVm, HeldBack, LinkReport, Stage},
    order::Contender,
    sorted::Map,
    time::{Instant, nanoseconds},
    units::{BytesPerSec, LINK_TOKENS, scaled},
};

/// The time over which rates are averaged. Half of it must have passed before a sender is limited.
const WINDOW: Duration = Duration::from_secs(2);
/// The part of its share, in thousandths, that a sender must leave unused to be limited.
const LIMITED_FROM_PERMILLE: u64 = 250;
/// The limit ends once less than this part of it is unused.
const LIMITED_UNTIL_PERMILLE: u64 = 80;
/// The limit, in thousandths of the mean rate. With more, the link idles; with less, a burst takes longer.
const LIMIT_PERMILLE: u64 = 1250;

/// Limits may leave so many more tokens unassigned, since shares are rounded.
const ROUNDING_TOKENS: u16 = 25;

/// A sender's report of one link.
pub(super) struct Reported<'a> {
    pub(super) report: &'a LinkReport,
    pub(super) heads: &'a [HeadVm],
    /// The link's usable rate.
    pub(super) usable: BytesPerSec,
    pub(super) slow_start: Duration,
}

/// How one sender has used its tokens lately.
#[derive(Debug, Clone, Default, Hash)]
struct Usage {
    /// Its migrations that have begun to send.
    vms: Vec<VmId>,
    slow_start_ends: Instant,
    /// The time that the means cover.
    measured_for: Duration,
    updated_at: Instant,
    mean_rate: BytesPerSec,
    /// The part of its share for which it had no data.
    unused_permille: u64,
    has_gaps: bool,
}

impl Usage {
    fn is_current(&self, now: Instant) -> bool {
        now.since(self.updated_at) < WINDOW
    }

    fn add(&mut self, time: Duration, report: &LinkReport, share: BytesPerSec) {
        let unused = match report.held_back {
            HeldBack::Source => scaled(share.0.saturating_sub(report.sent.0), 1000, share.0),
            _ => 0,
        };
        self.measured_for = (self.measured_for + time).min(WINDOW);
        let whole = nanoseconds(self.measured_for).max(1);
        let part = nanoseconds(time).min(whole);
        let mean =
            |old, new| scaled(old, whole - part, whole).saturating_add(scaled(new, part, whole));
        self.mean_rate = BytesPerSec(mean(self.mean_rate.0, report.sent.0));
        self.unused_permille = mean(self.unused_permille, unused);
        let least = if self.has_gaps { LIMITED_UNTIL_PERMILLE } else { LIMITED_FROM_PERMILLE };
        self.has_gaps = self.measured_for >= WINDOW / 2 && self.unused_permille >= least;
    }
}

/// The senders whose migrations are sending.
#[derive(Debug, Clone, Default, Hash)]
pub(super) struct Gaps {
    senders: Map<(LinkId, NodeId), Usage>,
    /// When all tokens of a link were last used up, and all that arrived.
    bursts: Map<LinkId, Instant>,
}

impl Gaps {
    pub(super) fn note(&mut self, now: Instant, sender: NodeId, reported: &Reported) {
        let Reported { report, heads, usable, slow_start } = *reported;
        self.senders.retain(|_, usage| usage.is_current(now));
        let (key, share) = ((report.link, sender), usable.share(report.tokens));
        let mut usage = self.senders.remove(&key).unwrap_or_default();
        let is_sending = |head: &&HeadVm| {
            let has_sent = head.rate.0 > 0 || usage.vms.contains(&head.vm);
            head.link == report.link && head.stage == Stage::Moving && has_sent
        };
        let vms = Vec::from_iter(heads.iter().filter(is_sending).map(|head| head.vm));
        if vms.is_empty() || share.0 == 0 {
            return;
        }
        if vms.iter().all(|vm| !usage.vms.contains(vm)) {
            usage = Usage { slow_start_ends: now + slow_start, ..Usage::default() };
        } else if now > usage.slow_start_ends {
            usage.add(now.since(usage.updated_at.max(usage.slow_start_ends)), report, share);
        }
        self.senders.insert(key, Usage { vms, updated_at: now, ..usage });
    }

    /// Whether these reports fall between two bursts. The estimate must ignore them, or it would never see that the
    /// tokens limit the bursts.
    pub(super) fn is_between_bursts(
        &mut self,
        now: Instant,
        link: LinkId,
        senders: &[SenderReport],
        arrived: BytesPerSec,
    ) -> bool {
        let holders = || senders.iter().filter(|it| it.tokens > 0);
        let sent = BytesPerSec(holders().fold(0, |sum: u64, it| sum.saturating_add(it.sent.0)));
        let is_burst = sent.0 > 0
            && arrived >= sent.permille(1000 - LIMITED_UNTIL_PERMILLE / 2)
            && holders().all(|it| it.held_back == HeldBack::Tokens);
        if is_burst {
            self.bursts.insert(link, now);
        }
        let is_bursty = |((by, _), it): (&(LinkId, NodeId), &Usage)| {
            *by == link && it.is_current(now) && it.unused_permille >= LIMITED_UNTIL_PERMILLE
        };
        !is_burst
            && holders().all(|it| it.held_back != HeldBack::Link)
            && self.bursts.get(&link).is_some_and(|at| now.since(*at) < WINDOW)
            && self.senders.iter().any(is_bursty)
    }

    /// The shares of `order`, with the gaps filled if that is allowed. `allocate` divides the link.
    pub(super) fn fill(
        &self,
        now: Instant,
        link: LinkId,
        order: &[Contender],
        allocate: impl Fn(&[Contender]) -> Vec<Share>,
    ) -> Vec<Share> {
        let plain = allocate(order);
        let with_gaps = (self.senders.iter())
            .filter(|((by, _), usage)| *by == link && usage.has_gaps && usage.is_current(now));
        let means = Vec::from_iter(with_gaps.map(|((_, sender), it)| (*sender, it.mean_rate)));
        let has_gaps = |sender: NodeId| means.iter().any(|(other, _)| *other == sender);
        let running = order.iter().filter(|one| has_gaps(one.source) && !one.waits());
        let Some(priority) = running.map(|one| one.vm.priority).max() else { return plain };
        let allocate_among = |permille: u64, is_among: &dyn Fn(&HeadVm) -> bool| {
            let mut order = Vec::from_iter(order.iter().filter(|one| is_among(&one.vm)).copied());
            for (sender, mean) in &means {
                limit(&mut order, *sender, mean.permille(permille));
            }
            allocate(&order)
        };
        let is_eligible = |vm: &HeadVm| vm.priority >= priority || tokens(&plain, vm.vm).is_some();
        let tight = allocate_among(LIMIT_PERMILLE, &is_eligible);
        // Tokens that nobody else can use raise all limits in proportion.
        let sum = |is_limited: bool| -> u64 {
            let shares = tight.iter().filter(|it| has_gaps(it.source) == is_limited);
            shares.map(|it| u64::from(it.tokens)).sum()
        };
        let raised = scaled(LIMIT_PERMILLE, u64::from(LINK_TOKENS) - sum(false), sum(true).max(1));
        let filled = allocate_among(raised, &|vm| tokens(&tight, vm.vm).is_some());
        let keeps_all = filled.len() == tight.len();
        let filled = if keeps_all { filled } else { tight };
        if is_better(order, &plain, &filled) { filled } else { plain }
    }
}

fn tokens(shares: &[Share], vm: VmId) -> Option<u16> {
    shares.iter().find(|it| it.vm == vm).map(|it| it.tokens)
}

/// Limits a sender's only migration, so that its next one may start too. A sender with several is limited as a whole,
/// since its processors are probably the cause.
fn limit(order: &mut [Contender], sender: NodeId, rate: BytesPerSec) {
    let is_running = |one: &Contender| one.source == sender && !one.waits();
    let running = || order.iter().filter(|one| is_running(one));
    if running().any(|one| one.vm.stage != Stage::Moving) {
        return;
    }
    let floors = running().fold(0, |sum: u64, one| sum.saturating_add(one.vm.floor.0));
    // Below that rate, a stall would not be recognised.
    let rate = rate.max(BytesPerSec(floors)).max(STALLED_RATE.permille(2000));
    let count = running().count();
    for one in order.iter_mut().filter(|one| one.source == sender) {
        if count > 1 {
            one.source_nic = rate.limited_by([one.source_nic]);
        } else if !one.waits() {
            one.vm.most = rate.limited_by([one.vm.most]);
        }
    }
}

/// Whether some VM gains, none loses its share, and no tokens go to a lower priority or to nobody.
fn is_better(order: &[Contender], plain: &[Share], filled: &[Share]) -> bool {
    let (mut lowest_gainer, mut highest_loser) = (None::<u8>, 0);
    for Contender { vm, .. } in order {
        match (tokens(plain, vm.vm), tokens(filled, vm.vm)) {
            (Some(_), None) => return false,
            (before, after) if after > before => {
                lowest_gainer = Some(lowest_gainer.unwrap_or(u8::MAX).min(vm.priority));
            }
            (before, after) if after < before => highest_loser = highest_loser.max(vm.priority),
            _ => {}
        }
    }
    let sum = |shares: &[Share]| shares.iter().map(|it| it.tokens).sum::<u16>();
    lowest_gainer.is_some_and(|lowest| lowest >= highest_loser)
        && sum(filled) + ROUNDING_TOKENS >= sum(plain)
}
