//! Gives the [battery rule](crate::battery::plan) the VMs of a plan.

use alloc::{collections::BTreeMap, vec::Vec};
use core::time::Duration;

use super::{Candidate, Limit, Plan, Report, Terms, Volume};
use crate::{
    battery::{
        Gain, Supply, assumed_share,
        plan::{Charge, Job, Site, Source},
    },
    evacuation::State,
    ids::{NodeId, VmId},
    order::hosts_first::HostsFirst,
    preflight::Verdicts,
    restart::{Consent, rule::Choice},
    selection::Selection,
    sorted::{Map, Set},
    time::{Instant, milliseconds},
};

/// The VMs of a plan, on batteries that several hosts share.
pub(super) struct Shared {
    site: Site,
    /// By source: whether anything but its own file would keep it on.
    stays_on: Vec<bool>,
    /// By battery.
    is_measured: Vec<bool>,
    is_on_battery: bool,
}

impl Report<'_> {
    /// The reachable hosts that read a UPS, this one included.
    pub(crate) fn supplies(&self, now: Instant) -> impl Iterator<Item = (NodeId, Supply)> {
        let others = self.cluster.supplies().iter().map(|(host, it)| (*host, *it));
        let others = others.filter(move |(host, _)| self.cluster.is_up(now, *host));
        others.chain(self.host.supply().map(|it| (self.local.me, it)))
    }

    /// What is left of the battery of a host that is on battery.
    pub(crate) fn runtime(&self, now: Instant, host: NodeId) -> Option<Duration> {
        let (ms, age) = match self.cluster.observed().peer(host) {
            Some(peer) if host != self.local.me => {
                (peer.heartbeat.host.runtime_left_ms, now.since(peer.heard_at))
            }
            _ => (self.host.sample().runtime_left_ms, Duration::ZERO),
        };
        // A host that shuts down reports none, whatever its battery holds.
        let ms = ms.filter(|it| *it > 0 && self.inventory.power(host).on_battery)?;
        Some(Duration::from_millis(ms).saturating_sub(age))
    }

    /// On mains, it assumes that the outage begins now. `None` unless the sources share a battery.
    pub(super) fn shared_batteries(
        &self,
        now: Instant,
        (terms, selection): (&Terms, &Selection),
        candidates: &[Candidate],
        volumes: &Map<VmId, Volume>,
    ) -> Option<Shared> {
        let site_of = |host| self.local.directory.site_of(host);
        let is_source = |host: NodeId| {
            terms.from_hosts.contains(&host)
                || site_of(host).is_some_and(|it| terms.from_sites.contains(&it))
        };
        let mut groups = BTreeMap::<u64, Vec<(NodeId, Supply, Duration)>>::new();
        for (host, supply) in self.supplies(now) {
            let on_mains = self.inventory.power(host).battery_ms.map(Duration::from_millis);
            if let Some(runtime) = self.runtime(now, host).or(on_mains) {
                groups.entry(supply.battery.id).or_default().push((host, supply, runtime));
            }
        }
        groups.retain(|_, hosts| hosts.iter().any(|(host, ..)| is_source(*host)));
        if *selection != Selection::All || groups.values().all(|hosts| hosts.len() < 2) {
            return None;
        }
        let deadline = terms.deadline_ms.filter(|it| *it > 0).map(Duration::from_millis);
        let blocked = candidates.iter().filter(|it| it.link.is_none()).map(|it| it.source);
        let blocked = Set::from_iter(blocked);
        let (mut sources, mut stays_on, mut is_on_battery) = (Vec::new(), Vec::new(), false);
        for (battery, hosts) in groups.values().enumerate() {
            for (host, supply, _) in hosts.iter().filter(|(host, ..)| is_source(*host)) {
                let stays_in_site = terms.to.iter().all(|to| site_of(*host) == Some(*to));
                let stays = supply.is_needed || blocked.contains(host) || stays_in_site;
                let switches_off = supply.battery.may_switch_off && !stays;
                sources.push(Source {
                    host: *host,
                    battery: Some(battery),
                    deadline,
                    switches_off,
                });
                stays_on.push(stays);
                is_on_battery |= self.inventory.power(*host).on_battery;
            }
        }
        let mut places = Map::from_iter(sources.iter().map(|it| it.host).zip(0..));
        let mut jobs = Vec::new();
        for candidate in candidates {
            let Some(entrant) = self.entrant(now, terms, candidate, volumes, Consent::Never) else {
                continue;
            };
            let source = *places.entry(candidate.source).or_insert_with(|| {
                let (host, deadline) = (candidate.source, entrant.time_left);
                sources.push(Source { host, battery: None, deadline, switches_off: false });
                stays_on.push(true);
                sources.len() - 1
            });
            let (link, priority, is_under_way) =
                (entrant.link, entrant.priority, candidate.is_under_way());
            jobs.push(Job { source, link, priority, is_under_way, cost: entrant.live });
        }
        let (batteries, is_measured) = groups.values().map(|hosts| charge(hosts)).unzip();
        let top = jobs.iter().map(|it| it.priority).chain(self.priorities_that_left()).max()?;
        let site = Site { jobs, sources, batteries, top };
        Some(Shared { site, stays_on, is_measured, is_on_battery })
    }

    /// Those of the VMs that active evacuations have moved.
    fn priorities_that_left(&self) -> impl Iterator<Item = u8> {
        let is_active = |id| {
            self.requests.evacuations().get(id).is_some_and(|it| it.record.state == State::Active)
        };
        let left = self.requests.outcomes().keys().filter(|(id, _)| is_active(*id));
        let left = Set::from_iter(left.map(|(_, vm)| *vm));
        let listed = self.inventory.hosts().values().flat_map(|it| it.vms()).map(|it| &it.vm);
        let all = listed.chain(self.host.vms().values());
        all.filter(move |vm| left.contains(&vm.id)).map(|vm| vm.policy.priority)
    }

    /// The hosts that the active evacuations should empty first, and the number of VMs that this has weighed.
    pub(crate) fn hosts_first(&self, now: Instant) -> (HostsFirst, u32) {
        let mut terms = Terms::default();
        let switching = self.supplies(now).filter(|(_, it)| it.will_switch_off());
        let switching = switching.filter(|(host, _)| self.runtime(now, *host).is_some());
        let mut seen = Set::new();
        for (host, _) in switching {
            let Some(site) = self.local.directory.site_of(host) else { continue };
            for known in self.requests.evacuations().draining(host, site) {
                if seen.insert(known.record.id) {
                    terms.from_sites.extend(&known.record.from_sites);
                    terms.from_hosts.extend(&known.record.from_hosts);
                    terms.to.extend(&known.record.to);
                    let left = known.time_left(now).map(milliseconds).filter(|it| *it > 0);
                    terms.deadline_ms = terms.deadline_ms.into_iter().chain(left).min();
                }
            }
        }
        if seen.is_empty() {
            return Default::default();
        }
        terms.to.sort_unstable();
        terms.to.dedup();
        let (_, candidates, volumes) =
            self.survey(now, &terms, &Selection::All, &Verdicts::default(), None);
        let choices = self.choose(now, &terms, &candidates, &volumes, Consent::Never);
        let shared = self.shared_batteries(now, (&terms, &Selection::All), &candidates, &volumes);
        let first = shared.map(|it| it.decide(&candidates, &choices).first);
        (first.unwrap_or_default(), candidates.len() as u32)
    }
}

/// Also says whether the share was measured. The most cautious of the hosts' figures count.
fn charge(hosts: &[(NodeId, Supply, Duration)]) -> (Charge, bool) {
    let runtime = hosts.iter().map(|it| it.2).min().unwrap_or_default();
    let measured = hosts.iter().filter_map(|it| it.1.measured_share).min();
    let load = hosts.iter().filter_map(|it| it.1.battery.load_permille).min();
    let share = measured.unwrap_or_else(|| assumed_share(load, hosts.len()));
    (Charge { runtime, share }, measured.is_some())
}

/// What the batteries mean for a plan.
#[derive(Default)]
pub(super) struct Decision {
    pub(super) first: HostsFirst,
    /// When hosts lose power, by the gains that have been measured.
    ends: Map<NodeId, Duration>,
    in_time: usize,
}

impl Shared {
    /// `choices` are those of the restart rule.
    pub(super) fn decide(
        &self,
        candidates: &[Candidate],
        choices: &BTreeMap<VmId, Choice>,
    ) -> Decision {
        // The restart rule counts on no gain. Where it applies, a VM that it finds late must not take the link.
        let has_consent =
            candidates.iter().any(|it| it.consent.is_some_and(|it| it != Consent::Never));
        let late = candidates.iter().filter(|it| choices.get(&it.one.vm.id) != Some(&Choice::Live));
        let held_back = Set::from_iter(late.filter(|_| has_consent).map(|it| it.source));
        let choice = self.site.choose(|host| !held_back.contains(&host));
        if !self.is_on_battery {
            return Decision { in_time: choice.in_time, ..Decision::default() };
        }
        let restarts = choices.iter().filter(|(_, it)| matches!(it, Choice::Restart(_)));
        let end = |it: &Source| {
            Some((it.host, choice.ends[it.battery.filter(|it| self.is_measured[*it])?]))
        };
        Decision {
            ends: self.site.sources.iter().filter_map(end).collect(),
            in_time: choice.in_time,
            first: HostsFirst {
                hosts: choice.hosts,
                passes: choice.passes,
                restarts: restarts.map(|(vm, _)| *vm).collect(),
            },
        }
    }

    /// `None` if all VMs are in time anyway.
    pub(super) fn gain(
        mut self,
        decision: &Decision,
        candidates: &[Candidate],
        choices: &BTreeMap<VmId, Choice>,
    ) -> Option<Gain> {
        let (vms, without) = (self.site.jobs.len(), self.site.in_time_without_gain());
        (without < vms).then_some(())?;
        // A host without VMs is probably on for another purpose.
        for source in self.site.jobs.iter().map(|job| job.source) {
            self.site.sources[source].switches_off = !self.stays_on[source];
        }
        Some(Gain {
            vms,
            without,
            as_configured: decision.in_time,
            with_all: self.decide(candidates, choices).in_time,
            is_measured: self.is_measured.iter().any(|it| *it),
        })
    }
}

impl Decision {
    /// Moves the limits of live migrations that a measured gain extends.
    pub(super) fn extend_limits(&self, terms: &Terms, plan: &mut Plan) {
        for planned in &mut plan.vms {
            let end = self.ends.get(&NodeId::of(&planned.from)).copied().map(milliseconds);
            if let Some((at_ms, _)) = end.zip(planned.limit.filter(|it| it.is_power)) {
                planned.limit = Limit::earliest(terms, Some(at_ms));
            }
        }
    }
}
