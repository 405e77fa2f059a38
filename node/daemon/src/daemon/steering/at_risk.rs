//! Asks hosts which disks their migrations have left on storage that may fail with the source site.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use futures::future::join_all;
use lifeboat_protocol::{membership::Liveness, vm::Outcome};
use tokio::time::Instant;

use crate::{
    api::at_risk::{AtRisk, AtRiskInfo},
    daemon::{
        answer::Handler,
        reply::{Reply, later},
    },
    drivers::{clock, hypervisor::convert, preflight::disks_at_risk, requests::RequestError},
    legible,
};

const ANSWER_WITHIN: Duration = Duration::from_secs(3);

impl Handler<'_> {
    pub(super) fn disks_at_risk(&self, id: &str) -> Reply {
        let moved = self.node.outcomes_view(self.evacuation(id)?);
        let (client, reachable) = (self.checks.client(), self.reachable());
        later(async move {
            let (client, deadline) = (&*client, Instant::now() + ANSWER_WITHIN);
            let (mut answer, mut open) = (AtRisk::default(), moved);
            // A source is asked only for want of its destination, since it may be losing power.
            let ends: [fn(&Outcome) -> &String; 2] = [|it| &it.to, |it| &it.from];
            for (end, deadline) in ends.into_iter().zip([deadline, deadline + ANSWER_WITHIN]) {
                let hosts = reachable.iter().filter(|host| open.iter().any(|it| end(it) == *host));
                let asked = hosts.map(|host| async move {
                    Some((host, disks_at_risk(client, host, deadline).await.ok()?))
                });
                let records = BTreeMap::from_iter(join_all(asked).await.into_iter().flatten());
                open.retain(|one| {
                    let Some(record) = records.get(end(one)) else { return true };
                    let of_vm = record.get(&convert::hypervisor_id(one.vm));
                    let disks = of_vm.and_then(|it| it.get(&one.from)).into_iter().flatten();
                    answer.disks_at_risk.extend(disks.map(|disk| AtRiskInfo {
                        id: one.vm.to_string(),
                        name: legible::name(&one.name),
                        disk: disk.clone(),
                    }));
                    false
                });
            }
            answer.disks_unknown_for = open.iter().map(|it| legible::name(&it.name)).collect();
            Ok(answer)
        })
    }

    /// The release that records such disks is also the first with `storage.survives`.
    pub(super) fn hosts_without_survives(&self) -> Reply {
        let (client, reachable) = (self.checks.client(), self.reachable());
        later(async move {
            let (client, deadline) = (&*client, Instant::now() + ANSWER_WITHIN);
            let asked = reachable.iter().map(|host| async move {
                let answer = disks_at_risk(client, host, deadline).await;
                matches!(answer, Err(RequestError::Unsupported(_))).then(|| host.clone())
            });
            Ok(Vec::from_iter(join_all(asked).await.into_iter().flatten()))
        })
    }

    pub(super) fn reachable(&self) -> BTreeSet<String> {
        let hosts = self.node.nodes_view(clock::now()).into_iter();
        let heard = hosts.filter(|it| matches!(it.liveness, Liveness::Alive | Liveness::Suspected));
        heard.map(|it| it.name).collect()
    }
}
