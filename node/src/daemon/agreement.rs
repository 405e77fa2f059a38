//! Compares this host's member list and shared settings with those of the other hosts.

use std::sync::Arc;

use lifeboat_protocol::{Directory, Node, codes::Code};
use tracing::warn;

use super::checks::Checks;
use crate::{config::Config, drivers::clock};

/// Gives the protocol and the checks a configuration, at start and after each change.
pub(super) fn apply(
    node: &mut Node,
    checks: &mut Checks,
    config: &Arc<Config>,
    directory: Directory,
) {
    match node.reconfigure(clock::now(), directory, Vec::new()) {
        Ok(()) => checks.reconfigure(config),
        Err(why) => {
            warn!(code = Code::ConfigInvalid.name(), "the member list was not applied: {why}")
        }
    }
}
