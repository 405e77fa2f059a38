//! Lets other migrations use the link while a sender has no data for it.
//!
//! Zero pages, cached pages and a busy processor leave gaps in a migration's stream. The coordinator limits such a
//! sender to a little more than its mean rate, and the rest goes down the order.
//!
//! Invariants:
//! - no VM gives up tokens to one of lower priority, or while its guest is paused;
//! - no VM is limited to less than its floor;
//! - a limit applies only if another VM gets the tokens.

use alloc::vec::Vec;
use core::time::Duration;

use crate::{
    allocation::Share,
    departures::stall::STALLED_RATE,
    ids::{LinkId, NodeId, VmId},
    message::{HeadVm, HeldBack, LinkReport, Stage},
    order::Contender,
    sorted::Map,
    time::{Instant, nanoseconds},
    units::{BytesPerSec, scaled},
};

/// The time over which rates are averaged. Half of it must have passed before a sender is limited.
const WINDOW: Duration = Duration::from_secs(2);
/// The part of its share, in thousandths, that a sender must leave unused to be limited.
const LIMITED_FROM_PERMILLE: u64 = 250;
/// The limit ends once less than this part of it is unused.
const LIMITED_UNTIL_PERMILLE: u64 = 80;
/// The limit, in thousandths of the mean rate. With more, the link idles; with less, a burst takes longer.
const LIMIT_PERMILLE: u64 = 1250;

/// How one sender has used its tokens lately.
#[derive(Debug, Clone, Hash)]
struct Usage {
    /// The migration that was last seen to send.
    vm: VmId,
    since: Instant,
    updated_at: Instant,
    mean_rate: BytesPerSec,
    /// The part of its share for which it had no data.
    unused_permille: u64,
    has_gaps: bool,
}

impl Usage {
    fn new(now: Instant, vm: VmId) -> Self {
        let mean_rate = BytesPerSec(0);
        Self { vm, since: now, updated_at: now, mean_rate, unused_permille: 0, has_gaps: false }
    }

    fn is_current(&self, now: Instant) -> bool {
        now.since(self.updated_at) < WINDOW
    }

    fn add(&mut self, now: Instant, report: &LinkReport, share: BytesPerSec) {
        let unused = match report.held_back {
            HeldBack::Source => scaled(share.0.saturating_sub(report.sent.0), 1000, share.0),
            _ => 0,
        };
        let whole = nanoseconds(now.since(self.since).min(WINDOW)).max(1);
        let part = nanoseconds(now.since(self.updated_at)).min(whole);
        let mean =
            |old, new| scaled(old, whole - part, whole).saturating_add(scaled(new, part, whole));
        self.mean_rate = BytesPerSec(mean(self.mean_rate.0, report.sent.0));
        self.unused_permille = mean(self.unused_permille, unused);
        self.updated_at = now;
        let least = if self.has_gaps { LIMITED_UNTIL_PERMILLE } else { LIMITED_FROM_PERMILLE };
        self.has_gaps = now.since(self.since) >= WINDOW / 2 && self.unused_permille >= least;
    }
}

/// The senders whose migrations are sending.
#[derive(Debug, Clone, Default, Hash)]
pub(super) struct Gaps {
    senders: Map<(LinkId, NodeId), Usage>,
}

impl Gaps {
    /// Takes a sender's report of a link, of which so much is `usable`. The set-up of a migration is no gap.
    pub(super) fn note(
        &mut self,
        now: Instant,
        sender: NodeId,
        (report, heads): (&LinkReport, &[HeadVm]),
        usable: BytesPerSec,
    ) {
        self.senders.retain(|_, usage| usage.is_current(now));
        let (key, share) = ((report.link, sender), usable.share(report.tokens));
        let known = self.senders.remove(&key);
        let is_sending = |head: &&HeadVm| {
            let has_sent = head.rate.0 > 0 || known.as_ref().is_some_and(|it| it.vm == head.vm);
            head.link == report.link && head.stage == Stage::Moving && has_sent
        };
        if let Some(head) = heads.iter().find(is_sending).filter(|_| share.0 > 0) {
            let mut usage = Usage { vm: head.vm, ..known.unwrap_or(Usage::new(now, head.vm)) };
            usage.add(now, report, share);
            self.senders.insert(key, usage);
        }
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
        let mut with_gaps = (self.senders.iter())
            .filter(|((by, _), usage)| *by == link && usage.has_gaps && usage.is_current(now))
            .peekable();
        if with_gaps.peek().is_none() {
            return plain;
        }
        let mut limited = order.to_vec();
        for ((_, sender), usage) in with_gaps {
            limit(&mut limited, *sender, usage.mean_rate.permille(LIMIT_PERMILLE));
        }
        let filled = allocate(&limited);
        if is_better(order, &plain, &filled) { filled } else { plain }
    }
}

/// Limits a sender's only migration, so that its next one may start too. A sender with several is limited as a whole,
/// since its processors are probably the cause.
fn limit(order: &mut [Contender], sender: NodeId, rate: BytesPerSec) {
    let is_running = |one: &Contender| one.source == sender && !one.waits();
    let running = || order.iter().filter(|one| is_running(one));
    let Some(first) = order.iter().position(is_running) else { return };
    let is_peer = |one: &Contender| one.vm.priority >= order[first].vm.priority;
    if !order[first + 1..].iter().any(is_peer) || running().any(|one| one.vm.stage != Stage::Moving)
    {
        return;
    }
    let floors = running().fold(0, |sum: u64, one| sum.saturating_add(one.vm.floor.0));
    // Below that rate, a stall would not be recognised.
    let rate = rate.max(BytesPerSec(floors)).max(STALLED_RATE.permille(2000));
    if running().count() == 1 {
        order[first].vm.most = rate.limited_by([order[first].vm.most]);
        return;
    }
    for one in order.iter_mut().filter(|one| one.source == sender) {
        one.source_nic = rate.limited_by([one.source_nic]);
    }
}

/// Whether some VM gains, none loses its share, and none loses tokens to a lower priority.
fn is_better(order: &[Contender], plain: &[Share], filled: &[Share]) -> bool {
    let tokens = |shares: &[Share], vm| shares.iter().find(|it| it.vm == vm).map(|it| it.tokens);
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
    lowest_gainer.is_some_and(|lowest| lowest >= highest_loser)
}
