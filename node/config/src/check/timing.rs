//! The `[timing]` table: presets, and the rules that tie heartbeat, failure detection and lease together.

use std::time::Duration;

use super::entries::optional;
use crate::units::parse_duration;
use crate::{Timing, document::Problems, raw::RawTiming};

/// A dead node's tokens must be in use again within this.
const HAND_OVER_LIMIT: Duration = Duration::from_secs(10);

pub(super) fn check_timing(raw: RawTiming, problems: &mut Problems) -> Timing {
    let before = problems.count();
    let line = raw.line;
    let base = optional(raw.preset, problems, |text| match text {
        "lan" => Ok(Timing::LAN),
        "wan" => Ok(Timing::WAN),
        "slow" => Ok(Timing::SLOW),
        _ => Err("accepted are lan, wan, slow".to_owned()),
    })
    .unwrap_or(Timing::WAN);
    let duration = |text: &str| parse_duration(text).map_err(|error| error.to_string());
    let timing = Timing {
        heartbeat: optional(raw.heartbeat, problems, duration).unwrap_or(base.heartbeat),
        dead_after: optional(raw.dead_after, problems, duration).unwrap_or(base.dead_after),
        lease: optional(raw.lease, problems, duration).unwrap_or(base.lease),
    };
    if problems.count() == before {
        check_timing_rules(timing, line, problems);
    }
    timing
}

fn check_timing_rules(timing: Timing, line: usize, problems: &mut Problems) {
    let Timing { heartbeat, dead_after, lease } = timing;
    let mut refuse = |what: String| problems.at(line, format!("[timing]: {what}"));
    if heartbeat < Duration::from_millis(100) || heartbeat > Duration::from_secs(2) {
        refuse(format!("heartbeat is {heartbeat:?}; it must be from 100ms to 2s"));
    }
    if dead_after < heartbeat.saturating_mul(3) {
        refuse(format!(
            "dead_after is {dead_after:?}; it must be at least three heartbeats of \
             {heartbeat:?}, or two lost messages would mark a host as failed"
        ));
    }
    if lease <= heartbeat.saturating_mul(2) {
        refuse(format!(
            "lease is {lease:?}; it must be more than two heartbeats of {heartbeat:?}, \
             or one lost renewal would stop a sender"
        ));
    }
    let shared = lifeboat_protocol::Config::default();
    let longest = shared.longest_lease;
    if lease > longest {
        refuse(format!(
            "lease is {lease:?}; it must be at most {longest:?}: after that the other hosts give this \
             host's share to others"
        ));
    }
    let hand_over = dead_after.saturating_add(shared.lease_with_drift());
    if hand_over >= HAND_OVER_LIMIT {
        refuse(format!(
            "dead_after is {dead_after:?}; with the longest lease of {longest:?}, \
             reassigning a failed host's share takes {hand_over:?}; it must be below 10s"
        ));
    }
}
