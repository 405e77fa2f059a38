//! Asks an evacuation's sources which guests they have shut down in vain.

use std::{collections::BTreeSet, time::Duration};

use futures::future::join_all;

use crate::{
    api::steering::FailedRestart,
    control::Responder,
    daemon::{
        answer::{Handler, finish, wrong},
        ids,
    },
    drivers::{
        clock,
        replicas::{Request, ask},
    },
    legible,
};

const ANSWER_WITHIN: Duration = Duration::from_secs(3);

impl Handler<'_> {
    /// Covers the VMs that have arrived. The others are listed with the reason of their last failure.
    pub(super) fn failed_restarts(&self, id: &str, responder: Responder) {
        let views = self.node.evacuations_view(clock::now());
        let evacuation = match ids::resolve(id, views.iter().map(|view| view.id)) {
            Ok(id) => id,
            Err(why) => return wrong(responder, why),
        };
        let mut retried = self.node.outcomes_view(evacuation);
        retried.retain(|it| it.attempts > 1);
        let sources = BTreeSet::from_iter(retried.iter().map(|it| it.from.clone()));
        let (client, sources) = (self.checks.client(), &sources & &self.reachable());
        tokio::spawn(async move {
            let asked = sources.iter().map(|host| {
                let request = Request::FailedRestarts { evacuation };
                ask::<Vec<(lifeboat_protocol::VmId, String)>>(&client, host, request, ANSWER_WITHIN)
            });
            // An earlier release does not know the request.
            let answers = join_all(asked).await.into_iter().flatten().flatten();
            let named = answers.filter_map(|(vm, reason)| {
                let name = legible::name(&retried.iter().find(|it| it.vm == vm)?.name);
                Some(FailedRestart { id: vm.to_string(), name, reason: legible::name(&reason) })
            });
            finish(responder, &Vec::from_iter(named));
        });
    }
}
