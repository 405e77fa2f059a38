//! Powers off a host of this site when a recovering host asks for that, and tests the agents for `doctor`.

use std::{collections::BTreeSet, io::ErrorKind, sync::Mutex, time::Duration};

use futures::future::join_all;
use lifeboat_protocol::{Node, NodeId, output::NoticeKind, time::milliseconds};
use tokio::{
    net::TcpStream,
    time::{Instant, timeout},
};

use super::{Driver, agent, lock};
use crate::{config::NodeConfig, problem, problem::Problem};

/// Long enough for a lost packet.
const KERNEL_ANSWERS_WITHIN: Duration = Duration::from_millis(3500);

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

    /// Asks each agent for the power state. `reachable`: the hosts that are known to be on.
    pub(crate) async fn test_agents(&self, reachable: &BTreeSet<String>) -> Vec<Problem> {
        let setup = self.setup();
        let (me, site) = (&setup.config.name, &setup.config.own_node().site);
        let tests = setup.failover.fences.iter().map(async |(host, agent)| {
            let why = match setup.config.node(host) {
                None => "there is no such host".to_owned(),
                Some(it) if it.site != *site || host == me => {
                    "a host fences only the others of its site".into()
                }
                Some(_) => match agent::is_on(agent, host).await {
                    Ok(false) if reachable.contains(host) => {
                        "it reports that running host as off".into()
                    }
                    result => result.err()?,
                },
            };
            Some(problem!(
                FenceFailed,
                "the fence agent of {me} for {host} does not work: {why}; check its [[fence]] entry"
            ))
        });
        join_all(tests).await.into_iter().flatten().collect()
    }
}
