use alloc::{collections::VecDeque, format, vec, vec::Vec};
use core::time::Duration;

use super::{Replicated, Replication};
use crate::{
    Config, Directory, Incarnation, Instant, NodeId, Output, SiteId,
    message::{InventoryVm, VmState, frame::InventoryPart},
    vm::{Policy, RunState, Vm},
    wire,
};

const PER_SITE: usize = 6;
const PARTS: u16 = 3;

/// Two sites whose messages arrive at once, unless `loses_every` drops them.
struct Net {
    directory: Directory,
    ids: Vec<NodeId>,
    hosts: Vec<Replication>,
    /// Per host: the writer, part and version of every record that was new there.
    learnt: Vec<Vec<(NodeId, u16, u64)>>,
    now: Instant,
    wan_bytes: usize,
    sent: usize,
    loses_every: usize,
}

impl Net {
    fn new() -> Self {
        let names = (0..2 * PER_SITE).map(|n| (format!("h{n}"), format!("s{}", n / PER_SITE)));
        let names: Vec<_> = names.collect();
        let mut net = Self {
            directory: Directory::new(&names, &[]).unwrap(),
            ids: names.iter().map(|(name, _)| NodeId::of(name)).collect(),
            hosts: Vec::new(),
            learnt: vec![Vec::new(); names.len()],
            now: Instant(1 << 40),
            wan_bytes: 0,
            sent: 0,
            loses_every: usize::MAX,
        };
        net.hosts = (0..names.len()).map(|host| net.daemon(host, 1)).collect();
        net.run(Duration::from_secs(10));
        net
    }

    fn daemon(&self, host: usize, incarnation: u64) -> Replication {
        let me = (self.ids[host], SiteId::of(&format!("s{}", host / PER_SITE)));
        Replication::new(me, Incarnation(incarnation), &Config::default(), &self.directory)
    }

    /// Publishes an inventory of several pages, and returns its size.
    fn publish(&mut self, host: usize, version: u64) -> usize {
        let vm = Vm {
            id: crate::VmId([1; 16]),
            name: "n".repeat(100),
            state: RunState::Running,
            memory: 1,
            processors: 1,
            disk: 0,
            dirty_rate: 0,
            working_set: 0,
            policy: Policy::default(),
            obstacles: Vec::new(),
        };
        let vm = InventoryVm { vm, state: VmState::Resting, remaining: 0, reasons: Vec::new() };
        let mut bytes = 0;
        for part in 0..PARTS {
            let (incarnation, vms, facts) = (Incarnation(1), vec![vm.clone(); 100], Vec::new());
            let part = InventoryPart { incarnation, version, part, parts: PARTS, vms, facts };
            bytes += wire::encode(&part).len();
            self.hosts[host].publish(self.now, &Replicated::Inventory(part));
        }
        bytes
    }

    fn run(&mut self, length: Duration) {
        let end = self.now + length;
        while self.now < end {
            self.now = self.now + Duration::from_millis(50);
            for host in 0..self.hosts.len() {
                let mut outputs = Vec::new();
                if self.hosts[host].due_round(self.now).is_some() {
                    self.hosts[host].start_round(self.now, &mut outputs);
                }
                self.hosts[host].exchange(self.now, &mut outputs);
                self.deliver(outputs.into_iter().map(|output| (host, output)).collect());
            }
        }
    }

    fn deliver(&mut self, mut queue: VecDeque<(usize, Output)>) {
        while let Some((from, Output::Send { to, bytes })) = queue.pop_front() {
            assert!(bytes.len() <= wire::LIMIT);
            let to = self.ids.iter().position(|id| *id == to).unwrap();
            self.sent += 1;
            self.wan_bytes += if from / PER_SITE == to / PER_SITE { 0 } else { bytes.len() };
            if self.sent.is_multiple_of(self.loses_every) {
                continue;
            }
            let mut outputs = Vec::new();
            let updates = self.hosts[to].receive(self.now, self.ids[from], &bytes, &mut outputs);
            for update in updates.unwrap() {
                let Replicated::Inventory(part) = update.report else { unreachable!() };
                self.learnt[to].push((update.host, part.part, part.version));
            }
            queue.extend(outputs.into_iter().map(|output| (to, output)));
        }
    }

    fn whole(&self, writer: usize, version: u64) -> Vec<(NodeId, u16, u64)> {
        (0..PARTS).map(|part| (self.ids[writer], part, version)).collect()
    }
}

#[test]
fn a_record_reaches_every_host_once_and_crosses_the_wan_once() {
    for writer in 0..PER_SITE {
        let mut net = Net::new();
        net.wan_bytes = 0;
        let size = net.publish(writer, 1);
        net.run(Duration::from_secs(5));
        for host in (0..2 * PER_SITE).filter(|host| *host != writer) {
            assert_eq!(net.learnt[host], net.whole(writer, 1), "{host}");
        }
        assert!((size..size * 11 / 10).contains(&net.wan_bytes), "{} of {size}", net.wan_bytes);
    }
}

#[test]
fn lost_batches_are_repeated() {
    let mut net = Net::new();
    net.loses_every = 7;
    net.publish(0, 1);
    net.run(Duration::from_secs(30));
    (1..2 * PER_SITE).for_each(|host| assert_eq!(net.learnt[host], net.whole(0, 1), "{host}"));
}

#[test]
fn a_restarted_host_gets_only_the_newest_version() {
    for host in 1..2 * PER_SITE {
        let mut net = Net::new();
        for version in [1, 2] {
            net.publish(0, version);
            net.run(Duration::from_secs(5));
        }
        (net.hosts[host], net.learnt[host]) = (net.daemon(host, 2), Vec::new());
        net.run(Duration::from_secs(5));
        assert_eq!(net.learnt[host], net.whole(0, 2), "{host}");
    }
}

#[test]
fn a_damaged_batch_never_panics_and_a_truncated_one_is_refused() {
    let mut net = Net::new();
    let root = net.directory.stewards(SiteId::of("s0"), 1)[0];
    let writer = net.ids.iter().position(|id| *id != root).unwrap();
    net.publish(writer, 1);
    let (now, mut outputs) = (net.now, Vec::new());
    net.hosts[writer].start_round(now, &mut Vec::new());
    net.hosts[writer].exchange(now, &mut outputs);
    let [Output::Send { to, bytes }] = &outputs[..] else { panic!("{outputs:?}") };
    let reader = &net.hosts[net.ids.iter().position(|id| id == to).unwrap()];
    let receive =
        |bytes: &[u8]| reader.clone().receive(now, net.ids[writer], bytes, &mut Vec::new());
    assert_eq!(receive(bytes).unwrap().len(), 1);
    for at in 0..200 {
        assert!(receive(&bytes[..at]).is_err());
        for byte in [0, 1, 0xfb, 0xfd, 0xff] {
            let mut damaged = bytes.clone();
            damaged[at] = byte;
            let _ = receive(&damaged);
        }
    }
}
