//! Sends the protocol's inquiries to the arbiter, with the members that it must know.

use std::time::Duration;

use lifeboat_protocol::{
    NodeId,
    leases::{Finding, Inquiry},
    output::NoticeKind,
};
use tokio::time::{Instant, timeout};

use super::{Driver, Setup, Topic, relayed};
use crate::{
    config::{
        failover::{Arbiter, arbiter_id},
        members::Key,
    },
    drivers::membership::{Reply, Request, Roster},
    guard::{Contact, connect},
    legible, problem,
};

const GAP: Duration = Duration::from_millis(100);
const EVERY: Duration = Duration::from_millis(500);
/// A later answer would excuse nobody.
const ANSWER_WITHIN: Duration = Duration::from_secs(4);

impl Driver {
    pub(super) async fn inquire(&self) {
        let (mut news, mut failing_since) = (self.decider.news(), None);
        loop {
            let setup = self.setup();
            let Some(arbiter) = setup.failover.arbiter else {
                self.show(Topic::Arbiter, None);
                self.until(|it| it.arbiter.is_some()).await;
                continue;
            };
            if let Some((to, inquiry)) = self.decider.take_inquiry().await
                && to == arbiter_id(arbiter.key)
            {
                match timeout(ANSWER_WITHIN, self.ask(&setup, arbiter, inquiry)).await {
                    Ok(Ok(finding)) => {
                        self.decider.arbiter_answered(to, finding).await;
                        if self.problems().contains_key(&Topic::Arbiter) {
                            self.notify(NoticeKind::Member, None, "the arbiter answers again");
                        }
                        failing_since = None;
                        self.show(Topic::Arbiter, None);
                    }
                    failure => {
                        let why = failure.ok().and_then(Result::err).unwrap_or("timed out".into());
                        let since = *failing_since.get_or_insert_with(Instant::now);
                        let text = problem!(
                            ArbiterUnreachable,
                            "{} cannot reach the arbiter at {} ({why}); start it, or repair the link",
                            setup.config.name,
                            arbiter.address
                        );
                        let is_lasting = since.elapsed() >= setup.failover.settings.lease / 2;
                        self.show(Topic::Arbiter, is_lasting.then_some(text));
                    }
                }
            }
            news.next_within(GAP, EVERY).await;
        }
    }

    async fn ask(
        &self,
        setup: &Setup,
        arbiter: Arbiter,
        mut inquiry: Inquiry,
    ) -> Result<Finding, String> {
        let contact = Contact { key: arbiter.key, addresses: vec![arbiter.address] };
        relayed::sign(&self.identity, &mut inquiry.messages);
        let request =
            Request::Inquiry { inquiry, roster: Roster::new(&setup.config, &setup.former) };
        match connect(&self.endpoint, &contact).await?.call(&request).await {
            Ok(Reply::Finding(mut finding)) => {
                let config = &setup.config;
                let key_of = |id| {
                    config
                        .other_nodes()
                        .find(|it| NodeId::of(&it.name) == id)
                        .map(|it| Key(it.peer))
                };
                relayed::verify(NodeId::of(&config.name), key_of, &mut finding.messages);
                Ok(finding)
            }
            Ok(Reply::Refused(why)) => {
                self.decider.arbiter_refused(legible::name(&why)).await;
                Err(why)
            }
            Ok(_) => Err("an unexpected answer".into()),
            Err(error) => Err(error.to_string()),
        }
    }
}
