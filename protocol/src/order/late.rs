//! Who waits and cannot be away in time, and who goes first so that fewer are late.
//!
//! All nodes must come to the same result, so nothing here depends on the order in which the VMs are given.

use alloc::vec::Vec;
use core::{cmp::Reverse, time::Duration};

use crate::{
    ids::{NodeId, VmId},
    message::Stage,
    order::{Contender, about},
    sorted::{Map, Set},
    tuning::{Constant, Name, Tuning},
    units::BytesPerSec,
};

/// How many times the time that everything takes a VM must have left for its limit not to press: it leaves in time anywhere in
/// the order then, even if the link falls to a fourth. With less a link that sags costs VMs; with more all others wait for those of
/// hosts whose batteries will last.
pub(crate) const PRESSING: Constant<u32> = Name::Pressing.of(4);
/// Late VMs of lower classes that are tried before the higher ones at most: each costs as much as to find out who is late. More
/// is work without end where thousands are; with fewer one that could be saved has its try later.
pub(crate) const TRIED_FIRST: Constant<usize> = Name::TriedFirst.of(8);
/// Part of the time that those of higher classes have, thousandths, up to which they may need it if a lower one
/// goes first. With more an estimate that is tried upward costs one of them; with less fewer of the lower ones are saved.
pub(crate) const AMPLE_PERMILLE: Constant<u32> = Name::Ample.of(750).near(1000);

/// Lets what moves, and has time enough, give way where a VM that waits would miss its limit for that alone.
/// Returns those that are late all the same.
pub(crate) fn give_way(
    tuning: Tuning,
    capacity: BytesPerSec,
    whole: Duration,
    order: &mut Vec<Contender>,
) -> Set<VmId> {
    let without = late(capacity, order);
    if without.is_empty() {
        return without;
    }
    let gives_way = |one: &Contender| {
        let moves = one.vm.stage == Stage::Moving && !one.vm.yields;
        moves && one.time_left.is_none_or(|left| has_ample_time(tuning, left, whole))
    };
    if !order.iter().any(gives_way) {
        return without;
    }
    let mut giving_way = order.clone();
    for one in giving_way.iter_mut() {
        one.vm.yields |= gives_way(one);
    }
    let with = late(capacity, &giving_way);
    if with.len() >= without.len() {
        return without;
    }
    *order = giving_way;
    with
}

/// Lets migrations give way to VMs of higher classes that would miss their limits for that alone, even if the lower
/// ones then miss theirs.
pub(crate) fn give_way_to_higher(tuning: Tuning, capacity: BytesPerSec, order: &mut [Contender]) {
    let moves = |one: &Contender| {
        one.vm.stage == Stage::Moving && !one.vm.yields && !one.sends_its_last(capacity)
    };
    let Some(lowest) = order.iter().filter(|one| moves(one)).map(|one| one.vm.priority).min()
    else {
        return;
    };
    let limited = order.iter().filter(|one| one.time_left.is_some() && one.vm.priority > lowest);
    let classes: Set<Reverse<u8>> = limited.map(|one| Reverse(one.vm.priority)).collect();
    for &Reverse(class) in classes.iter().take(tuning.of(TRIED_FIRST)) {
        let is_lower = |one: &Contender| moves(one) && one.vm.priority < class;
        // A higher one that has begun may still be behind a lower one that is nearer to its end.
        let mut trial = order.to_vec();
        trial.retain(|one| !one.waits() || one.vm.priority >= class);
        for one in trial.iter_mut().filter(|one| moves(one) && !is_lower(one)) {
            one.vm.stage = Stage::Reserved;
        }
        let before = late(capacity, &trial).len();
        trial.retain(|one| !is_lower(one));
        if before > 0 && late(capacity, &trial).len() < before {
            order.iter_mut().filter(|one| is_lower(one)).for_each(|one| one.vm.yields = true);
            return;
        }
    }
}

/// Whether a VM leaves in time anywhere in the order, where everything takes so long.
pub(crate) fn has_ample_time(tuning: Tuning, left: Duration, whole: Duration) -> bool {
    left > whole * tuning.of(PRESSING)
}

/// Lets those that would be late behind higher classes go before them where none of these is late for that: all of them are
/// known to have time. One is tried alone first, and then with all of its class that must be away by then: where several of a host
/// are left, another one would be late in its place. Returns those that are late all the same.
pub(crate) fn let_first(
    tuning: Tuning,
    capacity: BytesPerSec,
    mut late_ones: Set<VmId>,
    order: &mut [Contender],
) -> Set<VmId> {
    let waiting = order.iter().filter(|one| one.waits());
    let highest = waiting.map(|one| one.vm.priority).max().unwrap_or_default();
    // The shortest first, and not as they come: all nodes must try the same ones.
    let could = |one: &Contender| {
        let makes_it = one.time_left.is_some_and(|left| one.alone(capacity) <= left);
        one.waits() && makes_it && one.vm.group.is_none() && one.vm.priority < highest
    };
    let is_late = |place: &usize| late_ones.contains(&order[*place].vm.vm);
    let mut places: Vec<usize> =
        (0..order.len()).filter(|place| is_late(place) && could(&order[*place])).collect();
    places.sort_unstable_by_key(|place| (order[*place].vm.bytes, order[*place].vm.vm));
    let mut raised = Vec::from_iter(order.iter().map(|_| false));
    let mut in_vain = Vec::new();
    for place in places.into_iter().take(tuning.of(TRIED_FIRST)) {
        if !late_ones.contains(&order[place].vm.vm) {
            continue;
        }
        let (class, left) = (order[place].vm.priority, order[place].time_left.map(about));
        let is_alike = |one: &Contender| {
            could(one) && one.vm.priority == class && one.time_left.map(about) <= left
        };
        let mut trials = Vec::from([Vec::from([place])]);
        if !in_vain.contains(&(class, left)) {
            trials.push((0..order.len()).filter(|place| is_alike(&order[*place])).collect());
        }
        for tried in trials {
            tried.iter().for_each(|place| raised[*place] = true);
            if spares_higher(tuning, capacity, order, &raised, class) {
                tried.iter().for_each(|place| order[*place].vm.priority = highest);
                let now_late = late(capacity, order);
                if now_late.len() < late_ones.len() && now_late.is_subset(&late_ones) {
                    late_ones = now_late;
                    break;
                }
                tried.iter().for_each(|place| order[*place].vm.priority = class);
            }
            tried.iter().for_each(|place| raised[*place] = false);
            in_vain.push((class, left));
        }
    }
    late_ones
}

/// Whether all that wait of higher classes still have ample time if those that are `raised` go first, with what their hosts have not
/// told of yet: a host tells of its next VMs only, and the estimate of the link may be too high for a moment.
fn spares_higher(
    tuning: Tuning,
    capacity: BytesPerSec,
    order: &[Contender],
    raised: &[bool],
    class: u8,
) -> bool {
    /// What a host still has of higher classes.
    struct Host {
        left: Duration,
        work: Duration,
        /// How many others it has told of that wait.
        others: usize,
        untold: u64,
    }
    let time = |one: &Contender| one.vm.takes_at(capacity);
    let mut hosts: Map<NodeId, Host> = Map::new();
    let mut at = Duration::ZERO;
    for (place, one) in order.iter().enumerate() {
        if raised[place] || !one.waits() && !one.vm.yields {
            at = at.saturating_add(time(one));
        } else if one.waits() && one.vm.priority > class {
            let Some(left) = one.time_left else { return false };
            let new = Host { left, work: Duration::ZERO, others: 0, untold: one.source_bytes };
            let host = hosts.entry(one.source).or_insert(new);
            host.work = host.work.saturating_add(time(one));
        }
    }
    for one in order {
        if let Some(host) = hosts.get_mut(&one.source) {
            host.untold = host.untold.saturating_sub(one.vm.bytes);
            host.others += usize::from(one.waits() && one.vm.priority <= class);
        }
    }
    let mut hosts: Vec<Host> = hosts.into_values().collect();
    hosts.sort_by_key(|host| host.left);
    hosts.into_iter().all(|host| {
        // Its longest VM is told of whatever its class, the others in their order.
        let untold = if host.others < 2 { host.untold } else { 0 };
        at = at.saturating_add(host.work).saturating_add(capacity.time_for(untold));
        at.saturating_mul(1000) <= host.left.saturating_mul(tuning.of(AMPLE_PERMILLE))
    })
}

/// VMs that wait and cannot all make their deadlines: in each class, highest first, the longest of
/// those that do not fit are left out until the rest does. Those without one go before lower classes, and are never late.
fn late(capacity: BytesPerSec, all: &[Contender]) -> Set<VmId> {
    let mut late = Set::new();
    let waiting = || all.iter().filter(|one| one.waits());
    if waiting().all(|one| one.time_left.is_none()) {
        return late;
    }
    let time = |one: &Contender| one.vm.takes_at(capacity);
    // Mostly there is time for everything, whatever comes first.
    let whole = all.iter().fold(Duration::ZERO, |sum, one| sum.saturating_add(time(one)));
    let is_soon = |one: &Contender| {
        one.time_left.is_none_or(|left| whole <= left && one.alone(capacity) <= left)
    };
    if waiting().all(is_soon) {
        return late;
    }
    let mut waiting: Vec<&Contender> = waiting().collect();
    waiting.sort_by_key(|one| {
        (Reverse(one.vm.priority), one.time_left.unwrap_or(Duration::MAX), one.vm.vm)
    });
    // What yields comes after all that wait.
    let moving = all.iter().filter(|one| !one.waits() && !one.vm.yields);
    let moving: Vec<(u32, Duration)> =
        moving.map(|one| (one.part_of(capacity), time(one))).collect();
    let mut at = Duration::ZERO;
    let mut class: Vec<(Duration, VmId)> = Vec::new();
    let mut priority = None;
    for one in waiting {
        if priority.replace(one.vm.priority) != Some(one.vm.priority) {
            class.clear();
        }
        let alone = one.alone(capacity);
        at += time(one);
        if one.time_left.is_none() {
            continue;
        }
        class.push((time(one), one.vm.vm));
        let too_slow = one.time_left.is_some_and(|left| alone > left);
        if too_slow {
            let (took, vm) = class.pop().expect("just pushed");
            at -= took;
            late.insert(vm);
        } else if one.time_left.is_some_and(|left| beside(at, &moving) > left) {
            let longest = class.iter().enumerate().max_by_key(|(_, one)| **one);
            let (took, vm) = class.remove(longest.map_or(0, |(index, _)| index));
            at -= took;
            late.insert(vm);
        }
    }
    late
}

/// When the whole link will have had time for so much `work` besides those that move. Each of them is given by the part of the
/// link that it can use, thousandths, and how long it still takes on the whole link: what is slow goes on beside the others.
fn beside(work: Duration, moving: &[(u32, Duration)]) -> Duration {
    let mut over = moving.iter().fold(work, |sum, (_, time)| sum + *time);
    loop {
        let (mut part, mut done) = (0, work);
        for (of_link, time) in moving {
            match *time * 1000 > over * *of_link {
                true => part += of_link,
                false => done += *time,
            }
        }
        let sooner = done * 1000 / 1000_u32.saturating_sub(part).max(1);
        if part >= 1000 || sooner >= over {
            return over;
        }
        over = sooner;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn so_much_time_is_over_beside_what_goes_on() {
        let seconds = Duration::from_secs;
        assert_eq!(beside(seconds(10), &[]), seconds(10));
        assert_eq!(beside(seconds(10), &[(1000, seconds(5))]), seconds(15));
        assert_eq!(beside(seconds(30), &[(250, seconds(100))]), seconds(40));
        assert_eq!(beside(seconds(30), &[(250, seconds(5))]), seconds(35), "it ends meanwhile");
        assert_eq!(beside(seconds(10), &[(600, seconds(90)), (600, seconds(90))]), seconds(190));
    }
}
