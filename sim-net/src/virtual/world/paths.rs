//! The ways between hosts, and how long they are.

use super::World;
use crate::r#virtual::{MILLISECOND, framing::WireBytes};

/// One way between sites that no link joins.
const ELSEWHERE: u64 = 10 * MILLISECOND;

impl World {
    /// Index of the link from one host's site to another's.
    pub(crate) fn link_of(&self, from: usize, to: usize) -> Option<usize> {
        self.ways[self.hosts[from].site][self.hosts[to].site]
    }

    pub(crate) fn one_way(&self, from: usize, to: usize) -> u64 {
        if self.hosts[from].site == self.hosts[to].site {
            return self.network.within_site();
        }
        let link = self.link_of(from, to).or_else(|| self.link_of(to, from));
        link.map_or(ELSEWHERE, |link| self.links[link].rtt / 2)
    }

    /// Puts a message that has a way on the links between two hosts. Returns its wait in the queue, or `None` if the
    /// queue drops it. Only directions that have a link are limited.
    pub(crate) fn queue_message(&mut self, from: usize, to: usize, length: usize) -> Option<u64> {
        let is_direct = !self.network.is_cut(from, to);
        let wire = if is_direct { WireBytes::direct(length) } else { WireBytes::relayed(length) };
        let mut send = |from, to, bytes| {
            let Some(link) = self.link_of(from, to) else { return Some(0) };
            let link = &mut self.links[link];
            link.queue.connect(self.now, from, to);
            link.queue.send(self.now, bytes, link.capacity)
        };
        let waits = send(from, to, wire.forward)?;
        // Nothing waits for the response.
        send(to, from, wire.back);
        Some(waits)
    }

    /// Once a second, connected daemons ping each other.
    pub(super) fn ping(&mut self) {
        let runs = |host: usize| self.hosts[host].daemon.is_some();
        let passes = |from, to| runs(from) && !self.network.is_cut(from, to);
        for link in &mut self.links {
            link.queue.keep_alive(self.now, |from, to| passes(from, to) && passes(to, from));
        }
    }

    /// How long a message is on its way from one host to another; `None` if nothing passes: across a cut,
    /// unless a third host hears both and hands on what they say.
    pub(crate) fn message_way(&self, from: usize, to: usize) -> Option<u64> {
        if !self.network.is_cut(from, to) {
            return Some(self.one_way(from, to));
        }
        if !self.network.relays() || (!self.may_relay(from, to) && !self.may_relay(to, from)) {
            return None;
        }
        let third = (0..self.hosts.len()).filter(|third| {
            let legs = [(from, *third), (*third, to)];
            self.hosts[*third].powered
                && self.hosts[*third].awake(self.now).is_some()
                && legs.iter().all(|(a, b)| a != b && !self.network.is_cut(*a, *b))
        });
        third.map(|third| self.one_way(from, third) + self.one_way(third, to)).min()
    }

    /// Whether a host relays its messages to another, which then answers the same way.
    fn may_relay(&self, from: usize, to: usize) -> bool {
        let (host, to) = (&self.hosts[from], self.hosts[to].id);
        host.awake(self.now).is_some_and(|node| node.may_relay_to(host.local(self.now), to))
    }

    /// Whether two carriers can talk.
    pub(crate) fn path(&self, from: usize, to: usize) -> bool {
        self.hosts[from].powered
            && self.hosts[to].powered
            && !self.network.is_cut(from, to)
            && !self.network.is_cut(to, from)
    }
}
