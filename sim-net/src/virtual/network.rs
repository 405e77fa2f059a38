//! A **model** of how messages travel: late, lost, twice, overtaking each other, and not at all
//! across a cut.
//!
//! What a message meets depends on the seed and on how many went the same way before it, not on
//! what happened elsewhere: leaving a fault out of a story changes as little as possible else.

use std::{collections::VecDeque, rc::Rc};

use lifeboat_protocol::{
    sorted::{Map, Set},
    wire,
};

use super::{nanoseconds, scenario};
use crate::random::{SplitMix, mix};

/// Messages of each host that are kept for repeating.
const KEPT: usize = 128;

/// The network between the daemons.
#[derive(Debug)]
pub(crate) struct Network {
    spec: scenario::Network,
    seed: u64,
    /// Messages from each host to each other one.
    sent: Vec<Map<usize, u64>>,
    cuts: Set<(usize, usize)>,
    /// When the last cut between two hosts ended, the lower number first.
    healed_at: Map<(usize, usize), u64>,
    garbled_until: Map<usize, u64>,
    /// What may be repeated, by its speaker; `None` where the story repeats nothing.
    kept: Option<Map<usize, VecDeque<Kept>>>,
    calm: bool,
}

/// A message that was sent, and to whom; `None` is everyone.
pub(crate) type Kept = (Option<usize>, Rc<Vec<u8>>);

/// One copy of a message under way.
pub(crate) struct Copy {
    pub(crate) delay: u64,
    pub(crate) bytes: Rc<Vec<u8>>,
}

impl Network {
    /// `repeats`: whether old messages will be asked for.
    pub(crate) fn new(spec: scenario::Network, seed: u64, hosts: usize, repeats: bool) -> Self {
        Self {
            spec,
            seed,
            sent: vec![Map::new(); hosts],
            cuts: Set::new(),
            healed_at: Map::new(),
            garbled_until: Map::new(),
            kept: repeats.then(Map::new),
            calm: false,
        }
    }

    /// From now on nothing is lost, repeated or garbled, and nothing is cut.
    pub(crate) fn calm_down(&mut self, now: u64) {
        self.calm = true;
        self.heal(now);
        for (_, until) in self.garbled_until.iter_mut() {
            *until = now.min(*until);
        }
    }

    /// Nothing passes from `from` to `to` any more.
    pub(crate) fn cut(&mut self, from: usize, to: usize) {
        self.cuts.insert((from, to));
    }

    /// Every cut is over.
    pub(crate) fn heal(&mut self, now: u64) {
        for (from, to) in self.cuts.iter() {
            self.healed_at.insert((*from.min(to), *from.max(to)), now);
        }
        self.cuts.clear();
    }

    /// Since when two hosts can read each other's messages; 0 if they always could, `None` across a cut.
    pub(crate) fn connected_since(&self, one: usize, other: usize) -> Option<u64> {
        let healed_at = self.healed_at.get(&(one.min(other), one.max(other))).copied();
        let since = self.garbled_until(&[one, other]).max(healed_at.unwrap_or(0));
        (!self.is_cut(one, other) && !self.is_cut(other, one)).then_some(since)
    }

    pub(crate) fn is_cut(&self, from: usize, to: usize) -> bool {
        self.cuts.contains(&(from, to))
    }

    /// Whether anyone is cut off from anyone.
    pub(crate) fn has_cuts(&self) -> bool {
        !self.cuts.is_empty()
    }

    /// Whether any two of these hosts cannot talk, in one direction or both.
    pub(crate) fn divides(&self, hosts: &[usize]) -> bool {
        self.cuts.iter().any(|(from, to)| hosts.contains(from) && hosts.contains(to))
    }

    /// Until when nobody can read what one of these hosts says; 0 if everybody could always.
    pub(crate) fn garbled_until(&self, hosts: &[usize]) -> u64 {
        hosts.iter().filter_map(|host| self.garbled_until.get(host)).copied().max().unwrap_or(0)
    }

    pub(crate) fn garble(&mut self, host: usize, until: u64) {
        self.garbled_until.insert(host, until);
    }

    /// Remembers a message if it may be repeated later.
    pub(crate) fn keep(&mut self, host: usize, to: Option<usize>, bytes: &Rc<Vec<u8>>) {
        let Some(kept) = &mut self.kept else { return };
        let kept = kept.entry(host).or_default();
        if kept.len() == KEPT {
            kept.pop_front();
        }
        kept.push_back((to, Rc::clone(bytes)));
    }

    /// The oldest messages of a host that are kept.
    pub(crate) fn old(&self, host: usize, count: usize) -> Vec<Kept> {
        let kept = self.kept.as_ref().and_then(|kept| kept.get(&host));
        kept.into_iter().flatten().take(count).cloned().collect()
    }

    /// A message that is longer than any may be.
    pub(crate) fn oversized() -> Rc<Vec<u8>> {
        vec![1; wire::LIMIT + 1].into()
    }

    /// Whether messages find their way around a cut.
    pub(crate) fn relays(&self) -> bool {
        self.spec.relay
    }

    /// What becomes of a message that has a way: the copies that arrive. `way` is the delay of the bare path.
    pub(crate) fn send(
        &mut self,
        now: u64,
        from: usize,
        to: usize,
        way: u64,
        bytes: &Rc<Vec<u8>>,
    ) -> [Option<Copy>; 2] {
        let number = self.sent[from].entry(to).or_default();
        *number += 1;
        let lane = mix((from as u64) << 32 | to as u64).wrapping_add(*number);
        let mut random = SplitMix::new(self.seed, lane);
        if !self.calm && random.permille(self.spec.loss_permille) {
            return [None, None];
        }
        let twice = !self.calm && random.permille(self.spec.duplicate_permille);
        let garbled = self.garbled_until.get(&from).is_some_and(|until| now < *until);
        [true, twice].map(|is_sent| {
            is_sent.then(|| {
                let jitter = if self.calm { 0 } else { nanoseconds(self.spec.jitter) };
                let delay = way + random.below(jitter + 1);
                let bytes = if garbled { damaged(bytes, &mut random) } else { Rc::clone(bytes) };
                Copy { delay, bytes }
            })
        })
    }

    /// One way within a site, nanoseconds.
    pub(crate) fn within_site(&self) -> u64 {
        nanoseconds(self.spec.within_site)
    }
}

/// Some bits flipped, and sometimes the end cut off; never something that can still be read: the
/// transport authenticates every byte, so that only a peer that writes nonsense gets through.
fn damaged(bytes: &[u8], random: &mut SplitMix) -> Rc<Vec<u8>> {
    let mut bytes = bytes.to_vec();
    if bytes.first() != Some(&wire::VERSION) {
        // A replication batch. Its format is private, but no decoder accepts trailing bytes.
        bytes.push(0);
        return bytes.into();
    }
    for _ in 0..random.between(1, 4) {
        let at = random.below(bytes.len() as u64) as usize;
        if let Some(byte) = bytes.get_mut(at) {
            *byte ^= 1 << random.below(8);
        }
    }
    if random.permille(300) {
        bytes.truncate(random.below(bytes.len() as u64) as usize);
    }
    while wire::decode::<lifeboat_protocol::message::Message>(&bytes).is_ok() {
        bytes.pop();
    }
    bytes.into()
}
