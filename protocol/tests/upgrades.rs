//! Ownership beside hosts and stored data of earlier releases.

use std::{collections::BTreeMap, time::Duration};

use lifeboat_protocol::{
    Config, Directory, Incarnation, Input, Instant, Node, NodeId, Output, VmId,
    ownership::{Exposed, Facts, Fence, Progress, RecoveryOrder, Refusal, StartKind},
    vm::{Copy, Policy, RunState, Vm},
};

const NAMES: [&str; 3] = ["a1", "b1", "c1"];
const A: usize = 0;
const B: usize = 1;
const C: usize = 2;
const VM: VmId = VmId([1; 16]);

#[derive(Default)]
struct Host {
    node: Option<Node>,
    /// The state of the VM, if it is defined here.
    vm: Option<RunState>,
    facts: Facts,
    journal: BTreeMap<Vec<u8>, Vec<u8>>,
}

impl Host {
    fn has_released_records(&self) -> bool {
        self.journal.keys().any(|key| key[0] == 0xf5)
    }
}

struct Cluster {
    now: Instant,
    hosts: [Host; 3],
}

fn id(host: usize) -> NodeId {
    NodeId::of(NAMES[host])
}

fn vm(state: RunState) -> Vm {
    Vm {
        id: VM,
        name: "web".into(),
        state,
        memory: 1 << 30,
        processors: 1,
        disk: 0,
        dirty_rate: 0,
        working_set: 0,
        policy: Policy::default(),
        obstacles: Vec::new(),
    }
}

impl Cluster {
    /// The VM runs on a1, and no daemon has started.
    fn new() -> Self {
        let mut it = Self { now: Instant(1 << 40), hosts: Default::default() };
        it.hosts.iter_mut().for_each(|host| host.facts.converts = true);
        it.hosts[A].vm = Some(RunState::Running);
        it
    }

    /// Starts these daemons, and has b1 stand by for the VM.
    fn protect(&mut self, hosts: &[usize]) {
        hosts.iter().for_each(|host| self.start(*host));
        self.settle();
        let now = self.now;
        self.node(B).stand_by(now, VM, true);
        self.settle();
        assert!(self.node(B).stands_by_for(VM, id(A)));
    }

    fn start(&mut self, host: usize) {
        let directory = Directory::new(&NAMES.map(|it| (it.into(), it[..1].into())), &[]).unwrap();
        let one = &mut self.hosts[host];
        let (journal, life) = (Vec::from_iter(one.journal.clone()), Incarnation(self.now.0));
        let mut node =
            Node::new(self.now, id(host), life, Config::default(), directory, &journal).unwrap();
        node.track_owners(self.now, one.facts.clone());
        one.node = Some(node);
    }

    fn cut_power(&mut self, host: usize) {
        let one = &mut self.hosts[host];
        (one.node, one.vm) = (None, one.vm.and(Some(RunState::ShutOff)));
        one.facts.boot += 1;
    }

    fn node(&mut self, host: usize) -> &mut Node {
        self.hosts[host].node.as_mut().unwrap()
    }

    fn fence(&mut self, host: usize) -> Option<Fence> {
        let now = self.now;
        self.node(host).fences(now).expect("it has decided").pop().map(|(_, fence)| fence)
    }

    fn settle(&mut self) {
        for _ in 0..80 {
            self.now = self.now + Duration::from_millis(250);
            [A, B, C].into_iter().for_each(|host| self.step(host));
        }
    }

    fn step(&mut self, host: usize) {
        let Some(mut node) = self.hosts[host].node.take() else { return };
        node.handle(self.now, Input::Vms(Vec::from_iter(self.hosts[host].vm.map(vm))));
        node.handle(self.now, Input::Wake);
        self.drain(host, &mut node);
        let facts = &mut self.hosts[host].facts;
        if let Some(fences) = node.fences(self.now) {
            facts.closed = fences.into_iter().map(|(vm, _)| vm).collect();
            facts.gated = node.guarded_vms();
            facts.held = node.guarded_vms();
        }
        node.track_owners(self.now, facts.clone());
        self.drain(host, &mut node);
        self.hosts[host].node = Some(node);
    }

    fn drain(&mut self, host: usize, node: &mut Node) {
        while let Some(output) = node.poll_output() {
            match output {
                Output::Send { to, bytes } => {
                    let peer = [A, B, C].into_iter().find(|it| id(*it) == to).unwrap();
                    if let Some(peer) = &mut self.hosts[peer].node {
                        peer.handle(self.now, Input::Received { from: id(host), bytes });
                    }
                }
                Output::Persist { sequence, changes } => {
                    for change in changes {
                        match change.value {
                            Some(value) => self.hosts[host].journal.insert(change.key, value),
                            None => self.hosts[host].journal.remove(&change.key),
                        };
                    }
                    node.handle(self.now, Input::Durable(sequence));
                }
                Output::Look { vm } => {
                    let copy = match self.hosts[host].vm {
                        Some(RunState::ShutOff) => Copy::ShutOff,
                        Some(_) => Copy::Running,
                        None => Copy::Absent,
                    };
                    node.handle(self.now, Input::Looked { vm, copy, outgoing: false });
                }
                _ => {}
            }
        }
    }

    /// Orders the recovery from a1 on b1.
    fn recover(&mut self, without: &[usize]) -> Result<(), Refusal> {
        let (now, mut order) = (self.now, RecoveryOrder::new(VM, "web", "a1"));
        (order.lost, order.without) = ([id(A)].into(), without.iter().copied().map(id).collect());
        self.node(B).recover(now, order)
    }
}

#[test]
fn no_confirmation_excuses_a_host_that_runs_an_incompatible_release() {
    for (old, name) in [(A, "a1"), (C, "c1")] {
        let mut cluster = Cluster::new();
        cluster.protect(&[A, B, C]);
        [A, C].into_iter().for_each(|host| cluster.hosts[host].node = None);
        cluster.hosts[B].facts.incompatible.insert(id(old));
        cluster.settle();
        assert_eq!(cluster.recover(&[C]), Err(Refusal::Incompatible(name.into())));

        cluster.hosts[B].facts.incompatible.clear();
        cluster.settle();
        assert_eq!(cluster.recover(&[C]), Ok(()));
        cluster.settle();
        assert_eq!(cluster.node(B).recovery_progress(VM), Progress::Define);
    }
}

#[test]
fn a_vm_stays_held_while_its_standby_runs_an_incompatible_release() {
    let mut cluster = Cluster::new();
    cluster.protect(&[A, B, C]);
    cluster.cut_power(A);
    cluster.hosts[B].node = None;
    let facts = &mut cluster.hosts[A].facts;
    (facts.incompatible, facts.starts_without_peers) = ([id(B)].into(), true);
    cluster.start(A);
    (0..3).for_each(|_| cluster.settle());
    assert_eq!(cluster.fence(A), Some(Fence::Held(vec!["b1".into()])));
    let now = cluster.now;
    assert_eq!(cluster.node(A).unfence_not_held(now, VM), Err(Refusal::Incompatible("b1".into())));
}

#[test]
fn a_host_does_not_take_back_a_vm_that_was_recovered_without_a_record() {
    let mut cluster = Cluster::new();
    cluster.hosts[A].vm = Some(RunState::ShutOff);
    cluster.hosts[A].facts.exposed = Exposed::Named(["web".into()].into());
    cluster.hosts[B].vm = Some(RunState::ShutOff);
    cluster.hosts[B].facts.unannounced.insert((VM, id(A)));
    [A, B, C].into_iter().for_each(|host| cluster.start(host));
    (0..4).for_each(|_| cluster.settle());
    assert_eq!([cluster.fence(A), cluster.fence(B)], [Some(Fence::Held(vec![])), None]);

    cluster.hosts[B].vm = None;
    cluster.settle();
    assert_eq!(cluster.fence(A), None);
}

#[test]
fn a_new_cluster_has_permits_although_a_listed_host_never_starts() {
    let mut cluster = Cluster::new();
    cluster.protect(&[A, B]);
    assert!(cluster.node(A).has_permits() && cluster.node(B).has_permits());

    cluster.cut_power(A);
    cluster.start(B);
    cluster.settle();
    assert_eq!(cluster.recover(&[C]), Ok(()));
    cluster.settle();
    assert_eq!(cluster.node(B).recovery_progress(VM), Progress::Define);
    assert!(cluster.hosts.iter().all(|host| !host.has_released_records()));
}

/// The VM is protected by the rules of release 0.2.0, and all daemons have stopped for an upgrade.
fn released() -> Cluster {
    let mut cluster = Cluster::new();
    cluster.hosts.iter_mut().for_each(|host| host.facts.converts = false);
    cluster.protect(&[A, B, C]);
    for host in &mut cluster.hosts {
        assert!(host.has_released_records());
        (host.node, host.facts.converts) = (None, true);
    }
    cluster
}

#[test]
fn a_host_converts_alone_and_keeps_the_permit_only_within_its_boot() {
    for (has_booted, fence) in [(false, None), (true, Some(Fence::Held(vec!["b1".into()])))] {
        let mut cluster = released();
        if has_booted {
            cluster.cut_power(A);
        }
        cluster.start(A);
        cluster.step(A);
        assert!(cluster.node(A).has_permits() && !cluster.hosts[A].has_released_records());
        cluster.settle();
        assert_eq!(cluster.fence(A), fence);
        cluster.start(B);
        cluster.settle();
        assert_eq!(cluster.fence(A), None);
    }
}

#[test]
fn a_host_decides_nothing_before_it_has_converted() {
    let mut cluster = released();
    [A, B].into_iter().for_each(|host| cluster.start(host));
    let now = cluster.now;
    assert!(!cluster.node(B).stands_by_for(VM, id(A)));
    assert_eq!(cluster.node(A).probe(VM), None);
    let order = RecoveryOrder::new(VM, "web", "a1");
    assert_eq!(cluster.node(B).check_recovery(now, &order), Err(Refusal::NotReady));
    assert_eq!(cluster.node(B).request_start(now, VM, StartKind::Incoming), Err(Refusal::NotReady));
}

#[test]
fn a_converted_vm_still_waits_for_a_host_without_records() {
    let mut cluster = released();
    cluster.hosts[C].journal.clear();
    cluster.hosts[A].facts.exposed = Exposed::Named(["web".into()].into());
    cluster.cut_power(A);
    [A, B].into_iter().for_each(|host| cluster.start(host));
    cluster.settle();
    assert_eq!(cluster.fence(A), Some(Fence::Held(vec!["c1".into()])));
    cluster.start(C);
    cluster.settle();
    assert_eq!(cluster.fence(A), None);
}
