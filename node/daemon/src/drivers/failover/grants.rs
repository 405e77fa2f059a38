//! Grants leases to the guards of other hosts.
//!
//! The grants last until the next boot. So an operator who confirms that this host is off also ends them.

use std::path::PathBuf;

use lifeboat_protocol::{
    NodeId,
    leases::{Answer, Grantor, List, Version},
};
use lifeboat_store::{Format, PRIVATE};
use serde::{Deserialize, Serialize};
use tracing::warn;

use super::Driver;
use crate::config::{Config, members::Key};

#[derive(Serialize, Deserialize)]
struct Grants {
    grantor: Grantor,
}

impl Format for Grants {
    const KIND: &'static str = "grants";
    const VERSION: u32 = 1;
}

fn path(config: &Config) -> PathBuf {
    config.run_dir.join("grants.json")
}

/// Losing them is safe: a host that is unknown cannot be excused.
pub(super) fn stored(config: &Config) -> Grantor {
    lifeboat_store::read::<Grants>(&path(config))
        .ok()
        .flatten()
        .map(|it| it.grantor)
        .unwrap_or_default()
}

impl Driver {
    pub(crate) async fn grant(&self, from: Key, version: Version, list: Option<List>) -> Answer {
        let config = self.setup().config;
        let Some(host) = config.other_nodes().find(|it| it.peer == from.0) else {
            return Answer::Refused;
        };
        let _turn = self.granting.lock().await;
        let (answer, grantor) =
            self.decider.renew_lease(NodeId::of(&host.name), version, list).await;
        match lifeboat_store::write_volatile(&path(&config), &Grants { grantor }, PRIVATE) {
            Ok(()) => answer,
            Err(error) => {
                warn!("{error}; {} gets no lease from this host", host.name);
                Answer::Refused
            }
        }
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn stored_grants_open_whole() {
        lifeboat_store::testing::check_unreleased::<super::Grants>();
    }
}
