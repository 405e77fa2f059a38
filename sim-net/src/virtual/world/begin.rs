//! The world of a scenario, before anything has happened.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use lifeboat_protocol::{
    Config, Directory, LinkId, NodeId, SiteId, VmId,
    directory::LinkSpec,
    units::BytesPerSec,
    vm::{Policy, RunState, Vm},
};

use super::{Load, Stats, Tracked, World};
use crate::{
    random::SplitMix,
    r#virtual::{
        MILLISECOND, SECOND,
        carrier::Carrier,
        checks::{Checks, conservation::Holders},
        clock::Clock,
        event::{Event, Events, Story},
        host::Host,
        hypervisor::{Guest, Hypervisor, Place},
        link::Link,
        moves, nanoseconds,
        network::Network,
        operator::Operator,
        replicas::Replicas,
        restarts::Restarts,
        scenario::{self, FaultKind, Scenario, Spec, VmState},
        trace_hash::TraceHash,
        triggers::Triggers,
    },
};

impl World {
    /// The world of a scenario, before anything has happened.
    ///
    /// # Errors
    /// A sentence, if the cluster that the scenario describes is none.
    pub fn new(scenario: &Scenario) -> Result<Self, String> {
        Self::from_spec(&scenario.clone().into())
    }

    /// The same for a scenario with all its keys.
    ///
    /// # Errors
    /// As [`Self::new`].
    pub fn from_spec(spec: &Spec) -> Result<Self, String> {
        let scenario = &spec.scenario;
        let seed = scenario.seed;
        let pairs: Vec<(String, String)> =
            scenario.hosts.iter().map(|host| (host.name.clone(), host.site.clone())).collect();
        let directory = Directory::new(&pairs, &link_specs(scenario))?;
        let own = Config::default();
        let config = Config { mesh: scenario.mesh.unwrap_or(own.mesh), ..own };
        config.check()?;
        let mut sites: Vec<String> = pairs.iter().map(|(_, site)| site.clone()).collect();
        sites.sort_unstable();
        sites.dedup();
        let mut clocks = SplitMix::named(seed, "clocks");
        let hosts: Vec<Host> = scenario
            .hosts
            .iter()
            .map(|spec| host(spec, &sites, 1000 * SECOND + clocks.below(1000 * SECOND)))
            .collect();
        let hosts_by_id: BTreeMap<NodeId, usize> =
            hosts.iter().enumerate().map(|(index, host)| (host.id, index)).collect();
        let links: Vec<Link> = scenario
            .links
            .iter()
            .map(|spec| {
                let far = SiteId::of(&spec.to[0]);
                let id = directory.link_between(SiteId::of(&spec.from), far);
                Link::new(id.expect("the directory has every link"), spec)
            })
            .collect();
        let ways = sites.iter().map(|from| {
            let way = |to: &String| {
                let id = directory.link_between(SiteId::of(from), SiteId::of(to))?;
                links.iter().position(|link| link.id == id)
            };
            sites.iter().map(way).collect()
        });
        let ways = ways.collect();
        let receivers = links
            .iter()
            .map(|link| directory.receivers(link.id).iter().map(|id| hosts_by_id[id]).collect())
            .collect();
        let mut world = Self {
            now: 0,
            timing: scenario.hypervisor,
            sites,
            whole_since: vec![Some(0); links.len()],
            hosts_by_id,
            receivers,
            ways,
            holders: links.iter().map(|_| Holders::default()).collect(),
            bursty: Default::default(),
            copies: BTreeMap::new(),
            links,
            network: Network::new(
                scenario.network,
                SplitMix::named(seed, "network").next(),
                scenario.hosts.len(),
                scenario.faults.iter().any(|fault| matches!(fault.kind, FaultKind::Replay { .. })),
            ),
            moves: Vec::new(),
            restarts: Restarts::default(),
            batteries: Default::default(),
            replicas: Replicas::with_ceiling(
                spec.replication_ceiling.map(|rate| BytesPerSec(rate.bytes_per_sec())),
            ),
            flows: false,
            vms: BTreeMap::new(),
            paused: BTreeMap::new(),
            touched: BTreeSet::new(),
            died_with_host: BTreeSet::new(),
            evacuations: vec![None; scenario.evacuations.len()],
            forgotten: vec![false; scenario.evacuations.len()],
            operator: Operator::new(spec.operator, seed),
            triggers: Triggers::new(spec.triggers.clone()),
            events: Events::default(),
            checks: Checks::default(),
            stats: Stats::default(),
            bytes_moved: 0.0,
            bytes_wasted: 0.0,
            disturbed_at: 0,
            disturbed_until: 0,
            calls_end: 0,
            calm_since: None,
            open_from: u64::MAX,
            config,
            rival: None,
            directory,
            hash: TraceHash::default(),
            random: SplitMix::named(seed, "world"),
            rest_since: None,
            next_stamp: 1,
            clock_outside: None,
            tracer: None,
            compares_settings: true,
            #[cfg(test)]
            recorded: None,
            has_gates: spec.permits,
            scenario: scenario.clone(),
            hosts,
        };
        for vm in &scenario.vms {
            let id = world.place_vm(vm.clone(), spec.post_copy.contains(&vm.name));
            world.bursty.extend(spec.bursty.contains(&vm.name).then_some(id));
        }
        spec.protect.iter().for_each(|one| world.protect(one));
        spec.restart.iter().for_each(|one| world.allow_restart(one));
        spec.batteries.iter().for_each(|one| world.add_battery(one));
        world.tell_the_story();
        Ok(world)
    }

    /// The same with a bug in every node, or in the world itself.
    ///
    /// # Errors
    /// As [`Self::new`].
    #[cfg(feature = "planted")]
    pub fn with_bug(
        scenario: &Scenario,
        bug: lifeboat_protocol::planted::Bug,
    ) -> Result<Self, String> {
        let mut world = Self::new(scenario)?;
        world.config.planted = lifeboat_protocol::planted::Planted::one(bug);
        Ok(world)
    }

    /// The same with a constant of every node halved or doubled.
    ///
    /// # Errors
    /// As [`Self::new`].
    #[cfg(feature = "tuning")]
    pub fn tuned(
        scenario: &Scenario,
        tuning: lifeboat_protocol::tuning::Tuning,
    ) -> Result<Self, String> {
        let mut world = Self::new(scenario)?;
        world.config.tuning = tuning;
        Ok(world)
    }

    /// Puts a VM on its host. The daemon is not notified.
    pub(crate) fn place_vm(&mut self, spec: scenario::Vm, post_copy: bool) -> VmId {
        let id = VmId((self.vms.len() as u128 + 1).to_be_bytes());
        let mut vm = described(id, &spec);
        vm.policy.post_copy = post_copy;
        let host = self.hosts_by_id[&NodeId::of(&spec.host)];
        let place = match vm.state {
            RunState::Running => Place::Running,
            RunState::Paused => Place::Paused,
            RunState::ShutOff => Place::ShutOff,
        };
        let stamp = self.stamp();
        self.copies.entry(id).or_default().insert(host);
        self.hosts[host].hypervisor.guests.insert(id, Guest::new(vm, place, stamp));
        self.vms.insert(id, Tracked { id, spec, stamp, began: None, safe: None, still: 0 });
        id
    }

    fn tell_the_story(&mut self) {
        let mut story: Vec<(u64, Story)> = Vec::new();
        for (index, host) in self.scenario.hosts.iter().enumerate() {
            let early = self.random.below(20 * MILLISECOND);
            story.push((nanoseconds(host.start) + early, Story::Start(index)));
            if let Some(power) = host.power {
                story.push((nanoseconds(power), Story::PowerEnds(index)));
            }
        }
        for (index, link) in self.scenario.links.iter().enumerate() {
            for (number, change) in link.changes.iter().enumerate() {
                story.push((nanoseconds(change.at), Story::Change(index, number)));
            }
        }
        for (index, evacuation) in self.scenario.evacuations.iter().enumerate() {
            story.push((nanoseconds(evacuation.at), Story::Evacuate(index)));
            if let Some(cancel) = evacuation.cancel {
                story.push((nanoseconds(cancel), Story::Cancel(index)));
            }
        }
        let mut calm = 0;
        for (index, fault) in self.scenario.faults.iter().enumerate() {
            let lasting = fault.kind.lasting().map_or(0, nanoseconds);
            calm = calm.max(nanoseconds(fault.at) + lasting);
            story.push((nanoseconds(fault.at), Story::Fault(index)));
        }
        let ends = !self.scenario.faults.is_empty() && !self.scenario.leaves_something_open();
        match self.scenario.calm.map(nanoseconds).or(ends.then_some(calm + 1)) {
            Some(calm) => story.push((calm, Story::Calm)),
            None => self.open_from = calm,
        }
        for (at, story) in story {
            self.events.push(at, Event::Story(story));
        }
        self.events.push(moves::SAMPLE, Event::Sample);
        self.events.push(SECOND, Event::Figures);
    }
}

fn link_specs(scenario: &Scenario) -> Vec<LinkSpec> {
    let links = scenario.links.iter();
    let rate = |rate: lifeboat_units::Rate| BytesPerSec(rate.bytes_per_sec());
    links
        .map(|link| LinkSpec {
            from: link.from.clone(),
            to: link.to.clone(),
            ceiling: link.ceiling.map(rate),
            initial: link.initial.map(rate),
            reserve_permille: link.reserve_permille,
            window: Link::new(LinkId(0), link).window_of_one_move(),
        })
        .collect()
}

fn host(spec: &scenario::Host, sites: &[String], clock_starts: u64) -> Host {
    let memory = spec.memory.0;
    Host {
        name: spec.name.clone(),
        id: NodeId::of(&spec.name),
        site: sites.iter().position(|site| *site == spec.site).expect("every site is listed"),
        powered: true,
        power_ends: spec.power.map(|at| (nanoseconds(at), spec.power_known)),
        nic: spec.nic.bytes_per_sec() as f64,
        daemon: None,
        life: 0,
        clock: Clock::new(clock_starts, spec.clock_ppm),
        hypervisor: Hypervisor { memory, ..Hypervisor::default() },
        carrier: Carrier::default(),
        journal: Default::default(),
        frozen_until: 0,
        waiting: VecDeque::new(),
        slow: (0, 0),
        wake_at: 0,
        change_told: true,
        notices: VecDeque::new(),
        sound_since: 0,
        handled_at: 0,
        handled_here: 0,
        load: Load::default(),
        gate: Default::default(),
    }
}

fn described(id: VmId, spec: &scenario::Vm) -> Vm {
    let state = match spec.state {
        VmState::Running => RunState::Running,
        VmState::Paused => RunState::Paused,
        VmState::ShutOff => RunState::ShutOff,
    };
    Vm {
        id,
        name: spec.name.clone(),
        state,
        memory: spec.memory.0,
        processors: 2,
        disk: spec.disk.0,
        dirty_rate: spec.dirty_rate.bytes_per_sec(),
        working_set: spec.working_set.map_or(0, |set| set.0),
        policy: Policy {
            priority: spec.priority,
            group: spec.group.clone(),
            auto_converge: spec.auto_converge,
            stop_and_copy: spec.stop_and_copy,
            ..Policy::default()
        },
        obstacles: Vec::new(),
    }
}
