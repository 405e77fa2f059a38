//! Sites of up to 40 hosts, in which most hosts are not stewards.

use lifeboat_protocol::{Config, Directory, SiteId};

use super::{
    draw::{STORY_MS, draw_host, ms},
    rare::met,
};
use crate::r#virtual::scenario::{Fault, FaultKind, Host, Scenario};

/// Most hosts of a site.
const MOST_HOSTS: u64 = 40;

/// In one scenario of 25, each site grows to a random size. Hosts stay grouped by site.
pub(super) fn grow_sites(seed: u64, hosts: &mut Vec<Host>) {
    let Some(mut random) = met(seed, "sweep large sites", 40) else { return };
    let drift = hosts.iter().map(|host| host.clock_ppm.unsigned_abs()).max().unwrap_or(0);
    let mut grown = Vec::new();
    for site in hosts.chunk_by(|one, other| one.site == other.site) {
        // The cost of a run grows with its hosts, and most faults need only one host beyond the stewards.
        let most = *random.pick(&[12, 20, MOST_HOSTS]);
        let numbers = site.len() as u64 + 1..=random.between(most / 3, most);
        grown.extend_from_slice(site);
        grown.extend(numbers.map(|number| draw_host(&mut random, &site[0].site, number, drift)));
    }
    *hosts = grown;
}

/// In one of four scenarios whose receiving site has more hosts than stewards, all its stewards lose power.
pub(super) fn lose_stewards(seed: u64, scenario: &mut Scenario) {
    let Some(mut random) = met(seed, "sweep lost stewards", 250) else { return };
    let hosts = scenario.hosts.iter().filter(|host| host.site == "there");
    let hosts: Vec<_> = hosts.map(|host| (host.name.clone(), host.site.clone())).collect();
    let directory = Directory::new(&hosts, &[]).expect("drawn names are distinct");
    let stewards = directory.stewards(SiteId::of("there"), Config::default().stewards);
    if stewards.len() == hosts.len() {
        return;
    }
    let (first, spread) =
        (random.between(2000, STORY_MS / 2), *random.pick(&[0, 2000, STORY_MS / 2]));
    for steward in stewards {
        let kind = FaultKind::PowerOff { host: directory.name(*steward) };
        scenario.faults.push(Fault { at: ms(first + random.below(spread)), kind });
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::{super::draw, MOST_HOSTS};

    #[test]
    fn sites_of_every_size_are_drawn_and_large_ones_seldom() {
        let size = |seed, site| draw(seed).hosts.iter().filter(|host| host.site == site).count();
        let sizes: Vec<_> =
            (1..=5000).map(|seed| [size(seed, "here"), size(seed, "there")]).collect();
        let seen: BTreeSet<_> = sizes.iter().flatten().map(|size| *size as u64).collect();
        assert_eq!(seen, (1..=MOST_HOSTS).collect());
        let beyond = sizes.iter().filter(|[_, there]| *there > 8).count();
        assert!((100..250).contains(&beyond), "{beyond} of 5000");
    }
}
