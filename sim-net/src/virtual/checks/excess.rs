//! Excess: while the receiving site is split, what is granted too much is at most the slices that
//! two issuers claim, or have claimed within the time that a lease can last.
//!
//! Two more limits do not rest on the issuers' claims. Hosts that all hear each other grant the link once, so the sum is
//! at most one link per such group. No single sender holds more than the link.

use std::collections::BTreeMap;

use lifeboat_protocol::{NodeId, units::LINK_TOKENS};

use super::{Check, World};
use crate::r#virtual::{SECOND, faults::WHOLE_AFTER};

/// How long a claim that was given up can still be worth something: a lease with its drift.
const LINGERS: u64 = 5 * SECOND;

#[derive(Debug, Default)]
pub(super) struct Memory {
    /// What each node has lately claimed of a link: tokens, and when it last claimed so many. The most come first, and
    /// whatever comes later was claimed later.
    claims: BTreeMap<(usize, NodeId), Vec<(u16, u64)>>,
}

impl World {
    /// Into how many groups a link's receiving hosts fall, such that all in a group have heard each other for long enough.
    /// Greedy, so it may be more than the fewest.
    fn connected_groups(&self, link: usize) -> u32 {
        let hear = |one: usize, other: usize| {
            self.network
                .connected_since(one, other)
                .is_some_and(|since| since == 0 || self.now >= since + WHOLE_AFTER)
        };
        let mut groups: Vec<Vec<usize>> = Vec::new();
        for &host in &self.receivers[link] {
            match groups.iter_mut().find(|group| group.iter().all(|other| hear(host, *other))) {
                Some(group) => group.push(host),
                None => groups.push(vec![host]),
            }
        }
        groups.len() as u32
    }

    /// Remembers what every node claims now.
    pub(super) fn note_claims(&mut self, index: usize) {
        let link = self.links[index].id;
        for host in self.receivers[index].clone() {
            let one = &self.hosts[host];
            let claimed = one.daemon.as_ref().map_or(0, |node| node.issued(link));
            let lately = self.checks.excess.claims.entry((index, one.id)).or_default();
            lately.retain(|(tokens, at)| *tokens > claimed && self.now <= at + LINGERS);
            lately.push((claimed, self.now));
        }
    }

    pub(super) fn check_excess(&mut self, index: usize, excess: u32, what: String) {
        let claimed = self.checks.excess.claims.iter().filter(|((link, _), _)| *link == index);
        let most = claimed.filter_map(|(_, lately)| lately.first());
        let claims: u32 = most.map(|(tokens, _)| u32::from(*tokens)).sum();
        *self.stats.marks.entry("a split site granted too much").or_default() += 1;
        let bound = claims.saturating_sub(u32::from(LINK_TOKENS));
        if excess > bound {
            let what = format!("{what}, {bound} more than the link are claimed");
            return self.checks.object(Check::Excess, self.now, what);
        }
        let (link, whole) = (self.links[index].id, u32::from(LINK_TOKENS));
        let groups = self.connected_groups(index);
        if excess > (groups - 1) * whole {
            let what = format!("{what}, although the receiving hosts form {groups} groups");
            self.checks.object(Check::Excess, self.now, what);
        } else if let Some(host) =
            self.hosts.iter().find(|host| host.tokens(self.now, link) > LINK_TOKENS)
        {
            let what = format!("{what}, and {} alone holds more than the link", host.name);
            self.checks.object(Check::Excess, self.now, what);
        }
    }
}

#[cfg(test)]
mod tests {
    use lifeboat_protocol::Instant;

    use super::{super::testing::world, *};
    use crate::r#virtual::carrier::Right;

    /// What the check finds if the senders hold these tokens, and the three issuers claim a whole link each. One of the
    /// issuers is cut off from the other two.
    fn found(held: [u16; 3]) -> Option<String> {
        let mut world = world(
            r#"host = [
                { name = "a1", site = "a" }, { name = "a2", site = "a" }, { name = "a3", site = "a" },
                { name = "b1", site = "b" }, { name = "b2", site = "b" }, { name = "b3", site = "b" },
            ]
            link = [{ from = "a", to = ["b"], capacity = "400Mbit/s" }]
            fault = [{ at = "1s", kind = "cut", from = ["b1"], to = ["b2", "b3"] }]"#,
        );
        world.run_to(|world| world.now > SECOND);
        for (sender, tokens) in held.into_iter().enumerate() {
            let right = Right { rate: 1.0, until: Instant(u64::MAX / 4), tokens, life: 0 };
            world.hosts[sender].carrier.rights.insert(world.links[0].id, right);
            let issuer = world.hosts[3 + sender].id;
            world.checks.excess.claims.insert((0, issuer), vec![(LINK_TOKENS, world.now)]);
        }
        world.check_excess(0, u32::from(held.iter().sum::<u16>() - LINK_TOKENS), String::new());
        world.checks.found().map(|found| found.what)
    }

    #[test]
    fn claims_do_not_excuse_more_than_the_cut_explains() {
        assert_eq!(found([1000, 1000, 0]), None);
        assert!(found([1000, 1000, 1]).unwrap().contains("form 2 groups"));
        assert!(found([1001, 0, 0]).unwrap().contains("a1 alone"));
    }
}
