//! Runs the replication rounds that the protocol allows. It belongs to the event loop.

use std::{collections::BTreeMap, sync::Arc};

use lifeboat_protocol::{Node, NodeId, VmId, replication::Job, units::BytesPerSec};
use tokio::task::{AbortHandle, Id, JoinSet};

use super::{Replication, rounds::Route, sessions::Due};
use crate::{
    config::replication::Replication as Settings,
    drivers::{background::joined, clock, hypervisor::convert, requests::Client},
};

/// A round's task, its VM, and whether it completed.
pub(crate) struct Ended(Id, VmId, bool);

#[derive(Default)]
pub(crate) struct Schedule {
    settings: Settings,
    rounds: JoinSet<(VmId, bool)>,
    running: BTreeMap<VmId, (NodeId, AbortHandle)>,
}

impl Schedule {
    pub(crate) fn configure(&mut self, node: &mut Node, settings: Settings) {
        self.settings = settings;
        self.apply_ceiling(node);
    }

    /// When power may end, the schedule holds nothing back.
    pub(crate) fn apply_ceiling(&self, node: &mut Node) {
        let is_urgent =
            node.power_of(node.id()).on_battery || node.emptied_for(clock::now()).is_some();
        let time = clock::local_time().filter(|_| !is_urgent);
        let ceiling = time.map_or(self.settings.ceiling, |it| self.settings.ceiling_at(it));
        node.set_replication_ceiling(ceiling.map(|it| BytesPerSec(it.bytes_per_sec())));
    }

    /// `None` while no round runs. Cancel safe.
    pub(crate) async fn next(&mut self) -> Option<Ended> {
        loop {
            if let Some((task, (vm, completed))) = joined(self.rounds.join_next_with_id().await?) {
                return Some(Ended(task, vm, completed));
            }
        }
    }

    pub(crate) fn note_end(&mut self, node: &mut Node, Ended(task, vm, completed): Ended) {
        if self.running.get(&vm).is_some_and(|(_, running)| running.id() == task) {
            self.running.remove(&vm);
            node.round_ended(clock::now(), vm, completed);
        }
    }

    /// Starts and ends rounds. Returns whether this host has any to come, which only time makes due.
    pub(crate) fn review(
        &mut self,
        node: &mut Node,
        replication: &Arc<Replication>,
        client: &Arc<Client>,
    ) -> bool {
        let now = clock::now();
        let due = replication.due(client, |vm| node.has_current_copy(convert::vm_id(vm)));
        // When power may end, no round waits for another.
        let is_calm = !node.power_of(node.id()).on_battery
            && node.emptied_for(now).is_none()
            && node.departures().all().next().is_none();
        let job = |it: &Due| {
            let mut job = Job::new(convert::vm_id(it.vm), NodeId::of(&it.host), it.due_in);
            job.is_grouped = it.is_grouped && is_calm;
            job.is_background = it.is_background;
            job.overdue_by(it.overdue_by)
        };
        node.replicate(now, due.iter().map(job));
        due.iter().filter(|it| it.is_new).for_each(|it| node.retry_round(convert::vm_id(it.vm)));

        let rounds = node.rounds(now);
        self.running.retain(|vm, (to, task)| {
            let goes_on = rounds.iter().any(|round| (round.vm, round.to) == (*vm, *to));
            if !goes_on {
                task.abort();
            }
            goes_on
        });
        for round in rounds {
            self.running.entry(round.vm).or_insert_with(|| {
                let route = Route {
                    host: node.directory().name(round.to),
                    link: node.directory().link_name(round.link),
                    streams: node.streams(now, round.link),
                    weight: node.round_weight(now, round.link),
                    is_grouped: due.iter().map(job).any(|it| it.vm == round.vm && it.is_grouped),
                };
                let (replication, client, vm) =
                    (Arc::clone(replication), Arc::clone(client), round.vm);
                let task = async move {
                    (vm, replication.replicate(&client, convert::hypervisor_id(vm), route).await)
                };
                (round.to, self.rounds.spawn(task))
            });
        }
        !replication.local.driver().protected().is_empty()
    }

    /// Ends all rounds, so that no backup job outlives the daemon.
    pub(crate) async fn stop(&mut self) {
        self.rounds.shutdown().await;
    }
}
