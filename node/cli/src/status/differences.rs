//! Hosts whose configurations differ, for all commands that report success or readiness.

use std::time::{Duration, Instant};

use tokio::time::sleep;

use super::super::{connect::Daemon, failure::Failure, output::remark};
use crate::api::Request;
use crate::api::peer_data::{DifferenceInfo, PeerData};
use crate::problem;
pub(crate) use crate::render::differences::{FIX, describe, problems};

const ASK_EVERY: Duration = Duration::from_millis(500);
/// After this, differences count even if the configurations are still changing.
const LONGEST_WAIT: Duration = Duration::from_secs(60);

/// The present differences, including those that may be a change on its way.
pub(crate) async fn current(daemon: &Daemon) -> Result<Vec<DifferenceInfo>, Failure> {
    Ok(daemon.ask::<PeerData>(&Request::Status).await?.differences)
}

/// The differences that remain once a recent change has had the time to spread.
pub(crate) async fn settled(daemon: &Daemon) -> Result<Vec<DifferenceInfo>, Failure> {
    let is_settled = |all: &[DifferenceInfo]| all.is_empty() || all.iter().any(|one| one.lasting);
    let (started, mut all) = (Instant::now(), current(daemon).await?);
    if !is_settled(&all) {
        remark("Configurations differ; waiting for a recent change to reach all hosts.");
    }
    while !is_settled(&all) && started.elapsed() < LONGEST_WAIT {
        sleep(ASK_EVERY).await;
        all = current(daemon).await?;
    }
    Ok(all)
}

/// Fails if there is a difference. `so` says what follows from it.
pub(crate) fn refuse(all: &[DifferenceInfo], so: &str) -> Result<(), Failure> {
    if all.is_empty() {
        return Ok(());
    }
    let lines: Vec<String> = all.iter().map(describe).collect();
    Err(Failure::NotDone(problem!(
        ConfigDiffers,
        "hosts disagree, so {so}:\n  {}\nTo fix it, {FIX}",
        lines.join("\n  ")
    )))
}
