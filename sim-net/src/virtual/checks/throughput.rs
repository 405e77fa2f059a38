//! Each site delivers at least half of what its best link could have carried, over any 60 s without a fault.
//!
//! The bound comes from [`demand`](super::demand), and the delivered bytes from the links. Sites are judged rather than
//! links, because leaving a slow link unused can be the better choice.

use std::collections::{BTreeMap, VecDeque};

use super::{Check, World};
use crate::r#virtual::SECOND;

/// Seconds over which throughput is averaged. After a failed probe an estimate may stay too low for half of them.
const WINDOW_SECONDS: usize = 60;
/// Time after a fault that is not judged: the tokens of the dead come back within it.
const RECOVERY: u64 = 10 * SECOND;
/// Least part of the bound that must be delivered.
const LEAST: f64 = 0.5;

/// The last seconds of each sending site.
#[derive(Debug, Default)]
pub(super) struct Memory {
    sites: BTreeMap<String, VecDeque<Second>>,
}

#[derive(Debug, Clone, Copy)]
struct Second {
    /// Bytes that the site's links had carried at its start.
    carried: f64,
    /// Bytes per second that were reachable then.
    reachable: f64,
}

impl Memory {
    /// Adds a second. Returns the delivered and the reachable bytes of the window before it, if that is complete.
    fn add(&mut self, site: &str, now: Second) -> Option<(f64, f64)> {
        let seconds = self.sites.entry(site.to_owned()).or_default();
        if now.reachable == 0.0 {
            seconds.clear();
            return None;
        }
        let reachable = seconds.iter().map(|second| second.reachable).sum();
        seconds.push_back(now);
        if seconds.len() <= WINDOW_SECONDS {
            return None;
        }
        Some((now.carried - seconds.pop_front()?.carried, reachable))
    }
}

impl World {
    pub(super) fn check_throughput(&mut self) {
        let is_judged =
            self.rival.is_none() && self.calm_or_faultless() && self.undisturbed_for(RECOVERY);
        if !is_judged {
            return self.checks.throughput.sites.clear();
        }
        for site in &self.sites {
            let links =
                (0..self.links.len()).filter(|link| self.scenario.links[*link].from == *site);
            let carried = links.clone().map(|link| self.links[link].carried).sum();
            let reachable = links.map(|link| self.reachable_rate(link)).fold(0.0, f64::max);
            let window = self.checks.throughput.add(site, Second { carried, reachable });
            if let Some((delivered, bound)) =
                window.filter(|(delivered, bound)| *delivered < bound * LEAST)
            {
                let what = format!(
                    "{site} delivered {delivered:.0} of {bound:.0} possible bytes in {WINDOW_SECONDS} s"
                );
                self.checks.object(Check::Idle, self.now, what);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{super::testing::two_hosts, *};

    /// The daemons hold all tokens and believe in the whole link, so no other check notices.
    #[test]
    fn a_migration_at_a_third_of_the_link_fails() {
        let mut world = two_hosts(r#"vm = [{ name = "web", host = "a1", memory = "8GiB" }]"#);
        world.fails(Check::Idle, "a delivered", 90, |world| {
            for (_, right) in world.hosts[0].carrier.rights.iter_mut() {
                right.rate = right.rate.min(50e6 / 3.0);
            }
        });
    }
}
