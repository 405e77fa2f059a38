//! Gives the [restart rule](crate::restart::rule) the VMs of a plan.

use alloc::{
    collections::{BTreeMap, BTreeSet},
    vec::Vec,
};
use core::time::Duration;

use super::{Candidate, Plan, PlannedVm, Report, Terms, Volume};
use crate::{
    battery::Gain,
    ids::{NodeId, VmId},
    preflight::Verdicts,
    restart::{
        Consent,
        rule::{self, Choice, Cost, Entrant, Progress, Timing},
        stop_order::StopOrder,
    },
    scheduler::triage::Decision,
    sorted::Map,
    time::{Instant, milliseconds},
    units::BytesPerSec,
    vm::precopy_time,
};

/// A plan, and what it says about restarts.
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct Outlook {
    /// The times of a restart leave out the guest's own shutdown and boot.
    pub plan: Plan,
    /// The VMs that would restart.
    pub restarted: BTreeSet<VmId>,
    /// How many more VMs would be in time, if those without a choice of their own had [`Consent::IfLate`].
    pub would_save: usize,
    /// What switching empty hosts off gains. `None` unless the sources share a battery that is too short.
    pub switch_off: Option<Gain>,
}

impl Report<'_> {
    pub(crate) fn is_restarting(&self, host: NodeId, vm: VmId) -> bool {
        match host == self.local.me {
            true => {
                self.migration.departures().get(vm).is_some_and(|it| it.restart_step().is_some())
            }
            false => {
                self.inventory.hosts().get(&host).is_some_and(|it| it.restarting.contains(&vm))
            }
        }
    }

    /// Notes each VM's consent. Returns the verdicts without the blockers that a restart avoids.
    pub(super) fn apply_consent(
        &self,
        terms: &Terms,
        given: Option<Consent>,
        verdicts: &Verdicts,
        candidates: &mut [Candidate],
    ) -> Verdicts {
        let (mut verdicts, has_older) = (verdicts.clone(), self.cluster.has_older_host());
        for candidate in candidates {
            let vm = &candidate.one.vm;
            let all = (vm.id, NodeId(0))..=(vm.id, NodeId(u64::MAX));
            let own = || verdicts.range(all.clone()).map(|(_, verdict)| verdict);
            let is_checked = own().next().is_some();
            let is_blocked = is_checked && own().all(|it| !it.blockers.is_empty());
            candidate.consent = match self.scheduler.consent(candidate.source, vm, given) {
                _ if has_older || is_checked && own().all(|it| !it.allows_restart) => {
                    Some(Consent::Never)
                }
                Some(Consent::IfLate) if is_blocked && candidate.time_left(terms).is_some() => {
                    Some(Consent::Always)
                }
                consent => consent,
            };
            if candidate.consent == Some(Consent::Always) {
                verdicts
                    .range_mut(all)
                    .filter(|(_, it)| it.allows_restart)
                    .for_each(|(_, it)| it.blockers.clear());
            }
        }
        verdicts
    }

    /// `otherwise` is the consent of the VMs that have none.
    pub(super) fn choose(
        &self,
        now: Instant,
        terms: &Terms,
        candidates: &[Candidate],
        volumes: &Map<VmId, Volume>,
        otherwise: Consent,
    ) -> BTreeMap<VmId, Choice> {
        let entrant = |it| self.entrant(now, terms, it, volumes, otherwise);
        let mut choices = rule::choose(&Vec::from_iter(candidates.iter().filter_map(entrant)));
        self.stop_order(&choices).bring_forward(&mut choices);
        choices
    }

    /// What a VM would take, if it has a destination.
    pub(super) fn entrant(
        &self,
        now: Instant,
        terms: &Terms,
        candidate: &Candidate,
        volumes: &Map<VmId, Volume>,
        otherwise: Consent,
    ) -> Option<Entrant> {
        let (vm, source, (to, link)) =
            (&candidate.one.vm, candidate.source, candidate.to.zip(candidate.link)?);
        let (usable, volume) = (self.bandwidth.usable(link), volumes[&vm.id]);
        let interface = usable.limited_by([self.bandwidth.interface_of(source)]);
        let alone = usable.limited_by([
            self.bandwidth.most_between(source, to),
            self.bandwidth.window_rate(now, link),
        ]);
        let cost = |bytes, dirty_rate, reading: Duration| {
            let at = |rate: BytesPerSec| precopy_time(bytes, rate.0, dirty_rate);
            Cost {
                link: at(usable),
                host: at(interface).saturating_add(reading),
                alone: at(alone).saturating_add(reading),
            }
        };
        let (progress, disk, reading) = match candidate.is_under_way() {
            _ if self.is_restarting(source, vm.id) => {
                (Progress::Restarting, vm.disk.min(candidate.one.remaining), Duration::ZERO)
            }
            true => (Progress::Migrating, vm.disk, Duration::ZERO),
            false => (Progress::Waiting, vm.disk, candidate.comparison),
        };
        Some(Entrant {
            vm: vm.id,
            source,
            link,
            priority: vm.policy.priority,
            consent: candidate.consent.unwrap_or(otherwise),
            progress,
            live: cost(volume.wire, vm.rewrites(), reading.saturating_add(volume.at_least)),
            restart: cost(disk, 0, candidate.comparison),
            time_left: candidate.time_left(terms),
        })
    }

    fn stop_order(&self, choices: &BTreeMap<VmId, Choice>) -> StopOrder {
        StopOrder::new(&self.boot_order(), choices)
    }

    /// The VMs that each VM of any host boots after.
    pub(crate) fn boot_order(&self) -> BTreeMap<VmId, BTreeSet<VmId>> {
        let told = self.inventory.hosts().values().flat_map(|it| &it.needs);
        let mut after = BTreeMap::<VmId, BTreeSet<VmId>>::new();
        for (vm, needed) in told.chain(self.host.needs()) {
            after.entry(*vm).or_default().insert(*needed);
        }
        after
    }

    pub(super) fn planned_restart(
        &self,
        candidate: &Candidate,
        terms: &Terms,
        timing: Timing,
    ) -> PlannedVm {
        PlannedVm {
            vm: candidate.one.vm.clone(),
            from: self.local.directory.name(candidate.source),
            to: candidate.to.map(|node| self.local.directory.name(node)),
            start_ms: milliseconds(timing.shut_down_in),
            finish_ms: milliseconds(timing.shut_down_in.saturating_add(timing.takes)),
            errs_ms: None,
            downtime_ms: milliseconds(timing.takes),
            longest_downtime_ms: milliseconds(timing.takes),
            limit: candidate.limit(terms),
            reasons: Vec::new(),
        }
    }

    /// The rule's result for the VMs that have to leave this host, and the number of VMs that it has weighed.
    pub(crate) fn decisions(&self, now: Instant) -> (Vec<Decision>, u32) {
        let (me, site, evacuations) = (self.local.me, self.local.site, self.requests.evacuations());
        let mut covering = Vec::from_iter(evacuations.covering(me, site).map(|it| &it.record));
        covering.retain(|it| evacuations.merged_into(it.id).is_none());
        covering.sort_by_key(|it| evacuations.is_partial(it.id));
        let (mut decisions, mut planned) = (BTreeMap::new(), 0_u32);
        for record in covering {
            let terms = Terms {
                from_sites: record.from_sites.clone(),
                from_hosts: record.from_hosts.clone(),
                to: record.to.clone(),
                deadline_ms: evacuations.time_left(now, me, site).map(milliseconds),
            };
            let (selection, verdicts) =
                (self.requests.selection(record.id), self.migration.eligibility().verdicts());
            let (_, candidates, volumes) = self.survey(now, &terms, selection, &verdicts, None);
            let choices = self.choose(now, &terms, &candidates, &volumes, Consent::Never);
            let chosen =
                || candidates.iter().filter_map(|it| Some((it, *choices.get(&it.one.vm.id)?)));
            let needed = BTreeSet::from_iter(
                chosen().filter(|(_, choice)| *choice == Choice::Live).map(|(it, _)| it.link),
            );
            let running = candidates.iter().map(|it| &it.one.vm).filter(|it| it.state.resumes());
            let running = BTreeSet::from_iter(running.map(|it| it.id));
            let needed_vms = self.stop_order(&choices).needed(|vm| running.contains(&vm));
            for (it, choice) in chosen().filter(|(it, _)| it.source == me) {
                let vm = it.one.vm.id;
                decisions.entry(vm).or_insert(Decision {
                    vm,
                    choice,
                    is_in_the_way: needed.contains(&it.link),
                    is_needed: needed_vms.contains(&vm),
                });
            }
            planned = planned.saturating_add(candidates.len() as u32);
        }
        (decisions.into_values().collect(), planned)
    }
}

impl Candidate {
    /// A battery that is spent still counts, unlike a deadline that has passed.
    fn time_left(&self, terms: &Terms) -> Option<Duration> {
        let deadline = terms.deadline_ms.filter(|ms| *ms > 0);
        deadline.into_iter().chain(self.power_ms).min().map(Duration::from_millis)
    }
}
