//! What became of an evacuation: which VMs arrived, which are still there, and how well that went.

use std::collections::{BTreeMap, BTreeSet};

use lifeboat_protocol::sorted::Set;
use lifeboat_protocol::{
    EvacuationId, LinkId, Node, NodeId, SiteId, VmId,
    evacuation::State,
    message::VmState,
    ownership::Recovery,
    restart::Stopped,
    savings::Savings,
    view::{EvacuationView, Fall, Fallen, LinkView, NodeView, VmView},
    vm::{Outcome, RunState},
};

use super::infos::{
    arrived, fallen_info, gone_info, late_info, link_info, milliseconds, moved_info, recovered,
    state_name, vm_info,
};
use crate::api::savings::{FullReport, Restarted, Saved, SavingsInfo};
use crate::api::{Arrived, DoubleInfo, EvacuationInfo, MovedBy, Report, VmInfo, measure};
use crate::{config::Config, drivers::clock};

/// Describes evacuations. Reads the protocol's state and never changes it.
pub(super) struct Reporter<'a> {
    node: &'a Node,
    config: &'a Config,
    /// The names and sites of removed hosts.
    former: &'a [(String, String)],
}

impl<'a> Reporter<'a> {
    pub(super) fn new(node: &'a Node, config: &'a Config, former: &'a [(String, String)]) -> Self {
        Self { node, config, former }
    }

    /// The protocol knows a removed host or site only by its id.
    fn legible(&self, name: String) -> String {
        let directory = self.node.directory();
        let known = self.former.iter().find_map(|(host, site)| {
            let as_host = (directory.name(NodeId::of(host)) == name).then_some(host);
            as_host.or((directory.site_name(SiteId::of(site)) == name).then_some(site))
        });
        known.cloned().unwrap_or(name)
    }

    /// Of `all` those that go on to move VMs from hosts which one that was ended empties, too.
    pub(super) fn goes_on(
        &self,
        all: &[EvacuationView],
        ended: &[EvacuationId],
        of: &EvacuationView,
    ) -> Vec<String> {
        let sources = self.sources(of);
        let others = all
            .iter()
            .filter(|other| other.state == State::Active && !other.done)
            .filter(|other| !ended.contains(&other.id))
            .filter(|other| self.sources(other).iter().any(|host| sources.contains(host)));
        others.map(|other| other.id.to_string()).collect()
    }

    /// The hosts that an evacuation empties.
    fn sources(&self, view: &EvacuationView) -> Vec<String> {
        let nodes = self.config.nodes.iter();
        let covered =
            nodes.filter(|node| view.from.contains(&node.site) || view.from.contains(&node.name));
        covered.map(|node| node.name.clone()).collect()
    }

    /// Whether a VM is off because this host keeps it from starting. That is reported with its own cause and command.
    fn holds(&self, vm: &Fallen) -> bool {
        vm.fall == Fall::ShutOff
            && vm.hosts.contains(&self.config.name)
            && !self.node.may_start(clock::now(), vm.outcome.vm)
    }

    pub(super) fn evacuation_info(&self, view: EvacuationView) -> EvacuationInfo {
        // What the hosts tell of their queues belongs to what empties them now.
        let current = view.state == State::Active;
        let of_now = |count: u32| if current { count } else { 0 };
        EvacuationInfo {
            id: view.id.to_string(),
            sources: self.sources(&view),
            initiator: self.legible(view.initiator),
            from: view.from.into_iter().map(|it| self.legible(it)).collect(),
            to: view.to.into_iter().map(|it| self.legible(it)).collect(),
            state: state_name(view.state, view.done).to_owned(),
            merged_into: view.merged_into.map(|id| id.to_string()),
            barred_by: view.barred_by.map(|id| id.to_string()),
            age_ms: milliseconds(view.age),
            counted_from_ms: milliseconds(view.counted_from),
            deadline_ms: view.deadline.map(milliseconds),
            deadline_left_ms: view.time_left.filter(|_| current).map(milliseconds),
            vms_left: of_now(view.vms_left),
            vms_stuck: of_now(view.stuck),
            vms_unknown: of_now(view.unknown),
            vms_not_heard: of_now(view.not_heard),
            vms_arrived: view.arrived,
            ended: view.ended.into_iter().map(moved_info).collect(),
            fallen: view.fallen.into_iter().filter(|it| !self.holds(it)).map(fallen_info).collect(),
            gone: view.gone.into_iter().map(|gone| gone_info(gone, self.config)).collect(),
            bytes_left: if current { view.bytes_left } else { 0 },
            silent: view.silent,
            distant: view.distant,
            hypervisor_down: view.hypervisor_down,
            remaining_ms: view.remaining.filter(|_| current).map(milliseconds),
        }
    }

    pub(super) fn report(&self, id: Option<&str>) -> Result<FullReport, String> {
        let now = clock::now();
        let views = self.node.evacuations_view(now);
        let all = views.clone();
        let view = match id {
            Some(id) => {
                let id = super::ids::resolve(id, views.iter().map(|view| view.id))?;
                views.into_iter().find(|view| view.id == id).expect("it is one of them")
            }
            None => latest(views, |id| !self.node.recovered_in(id).is_empty())
                .ok_or("no evacuation has been started yet")?,
        };
        let arrived: Vec<Arrived> =
            self.node.outcomes_view(view.id).into_iter().map(arrived).collect();
        let sources = self.sources(&view);
        let battery = super::outage::battery_history(self.node, view.id);
        let recoveries = self.node.recovered_in(view.id);
        let mut vms = self.node.vms_view(now);
        vms.retain(|one| !recoveries.iter().any(|recovery| is_replaced(one, recovery)));
        let had_to_leave = self.node.not_moved(view.id);
        // What has been started since it was ended is none of its business.
        let concerns = |one: &&VmView| {
            let known = had_to_leave.as_ref();
            view.state == State::Active || known.is_none_or(|known| known.contains(&one.vm.vm.id))
        };
        let has_arrived: BTreeSet<&str> = arrived.iter().map(|one| one.id.as_str()).collect();
        let waiting: Vec<VmInfo> = vms
            .iter()
            .filter(|one| sources.contains(&one.host) && one.vm.state != VmState::Arriving)
            .filter(|one| !is_left_over(one, &vms) && !is_known_better(one, &vms))
            .filter(|one| !has_arrived.contains(one.vm.vm.id.to_string().as_str()))
            .filter(concerns)
            .filter(|one| self.node.selects(view.id, NodeId::of(&one.host), &one.vm.vm))
            .cloned()
            .map(vm_info)
            .collect();
        let concerned: Vec<String> = self
            .config
            .nodes
            .iter()
            .filter(|node| sources.contains(&node.name) || view.to.contains(&node.site))
            .map(|node| node.name.clone())
            .collect();
        let uncertain = vms
            .into_iter()
            .filter(|one| one.heard && one.vm.state == VmState::Unknown)
            .filter(|one| concerned.contains(&one.host))
            .map(vm_info)
            .collect();
        let doubles = self
            .node
            .doubles_view(now)
            .into_iter()
            .filter(|(_, hosts)| hosts.iter().any(|host| concerned.contains(host)))
            .map(|(name, hosts)| DoubleInfo { name, hosts })
            .collect();
        let used: Vec<LinkView> = self
            .node
            .links_view(now)
            .into_iter()
            .filter(|link| self.is_used(link, &view))
            .collect();
        let used = self.with_vms(used, &arrived, &waiting);
        let (capacities, source) = self.capacities(&used);
        let hosts = self.node.nodes_view(now);
        let way = |one: &Arrived| self.way(one, &capacities, &hosts);
        let capacity = capacities.values().sum();
        let measures = measure::measures(&arrived, capacity, source, &way);
        let links = used.into_iter().map(link_info).collect();
        let goes_on = match view.state {
            State::Active => Vec::new(),
            State::Cancelled | State::Aborted => self.goes_on(&all, &[view.id], &view),
        };
        let moved_by = self.moved_by(&all, &view, &sources, had_to_leave.as_ref());
        let late = self.node.late_view(now, view.id).into_iter().map(late_info).collect();
        let (savings, restarted) = (self.savings(view.id), self.restarted(view.id));
        let evacuation = self.evacuation_info(view);
        let report = Report {
            evacuation,
            links,
            arrived,
            waiting,
            uncertain,
            doubles,
            late,
            goes_on,
            moved_by,
            measures,
        };
        let mut recovered: Vec<_> = recoveries.iter().map(recovered).collect();
        recovered.sort_by(|one, other| one.name.cmp(&other.name));
        Ok(FullReport {
            report,
            savings,
            recovered,
            restarted,
            replica_age_s: BTreeMap::new(),
            services: Vec::new(),
            failed_restarts: Vec::new(),
            at_risk: None,
            battery,
            is_restore: false,
            is_undone: false,
            restore: None,
        })
    }

    fn restarted(&self, id: EvacuationId) -> BTreeMap<String, Restarted> {
        let restarted = |one: Outcome| {
            let stopped = self.node.restarted(id, one.vm)?;
            let forced = (stopped != Stopped::Unknown).then_some(stopped == Stopped::ByForce);
            Some((one.vm.to_string(), Restarted { forced }))
        };
        self.node.outcomes_view(id).into_iter().filter_map(restarted).collect()
    }

    fn savings(&self, id: EvacuationId) -> SavingsInfo {
        let vms = self.node.savings_view(id).into_iter().map(|(vm, savings)| {
            let Savings { zero_bytes, deduplicated_bytes, compressed_bytes, .. } = savings;
            (vm.to_string(), Saved { zero_bytes, deduplicated_bytes, compressed_bytes })
        });
        SavingsInfo::new(vms.collect())
    }

    /// What other evacuations have moved away from its hosts since it was started.
    fn moved_by(
        &self,
        all: &[EvacuationView],
        view: &EvacuationView,
        sources: &[String],
        had_to_leave: Option<&Set<VmId>>,
    ) -> Vec<MovedBy> {
        let others = all.iter().filter(|other| {
            let is_same = other.id == view.id || view.merged_into == Some(other.id);
            !is_same && other.merged_into.is_none()
        });
        let own = self.node.outcomes_view(view.id);
        let moved = others.map(|other| {
            let before_ms = milliseconds(other.age.saturating_sub(view.age));
            let is_counted = |one: &&Outcome| {
                let came_back = own.iter().any(|own| own.vm == one.vm);
                let concerns = had_to_leave.is_none_or(|had| had.contains(&one.vm));
                one.end_ms > before_ms && sources.contains(&one.from) && !came_back && concerns
            };
            let moved = self.node.outcomes_view(other.id);
            let vms = moved.iter().filter(is_counted).count();
            MovedBy { id: other.id.to_string(), vms }
        });
        moved.filter(|one| one.vms > 0).collect()
    }

    pub(super) fn is_used(&self, link: &LinkView, view: &EvacuationView) -> bool {
        self.node.directory().link(link.id).is_some_and(|entry| {
            let from = self.node.directory().site_name(entry.from);
            let sources =
                self.config.nodes.iter().filter(|node| {
                    view.from.contains(&node.site) || view.from.contains(&node.name)
                });
            sources.into_iter().any(|node| node.site == from)
                && entry.to.iter().any(|to| view.to.contains(&self.node.directory().site_name(*to)))
        })
    }

    /// Of the links away from the hosts to be emptied those by which a VM has left, or is to leave; all of
    /// them if there is no VM.
    fn with_vms(
        &self,
        links: Vec<LinkView>,
        arrived: &[Arrived],
        waiting: &[VmInfo],
    ) -> Vec<LinkView> {
        let hosts = arrived.iter().map(|one| &one.from).chain(waiting.iter().map(|vm| &vm.host));
        let hosts: BTreeSet<&String> = hosts.collect();
        let nodes = self.config.nodes.iter().filter(|node| hosts.contains(&node.name));
        let sites: BTreeSet<&String> = nodes.map(|node| &node.site).collect();
        let leaves = |link: &LinkView| {
            let entry = self.node.directory().link(link.id);
            entry.is_some_and(|entry| sites.contains(&self.node.directory().site_name(entry.from)))
        };
        if !links.iter().any(leaves) {
            return links;
        }
        links.into_iter().filter(leaves).collect()
    }

    /// What each link carries, as bounds count it: the configured ceiling where all have one.
    fn capacities(&self, links: &[LinkView]) -> (BTreeMap<LinkId, u64>, &'static str) {
        let ceiling = |link: &LinkView| {
            let entry = self.node.directory().link(link.id)?;
            entry.ceiling.map(|rate| (link.id, rate.0))
        };
        let configured: Option<BTreeMap<LinkId, u64>> = links.iter().map(ceiling).collect();
        match configured.filter(|all| !all.is_empty()) {
            Some(all) => (all, "configured"),
            None => (links.iter().map(|link| (link.id, link.capacity.0)).collect(), "estimate"),
        }
    }

    /// What a VM went through: the link between the sites, and the network cards of which the speed
    /// is known.
    fn way(
        &self,
        one: &Arrived,
        capacities: &BTreeMap<LinkId, u64>,
        hosts: &[NodeView],
    ) -> measure::Way {
        let directory = self.node.directory();
        let find = |name: &String| hosts.iter().find(|host| host.name == *name);
        let (from, to) = (find(&one.from), find(&one.to));
        let joins = |link: &LinkId| {
            let sites = from.and_then(|host| directory.site_of(host.id));
            let sites = sites.zip(to.and_then(|host| directory.site_of(host.id)));
            directory
                .link(*link)
                .zip(sites)
                .is_some_and(|(entry, (from, to))| entry.from == from && entry.to.contains(&to))
        };
        let link = capacities.iter().find(|(link, _)| joins(link));
        // Of a VM whose hosts are not listed any more nothing is known but what all links carry.
        let carries = link.map_or_else(|| capacities.values().sum(), |(_, capacity)| *capacity);
        let mut way = vec![(format!("link {:?}", link.map(|(link, _)| link)), carries)];
        for (end, host) in [("out of", from), ("into", to)] {
            let Some(host) = host else { continue };
            let speed = host.host.map_or(0, |figures| figures.nic_speed.0);
            if speed > 0 {
                way.push((format!("{end} {}", host.name), speed));
            }
        }
        way
    }
}

/// Whether a listing is of the copy that a recovery has replaced. One that still runs stays in the report.
fn is_replaced(one: &VmView, recovery: &Recovery) -> bool {
    let runs =
        one.heard && one.vm.vm.state != RunState::ShutOff && one.vm.state != VmState::Unknown;
    one.vm.vm.id == recovery.vm && one.host == recovery.from && !runs
}

/// Whether a definition is what was left of a VM that runs on another host.
fn is_left_over(one: &VmView, all: &[VmView]) -> bool {
    let runs_elsewhere = |other: &VmView| {
        let at_another = other.vm.vm.id == one.vm.vm.id && other.host != one.host;
        at_another && other.vm.vm.state == RunState::Running
    };
    let rests = (one.vm.vm.state, one.vm.state) == (RunState::ShutOff, VmState::Resting);
    rests && all.iter().any(runs_elsewhere)
}

/// Whether a host that is silent said last that it has a VM whose copy is uncertain on one that is heard: that is
/// listed with what to do about it.
fn is_known_better(one: &VmView, all: &[VmView]) -> bool {
    let is_uncertain = |other: &VmView| other.heard && other.vm.state == VmState::Unknown;
    !one.heard && all.iter().any(|other| other.vm.vm.id == one.vm.vm.id && is_uncertain(other))
}

/// The evacuation that is meant if none is named: the newest that is active or has moved something.
/// One that another with the same terms moves the VMs of, or that found nothing to move, tells
/// nothing.
fn latest(
    mut views: Vec<EvacuationView>,
    has_recovered: impl Fn(EvacuationId) -> bool,
) -> Option<EvacuationView> {
    // Ids grow with time; ages are not known to the second after restarts.
    views.sort_by_key(|view| view.id);
    let tells = |view: &EvacuationView| {
        let active = view.state == State::Active && !view.done;
        view.merged_into.is_none() && (active || view.arrived > 0 || has_recovered(view.id))
    };
    let told = views.iter().rposition(tells);
    told.map(|at| views.swap_remove(at)).or_else(|| views.pop())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::daemon::infos::tests as infos;
    use lifeboat_protocol::EvacuationId;
    use std::time::Duration;

    fn view(id: u64, state: State, done: bool, arrived: usize) -> EvacuationView {
        EvacuationView {
            id: EvacuationId(id),
            initiator: "a1".to_owned(),
            from: vec!["a".to_owned()],
            to: vec!["b".to_owned()],
            state,
            merged_into: None,
            barred_by: None,
            age: Duration::ZERO,
            counted_from: Duration::ZERO,
            deadline: None,
            time_left: None,
            vms_left: 0,
            stuck: 0,
            unknown: 0,
            bytes_left: 0,
            arrived,
            ended: Vec::new(),
            fallen: Vec::new(),
            gone: Vec::new(),
            silent: Vec::new(),
            not_heard: 0,
            distant: Vec::new(),
            hypervisor_down: Vec::new(),
            done,
            remaining: None,
        }
    }

    #[test]
    fn the_evacuation_that_is_meant_is_one_that_tells_something() {
        let check = |views: Vec<EvacuationView>, expect: Option<u64>| {
            assert_eq!(latest(views, |id| id.0 == 9).map(|view| view.id.0), expect);
        };
        check(Vec::new(), None);
        check(vec![view(1, State::Active, true, 3), view(9, State::Active, true, 0)], Some(9));
        check(vec![view(1, State::Active, true, 0)], Some(1));
        check(vec![view(1, State::Active, true, 3), view(2, State::Active, true, 0)], Some(1));
        check(
            vec![view(1, State::Aborted, false, 3), view(2, State::Cancelled, false, 0)],
            Some(1),
        );
        check(vec![view(1, State::Active, true, 3), view(2, State::Active, false, 0)], Some(2));
        let merged = EvacuationView {
            merged_into: Some(EvacuationId(1)),
            ..view(2, State::Active, false, 3)
        };
        check(vec![view(1, State::Active, false, 3), merged], Some(1));
    }

    #[test]
    fn a_definition_of_what_runs_elsewhere_is_not_still_to_leave() {
        let on = |host: &str, run_state: RunState, state: VmState| VmView {
            host: host.to_owned(),
            ..infos::sample(run_state, state, true)
        };
        let check = |at: &VmView, other: VmView, expect: bool| {
            assert_eq!(is_left_over(at, &[at.clone(), other]), expect);
        };
        let definition = on("a1", RunState::ShutOff, VmState::Resting);
        check(&definition, on("b1", RunState::Running, VmState::Resting), true);
        check(&definition, on("b1", RunState::ShutOff, VmState::Resting), false);
        let leaves = on("a1", RunState::ShutOff, VmState::Queued);
        check(&leaves, on("b1", RunState::Running, VmState::Resting), false);
    }

    #[test]
    fn what_a_silent_host_said_last_is_not_told_beside_what_is_uncertain() {
        let on = |host: &str, state: VmState, heard: bool| VmView {
            host: host.to_owned(),
            heard,
            ..infos::sample(RunState::Running, state, true)
        };
        let waits = on("b1", VmState::Unknown, true);
        for (heard, expect) in [(false, true), (true, false)] {
            let source = on("a1", VmState::Switching, heard);
            let all = [source.clone(), waits.clone()];
            assert_eq!(
                (is_known_better(&source, &all), is_known_better(&waits, &all)),
                (expect, false)
            );
        }
    }
}
