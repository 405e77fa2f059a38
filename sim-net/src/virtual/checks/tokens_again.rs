//! The tokens of the dead are in use again within ten seconds: while VMs could use more of a link than is granted, at
//! least half of its tokens are held.

use lifeboat_protocol::units::LINK_TOKENS;

use super::{Check, World};
use crate::r#virtual::SECOND;

/// The design's promise, and a second for looking.
const WITHIN: u64 = 11 * SECOND;
/// What must be granted at least: senders may be unable to use all of a link.
const MOST_OF_IT: u32 = LINK_TOKENS as u32 / 2;
/// Part of the reachable rate from which fewer tokens are enough.
const ENOUGH: f64 = 0.5;

impl World {
    pub(super) fn check_tokens_again(&mut self) {
        for index in 0..self.links.len() {
            let link = self.links[index].id;
            let held = self.hosts.iter().map(|host| u32::from(host.tokens(self.now, link)));
            let sum: u32 = held.sum();
            if sum >= MOST_OF_IT || self.is_unanswered(index) || !self.lacks_tokens(index, sum) {
                self.checks.tokens_again.remove(&index);
                continue;
            }
            let since = *self.checks.tokens_again.entry(index).or_insert(self.now);
            let within = WITHIN + self.takeover_time(index);
            let late = self.now > since + within && self.undisturbed_for(within);
            if late && self.calm_or_faultless() {
                let what = format!("only {sum} tokens have been granted for {} s", within / SECOND);
                self.checks.object(Check::TokensAgain, self.now, what);
            }
        }
    }

    fn lacks_tokens(&self, link: usize, held: u32) -> bool {
        let moving = self.moves.iter().any(|one| one.link == link);
        if !moving || held == 0 && self.is_waited_for(link) {
            return self.is_waited_for(link);
        }
        let id = self.links[link].id;
        let rights = self.hosts.iter().filter(|host| host.powered);
        let rights = rights.filter_map(|host| host.carrier.right(id, host.local(self.now)));
        let granted: f64 = rights.map(|right| right.rate).sum();
        self.rival.is_none() && granted < self.reachable_rate(link) * ENOUGH
    }
}

#[cfg(test)]
mod tests {
    use super::{super::testing::two_hosts, *};

    #[test]
    fn a_migration_with_one_token_fails() {
        let mut world = two_hosts(r#"vm = [{ name = "web", host = "a1", memory = "8GiB" }]"#);
        world.run_to(|world| world.now > 20 * SECOND);
        // Time passes without events: the lease of the daemon expires, and the carrier keeps one token.
        for _ in 0..20 {
            world.now += SECOND;
            let until = world.hosts[0].local(world.now + SECOND);
            for (_, right) in world.hosts[0].carrier.rights.iter_mut() {
                (right.tokens, right.rate, right.until) = (1, 50e3, until);
            }
            world.check_tokens_again();
        }
        let found = world.checks.found().expect("a violation");
        assert_eq!((found.check, &found.what[..13]), (Check::TokensAgain, "only 1 tokens"));
    }
}
