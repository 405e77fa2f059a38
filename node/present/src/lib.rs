//! Turns what a daemon knows into one description: the situation, its causes, each VM, and the tasks. Pure.
//!
//! Invariants:
//! - one event is one cause, however many VMs it concerns;
//! - work that has ended is history, and raises no problem;
//! - nothing is called a choice unless an operator has made it.
//!
//! This crate is no public interface.
#![allow(missing_docs)]

mod causes;
pub mod cluster;
mod commands;
mod outage;
pub mod outlook;
mod rows;
mod situation;
mod steps;
mod tasks;
#[cfg(test)]
mod tests;

use std::{cmp::Reverse, collections::BTreeMap};

use lifeboat_api::{
    self as api, HostInfo, Status, VmInfo,
    failover::Failovers,
    legible,
    operations::OperationInfo,
    owners::{Fence, Owners},
    peer_data::{PeerData, Reachability},
    present::{Present, Severity},
    problem,
    replicas::Replicas,
    savings::FullReport,
    steering::Whereabouts,
    survival::Survival,
};
use lifeboat_render as render;

/// What one daemon knows at one time.
#[derive(Debug)]
pub struct Facts {
    pub status: Status,
    pub peers: PeerData,
    pub vms: Vec<VmInfo>,
    /// Of the active evacuations and restores.
    pub reports: Vec<FullReport>,
    pub whereabouts: Whereabouts,
    /// `None` if they could not be listed.
    pub replicas: Option<Replicas>,
    pub owners: Owners,
    /// The names of the VMs that must not start on this host.
    pub fences: BTreeMap<String, Fence>,
    pub operations: Vec<OperationInfo>,
    pub failovers: Failovers,
    /// `None` without a verdict.
    pub survival: Option<Survival>,
}

pub fn describe(facts: &Facts) -> Present {
    let mut rows = rows::collect(facts);
    let outages = outage::find(facts, &rows);
    let causes = causes::find(facts, &outages, &mut rows);
    let tasks = tasks::list(facts, &causes);
    let (situation, level, headline, summary) =
        situation::judge(facts, &rows, &outages, &causes, &tasks);
    let mut vms = Vec::from_iter(rows.into_iter().map(|it| it.vm));
    let urgency = |level: Severity| Reverse(level.max(Severity::Neutral));
    vms.sort_by_cached_key(|it| (urgency(it.level), it.name.clone(), it.id.clone()));
    Present { situation, level, headline, summary: legible::name(&summary), causes, vms, tasks }
}

impl Facts {
    fn host(&self, name: &str) -> Option<&HostInfo> {
        self.status.hosts.iter().find(|it| it.name == name)
    }

    fn is_heard(&self, host: &str) -> bool {
        self.host(host).is_some_and(HostInfo::is_heard)
    }

    /// The hosts of all other sites.
    fn beyond<'a>(&'a self, site: Option<&'a str>) -> impl Iterator<Item = &'a HostInfo> + Clone {
        self.status.hosts.iter().filter(move |it| Some(&*it.site) != site)
    }

    /// A site to suggest as the destination of the VMs of `site`.
    fn other_site<'a>(&'a self, site: Option<&'a str>) -> Option<&'a str> {
        let best = self.beyond(site).min_by_key(|it| !(it.is_heard() && it.takes_arrivals));
        best.map(|it| &*it.site)
    }
}

/// "1 VM is" or "2 VMs are", given both forms of the verb.
fn vms_that(count: usize, one: &str, several: &str) -> String {
    format!("{} {}", render::words::vms(count), if count == 1 { one } else { several })
}
