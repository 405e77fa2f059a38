//! Oversubscribed: the rates that all rights together allow on a link stay within a quarter above
//! what it carries, once nothing has changed for long and it is in full use. A probe may go beyond for
//! some rounds.

use super::{Check, World};
use crate::r#virtual::{SECOND, nanoseconds};

/// How long a link must have been in full use, and nothing have changed.
const SETTLED: u64 = 20 * SECOND;
/// Round trips in which a VM that a probe lets in has to show what it carries: twice what room, streams, their slow
/// start and two rounds of measuring take, where nobody says that the link is full.
const LONGEST_ROUND_TRIPS: u64 = 50;
/// Time besides those.
const LONGEST_BESIDES: u64 = 6 * SECOND;
/// What may be allowed, as a multiple of what the link carries.
const MOST: f64 = 1.25;
/// The least that a link is ever taken to carry, bytes per second, with as much for a probe.
const LEAST: f64 = 64.0 * 1024.0;
/// Part of what the link has left for us above which it is in full use.
const FULL: f64 = 0.9;

/// How a link was used when it was last looked at.
#[derive(Debug, Default)]
pub(super) struct Memory {
    looked_at: u64,
    carried: f64,
    full_since: Option<u64>,
    within_at: u64,
}

impl World {
    pub(super) fn check_oversubscribed(&mut self) {
        for index in 0..self.links.len() {
            let link = &self.links[index];
            let rights = self.hosts.iter().filter(|host| host.powered);
            let rights =
                rights.filter_map(|host| host.carrier.right(link.id, host.local(self.now)));
            let allowed: f64 = rights.map(|right| right.rate).sum();
            // A host that fills its interface by several links cannot tell which of them is full, too.
            let cannot_tell = |host: usize| {
                self.is_interface_full(host)
                    && self.moves.iter().any(|one| one.from == host && one.link != index)
            };
            let mut moves = self.moves.iter().filter(|one| one.link == index).peekable();
            let shows = moves.peek().is_none() || moves.any(|one| !cannot_tell(one.from));
            let memory = self.checks.oversubscribed.entry(index).or_default();
            let seconds = (self.now - memory.looked_at) as f64 / SECOND as f64;
            let left = link.left_by_production(link.reach(link.capacity));
            let full =
                shows && left > 0.0 && link.carried - memory.carried >= left * FULL * seconds;
            (memory.looked_at, memory.carried) = (self.now, link.carried);
            memory.full_since = memory.full_since.or(Some(self.now)).filter(|_| full);
            let settled = memory.full_since.is_some_and(|since| self.now >= since + SETTLED);
            if allowed <= (link.capacity * MOST).max(LEAST) || !settled {
                memory.within_at = self.now;
            }
            // Who sends nothing himself measures a round trip with his messages, some of which come late.
            let round_trip = link.rtt + nanoseconds(self.scenario.network.jitter);
            let longest = LONGEST_BESIDES + round_trip * LONGEST_ROUND_TRIPS;
            let late = self.now > memory.within_at + longest;
            let capacity = link.capacity;
            if late && self.undisturbed_for(SETTLED) && self.calm_or_faultless() {
                let what = format!("{allowed:.0} of {capacity:.0} bytes a second are allowed");
                self.checks.object(Check::Oversubscribed, self.now, what);
            }
        }
    }
}
