//! Compares this host's member list and shared settings with those of the other hosts.

use lifeboat_protocol::{Directory, Node};

use super::checks::Checks;
use crate::config::Config;

/// Gives the protocol and the checks a configuration, at start and after each change.
pub(super) fn apply(
    _node: &mut Node,
    _checks: &mut Checks,
    _config: &std::sync::Arc<Config>,
    _directory: Directory,
) {
    _checks.reconfigure(_config);
}
