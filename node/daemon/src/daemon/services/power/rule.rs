//! Decides whether this host starts the evacuation.
//!
//! Invariant: an evacuation that was in force at any time during an outage is never started again in that outage.

use std::{collections::BTreeSet, time::Duration};

use lifeboat_protocol::Instant;
use serde::{Deserialize, Serialize};

use super::super::client::{View, is_cancelled};
use crate::{api::EvacuationInfo, config::services::PowerRule, drivers::host::ups::Ups};

/// An outage whose start was not observed is assumed to be at most this old.
pub(super) const LOOK_BACK: Duration = Duration::from_secs(3600);
/// The head start of a site's first host. It covers the difference between the hosts' polls, and replication.
const HEAD_START: Duration = Duration::from_secs(5);
/// A shorter outage starts nothing, unless the battery is critical.
const FLICKER: Duration = Duration::from_secs(10);
/// The evacuation starts at the latest when this is left besides one and a half times its forecast.
const RESERVE: Duration = Duration::from_secs(90);

#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Battery {
    pub(super) used_for: Duration,
    /// By the last reading, which the status may not have yet.
    pub(super) left: Option<Duration>,
    pub(super) is_critical: bool,
    /// The forecast of the evacuation.
    pub(super) needed: Duration,
}

impl Battery {
    fn wait(self, rule: &PowerRule, view: &View) -> Duration {
        let own = view.status.hosts.iter().find(|host| host.name == view.status.node);
        let left =
            own.and_then(|it| it.runtime_left_ms).map_or(Duration::MAX, Duration::from_millis);
        let spare = self.left.unwrap_or(left).saturating_sub(self.needed * 3 / 2 + RESERVE);
        let by_timer = (rule.after + stagger(view)).saturating_sub(self.used_for);
        if self.is_critical {
            Duration::ZERO
        } else {
            by_timer.min(spare.max(FLICKER.saturating_sub(self.used_for)))
        }
    }
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Decision {
    Wait(Duration),
    Start,
    /// This evacuation does the job already.
    Running(String),
    /// This evacuation did, and was cancelled.
    Cancelled(String),
}

/// Lasts from a loss of mains until mains has been steady for the rule's delay.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(in crate::daemon::services) struct Outage {
    cancelled_before: BTreeSet<String>,
}

impl Outage {
    /// At the first reading on battery.
    pub(super) fn begin(view: &View, ups: &Ups, now: Instant) -> Self {
        let unobserved = ups.mains_seen_at().map_or(LOOK_BACK, |at| now.since(at).min(LOOK_BACK));
        let before = view
            .status
            .evacuations
            .iter()
            .filter(|one| is_cancelled(one) && Duration::from_millis(one.age_ms) > unobserved);
        Self { cancelled_before: before.map(|one| one.id.clone()).collect() }
    }

    pub(super) fn decide(&self, rule: &PowerRule, view: &View, battery: Battery) -> Decision {
        let relevant = view.status.evacuations.iter().filter(|one| {
            let is_drill = view.partial.contains(&one.id);
            !is_drill && !self.cancelled_before.contains(&one.id) && covers(one, rule, view)
        });
        match relevant.min_by_key(|one| (is_cancelled(one), one.merged_into.is_some())) {
            Some(one) if is_cancelled(one) => Decision::Cancelled(one.id.clone()),
            Some(one) => Decision::Running(one.id.clone()),
            None => match battery.wait(rule, view) {
                Duration::ZERO => Decision::Start,
                time => Decision::Wait(time),
            },
        }
    }
}

/// Whether an evacuation drains every host that the rule would.
fn covers(evacuation: &EvacuationInfo, rule: &PowerRule, view: &View) -> bool {
    let drained: BTreeSet<&String> = evacuation.sources.iter().collect();
    let hosts = view.status.hosts.iter();
    let mut wanted =
        hosts.filter(|host| rule.from.contains(&host.site) || rule.from.contains(&host.name));
    wanted.all(|host| drained.contains(&host.name))
}

/// Hosts take turns by name, so that normally one starts the evacuation and the others see it. The delay grows with
/// the logarithm, since the hosts ahead may have no rule or another UPS.
fn stagger(view: &View) -> Duration {
    let (me, site) = (&view.status.node, &view.status.site);
    let ahead = view.reachable().filter(|host| host.site == *site && host.name < *me).count();
    HEAD_START.mul_f64((ahead as f64 + 1.0).log2())
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::{super::super::client::tests::view, *};
    use crate::drivers::host::ups::tests::polled;

    fn rule() -> PowerRule {
        PowerRule { after: Duration::from_secs(120), from: vec!["a".into()], to: vec!["b".into()] }
    }

    fn used(used_for: Duration) -> Battery {
        Battery { used_for, ..Battery::default() }
    }

    #[test]
    fn a_short_battery_starts_it_early_but_a_flicker_does_not() {
        let wait = |used_s: u64, left_s: u64, is_critical: bool| {
            let (mut view, needed) = (view(&[]), Duration::from_secs(100));
            view.status.hosts[1].runtime_left_ms = Some(left_s * 1000);
            Battery { used_for: Duration::from_secs(used_s), left: None, is_critical, needed }
                .wait(&rule(), &view)
                .as_secs()
        };
        assert_eq!(
            [wait(20, 900, false), wait(20, 250, false), wait(20, 240, false)],
            [105, 10, 0]
        );
        assert_eq!([wait(3, 30, false), wait(0, 900, true)], [7, 0]);
    }

    /// The evacuations known at the last of `polls`, and those known ten minutes later.
    fn decide(polls: &str, first: &[Value], later: &[Value]) -> Decision {
        let (ups, now) = polled(polls);
        let outage = Outage::begin(&view(first), &ups, now);
        outage.decide(&rule(), &view(later), used(Duration::from_secs(600)))
    }

    #[test]
    fn a_host_waits_only_for_reachable_hosts_ahead_of_it() {
        let (outage, mut view) = (Outage { cancelled_before: BTreeSet::new() }, view(&[]));
        assert_eq!(outage.decide(&rule(), &view, used(rule().after)), Decision::Wait(HEAD_START));
        assert_eq!(outage.decide(&rule(), &view, used(rule().after + HEAD_START)), Decision::Start);
        view.status.hosts[0].state = "dead".into();
        assert_eq!(outage.decide(&rule(), &view, used(rule().after)), Decision::Start);
    }

    #[test]
    fn only_a_full_evacuation_of_the_same_hosts_suppresses_the_rule() {
        for (other, expect) in [
            (json!({}), Decision::Running("1".into())),
            (json!({ "state": "done", "to": ["c"] }), Decision::Running("1".into())),
            (json!({ "partial": true }), Decision::Start),
            (json!({ "partial": true, "state": "cancelled" }), Decision::Start),
            (json!({ "from": ["a2"], "sources": ["a2"] }), Decision::Start),
        ] {
            assert_eq!(decide("MB", &[], &[other]), expect);
        }
    }

    #[test]
    fn a_cancel_holds_for_its_own_outage_only() {
        let one = |state: &str, age_s: u64| [json!({ "state": state, "age_ms": age_s * 1000 })];
        let holds = || Decision::Cancelled("1".into());
        let (recent, old) = (one("cancelled", 300), one("aborted", 7200));
        assert_eq!(decide("MB", &[], &recent), holds());
        assert_eq!(decide("MB", &one("active", 7000), &old), holds(), "started before the outage");
        assert_eq!(decide("MB", &recent, &recent), Decision::Start);
        assert_eq!(decide("B", &recent, &recent), holds(), "the outage may be older");
        assert_eq!(decide(&format!("M{}B", "-".repeat(400)), &recent, &recent), holds());
        assert_eq!(decide("B", &old, &old), Decision::Start);
    }
}
