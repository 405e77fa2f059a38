//! Chooses between a live migration and a restart. Every source applies it to all VMs, and acts on its own.
//!
//! 1. Reserve the time to restart each consenting VM that a restart can save.
//! 2. Spend the rest on live migrations: first on the VMs that have no other way, then by priority.
//! 3. Restart the others as late as is safe, because mains may return.

use alloc::{collections::BTreeMap, vec::Vec};
use core::{cmp::Reverse, time::Duration};

use super::Consent;
use crate::ids::{LinkId, NodeId, VmId};

/// The time that a guest is planned to have for its shutdown.
pub(crate) const SHUTDOWN: Duration = Duration::from_secs(60);
/// The least that it gets.
pub(crate) const SHORTEST_SHUTDOWN: Duration = Duration::from_secs(5);
/// What a restart takes besides its data: ending a live attempt, the reservation and the handover.
const HANDOVER: Duration = Duration::from_secs(6);
/// What each further restart adds on one host.
const PER_VM: Duration = Duration::from_millis(500);
/// Restarts get this multiple of their time, so that they survive a link or a battery that halves.
const MARGIN: u32 = 2;
/// A restart this short is tried however little time is left. A host that shuts down waits for it.
const ALWAYS_WORTH_TRYING: Duration = Duration::from_secs(30);
/// A live migration begins only with this part of its forecast to spare, so that noise does not end it.
const SPARE_ONE_IN: u32 = 32;

/// How long a transfer occupies its link and its source's interface, and how long it takes alone.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Cost {
    pub(crate) link: Duration,
    pub(crate) host: Duration,
    pub(crate) alone: Duration,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Progress {
    Restarting,
    Migrating,
    Waiting,
}

/// A VM that has a destination.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Entrant {
    pub(crate) vm: VmId,
    pub(crate) source: NodeId,
    pub(crate) link: LinkId,
    pub(crate) priority: u8,
    pub(crate) consent: Consent,
    pub(crate) progress: Progress,
    pub(crate) live: Cost,
    pub(crate) restart: Cost,
    pub(crate) time_left: Option<Duration>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Choice {
    Live,
    /// Neither way is open and in time.
    Late,
    Restart(Timing),
}

/// From now.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Timing {
    pub(crate) shut_down_in: Duration,
    /// When a guest that still runs is powered off; `None` without a deadline.
    pub(crate) power_off_in: Option<Duration>,
    /// The time from the guest's stop to its boot.
    pub(crate) takes: Duration,
}

/// The time that is booked on each link and source.
#[derive(Default)]
struct Load {
    links: BTreeMap<LinkId, Duration>,
    hosts: BTreeMap<NodeId, Duration>,
}

impl Load {
    fn finish(&self, one: &Entrant, cost: Cost) -> Duration {
        let after = |booked: Option<&Duration>, more| {
            booked.copied().unwrap_or_default().saturating_add(more)
        };
        after(self.links.get(&one.link), cost.link)
            .max(after(self.hosts.get(&one.source), cost.host))
            .max(cost.alone)
    }

    fn book(&mut self, one: &Entrant, cost: Cost) {
        let (link, host) =
            (self.links.entry(one.link).or_default(), self.hosts.entry(one.source).or_default());
        (*link, *host) = (link.saturating_add(cost.link), host.saturating_add(cost.host));
    }
}

impl Entrant {
    fn must_restart(&self) -> bool {
        self.progress == Progress::Restarting || self.consent == Consent::Always
    }
}

fn with_margin(transfer: Duration) -> Duration {
    transfer.saturating_add(HANDOVER).saturating_mul(MARGIN)
}

pub(crate) fn choose(all: &[Entrant]) -> BTreeMap<VmId, Choice> {
    let mut all = Vec::from_iter(all);
    all.sort_by_key(|one| {
        (one.progress != Progress::Restarting, Reverse(one.priority), one.restart.link, one.vm)
    });
    let mut load = Load::default();
    let mut reserved = Vec::from_iter(all.iter().map(|one| (*one, reserve(&mut load, one))));
    reserved.sort_by_key(|(one, can_restart)| {
        (*can_restart, one.progress, Reverse(one.priority), one.live.link, one.vm)
    });
    let mut choices = BTreeMap::new();
    for (one, can_restart) in reserved {
        if !one.must_restart() && admit(&mut load, one, can_restart) {
            choices.insert(one.vm, Choice::Live);
        } else if !can_restart {
            choices.insert(one.vm, Choice::Late);
        }
    }
    all.retain(|one| !choices.contains_key(&one.vm));
    choices.extend(time_restarts(&all));
    choices
}

/// Books a restart, if the VM may have one and that would be in time.
fn reserve(load: &mut Load, one: &Entrant) -> bool {
    let is_in_time =
        |left: Duration| load.finish(one, one.restart) <= left.max(ALWAYS_WORTH_TRYING);
    let can = one.must_restart()
        || one.consent == Consent::IfLate && one.time_left.is_some_and(is_in_time);
    if can {
        load.book(one, one.restart);
    }
    can
}

/// Books a live migration, if that would be in time. A VM that can restart keeps the time to fall back on that.
fn admit(load: &mut Load, one: &Entrant, can_restart: bool) -> bool {
    let (booked, fallback) = match can_restart {
        true => (one.restart, with_margin(one.restart.alone).saturating_add(SHORTEST_SHUTDOWN)),
        false => Default::default(),
    };
    let Cost { link, host, alone } = one.live;
    let cost = Cost {
        link: link.saturating_sub(booked.link),
        host: host.saturating_sub(booked.host),
        alone,
    };
    let finish = load.finish(one, cost);
    let spare =
        if one.progress == Progress::Waiting { alone / SPARE_ONE_IN } else { Duration::ZERO };
    let fits = one
        .time_left
        .is_none_or(|left| finish.saturating_add(spare).saturating_add(fallback) <= left);
    if fits {
        load.book(one, cost);
    }
    fits
}

fn time_restarts(all: &[&Entrant]) -> Vec<(VmId, Choice)> {
    let cost =
        |one: &Entrant| Cost { host: one.restart.host.saturating_add(PER_VM), ..one.restart };
    let (mut total, mut ahead) = (Load::default(), Load::default());
    all.iter().for_each(|one| total.book(one, cost(one)));
    let timing = |one: &&Entrant| {
        let needed =
            with_margin(total.finish(one, Cost { alone: one.restart.alone, ..Cost::default() }));
        let power_off_in = one.time_left.map(|left| left.saturating_sub(needed));
        let latest = power_off_in.filter(|_| !one.must_restart()).unwrap_or_default();
        // A guest runs on while the link is busy with those before it.
        let turn_in = ahead.finish(one, Cost::default());
        let takes =
            turn_in.min(SHUTDOWN).saturating_add(one.restart.alone).saturating_add(HANDOVER);
        ahead.book(one, cost(one));
        let shut_down_in =
            latest.saturating_sub(SHUTDOWN).saturating_add(turn_in.saturating_sub(SHUTDOWN));
        (one.vm, Choice::Restart(Timing { shut_down_in, power_off_in, takes }))
    };
    all.iter().map(timing).collect()
}

#[cfg(test)]
mod tests {
    use alloc::string::String;

    use super::{Consent::*, *};

    /// Each VM is its priority, its consent, and the seconds of a live migration and of a restart.
    fn chosen(left_s: Option<u64>, vms: &[(u8, Consent, u64, u64)]) -> Vec<Choice> {
        let cost = |seconds| Cost {
            link: Duration::from_secs(seconds),
            host: Duration::ZERO,
            alone: Duration::from_secs(seconds),
        };
        let all = (0..).zip(vms).map(|(number, &(priority, consent, live, restart))| Entrant {
            vm: VmId([number; 16]),
            source: NodeId(1),
            link: LinkId(1),
            priority,
            consent,
            progress: Progress::Waiting,
            live: cost(live),
            restart: cost(restart),
            time_left: left_s.map(Duration::from_secs),
        });
        choose(&Vec::from_iter(all)).into_values().collect()
    }

    fn check(left_s: Option<u64>, vms: &[(u8, Consent, u64, u64)], expect: &str) {
        let letter = |choice| match choice {
            Choice::Live => 'L',
            Choice::Late => '-',
            Choice::Restart(_) => 'R',
        };
        assert_eq!(
            String::from_iter(chosen(left_s, vms).into_iter().map(letter)),
            expect,
            "{vms:?}"
        );
    }

    #[test]
    fn the_time_that_restarts_leave_goes_to_the_highest_priorities() {
        let three = [(10, IfLate, 100, 20), (90, IfLate, 100, 20), (50, IfLate, 100, 20)];
        for (left_s, expect) in [
            (None, "LLL"),
            (Some(400), "LLL"),
            (Some(300), "RLL"),
            (Some(270), "RLR"),
            (Some(150), "RRR"),
        ] {
            check(left_s, &three, expect);
        }
        check(None, &[(50, Always, 1, 1)], "R");
    }

    #[test]
    fn a_vm_that_would_be_left_behind_comes_before_the_memory_of_another() {
        check(Some(150), &[(90, IfLate, 100, 1), (10, Never, 100, 1), (5, Never, 100, 1)], "RL-");
    }

    #[test]
    fn no_guest_is_shut_down_for_a_restart_that_would_be_late_too() {
        check(Some(100), &[(90, IfLate, 900, 800), (10, IfLate, 900, 1)], "-R");
        check(Some(0), &[(90, IfLate, 900, 800), (10, IfLate, 900, 1)], "-R");
    }

    #[test]
    fn a_restart_waits_until_its_shutdown_and_twice_its_time_are_left() {
        let [shut_down_in, power_off_in, takes] = [520, 580, 10].map(Duration::from_secs);
        let timing = Timing { shut_down_in, power_off_in: Some(power_off_in), takes };
        assert_eq!(chosen(Some(600), &[(50, IfLate, 900, 4)]), [Choice::Restart(timing)]);
    }
}
