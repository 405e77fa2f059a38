//! What tests ask about a cluster.

use lifeboat_protocol::{
    Instant, Node, VmId,
    output::{Notice, NoticeKind},
};

use super::Cluster;
use crate::r#virtual::moves::{Move, Stage};

impl Cluster {
    /// The hosts of "here" and of "there".
    pub(crate) fn sites(&self) -> (Vec<usize>, Vec<usize>) {
        ((0..self.sources).collect(), (self.sources..self.hosts.len()).collect())
    }

    /// A running daemon.
    pub(crate) fn node(&self, host: usize) -> &Node {
        self.hosts[host].daemon.as_ref().expect("the daemon runs")
    }

    /// What a host's clock shows.
    pub(crate) fn local(&self, host: usize) -> Instant {
        self.hosts[host].local(self.now)
    }

    /// The number of a daemon's newest heartbeat.
    pub(crate) fn heartbeats(&self, host: usize) -> u64 {
        self.node(host).newest_heartbeat().number
    }

    /// All notices of a kind, from all hosts.
    pub(crate) fn notices(&self, kind: NoticeKind) -> Vec<&Notice> {
        self.notices.iter().flatten().filter(|notice| notice.kind == kind).collect()
    }

    /// All notices of one host.
    pub(crate) fn notices_of(&self, host: usize) -> &[Notice] {
        &self.notices[host]
    }

    /// Whether every surviving VM has exactly one copy, at "there".
    pub(crate) fn all_safe(&self) -> bool {
        let mut surviving = self.vms.iter().filter(|vm| !self.died_with_host.contains(vm));
        surviving.all(|vm| self.home(*vm).is_some_and(|host| host >= self.sources))
    }

    /// Whether no daemon has an open migration.
    pub(crate) fn settled(&self) -> bool {
        self.hosts.iter().filter_map(|host| host.daemon.as_ref()).all(|node| {
            node.departures().all().next().is_none() && node.arrivals().all().next().is_none()
        })
    }

    /// If a VM is paused for its switchover: whether its copy is complete.
    pub(crate) fn switchover(&self, vm: VmId) -> Option<bool> {
        let one = self.moves.iter().find(|one| one.id.vm == vm && one.paused())?;
        Some(matches!(one.stage, Stage::Acknowledging { .. }))
    }

    /// Whether any guest is in post-copy.
    pub(crate) fn in_post_copy(&self) -> bool {
        self.moves.iter().any(Move::is_post_copy)
    }
}
