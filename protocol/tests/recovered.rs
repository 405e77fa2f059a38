//! Which evacuations a recovery counts for, and what their reports say then.

use std::{collections::BTreeMap, time::Duration};

use lifeboat_protocol::{
    Config, Directory, EvacuationId, Incarnation, Input, Instant, Node, NodeId, Output, SiteId,
    VmId,
    command::Command,
    journal::{Key, Value, change},
    ownership::{Facts, Progress, RecoveryOrder},
    plan::Terms,
    selection::Selection,
    view::EvacuationView,
    vm::{Outcome, Policy, RunState, Vm},
};

const NAMES: [&str; 3] = ["a1", "b1", "c1"];
const A: usize = 0;
const B: usize = 1;
const C: usize = 2;
const FIRST: EvacuationId = EvacuationId(1);
const SECOND: EvacuationId = EvacuationId(2);

#[derive(Default)]
struct Host {
    node: Option<Node>,
    vms: Vec<Vm>,
    journal: BTreeMap<Vec<u8>, Vec<u8>>,
}

/// No host reports free memory, so nothing migrates.
struct Cluster {
    now: Instant,
    hosts: [Host; 3],
}

fn vm(number: u8) -> Vm {
    Vm {
        id: VmId([number; 16]),
        name: format!("vm-{number}"),
        state: RunState::Running,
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
    fn new(host: usize, vms: u8) -> Self {
        let mut it = Self { now: Instant(1 << 40), hosts: Default::default() };
        it.hosts[host].vms = (1..=vms).map(vm).collect();
        [A, B, C].into_iter().for_each(|host| it.start(host));
        it.settle();
        it
    }

    fn start(&mut self, host: usize) {
        let directory = Directory::new(&NAMES.map(|it| (it.into(), it[..1].into())), &[]).unwrap();
        let journal: Vec<_> = self.hosts[host].journal.clone().into_iter().collect();
        let (me, life) = (NodeId::of(NAMES[host]), Incarnation(self.now.0));
        let mut node =
            Node::new(self.now, me, life, Config::default(), directory, &journal).unwrap();
        node.track_owners(self.now, Facts::default());
        self.hosts[host].node = Some(node);
    }

    fn node(&mut self, host: usize) -> &mut Node {
        self.hosts[host].node.as_mut().unwrap()
    }

    fn settle(&mut self) {
        for _ in 0..200 {
            self.now = self.now + Duration::from_millis(100);
            [A, B, C].into_iter().for_each(|host| self.step(host));
        }
    }

    fn step(&mut self, host: usize) {
        let Some(mut node) = self.hosts[host].node.take() else { return };
        node.handle(self.now, Input::Vms(self.hosts[host].vms.clone()));
        node.handle(self.now, Input::Wake);
        let mut facts = Facts::default();
        facts.gated = node.guarded_vms();
        node.track_owners(self.now, facts);
        while let Some(output) = node.poll_output() {
            match output {
                Output::Broadcast(bytes) => self.send(host, None, &bytes),
                Output::Send { to, bytes } => self.send(host, Some(to), &bytes),
                Output::Persist { sequence, changes } => {
                    for change in changes {
                        match change.value {
                            Some(value) => self.hosts[host].journal.insert(change.key, value),
                            None => self.hosts[host].journal.remove(&change.key),
                        };
                    }
                    node.handle(self.now, Input::Durable(sequence));
                }
                _ => {}
            }
        }
        self.hosts[host].node = Some(node);
    }

    fn send(&mut self, from: usize, to: Option<NodeId>, bytes: &[u8]) {
        for (host, name) in self.hosts.iter_mut().zip(NAMES) {
            if let Some(node) = &mut host.node
                && to.is_none_or(|to| to == NodeId::of(name))
            {
                node.handle(
                    self.now,
                    Input::Received { from: NodeId::of(NAMES[from]), bytes: bytes.to_vec() },
                );
            }
        }
    }

    fn evacuate(&mut self, id: EvacuationId, [from, to]: [&str; 2], selection: Selection) {
        let terms = Terms {
            from_sites: vec![SiteId::of(from)],
            to: vec![SiteId::of(to)],
            ..Terms::default()
        };
        let now = self.now;
        self.node(C).evacuate(now, id, terms, selection);
        self.settle();
    }

    fn cancel(&mut self, id: EvacuationId) {
        let now = self.now;
        self.node(C).handle(now, Input::Command(Command::Cancel { id, abort: false }));
        self.settle();
    }

    fn lose(&mut self, host: usize) {
        self.hosts[host].node = None;
        self.settle();
    }

    /// Onto c1.
    fn recover(&mut self, vm: Vm, from: usize) {
        let (mut order, id, now) =
            (RecoveryOrder::new(vm.id, &vm.name, NAMES[from]), vm.id, self.now);
        (order.is_not_held, order.data_age_ms) = (true, Some(7000));
        self.node(C).recover(now, order).unwrap();
        self.settle();
        assert_eq!(self.node(C).recovery_progress(id), Progress::Define);
        self.hosts[C].vms.push(vm);
        let now = self.now;
        self.node(C).end_recovery(now, id);
        self.settle();
    }

    /// Checks how many VMs arrived and were recovered, and that none is missing.
    #[track_caller]
    fn check(&mut self, host: usize, id: EvacuationId, counts: (usize, usize)) -> EvacuationView {
        let (now, node) = (self.now, self.node(host));
        let view = node.evacuations_view(now).into_iter().find(|it| it.id == id).unwrap();
        assert_eq!((view.arrived, node.recovered_in(id).len()), counts, "{view:?}");
        assert!(view.gone.is_empty() && view.fallen.is_empty() && view.unknown == 0, "{view:?}");
        view
    }
}

#[test]
fn the_last_recovery_ends_an_evacuation_whose_source_stays_dead() {
    for has_reported in [true, false] {
        let mut it = Cluster::new(A, 2);
        if !has_reported {
            it.lose(A);
        }
        it.evacuate(FIRST, ["a", "b"], Selection::All);
        it.lose(A);
        it.recover(vm(1), A);
        assert!(!it.check(B, FIRST, (0, 1)).done);
        it.recover(vm(2), A);
        assert!(it.check(B, FIRST, (0, 2)).done);
        it.start(B);
        assert_eq!(it.node(B).recoveries().count(), 2, "known before the first input");
        it.settle();
        assert!(it.check(B, FIRST, (0, 2)).done);
    }
}

#[test]
fn a_source_whose_vms_were_never_listed_stays_unknown() {
    let mut it = Cluster::new(A, 1);
    it.lose(A);
    it.start(B);
    it.start(C);
    it.evacuate(FIRST, ["a", "b"], Selection::All);
    it.recover(vm(1), A);
    assert_eq!(it.check(B, FIRST, (0, 1)).silent, ["a1"]);
}

#[test]
fn merged_and_cancelled_evacuations_count_it_and_a_restore_returns_it() {
    let mut it = Cluster::new(A, 1);
    it.evacuate(FIRST, ["a", "b"], Selection::All);
    it.evacuate(SECOND, ["a", "b"], Selection::All);
    it.lose(A);
    it.cancel(FIRST);
    it.recover(vm(1), A);
    it.check(B, FIRST, (0, 1));
    assert!(it.check(B, SECOND, (0, 1)).done);
    let restore = EvacuationId(3);
    it.evacuate(restore, ["c", "a"], Selection::MovedBy(vec![FIRST]));
    assert!(it.node(C).selects(restore, NodeId::of("c1"), &vm(1)));
    assert!(!it.node(C).selects(restore, NodeId::of("c1"), &vm(2)));
}

#[test]
fn a_lost_destination_undoes_an_arrival_unless_the_evacuation_has_ended() {
    for (is_cancelled, counts) in [(false, (0, 1)), (true, (1, 0))] {
        let mut it = Cluster::new(B, 1);
        it.evacuate(FIRST, ["a", "b"], Selection::All);
        let Vm { id, name, .. } = vm(1);
        let outcome = Outcome {
            vm: id,
            name,
            from: "a1".into(),
            to: "b1".into(),
            start_ms: 0,
            end_ms: 1,
            ran: true,
            ended: false,
            downtime_ms: None,
            bytes_needed: 1,
            bytes_sent: 1,
            bytes_saved: 0,
            attempts: 1,
            dirty_rate: 0,
        };
        let record = change(&Key::Outcome(FIRST, id), Some(&Value::Outcome(outcome)));
        it.hosts[C].journal.insert(record.key, record.value.unwrap());
        it.start(C);
        it.settle();
        it.check(C, FIRST, (1, 0));
        if is_cancelled {
            it.cancel(FIRST);
        }
        it.lose(B);
        it.recover(vm(1), B);
        it.check(C, FIRST, counts);
        assert_eq!(it.node(C).origin(FIRST, id), Some("a1"));
    }
}
