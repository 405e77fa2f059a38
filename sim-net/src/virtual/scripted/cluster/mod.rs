//! The interface through which a test drives a [`World`] step by step.
//!
//! It models nothing itself: events, network, hypervisors, journals and invariants are the simulator's. Commands and
//! faults are appended to the scenario as they happen, so the checks judge a script as they judge a scenario file.
//! Liveness checks therefore stop at the first fault; from then on the test's own time limits apply.

mod commands;
mod faults;
mod guests;
mod lists;
mod queries;
mod setup;

use std::{
    ops::{Deref, DerefMut},
    time::Duration,
};

use lifeboat_protocol::{
    Directory, Input, LinkId, Output, SiteId, VmId,
    codes::Code,
    output::{Notice, NoticeKind},
    time::nanoseconds,
};

pub(super) use setup::Setup;

use crate::{
    random::SplitMix,
    r#virtual::{
        Place, World,
        checks::{Check, Violation},
        event::{Event, Story},
        scenario::Spec,
    },
};

/// A simulated cluster under a test's control. Hosts are numbered, sources first.
pub(super) struct Cluster {
    world: World,
    /// Number of hosts at the site "here".
    pub(super) sources: usize,
    /// The link from "here" to "there".
    pub(super) link: LinkId,
    /// VMs in the order in which they were added.
    pub(super) vms: Vec<VmId>,
    /// VMs for which a daemon has issued [`Output::Restore`].
    pub(super) restored: Vec<VmId>,
    /// Every notice of each host.
    notices: Vec<Vec<Notice>>,
    tolerated: Vec<Check>,
    violations: Vec<Violation>,
    random: SplitMix,
}

impl Deref for Cluster {
    type Target = World;

    fn deref(&self) -> &World {
        &self.world
    }
}

impl DerefMut for Cluster {
    fn deref_mut(&mut self) -> &mut World {
        &mut self.world
    }
}

impl Cluster {
    /// A cluster whose daemons have all just started.
    pub(super) fn new(setup: &Setup) -> Self {
        let mut cluster = Self::unstarted(setup);
        (0..cluster.hosts.len()).for_each(|host| cluster.start(host));
        cluster
    }

    /// A cluster in which no daemon runs yet.
    pub(super) fn unstarted(setup: &Setup) -> Self {
        let spec = Spec { permits: setup.permits, ..setup.scenario().into() };
        let mut world = World::from_spec(&spec).expect("a valid scenario");
        // The test is the operator.
        world.operator.follows_advice = false;
        world.recorded = Some(Vec::new());
        Self {
            sources: setup.sources,
            link: world.links[0].id,
            vms: Vec::new(),
            restored: Vec::new(),
            notices: vec![Vec::new(); world.hosts.len()],
            tolerated: Vec::new(),
            violations: Vec::new(),
            random: SplitMix::named(setup.seed, "script"),
            world,
        }
    }

    /// Starts, or restarts, a host's daemon.
    pub(super) fn start(&mut self, host: usize) {
        let one = &self.hosts[host];
        assert!(one.powered && one.daemon.is_none(), "{} cannot start now", one.name);
        self.process(Event::Story(Story::Start(host)));
    }

    /// Daemons that start from now on have a cluster file with the hosts of one site only.
    pub(super) fn list_only(&mut self, site: &str) {
        let listed = self.directory.nodes().filter(|(_, entry)| entry.site == SiteId::of(site));
        let names: Vec<_> =
            listed.map(|(_, entry)| (entry.name.clone(), site.to_owned())).collect();
        self.directory = Directory::new(&names, &[]).expect("a valid directory");
    }

    /// Feeds one input to a daemon now.
    pub(super) fn input(&mut self, host: usize, input: Input) {
        self.process(Event::Report { host, input: Box::new(input) });
    }

    /// Lets `duration` pass.
    pub(super) fn run(&mut self, duration: Duration) {
        let end = self.now + nanoseconds(duration);
        while self.step(end) {}
        self.now = end;
    }

    /// Runs until `done` holds and returns the time that took. Panics after `limit`.
    #[track_caller]
    pub(super) fn run_until(
        &mut self,
        limit: Duration,
        what: &str,
        done: impl Fn(&Self) -> bool,
    ) -> Duration {
        let from = self.now;
        while !done(self) {
            let stepped = self.step(from + nanoseconds(limit));
            assert!(stepped, "{what}: not within {limit:?}\n{}", self.describe());
        }
        Duration::from_nanos(self.now - from)
    }

    /// From now on, violations of exactly these checks are recorded and do not fail the test.
    pub(super) fn tolerate(&mut self, checks: &[Check]) {
        self.tolerated = checks.to_vec();
    }

    /// Whether a tolerated check has been violated.
    pub(super) fn violated(&self, check: Check) -> bool {
        self.violations.iter().any(|one| one.check == check)
    }

    fn step(&mut self, end: u64) -> bool {
        let stepped = self.world.step(end);
        self.after_event();
        stepped
    }

    fn process(&mut self, event: Event) {
        self.world.process(event);
        self.after_event();
    }

    fn after_event(&mut self) {
        // A sweep checks only the hosts of a VM that changed. These clusters are small enough to check all.
        for host in 0..self.hosts.len() {
            self.check_reservations_on(host);
        }
        if let Some(found) = self.checks.take_found() {
            assert!(self.tolerated.contains(&found.check), "{found:?}\n{}", self.describe());
            self.violations.push(found);
        }
        for (host, output) in self.recorded.replace(Vec::new()).expect("outputs are recorded") {
            self.record(host, output);
        }
    }

    /// A daemon that has yet to convert would migrate by the rules of release 0.2.0.
    fn assert_mode(&self, host: usize) {
        let one = &self.hosts[host];
        if let Some(node) = &one.daemon {
            assert_eq!(node.has_permits(), self.has_gates, "whether {} has permits", one.name);
        }
    }

    fn record(&mut self, host: usize, output: Output) {
        match output {
            Output::Broadcast(_) => panic!("nothing is broadcast"),
            Output::OpenMove { .. } | Output::BeginMove { .. } => self.assert_mode(host),
            Output::Restore { vm } => {
                assert_eq!(self.hosts[host].hypervisor.place(vm), Some(Place::ShutOff));
                self.restored.push(vm);
            }
            Output::Notice(notice) => {
                assert_problem_has_code(&notice);
                self.notices[host].push(notice);
            }
            _ => {}
        }
    }
}

fn assert_problem_has_code(notice: &Notice) {
    use NoticeKind::{Alarm, Failed, Rejected, Unknown};
    // A blocked VM's code is its last reason's, and tests make up reasons without one.
    let is_problem = matches!(notice.kind, Alarm | Failed | Rejected | Unknown)
        && !notice.text.contains(" is blocked: ");
    assert!(!is_problem || Code::of(&notice.text).is_some(), "no code: {notice:?}");
}
