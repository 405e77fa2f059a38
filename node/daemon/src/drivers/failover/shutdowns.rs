//! Keeps what other hosts have said about their shutdowns across a restart of the daemon. Like a grant, it ends with
//! this host's boot, since those hosts could come and go unseen meanwhile.

use std::{collections::BTreeMap, path::PathBuf};

use lifeboat_protocol::{Incarnation, Node, NodeId, failover::Shutdown, output::NoticeKind};
use lifeboat_store::{Format, PRIVATE};
use serde::{Deserialize, Serialize};
use tracing::warn;

use super::Driver;
use crate::{config::Config, drivers::lock};

#[derive(Default, Serialize, Deserialize)]
struct Shutdowns {
    hosts: BTreeMap<NodeId, Shutdown>,
}

impl Format for Shutdowns {
    const KIND: &'static str = "shutdowns";
    const VERSION: u32 = 1;
}

fn path(config: &Config) -> PathBuf {
    config.run_dir.join("shutdowns.json")
}

/// Without them, a host that has shut down counts as one that has failed.
pub(super) fn stored(config: &Config) -> BTreeMap<NodeId, Shutdown> {
    lifeboat_store::read::<Shutdowns>(&path(config)).ok().flatten().unwrap_or_default().hosts
}

impl Driver {
    pub(crate) async fn note_shutdown(&self, host: &str, shutdown: Shutdown) {
        let id = NodeId::of(host);
        let kind = match shutdown {
            Shutdown { is_reboot: true, .. } => "rebooting",
            Shutdown { is_promise: true, .. } => "empty, and switches off to save the battery",
            _ => "powering off",
        };
        if !self.decider.read(move |node, _| node.shutdowns().contains_key(&id)).await {
            self.notify(NoticeKind::Member, None, format!("{host} is {kind}"));
        }
        self.decider.note_shutdown(id, shutdown).await;
    }

    /// Returns once no daemon of this boot will count on the host's absence again.
    pub(crate) async fn note_return(&self, host: &str, incarnation: Incarnation) {
        let id = NodeId::of(host);
        self.decider.note_return(id, incarnation).await;
        let mut written = lock(&self.shutdowns);
        let mut hosts = written.clone();
        hosts.remove(&id);
        self.write_shutdowns(&mut written, hosts);
    }

    /// Call it before anything is sent. An answer to a host that has booted ends what that host has said.
    pub(crate) fn store_shutdowns(&self, node: &Node) {
        self.write_shutdowns(&mut lock(&self.shutdowns), node.shutdowns());
    }

    fn write_shutdowns(
        &self,
        written: &mut BTreeMap<NodeId, Shutdown>,
        hosts: BTreeMap<NodeId, Shutdown>,
    ) {
        if hosts != *written {
            let (path, all) = (path(&self.setup().config), Shutdowns { hosts });
            if let Err(error) = lifeboat_store::write_volatile(&path, &all, PRIVATE) {
                warn!("{error}; a restarted daemon would take a reboot for a failure");
                // An outdated file could understate a loss of data.
                let _ = std::fs::remove_file(path);
            }
            *written = all.hosts;
        }
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn stored_shutdowns_open_whole() {
        lifeboat_store::testing::check_unreleased::<super::Shutdowns>();
    }
}
