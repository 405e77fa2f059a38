//! The one order of all VMs that want the link, computed identically everywhere from gossip.
//!
//! What is under way comes first (nothing is paused half way), nearest to its end first, whatever its
//! class, unless one must be away by a time that presses, or a higher class would be late for it. Before that comes what would take as long as everything else together, since its streams or its host are
//! slow: else each shorter one that begins would hold it up, and the end would wait for it. One such VM of an idle host counts as
//! under way before it has begun. Last comes a VM that does
//! not converge and may not be escalated: that has what all others leave over. Of those that wait:
//! 1. those that can still make their deadline, before the rest: in each priority class, highest
//!    first, the largest set that can (Moore 1968), in order of their deadlines where these press;
//! 2. priority class;
//! 3. those that would outlast everything else if they waited longer: a VM whose streams or whose
//!    source's interface are slower than the link, or one of a host whose whole queue is, so that the end
//!    does not wait for it: whatever takes longest first, and of one such host the shortest VM first;
//! 4. weight over time on the whole link, largest first (Smith 1956), which with equal weights is the
//!    smallest first; of those alike one host's after the other, so that tokens stay where they are.
//!
//! VMs of a group go as one: with the highest class among them, the first of their deadlines, critical if one of them is, with
//! the mean of their times, and before all others of their class once one of them has begun.

pub(crate) mod groups;
pub(crate) mod hosts_first;
pub(crate) mod late;

use alloc::vec::Vec;
use core::{cmp::Reverse, time::Duration};

use crate::{
    ids::{NodeId, VmId},
    message::{HeadVm, Stage},
    order::groups::{Unit, Units},
    order::late::{PRESSING, give_way, give_way_to_higher, has_ample_time, let_first},
    pause::FIRST_PAUSE_MS,
    sorted::{Map, Set},
    time::nanoseconds,
    tuning::{Constant, Name, Tuning},
    units::{BytesPerSec, scaled},
};

/// Part of the time that all together still take from which on a VM or a host that would take as long
/// alone must not wait any longer, thousandths: less than the whole, since it will not have its best
/// rate all the time. With less long VMs go first that could have waited, and all others complete later;
/// with more the end waits for the last one.
pub(crate) const CRITICAL_PERMILLE: Constant<u32> = Name::Critical.of(850).near(1000);
/// Part of the link up to which what moves and would be the last one comes first, thousandths: half, so that the others
/// hardly wait for it. More holds up what is nearly over behind a host that is about as fast as the link, and saves the
/// end next to nothing; less leaves slow hosts without a share while shorter VMs come and go.
pub(crate) const SLOW_PERMILLE: Constant<u64> = Name::Slow.of(500);
/// Part of the link up to which several such VMs go at a time, thousandths: two thirds, so that a second one has half
/// of its own rate at least.
pub(crate) const SEVERAL_PERMILLE: Constant<u64> = Name::Several.of(667).near(1000);
/// How many trials' time a VM may still take for its end to be one that comes soon after a trial. With less
/// hardly any VM ends just then; with more the VM that was begun for a trial waits all the longer for room.
pub(crate) const ENDS_WITHIN_TRIALS: Constant<u32> = Name::EndsWithinTrials.of(2);

/// A VM, and what is known of the host that it leaves.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Contender {
    /// The host.
    pub source: NodeId,
    /// The VM.
    pub vm: HeadVm,
    /// Bytes that the host has still to send, of all its VMs.
    pub source_bytes: u64,
    /// What its source's interface carries of all that leaves through it, bytes per second; zero if
    /// unknown.
    pub source_nic: BytesPerSec,
    /// The same of all that comes to its destination; zero until that is settled.
    pub destination_nic: BytesPerSec,
    /// What is left until the evacuation's deadline or the end of the host's power, whichever is
    /// first. `None` without either, and once it is past.
    pub time_left: Option<Duration>,
}

impl Contender {
    /// The rate that it reaches alone on a link of this capacity. The interface of a destination counts only once it
    /// moves: else its place in the order would change with each room that is set aside for it.
    fn best_rate(&self, capacity: BytesPerSec) -> BytesPerSec {
        self.behind(if self.waits() { self.source_nic } else { self.vm.most }, capacity)
    }

    /// The same of what its streams and these interfaces carry.
    fn behind(&self, interfaces: BytesPerSec, capacity: BytesPerSec) -> BytesPerSec {
        capacity.limited_by([interfaces, self.vm.reach])
    }

    /// The rate that it reaches if it has the link, and both interfaces, to itself.
    pub(crate) fn alone_at(&self, capacity: BytesPerSec) -> BytesPerSec {
        self.behind(self.vm.most, capacity)
    }

    /// How long it takes alone.
    pub(crate) fn alone(&self, capacity: BytesPerSec) -> Duration {
        self.vm.takes_at(self.best_rate(capacity))
    }

    /// Whether it is under way and will be over once a trial that takes so long has been judged, and not
    /// much later. `capacity` counts where it is not known how fast it flows.
    pub(crate) fn ends_after_trial(
        &self,
        tuning: Tuning,
        capacity: BytesPerSec,
        trial: Duration,
    ) -> bool {
        let rate = if self.vm.rate.0 > 0 { self.vm.rate } else { capacity };
        let left = self.vm.takes_at(rate);
        self.vm.stage == Stage::Moving
            && left >= trial
            && left <= trial * tuning.of(ENDS_WITHIN_TRIALS)
    }

    /// How long it takes on the whole link, as the order goes by it. What a guest goes on rewriting is not known before
    /// it moves, only how fast: that counts where hardly anything of the link is left over, since it will not converge.
    /// Measured (`lifeboat-sim experiment dirty-near-share`): VMs complete 3 % sooner than with all rewriting counted.
    fn on_whole_link(&self, capacity: BytesPerSec) -> Duration {
        match self.vm.outruns(capacity) {
            true => self.vm.takes_at(capacity),
            false => capacity.time_for(self.vm.bytes),
        }
    }

    /// The part of the link that it can use while it moves, thousandths.
    pub(crate) fn part_of(&self, capacity: BytesPerSec) -> u32 {
        let part = scaled(self.best_rate(capacity).0, 1000, capacity.0);
        u32::try_from(part).unwrap_or(1000).clamp(1, 1000)
    }

    /// Whether it rewrites nothing and is all but over. A guest that was paused before never says that it switches over, and
    /// its move is given up all the same if its last bytes may not flow.
    fn sends_its_last(&self, capacity: BytesPerSec) -> bool {
        let last = self.best_rate(capacity).bytes_in(Duration::from_millis(FIRST_PAUSE_MS));
        self.vm.floor.0 == 0 && self.vm.bytes <= last.min(self.vm.whole / 2)
    }

    pub(crate) fn waits(&self) -> bool {
        matches!(self.vm.stage, Stage::Queued | Stage::Reserved)
    }

    /// How long it, or its host, still takes, if either would be the last one even if it began now: what it leaves of the link to the
    /// others meanwhile is at least so many thousandths of what these need. `whole`: how long everything takes.
    fn outlasts(
        &self,
        tuning: Tuning,
        capacity: BytesPerSec,
        whole: Duration,
        permille: u32,
    ) -> Option<Duration> {
        let is_last = |alone: Duration, on_whole_link: Duration, bytes: u64| {
            let others = whole.saturating_sub(capacity.time_for(bytes));
            alone.saturating_sub(on_whole_link) >= others * permille / 1000
        };
        let (interface, rate) = (self.source_nic, self.best_rate(capacity));
        let is_slow = interface.0 > 0 && interface < capacity;
        // Its streams and its destination hold back the VM, but not the others of its host. With the interface that these share
        // it does not matter which of them is the last.
        let vm = (rate < capacity && !(self.waits() && is_slow && interface <= rate)).then(|| {
            let alone = self.vm.takes_at(rate);
            // If it does not begin now, it does when the next one ends: about as much later as it takes of the link.
            let takes_turns =
                permille < 1000 && rate <= capacity.permille(tuning.of(SEVERAL_PERMILLE));
            let on_whole_link =
                if takes_turns { Duration::ZERO } else { self.vm.takes_at(capacity) };
            is_last(alone, on_whole_link, self.vm.bytes).then_some(alone)
        });
        let host = is_slow.then(|| {
            let (alone, bytes) = (interface.time_for(self.source_bytes), self.source_bytes);
            is_last(alone, capacity.time_for(bytes), bytes).then_some(alone)
        });
        vm.flatten().max(host.flatten())
    }
}

/// Sorts the VMs that want a link into the common order. `remaining`: bytes that all hosts together
/// have still to send. Behind the first `most` those that wait are left out.
pub fn common_order(
    tuning: Tuning,
    capacity: BytesPerSec,
    remaining: u64,
    mut order: Vec<Contender>,
    most: usize,
) -> Vec<Contender> {
    let is_slow = |one: &Contender| (1..capacity.0).contains(&one.destination_nic.0);
    let slow_ends = order.iter().any(is_slow);
    let under_way = order.iter().filter(|one| !one.waits()).map(|one| one.alone(capacity)).sum();
    let whole = capacity.time_for(remaining);
    let mut figures =
        Figures { capacity, tuning, whole, under_way, joining: Vec::new(), slow_ends };
    let mut units = Units::of(&order, |one| (figures.critical(one), one.on_whole_link(capacity)));
    let own_classes: Vec<u8> = order.iter().map(|one| one.vm.priority).collect();
    for one in order.iter_mut().filter(|one| one.waits()) {
        one.vm.priority = units.get(&one.vm).map_or(one.vm.priority, |unit| unit.priority);
    }
    give_way_to_higher(tuning, capacity, &mut order);
    let late = give_way(tuning, capacity, whole, &mut order);
    let late = let_first(tuning, capacity, late, &mut order);
    figures.joining = figures.that_join(&late, &order);
    for one in order.iter().filter(|one| one.waits() && !late.contains(&one.vm.vm)) {
        units.must_leave(&one.vm, figures.pressing(one));
    }
    // Without groups equal keys mean equal times.
    let grouped = order.iter().any(|one| one.waits() && one.vm.group.is_some());
    let within_group = |place: usize| {
        let one: &Contender = &order[place];
        let group = one.vm.group.filter(|_| one.waits()).map(|group| group.id);
        let class = Reverse(own_classes[place]);
        grouped.then(|| (group, class, one.on_whole_link(capacity)))
    };
    // Contenders are not small: only their places are moved about.
    type Placed = (Key, (NodeId, VmId), usize);
    let key = |(place, one): (usize, &Contender)| {
        (figures.key(&units, &late, one), (one.source, one.vm.vm), place)
    };
    let mut keys: Vec<Placed> = order.iter().enumerate().map(key).collect();
    let compare = |(one, vm, at): &Placed, (other, other_vm, there): &Placed| {
        let by_group = || within_group(*at).cmp(&within_group(*there));
        one.cmp(other).then_with(by_group).then_with(|| vm.cmp(other_vm))
    };
    if keys.len() > most {
        let (_, _, behind) = keys.select_nth_unstable_by(most.max(1) - 1, compare);
        let under_way = behind.iter().filter(|(.., place)| !order[*place].waits());
        let under_way: Vec<Placed> = under_way.copied().collect();
        keys.truncate(most);
        keys.extend(under_way);
    }
    keys.sort_unstable_by(compare);
    keys.into_iter().map(|(.., place)| order[place]).collect()
}

/// A time but for its last digits: hosts know the end of their power by their own clocks and batteries, and all must come to
/// the same order. So times that differ by less than a sixteenth mostly count as the same.
pub(crate) fn about(time: Duration) -> u64 {
    let time = nanoseconds(time);
    let digits = time.checked_ilog2().unwrap_or(0).saturating_sub(3);
    time >> digits << digits
}

/// By what the order is made first, see the module: rank, class, time before a deadline and whether its group has
/// begun; then how long a critical one takes, and the mean of its group. Times are in nanoseconds. To compare keys is
/// most of the work, and two wide numbers are the quickest.
type Key = (u128, u128);

/// By rank, those that are late last, and by class, the highest first and those without one last.
fn rank_and_class(rank: u8, late: bool, class: Option<u8>) -> u32 {
    let class = class.map_or(1 << 8, |class| u32::from(u8::MAX - class));
    u32::from(rank) << 10 | u32::from(late) << 9 | class
}

/// The longest time first, none last.
fn longest_first(time: Option<Duration>) -> u64 {
    time.map_or(u64::MAX, |time| (u64::MAX - 1).saturating_sub(nanoseconds(time)))
}

/// What the keys of all are made from.
struct Figures {
    capacity: BytesPerSec,
    tuning: Tuning,
    /// How long all together take.
    whole: Duration,
    /// How long those take that are under way, one after the other.
    under_way: Duration,
    /// Those that wait and still go with what is under way, see [`Self::that_join`].
    joining: Vec<VmId>,
    /// Whether some go to hosts whose interfaces are slower than the link: nobody knows then how long all take.
    slow_ends: bool,
}

impl Figures {
    /// How long one takes alone that must not wait any longer. What moves has its best rate and needs no more time than
    /// that.
    fn critical(&self, one: &Contender) -> Option<Duration> {
        match one.vm.stage {
            Stage::Switching => None,
            Stage::Moving => self.outlasts(one, 1000).filter(|_| self.is_slow(one)),
            Stage::Reserved | Stage::Queued => {
                self.outlasts(one, self.tuning.of(CRITICAL_PERMILLE))
            }
        }
    }

    fn outlasts(&self, one: &Contender, permille: u32) -> Option<Duration> {
        one.outlasts(self.tuning, self.capacity, self.whole, permille)
    }

    /// The next VM of each idle host that would be the last one, where all of these leave half of the link to the others: they hardly
    /// notice it, and the end would wait for it. None does before one of a higher class, or one that must be away soon.
    fn that_join(&self, late: &Set<VmId>, order: &[Contender]) -> Vec<VmId> {
        let mut next: Map<NodeId, &Contender> = Map::new();
        for one in order.iter().filter(|one| one.waits() && one.vm.group.is_none()) {
            let place = |one: &Contender| (Reverse(one.vm.priority), one.vm.bytes, one.vm.vm);
            if self.is_slow(one) && self.outlasts(one, 1000).is_some() {
                let first = next.entry(one.source).or_insert(one);
                *first = if place(one) < place(first) { one } else { first };
            }
        }
        if next.is_empty() {
            return Vec::new();
        }
        let under_way = order.iter().filter(|one| !one.waits());
        let busy: Set<NodeId> =
            under_way.flat_map(|one| [Some(one.source), one.vm.end()]).flatten().collect();
        let joins = |one: &&Contender| {
            // Who goes there already would notice it well.
            let slow_end = one.vm.end().filter(|_| one.destination_nic < self.capacity);
            [Some(one.source), slow_end].into_iter().flatten().all(|host| !busy.contains(&host))
        };
        let waiting = || order.iter().filter(|one| one.waits() && !late.contains(&one.vm.vm));
        let highest = waiting().map(|one| one.vm.priority).max();
        if waiting().any(|one| self.pressing(one).is_some()) {
            return Vec::new();
        }
        // A guest without its floor would make pass after pass until the slow hosts are empty.
        let converging = order.iter().filter(|one| !one.waits() && !one.vm.yields);
        let floors = converging.map(|one| one.vm.floor.0).fold(0, u64::saturating_add);
        let spare = 1000_u64.saturating_sub(scaled(floors, 1000, self.capacity.0));
        let mut left = self.tuning.of(SLOW_PERMILLE).min(spare);
        let fits = |one: &&Contender| {
            let part = u64::from(one.part_of(self.capacity));
            let fits = Some(one.vm.priority) == highest && part <= left;
            left -= if fits { part } else { 0 };
            fits
        };
        next.into_values().filter(joins).filter(fits).map(|one| one.vm.vm).collect()
    }

    /// Whether its streams and interfaces leave most of the link to others.
    fn is_slow(&self, one: &Contender) -> bool {
        one.best_rate(self.capacity) <= self.capacity.permille(self.tuning.of(SLOW_PERMILLE))
    }

    /// What is left for a VM to leave in, if that is so little that the order may matter.
    fn pressing(&self, one: &Contender) -> Option<Duration> {
        let left = one.time_left?;
        let queue = match one.source_nic {
            BytesPerSec(0) => self.whole,
            nic => nic.time_for(one.source_bytes).max(self.whole),
        };
        let most = queue * self.tuning.of(PRESSING) + one.alone(self.capacity);
        (self.slow_ends || left < most).then_some(left)
    }

    /// The same of one that is under way, as long as it can still make it.
    fn presses_under_way(&self, one: &Contender) -> Option<Duration> {
        let left = one.time_left?;
        (one.alone(self.capacity) <= left && !has_ample_time(self.tuning, left, self.under_way))
            .then_some(left)
    }

    fn key(&self, units: &Units, late: &Set<VmId>, contender: &Contender) -> Key {
        let vm = &contender.vm;
        let late = late.contains(&vm.vm);
        let unit = units.get(vm).filter(|_| contender.waits());
        let critical = unit.map_or_else(|| self.critical(contender), |unit| unit.critical);
        let joins = !late && self.joining.contains(&vm.vm);
        let rank = match vm.stage {
            Stage::Switching => 0,
            Stage::Moving if vm.yields => 3,
            Stage::Moving if contender.sends_its_last(self.capacity) => 0,
            Stage::Reserved | Stage::Queued if !joins => 2,
            _ => 1,
        };
        let waits = rank == 2;
        let before = match (waits, unit) {
            (false, _) => self.presses_under_way(contender),
            (true, None) => self.pressing(contender),
            (true, Some(unit)) => unit.must_leave,
        };
        let before = before.filter(|_| !late).map_or(u64::MAX, about);
        let time = contender.on_whole_link(self.capacity);
        let class = waits.then_some(vm.priority);
        let begun = unit.is_some_and(|unit| unit.begun);
        let mean = unit.map_or(time, Unit::mean);
        let first = u128::from(rank_and_class(rank, late, class)) << 65;
        let first = first | u128::from(before) << 1 | u128::from(!begun);
        let second = u128::from(longest_first(critical)) << 64 | u128::from(nanoseconds(mean));
        (first, second)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        groups::Grouped,
        ids::{EvacuationId, GroupId, LinkId},
    };

    const CAPACITY: BytesPerSec = BytesPerSec(100_000_000);

    fn contender(number: u8, seconds: u64, priority: u8, left: Option<u64>) -> Contender {
        Contender {
            source: NodeId(number.into()),
            vm: HeadVm {
                vm: VmId([number; 16]),
                evacuation: EvacuationId(1),
                link: LinkId(1),
                stage: Stage::Queued,
                priority,
                bytes: CAPACITY.0 * seconds,
                whole: CAPACITY.0 * seconds,
                dirty_rate: 0,
                floor: BytesPerSec(0),
                most: BytesPerSec(0),
                reach: BytesPerSec(0),
                to: None,
                towards: None,
                rate: BytesPerSec(0),
                setup_ms: 0,
                yields: false,
                group: None,
            },
            source_bytes: CAPACITY.0 * seconds,
            source_nic: BytesPerSec(0),
            destination_nic: BytesPerSec(0),
            time_left: left.map(Duration::from_secs),
        }
    }

    fn numbers(all: &[Contender]) -> Vec<u8> {
        let remaining = all.iter().map(|one| one.vm.bytes).sum();
        let order = common_order(Tuning::default(), CAPACITY, remaining, all.to_vec(), usize::MAX);
        order.iter().map(|one| one.vm.vm.0[0]).collect()
    }

    #[test]
    fn without_deadlines_the_shortest_of_the_highest_class_is_first() {
        let all = [
            contender(1, 9, 50, None),
            contender(2, 3, 50, None),
            contender(3, 20, 90, None),
            contender(4, 5, 50, None),
        ];
        assert_eq!(numbers(&all), [3, 2, 4, 1]);
    }

    fn of_group(name: &str, mut contender: Contender) -> Contender {
        contender.vm.group = Some(Grouped { id: GroupId::of(name), begun: None });
        contender
    }

    #[test]
    fn a_group_leaves_together_where_its_mean_stands() {
        let all = [
            of_group("shop", contender(1, 1, 50, None)),
            contender(2, 3, 50, None),
            of_group("shop", contender(3, 9, 50, None)),
            contender(4, 6, 50, None),
            of_group("mail", contender(5, 5, 50, None)),
        ];
        // The mean of the first group is five seconds, as long as the only one of the other takes.
        let order = numbers(&all);
        assert!(order == [2, 1, 3, 5, 4] || order == [2, 5, 1, 3, 4], "{order:?}");
    }

    #[test]
    fn a_group_that_has_begun_is_first_in_the_class_that_it_began_with() {
        let mut begun = contender(1, 20, 50, None);
        begun.vm.group = Some(Grouped { id: GroupId::of("shop"), begun: Some(90) });
        let others = [contender(2, 3, 50, None), contender(3, 9, 60, None)];
        let also = of_group("shop", contender(4, 30, 50, None));
        assert_eq!(numbers(&[begun, others[0], others[1], also]), [1, 4, 3, 2], "it began with 90");
        begun.vm.group = Some(Grouped { id: GroupId::of("shop"), begun: Some(50) });
        assert_eq!(numbers(&[begun, others[0], others[1], also]), [3, 1, 4, 2]);
        let mut moves = of_group("shop", contender(1, 20, 50, None));
        moves.vm.stage = Stage::Moving;
        assert_eq!(numbers(&[moves, others[0], others[1], also]), [1, 3, 4, 2]);
    }

    #[test]
    fn a_group_has_the_class_of_its_most_urgent_which_is_its_first() {
        let all = [
            contender(1, 1, 60, None),
            of_group("shop", contender(2, 5, 50, None)),
            of_group("shop", contender(3, 5, 90, None)),
        ];
        assert_eq!(numbers(&all), [3, 2, 1]);
    }

    #[test]
    fn a_group_does_not_wait_if_one_of_it_must_not() {
        let mut slow = of_group("shop", contender(1, 6, 50, None));
        slow.vm.reach = BytesPerSec(CAPACITY.0 / 3);
        let also = of_group("shop", contender(2, 5, 50, None));
        let all = [slow, also, contender(3, 4, 50, None)];
        assert_eq!(numbers(&all), [2, 1, 3]);
    }

    #[test]
    fn what_is_nearly_over_is_not_held_up_by_a_higher_class() {
        let mut all = [contender(1, 1, 60, None), contender(2, 5, 80, None)];
        all.iter_mut().for_each(|one| one.vm.stage = Stage::Moving);
        assert_eq!(numbers(&all), [1, 2]);
    }

    /// One host's interface carries an eighth of the link.
    #[test]
    fn what_would_be_the_last_one_is_not_held_up_by_what_is_nearly_over() {
        let behind = |interface: u64, seconds| {
            let mut one = contender(1, seconds, 50, None);
            (one.source_nic, one.vm.most) = (BytesPerSec(interface), BytesPerSec(interface));
            one.vm.stage = Stage::Moving;
            one
        };
        let slow = behind(CAPACITY.0 / 8, 10);
        let mut all = [slow, contender(2, 5, 50, None), contender(3, 20, 50, None)];
        all[1].vm.stage = Stage::Moving;
        assert_eq!(numbers(&all), [1, 2, 3]);
        all[2] = contender(3, 100, 50, None);
        assert_eq!(numbers(&all), [2, 1, 3], "there is time enough");
        all[2] = contender(3, 20, 50, None);
        all[0] = behind(CAPACITY.0 * 9 / 10, 500);
        assert_eq!(numbers(&all), [2, 1, 3], "it would leave the others nothing");
    }

    /// One host's interface carries a fifth of the link.
    #[test]
    fn the_next_vm_of_a_slow_host_does_not_wait_for_long_ones_that_move() {
        let mut slow = [1, 2].map(|number| contender(number, 10, 50, None));
        for one in &mut slow {
            (one.source, one.source_bytes) = (NodeId(1), CAPACITY.0 * 20);
            one.source_nic = BytesPerSec(CAPACITY.0 / 5);
        }
        let mut moving = contender(3, 60, 50, None);
        moving.vm.stage = Stage::Moving;
        assert_eq!(numbers(&[slow[0], slow[1], moving]), [1, 3, 2]);
        let mut busy = moving;
        busy.vm.floor = CAPACITY.permille(900);
        assert_eq!(numbers(&[slow[0], slow[1], busy]), [3, 1, 2], "that would not converge");
        let urgent = [contender(4, 2, 90, None), contender(4, 2, 50, Some(30))];
        assert_eq!(
            numbers(&[slow[0], moving, urgent[0]]),
            [3, 4, 1],
            "one of a higher class waits"
        );
        assert_eq!(numbers(&[slow[0], moving, urgent[1]]), [4, 1, 3], "one must be away soon");
        (slow[0].vm.to, moving.vm.to) = (Some(NodeId(9)), Some(NodeId(9)));
        slow[0].destination_nic = BytesPerSec(CAPACITY.0 / 2);
        assert_eq!(
            numbers(&[slow[0], slow[1], moving]),
            [3, 1, 2],
            "they would share an interface"
        );
        slow[0].vm.to = None;
        slow[1].vm.stage = Stage::Moving;
        assert_eq!(numbers(&[slow[0], slow[1], moving]), [2, 3, 1], "its host is not idle");
    }

    #[test]
    fn what_can_make_the_deadline_goes_before_what_cannot() {
        let left = Some(10);
        let all = [
            contender(1, 20, 90, left),
            contender(2, 4, 50, left),
            contender(3, 5, 50, left),
            contender(4, 6, 50, left),
        ];
        // The first takes longer than there is; of the others two fit.
        assert_eq!(numbers(&all), [2, 3, 1, 4]);
    }

    /// They know it by their own clocks.
    #[test]
    fn hosts_with_about_as_much_power_left_are_in_the_order_of_their_vms() {
        let with_power = |number, seconds, left_ms| {
            let mut one = contender(number, seconds, 50, None);
            one.time_left = Some(Duration::from_millis(left_ms));
            one
        };
        let all = [with_power(1, 9, 45_900), with_power(2, 3, 46_100), with_power(3, 20, 45_000)];
        assert_eq!(numbers(&all), [2, 1, 3]);
        let all = [with_power(1, 9, 30_000), with_power(2, 3, 46_100), with_power(3, 20, 45_000)];
        assert_eq!(numbers(&all), [1, 2, 3], "the first has less time");
        let all =
            [with_power(1, 9, 150_000), with_power(2, 3, 460_000), with_power(3, 20, 450_000)];
        assert_eq!(numbers(&all), [2, 1, 3], "all have time enough");
    }

    #[test]
    fn a_group_leaves_together_before_the_first_of_its_deadlines() {
        let all = [
            of_group("shop", contender(1, 9, 50, Some(25))),
            of_group("shop", contender(2, 10, 50, None)),
            contender(3, 3, 50, None),
        ];
        assert_eq!(numbers(&all), [1, 2, 3]);
    }

    /// One of 100 s moves behind an interface that carries a quarter of the link.
    #[test]
    fn what_moves_slowly_does_not_make_others_late() {
        let mut slow = contender(1, 100, 50, None);
        (slow.vm.stage, slow.vm.most) = (Stage::Moving, BytesPerSec(CAPACITY.0 / 4));
        slow.time_left = Some(Duration::from_secs(500));
        let others = [contender(2, 30, 50, Some(50)), contender(3, 1, 50, None)];
        assert_eq!(numbers(&[slow, others[0], others[1]])[1..], [2, 3]);
        slow.vm.most = BytesPerSec(0);
        assert_eq!(numbers(&[slow, others[0], others[1]])[1..], [3, 2], "it is too late anyhow");
        slow.vm.yields = true;
        assert_eq!(numbers(&[slow, others[0], others[1]]), [2, 3, 1]);
    }

    #[test]
    fn what_moves_gives_way_to_what_would_die_with_its_host() {
        let mut bulk = contender(1, 160, 10, None);
        bulk.vm.stage = Stage::Moving;
        let urgent = contender(2, 10, 90, Some(60));
        assert_eq!(numbers(&[bulk, urgent, contender(3, 1, 50, None)]), [2, 3, 1]);
        let unhurried = contender(2, 10, 90, Some(300));
        assert_eq!(numbers(&[bulk, unhurried]), [1, 2]);
        let equal = contender(2, 10, 10, Some(60));
        bulk.time_left = Some(Duration::from_secs(200));
        assert_eq!(numbers(&[bulk, equal]), [1, 2], "it must be away as well");
        bulk.time_left = Some(Duration::from_secs(2000));
        assert_eq!(numbers(&[bulk, equal]), [2, 1], "it has time enough");
    }

    #[test]
    fn what_moves_never_makes_a_higher_class_late() {
        let mut low = contender(1, 15, 10, Some(30));
        low.vm.stage = Stage::Moving;
        let mut high = contender(2, 20, 90, Some(30));
        assert_eq!(numbers(&[low, high]), [2, 1]);
        high.vm.stage = Stage::Moving;
        assert_eq!(numbers(&[low, high]), [2, 1], "also once it has begun");
        for (seconds, why) in [(10, "both are in time"), (40, "it is late anyway")] {
            assert_eq!(numbers(&[low, contender(2, seconds, 90, Some(30))]), [1, 2], "{why}");
        }
    }

    #[test]
    fn of_what_moves_the_one_that_must_be_away_is_first() {
        let mut all = [contender(1, 5, 50, Some(20)), contender(2, 3, 50, None)];
        all.iter_mut().for_each(|one| one.vm.stage = Stage::Moving);
        assert_eq!(numbers(&all), [1, 2]);
        all[0].time_left = Some(Duration::from_secs(100));
        assert_eq!(numbers(&all), [2, 1], "it has time enough");
        all[0].time_left = Some(Duration::from_secs(4));
        assert_eq!(numbers(&all), [2, 1], "it is lost");
    }

    #[test]
    fn a_lower_class_goes_first_where_that_saves_it_and_costs_nobody() {
        let dying = contender(1, 2, 50, Some(20));
        let higher = |left| contender(2, 27, 90, left);
        assert_eq!(numbers(&[dying, higher(Some(115))]), [1, 2]);
        assert_eq!(numbers(&[dying, higher(Some(28))]), [2, 1], "that would be late for it");
        assert_eq!(numbers(&[dying, higher(None)]), [2, 1], "nobody knows how long that one has");
    }

    /// Four of ten seconds each have 45 s: with any one of them first another one would be late in its place.
    #[test]
    fn several_of_a_lower_class_go_first_together() {
        let dying = [1, 2, 3, 4].map(|number| contender(number, 10, 50, Some(45)));
        let higher = contender(5, 20, 90, Some(1000));
        let mut all = Vec::from(dying);
        all.push(higher);
        assert_eq!(numbers(&all), [1, 2, 3, 4, 5]);
        // It is the first of many of which its host does not tell yet.
        all[4].source_bytes = CAPACITY.0 * 900;
        assert_eq!(numbers(&all)[0], 5, "the others of its class would be late");
    }

    #[test]
    fn what_does_not_converge_has_what_the_others_leave_over() {
        let mut moving = contender(1, 1, 90, None);
        moving.vm.stage = Stage::Moving;
        moving.vm.yields = true;
        assert_eq!(numbers(&[moving, contender(2, 20, 10, None)]), [2, 1]);
    }

    #[test]
    fn of_many_the_first_are_in_order_and_none_under_way_is_left_out() {
        let mut all: Vec<Contender> =
            (1..20).map(|number| contender(number, u64::from(20 - number), 50, None)).collect();
        (all[0].vm.stage, all[0].vm.yields) = (Stage::Moving, true);
        for most in [3, 18] {
            let order = common_order(Tuning::default(), CAPACITY, 0, all.clone(), most);
            let numbers: Vec<u8> = order.iter().map(|one| one.vm.vm.0[0]).collect();
            assert_eq!((numbers.len(), &numbers[..3]), (most + 1, &[19, 18, 17][..]));
            assert_eq!(numbers.last(), Some(&1));
        }
    }

    #[test]
    fn absurd_numbers_are_ordered_like_others() {
        let mut absurd = contender(1, 1, 50, Some(10));
        absurd.vm.bytes = u64::MAX;
        absurd.vm.reach = BytesPerSec(1);
        absurd.source_bytes = u64::MAX;
        let mut moving = absurd;
        (moving.vm.vm, moving.vm.stage) = (VmId([2; 16]), Stage::Moving);
        let mut other = moving;
        other.vm.vm = VmId([3; 16]);
        let all = [absurd, moving, other, contender(4, 1, 50, None)];
        let order =
            common_order(Tuning::default(), BytesPerSec(1), u64::MAX, all.to_vec(), usize::MAX);
        assert_eq!(order.len(), 4);
    }

    #[test]
    fn the_host_whose_power_ends_first_goes_first() {
        let all = [contender(1, 2, 50, None), contender(2, 5, 50, Some(30))];
        assert_eq!(numbers(&all), [2, 1]);
    }

    #[test]
    fn a_slow_destination_does_not_make_its_whole_source_urgent() {
        let mut to_a_slow_one = contender(1, 6, 50, None);
        to_a_slow_one.source_bytes = CAPACITY.0 * 20;
        (to_a_slow_one.source_nic, to_a_slow_one.destination_nic) = (CAPACITY, BytesPerSec(1));
        to_a_slow_one.vm.most = BytesPerSec(CAPACITY.0 / 2);
        let all = [to_a_slow_one, contender(2, 5, 50, None), contender(3, 9, 50, None)];
        assert_eq!(numbers(&all), [2, 1, 3]);
        let mut slow = to_a_slow_one;
        slow.source_nic = slow.vm.most;
        assert_eq!(numbers(&[slow, all[1], all[2]]), [1, 2, 3]);
    }

    /// With a slow destination it would miss its deadline, go last, and give its room to others that fare no better.
    #[test]
    fn room_that_is_set_aside_changes_no_place_in_the_order() {
        let mut all = [contender(1, 4, 50, Some(10)), contender(2, 5, 50, Some(10))];
        for stage in [Stage::Queued, Stage::Reserved] {
            all[0].vm.stage = stage;
            assert_eq!(numbers(&all), [1, 2], "{stage:?}");
            all[0].vm.most = BytesPerSec(CAPACITY.0 / 10);
        }
    }

    #[test]
    fn the_smallest_is_first_unless_it_outruns_the_link() {
        let mut all = [3, 4, 5].map(|seconds| contender(seconds, seconds.into(), 50, None));
        (all[0].vm.dirty_rate, all[1].vm.dirty_rate) = (CAPACITY.0, CAPACITY.0 / 2);
        assert_eq!(numbers(&all), [4, 5, 3]);
    }

    #[test]
    fn of_a_host_that_takes_longest_the_shortest_is_first() {
        let mut all = [6, 4, 5].map(|seconds| contender(seconds, seconds.into(), 50, None));
        for one in &mut all {
            (one.source, one.source_bytes) = (NodeId(1), CAPACITY.0 * 15);
            (one.source_nic, one.vm.most) =
                (BytesPerSec(CAPACITY.0 / 4), BytesPerSec(CAPACITY.0 / 4));
        }
        let shortest_elsewhere = contender(1, 1, 50, None);
        assert_eq!(numbers(&[all[0], shortest_elsewhere, all[1], all[2]]), [4, 5, 6, 1]);
    }

    #[test]
    fn what_would_outlast_the_rest_does_not_wait() {
        let mut slow = contender(1, 6, 50, None);
        slow.vm.reach = BytesPerSec(CAPACITY.0 / 3);
        let all = [slow, contender(2, 4, 50, None), contender(3, 5, 50, None)];
        assert_eq!(numbers(&all), [1, 2, 3]);
        let more: Vec<u8> = (2..12).collect();
        let all: Vec<Contender> = core::iter::once(slow)
            .chain(more.iter().map(|number| contender(*number, 5, 50, None)))
            .collect();
        assert_eq!(numbers(&all).last(), Some(&1), "there is time yet");
    }

    #[test]
    fn what_would_leave_nothing_to_the_others_waits_for_them() {
        let mut large = contender(1, 60, 50, None);
        large.source_nic = BytesPerSec(CAPACITY.0 / 10 * 9);
        let others = [contender(2, 5, 50, None), contender(3, 5, 50, None)];
        assert_eq!(numbers(&[large, others[0], others[1]]), [2, 3, 1]);
        large.source_nic = BytesPerSec(CAPACITY.0 / 4 * 3);
        assert_eq!(numbers(&[large, others[0], others[1]]), [1, 2, 3], "they have a quarter");
    }

    #[test]
    fn a_guest_that_rewrites_much_does_not_go_before_the_shorter_ones_of_its_host() {
        let mut all = [40, 2, 3].map(|seconds| contender(seconds, seconds.into(), 50, None));
        all[0].vm.dirty_rate = CAPACITY.0 / 10;
        for one in &mut all {
            (one.source, one.source_bytes) = (NodeId(1), CAPACITY.0 * 45);
            one.source_nic = BytesPerSec(CAPACITY.0 / 4);
        }
        assert_eq!(numbers(&[all[0], all[1], all[2], contender(1, 1, 50, None)]), [2, 3, 40, 1]);
    }
}
