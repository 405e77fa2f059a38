//! Hosts whose configurations differ, for all commands that report success or readiness.

use std::time::{Duration, Instant};

use tokio::time::sleep;

use super::super::{connect::Daemon, failure::Failure, output::remark};
use crate::api::Request;
use crate::api::peer_data::{DifferenceInfo, PeerData};
use crate::{problem, problem::Problem};

const ASK_EVERY: Duration = Duration::from_millis(500);
/// After this, differences count even if the configurations are still changing.
const LONGEST_WAIT: Duration = Duration::from_secs(60);
/// Most hosts, and most details, in one message.
const NAMED: usize = 8;
pub(crate) const FIX: &str = "make the configurations equal, then reload or restart the daemons; \
     if a host is too old for a shared setting, upgrade it or run `lifeboat config unset`";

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

pub(crate) fn problems(all: &[DifferenceInfo]) -> impl Iterator<Item = Problem> {
    all.iter().map(|one| match one.lasting {
        true => problem!(ConfigDiffers, "{}; {FIX}", describe(one)),
        false => {
            problem!(ConfigDiffers, "{}; unless a change is still spreading, {FIX}", describe(one))
        }
    })
}

pub(crate) fn describe(one: &DifferenceInfo) -> String {
    let some = |all: &[String]| match all.len().saturating_sub(NAMED) {
        0 => all.join(", "),
        more => format!("{}, and {more} more", all[..NAMED].join(", ")),
    };
    let details = match (one.details.is_empty(), one.partial) {
        (true, _) => "the details have not arrived yet".to_owned(),
        (false, true) => format!("{}, among others", some(&one.details)),
        (false, false) => some(&one.details),
    };
    format!("the configuration of {} differs: {details}", some(&one.hosts))
}
