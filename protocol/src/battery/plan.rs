//! Chooses the hosts to empty first. It compares the usual order with orders that empty the lightest hosts first, and
//! departs from it to save more VMs, counted by priority, or to lengthen the runtime at no cost.
//!
//! Invariants:
//! - no VM passes one of the evacuation's highest priority, unless it has that priority too and they are not all in time;
//! - a VM passes a higher priority only if that stays in time with a quarter to spare, without any gain.

use alloc::{
    collections::{BTreeMap, BTreeSet},
    vec::Vec,
};
use core::{cmp::Reverse, time::Duration};

use crate::{
    ids::{LinkId, NodeId},
    order::about,
    restart::rule::Cost,
};

/// From a host's last migration until it draws no power.
const OFF_AFTER: Duration = Duration::from_secs(15);
/// The least load that is expected to remain, in thousandths of the present one.
const LEAST_LOAD: u32 = 100;
/// Most numbers of hosts that are tried, besides the first few. Each try takes a pass over all VMs.
const TRIES: usize = 16;

/// A VM that has a destination.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Job {
    /// An index into [`Site::sources`].
    pub(crate) source: usize,
    pub(crate) link: LinkId,
    pub(crate) priority: u8,
    pub(crate) is_under_way: bool,
    pub(crate) cost: Cost,
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct Source {
    pub(crate) host: NodeId,
    /// An index into [`Site::batteries`].
    pub(crate) battery: Option<usize>,
    /// A limit that no switch-off moves.
    pub(crate) deadline: Option<Duration>,
    /// Whether it switches off once its jobs are done.
    pub(crate) switches_off: bool,
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct Charge {
    pub(crate) runtime: Duration,
    /// One host's part of the present load, in thousandths.
    pub(crate) share: u16,
}

#[derive(Debug, Clone)]
pub(crate) struct Site {
    pub(crate) jobs: Vec<Job>,
    pub(crate) sources: Vec<Source>,
    pub(crate) batteries: Vec<Charge>,
    /// The highest priority of the evacuation, also among the VMs that have left.
    pub(crate) top: u8,
}

/// How many VMs are expected to migrate live before their battery ends.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Gain {
    /// All that have a destination.
    pub vms: usize,
    /// If no further host switches off.
    pub without: usize,
    /// With the hosts' present settings.
    pub as_configured: usize,
    /// If every host that has VMs may switch off.
    pub with_all: usize,
    /// Whether these rest on switch-offs that were seen, and not on an assumed load.
    pub is_measured: bool,
}

#[derive(Debug, Clone, Default)]
pub(crate) struct Choice {
    /// In their order. Empty for the usual order.
    pub(crate) hosts: Vec<NodeId>,
    /// Their VMs pass those up to this priority.
    pub(crate) passes: u8,
    pub(crate) in_time: usize,
    /// When each battery is expected to end.
    pub(crate) ends: Vec<Duration>,
}

/// A battery whose load falls. Its runtime is taken as inverse to the load, which understates the gain of lead cells.
#[derive(Debug, Clone, Copy)]
struct Discharge {
    end: Duration,
    load: u32,
    share: u32,
    changed_at: Duration,
}

impl Discharge {
    fn switch_off(&mut self, at: Duration) {
        let at = at.max(self.changed_at);
        let load = self.load.saturating_sub(self.share).max(LEAST_LOAD);
        if let Some(left) = self.end.checked_sub(at) {
            self.end = at.saturating_add(left.saturating_mul(self.load) / load);
            (self.load, self.changed_at) = (load, at);
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Expecting {
    Gains,
    NoGain,
    /// No gain, and only three quarters of the time.
    LessTime,
}

/// The result of one order.
struct Course {
    /// By job.
    is_in_time: Vec<bool>,
    ends: Vec<Duration>,
}

impl Site {
    pub(crate) fn in_time_without_gain(&self) -> usize {
        self.follow(&self.usual_order(), Expecting::NoGain).count()
    }

    /// Only the hosts that `may_go_first` are moved forward.
    pub(crate) fn choose(&self, may_go_first: impl Fn(NodeId) -> bool) -> Choice {
        let usual = self.usual_order();
        let mut best = self.follow(&usual, Expecting::Gains);
        let (mut hosts, mut passes, mut most) = (Vec::new(), 0, self.by_priority(&best));
        let today = self.follow(&usual, Expecting::NoGain);
        let short = self.short_of_battery(&best);
        let helps = |index: usize| {
            let source = &self.sources[index];
            let late = source.battery.and_then(|it| short.get(&it));
            late.is_some_and(|all| all.iter().any(|it| *it != index)) && may_go_first(source.host)
        };
        for level in self.levels(&today).into_iter().filter(|_| !short.is_empty()) {
            let mut lightest = self.lightest(level);
            lightest.retain(|it| helps(*it));
            let step = lightest.len().div_ceil(TRIES);
            for count in (1..=lightest.len()).filter(|it| *it < step.min(4) || it % step == 0) {
                let order = self.hosts_first(&usual, &lightest[..count], level);
                let course = self.follow(&order, Expecting::Gains);
                let saved = self.by_priority(&course);
                // A first host that costs nothing shows what the others would gain.
                let is_free = || {
                    self.by_priority(&self.follow(&order, Expecting::NoGain))
                        >= self.by_priority(&today)
                };
                let is_better = saved > most
                    || saved == most
                        && hosts.is_empty()
                        && count == 1
                        && course.ends > best.ends
                        && is_free();
                if is_better && self.spares_higher(&order, &lightest[..count], level, &today) {
                    hosts = lightest[..count].iter().map(|it| self.sources[*it].host).collect();
                    (best, passes, most) = (course, level, saved);
                }
            }
        }
        Choice { hosts, passes, in_time: best.count(), ends: best.ends }
    }

    /// For each battery, the sources with a VM that is late because of it.
    fn short_of_battery(&self, course: &Course) -> BTreeMap<usize, BTreeSet<usize>> {
        let mut short = BTreeMap::<usize, BTreeSet<usize>>::new();
        for (job, _) in self.jobs.iter().zip(&course.is_in_time).filter(|(_, it)| !**it) {
            let Source { battery, deadline, .. } = self.sources[job.source];
            if let Some(battery) =
                battery.filter(|it| deadline.is_none_or(|at| at > course.ends[*it]))
            {
                short.entry(battery).or_default().insert(job.source);
            }
        }
        short
    }

    fn usual_order(&self) -> Vec<usize> {
        let mut order = Vec::from_iter(0..self.jobs.len());
        order.sort_by_cached_key(|index| {
            let job = &self.jobs[*index];
            let source = &self.sources[job.source];
            let runtime = source.battery.map(|it| self.batteries[it].runtime);
            let limit = runtime.into_iter().chain(source.deadline).min().map_or(u64::MAX, about);
            (!job.is_under_way, Reverse(job.priority), limit, job.cost.link)
        });
        order
    }

    /// The priorities up to which VMs may be passed: the highest that is not all in time, and all below the top.
    fn levels(&self, today: &Course) -> Vec<u8> {
        let late = self.jobs.iter().zip(&today.is_in_time).filter(|(_, is_in_time)| !**is_in_time);
        let mut levels = Vec::from_iter(late.map(|(job, _)| job.priority).max());
        let below_top = self.jobs.iter().map(|it| it.priority).filter(|it| *it < self.top).max();
        levels.extend(below_top.filter(|it| !levels.contains(it)));
        levels
    }

    /// The sources that can be emptied by passing VMs up to this priority, with the least work first.
    fn lightest(&self, level: u8) -> Vec<usize> {
        let mut work = BTreeMap::<usize, (Duration, bool)>::new();
        for job in self.jobs.iter().filter(|it| it.priority <= level) {
            let (time, passes_top) = work.entry(job.source).or_default();
            *time = time.saturating_add(job.cost.link.max(job.cost.host));
            *passes_top |= level >= self.top && job.priority < level;
        }
        work.retain(|source, (_, passes_top)| self.sources[*source].switches_off && !*passes_top);
        let mut sources = Vec::from_iter(work.keys().copied());
        sources.sort_by_key(|it| work[it].0);
        sources
    }

    fn hosts_first(&self, usual: &[usize], first: &[usize], level: u8) -> Vec<usize> {
        let places = BTreeMap::from_iter(first.iter().copied().zip(1..));
        let mut order = usual.to_vec();
        order.sort_by_cached_key(|index| match &self.jobs[*index] {
            job if job.is_under_way || job.priority > level => 0,
            job => places.get(&job.source).copied().unwrap_or(usize::MAX),
        });
        order
    }

    /// Whether the VMs that are in time `today` stay so, if a lower priority passes them in this order.
    fn spares_higher(&self, order: &[usize], first: &[usize], level: u8, today: &Course) -> bool {
        let waits = |job: &Job| !job.is_under_way && job.priority <= level;
        let moved = self.jobs.iter().filter(|it| waits(it) && first.contains(&it.source));
        let lowest = moved.map(|it| it.priority).min().unwrap_or(level);
        let cautious = self.follow(order, Expecting::LessTime);
        self.jobs.iter().enumerate().all(|(index, job)| {
            let is_passed = waits(job) && job.priority > lowest;
            !is_passed || !today.is_in_time[index] || cautious.is_in_time[index]
        })
    }

    /// The number of VMs in time for each priority, the highest first.
    fn by_priority(&self, course: &Course) -> Vec<usize> {
        let mut counts = alloc::vec![0; 256];
        for (job, is_in_time) in self.jobs.iter().zip(&course.is_in_time) {
            counts[usize::from(u8::MAX - job.priority)] += usize::from(*is_in_time);
        }
        counts
    }

    /// A VM that would be late takes no time, because the scheduler puts it last.
    fn follow(&self, order: &[usize], expecting: Expecting) -> Course {
        let mut batteries = Vec::from_iter(self.batteries.iter().map(|it| Discharge {
            end: it.runtime,
            load: 1000,
            share: if expecting == Expecting::Gains { it.share.into() } else { 0 },
            changed_at: Duration::ZERO,
        }));
        let mut left = alloc::vec![0_usize; self.sources.len()];
        self.jobs.iter().for_each(|job| left[job.source] += 1);
        for (source, _) in self.sources.iter().zip(&left).filter(|(_, left)| **left == 0) {
            source.finish(Duration::ZERO, &mut batteries);
        }
        let mut links = BTreeMap::<LinkId, Duration>::new();
        let mut hosts = alloc::vec![Duration::ZERO; self.sources.len()];
        let mut is_in_time = alloc::vec![false; self.jobs.len()];
        for &index in order {
            let Job { source: host, link, cost, is_under_way, .. } = self.jobs[index];
            let (source, link) = (&self.sources[host], links.entry(link).or_default());
            let busy = (link.saturating_add(cost.link), hosts[host].saturating_add(cost.host));
            let finish = busy.0.max(busy.1).max(cost.alone);
            let end = source.battery.map(|it| batteries[it].end);
            is_in_time[index] = end.into_iter().chain(source.deadline).all(|limit| {
                finish <= if expecting == Expecting::LessTime { limit / 4 * 3 } else { limit }
            });
            if is_in_time[index] || is_under_way {
                (*link, hosts[host]) = busy;
            }
            left[host] -= usize::from(is_in_time[index]);
            if left[host] == 0 {
                source.finish(finish, &mut batteries);
            }
        }
        Course { is_in_time, ends: batteries.iter().map(|it| it.end).collect() }
    }
}

impl Source {
    fn finish(&self, at: Duration, batteries: &mut [Discharge]) {
        if let Some(battery) = self.battery.filter(|_| self.switches_off) {
            batteries[battery].switch_off(at.saturating_add(OFF_AFTER));
        }
    }
}

impl Course {
    fn count(&self) -> usize {
        self.is_in_time.iter().filter(|it| **it).count()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Hosts on one battery, each a list of its VMs' priorities and seconds. Each host draws a quarter of the load.
    fn site(runtime_s: u64, hosts: &[&[(u8, u64)]]) -> Site {
        let jobs = hosts.iter().enumerate().flat_map(|(source, vms)| {
            vms.iter().map(move |&(priority, seconds)| {
                let link = Duration::from_secs(seconds);
                let cost = Cost { link, host: link, alone: link };
                Job { source, link: LinkId(1), priority, is_under_way: false, cost }
            })
        });
        let source = |host| Source {
            host: NodeId(host as u64),
            battery: Some(0),
            deadline: None,
            switches_off: true,
        };
        let jobs = Vec::from_iter(jobs);
        Site {
            top: jobs.iter().map(|it| it.priority).max().unwrap(),
            jobs,
            sources: (0..hosts.len()).map(source).collect(),
            batteries: [Charge { runtime: Duration::from_secs(runtime_s), share: 250 }].into(),
        }
    }

    fn chosen(site: &Site) -> (Vec<u64>, usize) {
        let choice = site.choose(|_| true);
        (choice.hosts.iter().map(|it| it.0).collect(), choice.in_time)
    }

    const HOST: &[(u8, u64)] = &[(50, 100), (50, 100), (50, 200)];

    #[test]
    fn a_short_battery_empties_whole_hosts_first() {
        let short = site(1000, &[HOST; 3]);
        assert_eq!((short.in_time_without_gain(), chosen(&short)), (8, ([0].into(), 9)));
    }

    #[test]
    fn the_usual_order_stays_unless_another_saves_more() {
        let with = |change: fn(&mut Site)| {
            let mut site = site(1000, &[HOST; 3]);
            change(&mut site);
            chosen(&site).0
        };
        assert_eq!(with(|it| it.batteries[0].runtime *= 2), [], "ample time");
        assert_eq!(with(|it| it.batteries[0].share = 0), [], "no gain");
        assert_eq!(with(|it| it.sources.iter_mut().for_each(|it| it.switches_off = false)), []);
        let deadline = |site: &mut Site| {
            site.sources.iter_mut().for_each(|it| it.deadline = Some(Duration::from_secs(1000)));
        };
        assert_eq!(with(deadline), []);
        let separate = |site: &mut Site| {
            site.batteries = [site.batteries[0]; 3].into();
            site.sources.iter_mut().zip(0..).for_each(|(it, own)| it.battery = Some(own));
        };
        assert_eq!(with(separate), []);
    }

    #[test]
    fn a_lower_priority_passes_only_what_has_time_to_spare() {
        let first = |top: u8, higher_s: u64| {
            let others = [(50, higher_s), (10, 50), (10, 800 - higher_s)];
            let site = Site { top, ..site(1000, &[&[(10, 300)], &others]) };
            let choice = site.choose(|host| host == NodeId(0));
            choice.hosts.first().map(|_| choice.passes)
        };
        assert_eq!(first(90, 400), Some(50));
        assert_ne!(first(90, 600), Some(50), "it would need nine tenths of the runtime");
        assert_ne!(first(50, 400), Some(50), "it has the highest priority");
    }
}
