//! Answers how long an evacuation of each site would take right now.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use lifeboat_protocol::{Node, SiteId, plan::Terms};

use super::reply::{Reply, now};
use crate::{
    api::estimates::{EstimateRequest, EvacuationTime},
    config::Config,
    drivers::clock,
};

/// A plan is reused for this many times as long as it took, because planning holds up the event loop.
const REUSE_FACTOR: u32 = 100;
const REUSE_MAX: Duration = Duration::from_secs(60);

#[derive(Default)]
pub(super) struct Estimates {
    /// By site, with the time until which it is reused.
    last: BTreeMap<String, (Instant, Option<EvacuationTime>)>,
}

impl Estimates {
    pub(super) fn answer(
        &mut self,
        request: EstimateRequest,
        node: &Node,
        config: &Config,
    ) -> Reply {
        let EstimateRequest::EvacuationTimes { local } = request;
        self.last.retain(|_, (until, _)| Instant::now() < *until);
        let (sites, mut times) = (config.sites(), Vec::new());
        for site in sites.iter().filter(|site| !local || **site == config.own_node().site) {
            let (_, time) = self.last.entry(site.to_string()).or_insert_with(|| {
                let began = Instant::now();
                let time = estimate(node, site, &sites);
                (Instant::now() + REUSE_MAX.min(began.elapsed() * REUSE_FACTOR), time)
            });
            times.extend(time.clone());
        }
        now(times)
    }
}

/// `None` if the site has no known VM to evacuate, or is the only one.
fn estimate(node: &Node, site: &str, sites: &[&str]) -> Option<EvacuationTime> {
    let to: Vec<String> = sites.iter().filter(|it| **it != site).map(|it| it.to_string()).collect();
    if to.is_empty() {
        return None;
    }
    let mut terms = Terms { from_sites: vec![SiteId::of(site)], ..Terms::default() };
    terms.to.extend(to.iter().map(|site| SiteId::of(site)));
    terms.to.sort_unstable();
    let plan = node.plan(clock::now(), &terms);
    let vms = plan.vms.iter().filter(|vm| vm.to.is_some()).count();
    (!plan.vms.is_empty()).then(|| EvacuationTime {
        site: site.to_owned(),
        to,
        duration_ms: (vms > 0).then_some(plan.total_ms),
        bytes: plan.bytes,
        vms,
        blocked_vms: plan.vms.len() - vms,
        capacity_assumed: !plan.guessed.is_empty(),
        unknown_hosts: [plan.silent, plan.not_told_yet, plan.hypervisor_down].concat(),
    })
}
