//! Asks an evacuation's sources which guests they have shut down in vain.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use futures::future::join_all;
use lifeboat_protocol::message::VmState;

use super::super::{
    answer::Handler,
    reply::{Reply, later},
};
use crate::{
    api::{compat, steering::FailedRestart},
    drivers::{
        clock,
        standby::{Request, ask},
    },
    legible,
};

const ANSWER_WITHIN: Duration = Duration::from_secs(3);

impl Handler<'_> {
    pub(super) fn failed_restarts(&self, id: &str) -> Reply {
        let evacuation = self.evacuation(id)?;
        // A VM that has arrived has an outcome, and any other is still listed by its source.
        let arrived = self.node.outcomes_view(evacuation).into_iter().filter(|it| it.attempts > 1);
        let listed = self.node.vms_view(clock::now());
        let waiting = listed.into_iter().filter(|it| it.vm.state != VmState::Resting);
        let waiting = waiting.map(|it| (it.vm.vm.id, (it.vm.vm.name, it.host)));
        let vms = BTreeMap::from_iter(waiting.chain(arrived.map(|it| (it.vm, (it.name, it.from)))));
        let sources = BTreeSet::from_iter(vms.values().map(|(_, host)| host.clone()));
        let (client, sources) = (self.checks.client(), &sources & &self.reachable());
        later(async move {
            let asked = sources.iter().map(|host| {
                let request = Request::FailedRestarts { evacuation };
                ask::<Vec<(lifeboat_protocol::VmId, String)>>(&client, host, request, ANSWER_WITHIN)
            });
            // An earlier release does not know the request.
            let answers = join_all(asked).await.into_iter().flatten().flatten();
            let named = answers.filter_map(|(vm, reason)| {
                let name = legible::name(&vms.get(&vm)?.0);
                Some(FailedRestart {
                    id: vm.to_string(),
                    name,
                    reason: compat::problem(&reason).legible(),
                })
            });
            Ok(Vec::from_iter(named))
        })
    }
}
