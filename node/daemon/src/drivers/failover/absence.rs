//! Stores which hosts may count on this one being off. The promise of a host that switches off outlasts its boot.

use std::{collections::BTreeSet, path::PathBuf};

use lifeboat_protocol::{Node, NodeId};
use lifeboat_store::{Format, PRIVATE};
use serde::{Deserialize, Serialize};
use tokio::task::spawn_blocking;
use tracing::warn;

use crate::config::Config;

#[derive(Serialize, Deserialize)]
struct Absence {
    relying: BTreeSet<NodeId>,
}

impl Format for Absence {
    const KIND: &'static str = "absence";
    const VERSION: u32 = 1;
}

fn path(config: &Config) -> PathBuf {
    config.state_dir.join("absence.json")
}

/// A host that may have lost the file assumes that it has made the promise to all.
pub(super) fn stored(config: &Config, node: &Node) -> BTreeSet<NodeId> {
    let all = || node.directory().nodes().map(|(id, _)| id).filter(|id| *id != node.id()).collect();
    let may_switch_off = || config.service_settings().is_ok_and(|it| it.switch_off);
    match lifeboat_store::read::<Absence>(&path(config)) {
        Ok(Some(absence)) => absence.relying,
        Ok(None) if !node.has_permits() && may_switch_off() => all(),
        Ok(None) => BTreeSet::new(),
        Err(error) => {
            warn!("{error}; this host takes no VM until all others know that it is on");
            all()
        }
    }
}

/// Returns whether it is durable.
pub(crate) async fn store(config: &Config, relying: BTreeSet<NodeId>) -> bool {
    let path = path(config);
    let stored = spawn_blocking(move || match relying.is_empty() {
        true => lifeboat_store::remove::<Absence>(&path),
        false => lifeboat_store::write(&path, &Absence { relying }, PRIVATE),
    });
    let stored = stored.await.map(|it| it.inspect_err(|error| warn!("{error}; check state_dir")));
    matches!(stored, Ok(Ok(())))
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_stored_absence_opens_whole() {
        lifeboat_store::testing::check_unreleased::<super::Absence>();
    }
}
