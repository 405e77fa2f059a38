//! Keeps the lease guard running while this host needs one, and passes wishes and reports between it and the protocol.

use std::{collections::BTreeSet, time::Duration};

use lifeboat_protocol::{
    Node, NodeId, VmId,
    leases::{Report, Wishes},
    output::NoticeKind,
};

use super::{Driver, Setup, Topic, lock};
use crate::{
    config::{Config, failover::arbiter_id, members::Key},
    guard::{
        Contact, Files,
        client::{self, Orders, Status},
    },
    legible, problem,
};

const GAP: Duration = Duration::from_millis(200);
const EVERY: Duration = Duration::from_secs(1);

/// What the guard's files say.
pub(super) fn stored(config: &Config) -> anyhow::Result<Report> {
    let holder = Files::new(&config.state_dir, &config.run_dir).holder().map_err(|error| {
        let loss = "first run `lifeboat failover pause` on another host, or a VM could run twice";
        anyhow::anyhow!("cannot read {error}; {}", error.remedy(loss))
    })?;
    Ok(holder.report(None))
}

fn orders(Setup { config, failover, .. }: &Setup, wishes: Wishes) -> Orders {
    let takers = config.nodes.iter().filter(|it| wishes.takers.contains(&NodeId::of(&it.name)));
    let takers = takers.map(|it| (NodeId::of(&it.name), Key(it.peer), it.addresses.clone()));
    let arbiter = failover.arbiter.map(|it| (arbiter_id(it.key), it.key, vec![it.address]));
    let contacts =
        takers.chain(arbiter).map(|(id, key, addresses)| (id, Contact { key, addresses }));
    Orders { contacts: contacts.collect(), wishes, watchdog: failover.watchdog.clone() }
}

fn name(node: &Node, vm: VmId) -> String {
    legible::name(&node.owner_view(vm).map_or_else(|| vm.to_string(), |it| it.name))
}

impl Driver {
    pub(super) async fn tend_guard(&self) {
        let (mut news, mut would_stop) = (self.decider.news(), BTreeSet::new());
        loop {
            let is_bound = self.decider.read(|node, _| !node.lease_report().is_idle()).await;
            if !is_bound && self.setup().failover.arbiter.is_none() {
                self.exchange_last().await;
                self.until(|it| it.arbiter.is_some()).await;
            }
            self.exchange().await;
            let names = |node: &Node, now| {
                BTreeSet::from_iter(node.would_stop(now).into_iter().map(|vm| (vm, name(node, vm))))
            };
            let now = self.decider.read(names).await;
            for (vm, name) in now.difference(&would_stop) {
                let text = format!(
                    "report only: {name} would have been stopped now, because its lease has ended"
                );
                self.notify(NoticeKind::Vm, Some(*vm), text);
            }
            would_stop = now;
            news.next_within(GAP, EVERY).await;
        }
    }

    /// Dismisses a guard that has had no promise to withdraw.
    async fn exchange_last(&self) {
        if lock(&self.obstacle).is_some() {
            self.exchange().await;
        }
        *lock(&self.obstacle) = None;
        [Topic::Guard, Topic::Lease].into_iter().for_each(|topic| self.show(topic, None));
    }

    async fn exchange(&self) {
        let (wishes, setup) = (self.decider.take_wishes().await, self.setup());
        let obstacle = match client::order(&setup.config, orders(&setup, wishes)).await {
            Ok(Status { report, obstacle, stopped }) => {
                self.decider.set_lease_report(report, true).await;
                for vm in stopped {
                    let name = self.decider.read(move |node, _| name(node, vm)).await;
                    let text = problem!(
                        LeaseLost,
                        "{name} was stopped, because this host reached neither the arbiter nor the recovering \
                         host; it starts again when they answer, unless it has been recovered"
                    );
                    self.notify(NoticeKind::Alarm, Some(vm), text);
                }
                obstacle
            }
            Err(why) => {
                if let Ok(report) = stored(&setup.config) {
                    self.decider.set_lease_report(report, false).await;
                }
                Some(why)
            }
        };
        let (me, settings) = (&setup.config.name, &setup.failover.settings);
        let matters = settings.vms.values().any(|it| it.uses_leases);
        let unavailable = |why| problem!(WatchdogUnavailable, "{me} cannot hold leases: {why}");
        self.show(Topic::Guard, obstacle.as_ref().filter(|_| matters).map(unavailable));
        *lock(&self.obstacle) = Some(obstacle);
        // After a boot, the first lease takes a moment.
        let is_new = self.opened_at.elapsed() < settings.lease / 3;
        let unleased = move |node: &Node, now| {
            if is_new { 0 } else { node.lease_report().unleased(now).len() }
        };
        let lost = |count| {
            problem!(
                LeaseLost,
                "{me} has no lease for {count} of the VMs that fail over unattended, and cannot run them; restore \
                 its link to the arbiter or to the other site"
            )
        };
        self.show(
            Topic::Lease,
            Some(self.decider.read(unleased).await).filter(|it| *it > 0).map(lost),
        );
    }
}
