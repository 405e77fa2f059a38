//! Finds the migrated VMs of an evacuation for which the next command may still be refused: one of their hosts has yet to
//! clean up, or this host has yet to learn of the result.

use std::{collections::BTreeMap, time::Duration};

use futures::future::join_all;
use lifeboat_protocol::{
    membership::Liveness,
    message::{Stage, VmState},
};
use tokio::time::Instant;

use super::super::{
    answer::Handler,
    dispatcher::{UNCONCLUDED, Unconcluded},
    infos::moved_info,
    reply::{Reply, later},
};
use crate::drivers::clock;

const ANSWER_WITHIN: Duration = Duration::from_secs(3);

impl Handler<'_> {
    pub(super) fn unconcluded(&self, id: &str) -> Reply {
        let (now, client, id) = (clock::now(), self.checks.client(), self.evacuation(id)?);
        let listed = self.node.vms_view(now).into_iter();
        let listed = BTreeMap::from_iter(listed.map(|it| ((it.host, it.vm.vm.id), it.vm.state)));
        let mut moved = self.node.outcomes_view(id);
        // Another evacuation may be moving it on.
        moved.retain(|it| {
            let state = listed.get(&(it.to.clone(), it.vm));
            matches!(state, None | Some(VmState::Resting | VmState::Arriving))
        });
        let mut ends = self.node.nodes_view(now);
        ends.retain(|host| {
            host.liveness == Liveness::Alive
                && host.host.is_some_and(|it| it.hypervisor_up)
                && moved.iter().any(|it| it.from == host.name || it.to == host.name)
        });
        later(async move {
            let deadline = Instant::now() + ANSWER_WITHIN;
            let asked = ends.iter().map(|it| client.call(&it.name, UNCONCLUDED, deadline));
            let answers: Vec<Result<Unconcluded, _>> = join_all(asked).await;
            // A drained host may lose power, and an earlier release does not know the request.
            let answers = ends.iter().zip(answers).filter_map(|(host, it)| Some((host, it.ok()?)));
            let answers = Vec::from_iter(answers);
            moved.retain(|one| {
                let mut own =
                    answers.iter().filter(|it| [&one.from, &one.to].contains(&&it.0.name));
                own.any(|(host, answer)| {
                    let state = listed.get(&(host.name.clone(), one.vm));
                    let expected = answer.present.contains(&one.vm).then_some(&VmState::Resting);
                    let mut heads = host.queue.head.iter();
                    answer.migrating.contains(&one.vm)
                        || host.vms_told && state != expected
                        || heads.any(|it| it.evacuation == id && it.stage != Stage::Queued)
                })
            });
            Ok(Vec::from_iter(moved.into_iter().map(moved_info)))
        })
    }
}
