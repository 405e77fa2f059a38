//! Powers off a host of this site when a recovering host asks for that, and tests the agents.

use std::{collections::BTreeSet, io::ErrorKind, sync::Mutex, time::Duration};

use futures::future::join_all;
use lifeboat_protocol::{Node, NodeId, output::NoticeKind, time::milliseconds};
use tokio::{
    net::TcpStream,
    time::{Instant, timeout},
};

use super::{Driver, Topic, agent, lock};
use crate::{
    config::{NodeConfig, failover::why_not_fenced},
    problem,
};

/// Long enough for a lost packet.
const KERNEL_ANSWERS_WITHIN: Duration = Duration::from_millis(3500);
const TESTED_EVERY: Duration = Duration::from_secs(600);
const RETESTED_EVERY: Duration = Duration::from_secs(60);

#[derive(Default)]
pub(super) struct Switched {
    /// The hosts that were powered off, until they are reachable again. One that somebody switches on stays on.
    off: Mutex<BTreeSet<String>>,
    turn: tokio::sync::Mutex<()>,
}

/// A refusal shows a running kernel too.
async fn has_kernel(host: &NodeConfig) -> bool {
    let answers = host.addresses.iter().map(async |address| {
        let connected = timeout(KERNEL_ANSWERS_WITHIN, TcpStream::connect(address)).await;
        connected
            .is_ok_and(|it| it.err().is_none_or(|it| it.kind() == ErrorKind::ConnectionRefused))
    });
    host.addresses.is_empty() || join_all(answers).await.contains(&true)
}

impl Driver {
    pub(crate) fn note_reachable(&self, hosts: &BTreeSet<String>) {
        lock(&self.fencing.off).retain(|it| !hosts.contains(it));
    }

    /// Whether the kernel of a host answers, so that no agent would power it off.
    pub(crate) async fn has_kernel(&self, host: &str) -> bool {
        match self.setup().config.node(host) {
            Some(node) => has_kernel(node).await,
            None => false,
        }
    }

    /// Returns the milliseconds from the call until the host was confirmed to be off.
    pub(crate) async fn fence(&self, asker: &str, host: &str) -> Result<u64, String> {
        let (began, setup, id) = (Instant::now(), self.setup(), NodeId::of(host));
        let (me, may) = (&setup.config.name, move |node: &Node, now| node.may_fence(now, id));
        let entry = setup.failover.fences.get(host).zip(setup.config.node(host));
        let (agent, node) = entry.ok_or_else(|| format!("{me} has no fence agent for it"))?;
        if !lock(&self.fencing.off).contains(host) {
            let _turn = self.fencing.turn.lock().await;
            if has_kernel(node).await {
                return Err("its kernel still answers, so only its daemon may be down".into());
            }
            if !self.decider.read(may).await {
                return Err(format!("{me} has heard from it lately, or has failover paused"));
            }
            if !lock(&self.fencing.off).contains(host) {
                agent::power_off(agent, host).await?;
                lock(&self.fencing.off).insert(host.to_owned());
                let text = format!(
                    "powered off the unreachable host {host}, so that {asker} can recover its VMs"
                );
                self.notify(NoticeKind::Member, None, text);
            }
        }
        match agent::is_on(agent, host).await? {
            true => Err("its fence agent says that it is on".into()),
            false => Ok(milliseconds(began.elapsed())),
        }
    }

    /// Tests the agents regularly, so that a broken one is known before it is needed.
    pub(super) async fn monitor_agents(&self) {
        let mut changes = self.setup.subscribe();
        loop {
            let tested = changes.borrow_and_update().failover.clone();
            self.test_agents(&BTreeSet::new()).await;
            let has_failed = self.problems().keys().any(|it| matches!(it, Topic::Agent(_)));
            let pause = if has_failed { RETESTED_EVERY } else { TESTED_EVERY };
            let _ =
                timeout(pause, changes.wait_for(|it| it.failover.fences != tested.fences)).await;
        }
    }

    /// Asks each agent for the power state. `reachable`: the hosts that are known to be on.
    pub(crate) async fn test_agents(&self, reachable: &BTreeSet<String>) {
        let setup = self.setup();
        let me = &setup.config.name;
        let test = async |host: &String, agent| match why_not_fenced(&setup.config, host) {
            Some(why) => Some(why.to_owned()),
            None => match agent::is_on(agent, host).await {
                Ok(false) if reachable.contains(host) => {
                    Some("it reports that running host as off".into())
                }
                result => result.err(),
            },
        };
        let fences = &setup.failover.fences;
        let failures = join_all(fences.iter().map(|(host, agent)| test(host, agent))).await;
        lock(&self.problems)
            .retain(|it, _| !matches!(it, Topic::Agent(host) if !fences.contains_key(host)));
        for (host, why) in fences.keys().zip(failures) {
            let problem = why.map(|why| {
                problem!(FenceFailed, "the fence agent of {me} for {host} does not work: {why}; check its [[fence]] entry")
            });
            self.show(Topic::Agent(host.clone()), problem);
        }
    }
}
