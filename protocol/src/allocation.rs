//! Divides a link among the VMs, in their order. Each gets as much as it can use.
//!
//! Invariants:
//! - the shares of a link never add up to more than its tokens;
//! - *head first*: no VM gets tokens while an earlier one that could use them waits. A VM whose floor exceeds the free
//!   tokens cannot use them, so VMs that will finish before it could start may pass it;
//! - a VM that is about to finish, or is switching over, keeps what it needs. The next one starts just early enough
//!   for its set-up to end when the link becomes free. VMs that take less time than that share the link.

use alloc::vec::Vec;
use core::time::Duration;

use crate::{
    ids::{NodeId, VmId},
    message::Stage,
    order::Contender,
    tuning::{Constant, Name, Tuning},
    units::{BytesPerSec, LINK_TOKENS, scaled},
};

/// Tokens for the next VM's set-up while the previous one finishes, if one VM at a time has the link. More slow the
/// previous VM. With fewer, the new streams are still in slow start when the link becomes free.
pub(crate) const STARTER: Constant<u16> = Name::Starter.of(50);
/// Fewest free tokens on which a further VM starts. With fewer, it takes very long and the link gains under a tenth.
/// With more, a larger part of the link stays idle.
pub(crate) const WORTH_STARTING: Constant<u16> = Name::WorthStarting.of(100);
/// The same for a VM whose interfaces or streams carry less than that, in thousandths of what they carry. With less,
/// it takes much longer than necessary. With more, a link that many such VMs share is not filled.
pub(crate) const WORTH_OF_BEST_PERMILLE: Constant<u32> = Name::WorthOfBest.of(750).near(1000);
/// Tokens that a VM keeps for its switchover once its last pages are due: for device state, and for late pages. More
/// leave that part of the link idle at each switchover.
pub(crate) const SWITCHING: Constant<u16> = Name::Switching.of(250);
/// Part of its floor that a VM needs to start, in thousandths. Shares are rounded, and may change by a slice. With
/// less, guests start that cannot converge. With more, they wait for the last token.
pub(crate) const ENOUGH_PERMILLE: Constant<u64> = Name::Enough.of(900).near(1000);
/// Time to pass tokens to another host, without round trips: the next allocation, and the spacing of two messages.
/// With less, the link idles before each VM. With more, two VMs share it.
pub(crate) const HANDOVER: Constant<Duration> = Name::Handover.of(Duration::from_millis(120));
/// The same in half round trips: the reduced grant, its confirmation, and the new grant. See [`HANDOVER`].
pub(crate) const HANDOVER_HALF_ROUND_TRIPS: Constant<u32> = Name::HandoverHalfRoundTrips.of(3);
/// Round trips of TCP's slow start, of about eight, that overlap with the previous VM. More slow that VM, and fewer
/// leave a gap.
pub(crate) const SLOW_START_ROUND_TRIPS: Constant<u32> = Name::SlowStartRoundTrips.of(2);
/// Round trips until a VM's sixteen streams carry a good part of a fast link. VMs that finish sooner migrate several
/// at a time. With fewer, more of the link is idle. With more, each VM takes longer than necessary.
pub(crate) const GAINING_SPEED_ROUND_TRIPS: Constant<u32> = Name::GainingSpeedRoundTrips.of(4);

/// One VM's share of a link.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Share {
    /// Its source.
    pub source: NodeId,
    /// Its destination, or the likely one; see [`HeadVm::end`](crate::message::HeadVm).
    pub to: Option<NodeId>,
    /// The VM.
    pub vm: VmId,
    /// Tokens of the link.
    pub tokens: u16,
    /// Its tokens once the VMs that are about to finish have done so. Zero if it is one of them.
    pub soon: u16,
}

/// The time to pass tokens to another host.
fn handover(tuning: Tuning, round_trip: Duration) -> Duration {
    tuning.of(HANDOVER) + round_trip * tuning.of(HANDOVER_HALF_ROUND_TRIPS) / 2
}

/// How long before the end of one VM the first waiting one starts.
fn lead(tuning: Tuning, round_trip: Duration, order: &[Contender]) -> Duration {
    let setup = order.iter().find(|one| one.waits()).map(|one| one.vm.setup());
    let slow_start = round_trip * tuning.of(SLOW_START_ROUND_TRIPS);
    setup.unwrap_or_default() + handover(tuning, round_trip) + slow_start
}

/// Divides a link among the VMs in `order`, at least `width` of them if so many can start above their
/// floors. `capacity` is what may be divided.
pub fn allocate(
    tuning: Tuning,
    capacity: BytesPerSec,
    width: u16,
    round_trip: Duration,
    order: &[Contender],
) -> Vec<Share> {
    let times = Times {
        lead: lead(tuning, round_trip, order),
        slow_start_time: round_trip * tuning.of(GAINING_SPEED_ROUND_TRIPS),
    };
    divide(tuning, capacity, width, times, order)
}

/// The delays of a start. They are zero when only the steady number of migrations is wanted.
#[derive(Clone, Copy, Default)]
struct Times {
    /// From the start until the first bytes are sent.
    lead: Duration,
    /// The duration of TCP's slow start.
    slow_start_time: Duration,
}

/// [`allocate`] with given delays.
fn divide(
    tuning: Tuning,
    capacity: BytesPerSec,
    width: u16,
    times: Times,
    order: &[Contender],
) -> Vec<Share> {
    let Times { lead, slow_start_time } = times;
    let each = LINK_TOKENS.div_ceil(width.max(1));
    let part = |tokens: Constant<u16>| tuning.of(tokens).div_ceil(width.max(1));
    let mut left = LINK_TOKENS;
    // The free tokens once the VMs that are about to finish have done so.
    let mut left_soon = LINK_TOKENS;
    let mut shares: Vec<Share> = Vec::new();
    // The shares of the other VMs at that time.
    let mut later: Vec<Share> = Vec::new();
    // Tokens that finishing VMs release for the next set-up. Running migrations do not get them.
    let mut set_aside = 0;
    // How long a waiting VM will lack its floor. VMs that finish within that time may pass it.
    let mut gap: Option<Duration> = None;
    for (index, contender) in order.iter().enumerate() {
        if left == 0 {
            break;
        }
        let vm = &contender.vm;
        let limits = Limits::of(capacity, contender);
        let others_wait = index + 1 < order.len();
        let floor = tokens_for(capacity, vm.floor);
        // A VM that finishes within slow start gets only its mean rate.
        let brief = if slow_start_time.is_zero() {
            LINK_TOKENS
        } else {
            tokens_for(capacity, BytesPerSec::measured(vm.whole, vm.setup() + slow_start_time))
        };
        let wanted = |most: u16| most.min(each.min(brief).max(floor));
        let all = wanted(limits.most(&shares)).min(left);
        let soon = wanted(limits.most(&later)).min(left_soon);
        let ends_within = |time| finishes_within(time, capacity.share(all), contender);
        // A guest whose share is below its dirty rate would never finish.
        let all_but_starter = all.saturating_sub(part(STARTER)).max(all / 2).max(floor.min(all));
        let (tokens, soon) = match vm.stage {
            // Its last pages are due.
            Stage::Switching if others_wait && ends_within(Duration::ZERO) => {
                (all.min(part(SWITCHING)), 0)
            }
            Stage::Switching | Stage::Moving if others_wait && ends_within(lead) => {
                set_aside += all - all_but_starter;
                (all_but_starter, 0)
            }
            Stage::Switching => (all, soon),
            // No other VM could start beside it.
            Stage::Moving if left_soon - soon < part(WORTH_STARTING) => (all, soon),
            // It is still being set up.
            Stage::Moving if vm.rate.0 == 0 => {
                (all.min(left.saturating_sub(set_aside).max(part(STARTER))), soon)
            }
            Stage::Moving => (all.min(left.saturating_sub(set_aside)), soon),
            Stage::Reserved | Stage::Queued => {
                let best = u32::from(limits.most(&[]).min(brief));
                let of_best = (best * tuning.of(WORTH_OF_BEST_PERMILLE)).div_ceil(1000) as u16;
                let worth = part(WORTH_STARTING).min(of_best);
                if left_soon < worth && !shares.is_empty() {
                    break;
                }
                let enough = (u64::from(floor) * tuning.of(ENOUGH_PERMILLE)).div_ceil(1000) as u16;
                if left_soon < enough && !shares.is_empty() {
                    let free = free_after(capacity, enough - left_soon, &later, order);
                    gap = Some(gap.map_or(free, |gap| gap.min(free)));
                    continue;
                }
                // Its source is busy with another VM, so a later one may do better.
                if soon < worth && !shares.is_empty() {
                    continue;
                }
                let over = || vm.setup() + vm.takes_at(capacity.share(soon));
                if gap.is_some_and(|gap| over() > gap) {
                    continue;
                }
                (all.max(part(STARTER)).min(left), soon)
            }
        };
        left -= tokens;
        let share = Share { source: contender.source, to: vm.end(), vm: vm.vm, tokens, soon };
        shares.push(share);
        if soon > 0 {
            left_soon -= soon;
            later.push(Share { tokens: soon, ..share });
        }
    }
    // Unused tokens go to the first migration that can use them.
    for contender in order.iter().filter(|one| !one.waits()) {
        if left == 0 {
            break;
        }
        let Some(place) = shares.iter().position(|share| share.vm == contender.vm.vm) else {
            continue;
        };
        let more = Limits::of(capacity, contender).most(&shares).min(left);
        shares[place].tokens += more;
        left -= more;
    }
    shares
}

/// The time until finishing VMs have freed the `lacking` tokens.
fn free_after(
    capacity: BytesPerSec,
    lacking: u16,
    shares: &[Share],
    order: &[Contender],
) -> Duration {
    let ends = shares.iter().filter_map(|share| {
        let one = order.iter().find(|one| one.vm.vm == share.vm)?;
        Some((one.vm.takes_at(capacity.share(share.tokens)), share.tokens))
    });
    let mut ends: Vec<(Duration, u16)> = ends.collect();
    ends.sort_unstable();
    let mut free = 0;
    let enough = ends.into_iter().find(|(_, tokens)| {
        free += tokens;
        free >= lacking
    });
    enough.map_or(Duration::ZERO, |(time, _)| time)
}

/// How many VMs would migrate at once with this `capacity`, apart from overlaps at their ends.
pub fn under_way(
    tuning: Tuning,
    capacity: BytesPerSec,
    width: u16,
    round_trip: Duration,
    order: &[Contender],
) -> usize {
    let lead = lead(tuning, round_trip, order);
    let lasting = order.iter().filter(|contender| match contender.vm.stage {
        Stage::Switching => false,
        Stage::Moving => !finishes_within(lead, capacity, contender),
        Stage::Reserved | Stage::Queued => true,
    });
    let lasting: Vec<Contender> = lasting.copied().collect();
    divide(tuning, capacity, width, Times::default(), &lasting).len()
}

/// The most tokens that a VM can use.
struct Limits<'a> {
    contender: &'a Contender,
    /// The limits of the VM itself, of its source's interface, and of its destination's.
    most: [u16; 3],
}

impl<'a> Limits<'a> {
    fn of(capacity: BytesPerSec, contender: &'a Contender) -> Self {
        let limit = |most: BytesPerSec| match most {
            BytesPerSec(0) => LINK_TOKENS,
            most => tokens_for(capacity, most),
        };
        let alone = limit(contender.vm.reach).min(limit(contender.vm.most));
        let [source, destination] = [contender.source_nic, contender.destination_nic].map(limit);
        Self { contender, most: [alone, source, destination] }
    }

    /// The tokens that it can use beyond the `shares` of itself and of the VMs on the same interfaces.
    fn most(&self, shares: &[Share]) -> u16 {
        let Contender { source, vm, .. } = self.contender;
        let mut left = self.most;
        for share in shares {
            let same_end = share.to.is_some() && share.to == vm.end();
            let mine = [share.vm == vm.vm, share.source == *source, same_end];
            for (left, _) in left.iter_mut().zip(mine).filter(|(_, mine)| *mine) {
                *left = left.saturating_sub(share.tokens);
            }
        }
        left.into_iter().fold(LINK_TOKENS, u16::min)
    }
}

fn tokens_for(capacity: BytesPerSec, rate: BytesPerSec) -> u16 {
    let tokens = scaled(rate.0, LINK_TOKENS.into(), capacity.0).saturating_add(1);
    u16::try_from(tokens).unwrap_or(LINK_TOKENS).min(LINK_TOKENS)
}

fn finishes_within(lead: Duration, rate: BytesPerSec, contender: &Contender) -> bool {
    contender.vm.takes_at(rate) <= lead
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        ids::{EvacuationId, LinkId},
        message::HeadVm,
    };

    const CAPACITY: BytesPerSec = BytesPerSec(50_000_000);

    fn contender(number: u8, stage: Stage, bytes: u64, floor: u64) -> Contender {
        Contender {
            source: NodeId(number.into()),
            vm: HeadVm {
                vm: VmId([number; 16]),
                evacuation: EvacuationId(1),
                link: LinkId(1),
                stage,
                priority: 50,
                bytes,
                whole: if stage == Stage::Queued { bytes } else { 1 << 32 },
                dirty_rate: 0,
                floor: BytesPerSec(floor),
                most: BytesPerSec(0),
                reach: BytesPerSec(0),
                to: None,
                towards: None,
                rate: BytesPerSec(0),
                setup_ms: 200,
                yields: false,
                group: None,
            },
            source_bytes: bytes,
            source_nic: BytesPerSec(0),
            destination_nic: BytesPerSec(0),
            time_left: None,
        }
    }

    fn shares(width: u16, order: &[Contender]) -> Vec<Share> {
        allocate(Tuning::default(), CAPACITY, width, Duration::from_millis(40), order)
    }

    fn tokens(order: &[Contender]) -> Vec<u16> {
        shares(1, order).iter().map(|share| share.tokens).collect()
    }

    #[test]
    fn one_vm_at_a_time_while_it_has_far_to_go() {
        let order =
            [contender(1, Stage::Moving, 1 << 30, 0), contender(2, Stage::Queued, 1 << 28, 0)];
        assert_eq!(tokens(&order), [1000]);
    }

    #[test]
    fn the_next_starts_while_the_last_finishes() {
        let order =
            [contender(1, Stage::Moving, 1 << 20, 0), contender(2, Stage::Queued, 1 << 28, 0)];
        assert_eq!(tokens(&order), [950, 50]);
        let mut order = order;
        order[0].vm.floor = BytesPerSec(CAPACITY.0 / 100 * 98);
        assert_eq!(tokens(&order), [981, 19], "not below what its guest rewrites");
        order[0].vm.floor = BytesPerSec(0);
        order[1].vm.setup_ms = 10_000;
        order[0].vm.bytes = 300_000_000;
        assert_eq!(tokens(&order), [950, 50], "earlier where a start takes longer");
        order[1].vm.setup_ms = 100;
        assert_eq!(tokens(&order), [1000]);
    }

    /// Each of two interfaces carries a little more than half of the link.
    #[test]
    fn tokens_of_a_finishing_vm_go_to_the_next_and_not_to_a_running_one() {
        let interface = BytesPerSec(CAPACITY.0 * 27 / 50);
        let through_an_interface = |number, stage, bytes| {
            let mut one = contender(number, stage, bytes, 0);
            (one.source_nic, one.vm.most) = (interface, interface);
            one
        };
        let ends = through_an_interface(1, Stage::Moving, 1 << 20);
        let mut goes_on = through_an_interface(2, Stage::Moving, 1 << 28);
        goes_on.vm.rate = interface;
        let next = through_an_interface(3, Stage::Queued, 1 << 28);
        assert_eq!(tokens(&[ends, goes_on, next]), [491, 459, 50]);
        let mut is_set_up = next;
        is_set_up.vm.stage = Stage::Moving;
        assert_eq!(tokens(&[ends, goes_on, is_set_up])[2], 50);
        is_set_up.vm.rate = BytesPerSec(1_000_000);
        assert_eq!(tokens(&[ends, goes_on, is_set_up])[2], 50, "it keeps that once it flows");
    }

    #[test]
    fn vms_that_finish_within_slow_start_share_the_link() {
        let brief = |number, stage| {
            let mut one = contender(number, stage, 8 << 20, 0);
            one.vm.whole = 8 << 20;
            one
        };
        let order = [
            brief(1, Stage::Moving),
            brief(2, Stage::Queued),
            brief(3, Stage::Queued),
            contender(4, Stage::Queued, 1 << 28, 0),
        ];
        // 360 ms until it has its speed, and 168 ms of the link.
        assert_eq!(tokens(&order), [417, 467, 116]);
        assert_eq!(tokens(&order[3..]), [1000]);
    }

    #[test]
    fn a_switchover_has_the_link_until_its_last_pages_are_due() {
        let next = contender(2, Stage::Moving, 1 << 28, 0);
        assert_eq!(tokens(&[contender(1, Stage::Switching, 1 << 20, 0), next]), [950, 50]);
        assert_eq!(tokens(&[contender(1, Stage::Switching, 0, 0), next]), [250, 750]);
        let other = contender(2, Stage::Switching, 12 << 20, 0);
        assert_eq!(tokens(&[contender(1, Stage::Switching, 10 << 20, 0), other]), [950, 50]);
    }

    #[test]
    fn a_host_starts_one_vm_for_one_that_ends() {
        let through_an_interface = |number, stage, bytes| {
            let mut one = contender(number, stage, bytes, 0);
            one.source = NodeId(1);
            one.source_nic = BytesPerSec(CAPACITY.0 / 4);
            one.vm.most = one.source_nic;
            one
        };
        let order = [
            through_an_interface(1, Stage::Moving, 1 << 20),
            through_an_interface(2, Stage::Moving, 1 << 28),
            through_an_interface(3, Stage::Queued, 1 << 28),
            contender(4, Stage::Queued, 1 << 28, 0),
        ];
        let all = shares(1, &order);
        let vms: Vec<u8> = all.iter().map(|share| share.vm.0[0]).collect();
        assert_eq!(vms, [1, 2, 4], "the second has what the first leaves: {all:?}");
        let all = shares(1, &[order[0], order[2], order[2]]);
        assert_eq!(all.len(), 2, "{all:?}");
    }

    /// Each interface carries what passes through it: one that is slower than the other is not full
    /// because the other one is busy.
    #[test]
    fn a_slow_interface_at_one_end_is_not_filled_at_the_other() {
        let between = |number, source, to, reach| {
            let mut one = contender(number, Stage::Queued, 1 << 30, 0);
            (one.source, one.vm.to) = (NodeId(source), Some(NodeId(to)));
            one.vm.reach = BytesPerSec(reach);
            one
        };
        let (slow, fast) = (BytesPerSec(CAPACITY.0 / 4), BytesPerSec(CAPACITY.0 * 4));
        let mut first = between(1, 1, 11, CAPACITY.0 / 2);
        first.vm.stage = Stage::Moving;
        (first.source_nic, first.destination_nic, first.vm.most) = (fast, fast, fast);
        let mut to_a_slow_host = between(2, 1, 12, 0);
        (to_a_slow_host.source_nic, to_a_slow_host.destination_nic) = (fast, slow);
        let mut from_a_slow_host = between(3, 2, 11, 0);
        (from_a_slow_host.source_nic, from_a_slow_host.destination_nic) = (slow, fast);
        for mut next in [to_a_slow_host, from_a_slow_host] {
            next.vm.most = slow;
            assert_eq!(tokens(&[first, next]), [501, 251]);
        }
    }

    #[test]
    fn a_part_of_the_link_is_no_less_than_the_floor() {
        let order = [contender(1, Stage::Queued, 1 << 30, 26_000_000)];
        let shares = shares(3, &order);
        assert!(CAPACITY.share(shares[0].tokens) >= order[0].vm.floor, "{shares:?}");
    }

    /// The first has a quarter of the link, and takes long.
    #[test]
    fn a_vm_may_pass_one_that_waits_longer_for_its_floor() {
        let mut slow = contender(1, Stage::Moving, 2 << 30, 0);
        slow.vm.most = BytesPerSec(CAPACITY.0 / 4);
        let dirty = contender(2, Stage::Queued, 1 << 28, 45_000_000);
        let brief = contender(3, Stage::Queued, 1 << 28, 0);
        let long = contender(4, Stage::Queued, 16 << 30, 0);
        let vms = |order: &[Contender]| -> Vec<u8> {
            shares(1, order).iter().map(|share| share.vm.0[0]).collect()
        };
        assert_eq!(vms(&[slow, dirty, long, brief]), [1, 3]);
        let mut floorless = dirty;
        floorless.vm.floor = BytesPerSec(0);
        assert_eq!(vms(&[slow, floorless, brief]), [1, 2]);
        assert_eq!(vms(&[dirty, long, brief]), [2], "it has all");
    }

    #[test]
    fn none_starts_below_the_floor_that_it_will_soon_need() {
        let dirty = contender(2, Stage::Queued, 1 << 28, 40_000_000);
        assert_eq!(tokens(&[contender(1, Stage::Moving, 1 << 30, 10_000_000), dirty]), [1000]);
        let mut half = contender(1, Stage::Moving, 1 << 30, 0);
        half.vm.most = BytesPerSec(CAPACITY.0 / 2);
        assert_eq!(tokens(&[half, dirty]), [501], "half of the link is less than its floor");
        let ending = contender(1, Stage::Moving, 1 << 20, 0);
        assert_eq!(tokens(&[ending, dirty]), [950, 50], "all of it will be free");
    }
}
