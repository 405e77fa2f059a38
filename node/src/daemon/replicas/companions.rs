//! The VMs that need each other to boot, and the hosts of their replicas.

use std::collections::{BTreeMap, BTreeSet};

use futures::future::join_all;
use lifeboat_hypervisor::VmId;
use tokio::time::Instant;

use super::{list::Reports, snapshot::Snapshot};
use crate::drivers::{hypervisor::convert, policies, replicas::ANSWER_WITHIN, requests::Client};

#[derive(Default)]
pub(super) struct Companions {
    /// Each VM with one that it needs.
    needs: Vec<(VmId, VmId)>,
    hosts: BTreeMap<VmId, String>,
}

impl Companions {
    /// Leaves out the VMs of a host that does not answer.
    pub(super) async fn read(client: &Client, seen: &Snapshot, reports: &Reports) -> Self {
        let policies = reports.keys().map(|host| {
            let own = seen.vms.iter().filter(|it| it.host == *host);
            let vms = own.map(|it| convert::hypervisor_id(it.vm.vm.id)).collect();
            policies::read(client, host, vms, Instant::now() + ANSWER_WITHIN)
        });
        let policies = join_all(policies).await.into_iter().flatten().flatten();
        let needs = policies
            .flat_map(|(vm, it)| it.service.after.into_iter().map(move |needed| (vm, needed)));
        let protected = reports.values().flat_map(|it| &it.protected).map(|it| &it.protected);
        let hosts = protected.filter_map(|it| Some((it.vm, it.terms.as_ref()?.host.clone())));
        Self { needs: needs.collect(), hosts: hosts.collect() }
    }

    pub(super) fn place(&mut self, vm: VmId, host: &str) {
        self.hosts.insert(vm, host.to_owned());
    }

    /// The hosts with replicas of the VMs that are linked to this one, directly or through others.
    pub(super) fn hosts_for(&self, vm: VmId) -> BTreeSet<&String> {
        let (mut linked, mut open) = (BTreeSet::from([vm]), vec![vm]);
        while let Some(one) = open.pop() {
            let links = self.needs.iter().filter(|(a, b)| *a == one || *b == one);
            open.extend(links.flat_map(|(a, b)| [*a, *b]).filter(|it| linked.insert(*it)));
        }
        linked.iter().filter(|it| **it != vm).filter_map(|it| self.hosts.get(it)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_vm_follows_all_that_are_linked_to_it() {
        let [app, db, web, other] = [1, 2, 3, 4].map(|it| VmId([it; 16]));
        let mut all = Companions { needs: vec![(app, db), (web, db)], ..Companions::default() };
        all.place(app, "b1");
        all.place(other, "b2");
        assert_eq!(Vec::from_iter(all.hosts_for(web)), ["b1"]);
        assert!(all.hosts_for(app).is_empty() && all.hosts_for(other).is_empty());
    }
}
