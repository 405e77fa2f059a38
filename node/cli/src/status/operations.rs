//! The part of `status` about recoveries, replacements and tests.

use std::time::Duration;

use super::SHOWN_FOR_MS;
use crate::{
    api::operations::{OperationInfo, OperationRequest},
    connect::Daemon,
    failure::Failure,
    problem::Problem,
    render::operations::operation_table,
};

/// Longer than the daemon waits for other hosts.
const PATIENCE: Duration = Duration::from_secs(3);

pub(super) async fn take(daemon: &Daemon) -> Result<Vec<OperationInfo>, Failure> {
    daemon.call(&OperationRequest::Operations {}, PATIENCE).await
}

pub(super) fn problems(all: &[OperationInfo]) -> impl Iterator<Item = Problem> {
    all.iter().filter_map(|it| it.stalled.as_ref()).map(Problem::legible)
}

/// Empty without operations. Those that began over an hour ago and have ended are shown only if `all`.
pub(super) fn section(operations: &[OperationInfo], all: bool) -> String {
    let is_shown = |it: &&OperationInfo| all || !it.state.has_ended() || it.age_ms <= SHOWN_FOR_MS;
    match Vec::from_iter(operations.iter().filter(is_shown)) {
        shown if shown.is_empty() => String::new(),
        shown => format!("\nOPERATIONS\n{}\n", operation_table(shown)),
    }
}
