//! Polls the UPS, reports its state, and applies the evacuation rule.

pub(super) mod rule;
pub(super) mod switch_off;

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use futures::future::join_all;
use lifeboat_hypervisor::retries;
use lifeboat_protocol::{Instant, output::NoticeKind};
use tokio::time::{MissedTickBehavior, interval};

use super::{
    context::{Context, Topic},
    memo::{self, Memo},
};
use crate::{
    api::{
        Request, Started, Terms,
        estimates::{EstimateRequest, EvacuationTime},
    },
    config::services::{PowerRule, Supplies},
    drivers::{
        clock,
        host::{
            nut::NutClient,
            ups::{FLAPPING_WINDOW, Ups},
        },
    },
    problem,
    units::format_duration,
};
use rule::{Battery, Decision, LOOK_BACK, Outage};

const POLL_EVERY: Duration = Duration::from_secs(1);

pub(super) async fn run(context: Arc<Context>) {
    let stopped = || {
        context.ups.send_replace(None);
        for topic in [
            Topic::Battery,
            Topic::Ups,
            Topic::Flapping,
            Topic::Rule,
            Topic::Refused,
            Topic::Contradiction,
        ] {
            context.clear(topic);
        }
    };
    let service = |supplies| poll(&context, supplies);
    context.while_configured(|settings| settings.ups.clone(), service, stopped).await;
}

async fn poll(context: &Context, Supplies { all: addresses, needed }: Supplies) {
    let mut clients = Vec::from_iter(addresses.iter().cloned().map(NutClient::new));
    let (mut all, mut trigger) =
        (vec![Ups::default(); addresses.len()], Trigger::new(context).await);
    let name = |index: usize| format!("UPS {} of {}", addresses[index], context.host);
    let mut ticks = interval(POLL_EVERY);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        ticks.tick().await;
        let (readings, now) =
            (join_all(clients.iter_mut().map(NutClient::read)).await, clock::now());
        for (ups, reading) in all.iter_mut().zip(&readings) {
            match reading {
                Ok(reading) => ups.record(now, *reading),
                Err(_) => ups.record_failure(),
            }
        }
        let (deciding, mut ups) = Ups::deciding(&all, needed, now);
        let names: Option<BTreeSet<String>> =
            clients.iter().map(|it| it.identity(&context.host)).collect();
        ups.set_battery_name(names.map(|it| Vec::from_iter(it).join(" ")));
        context.ups.send_replace(Some(ups.clone()));
        let rule = context.settings.borrow().rule.clone();
        trigger.check_terms(rule.as_ref()).await;
        match all.iter().position(Ups::is_unavailable).map(|index| (index, &readings[index])) {
            Some((index, Err(why))) => {
                let draining = all
                    .iter()
                    .position(|it| it.on_battery_for(now).is_some())
                    .filter(|_| ups.on_battery_for(now).is_none());
                let risk = draining.map(|it| {
                    format!("{} is on battery, and no evacuation starts by itself; ", addresses[it])
                });
                let text = problem!(
                    UpsUnavailable,
                    "{} cannot be read: {why}; {}check with `upsc {}`",
                    name(index),
                    risk.unwrap_or_default(),
                    addresses[index]
                );
                context.raise(Topic::Ups, text);
            }
            _ => context
                .resolve(Topic::Ups, format!("the UPS of {} can be read again", context.host)),
        }
        match all.iter().position(|it| it.current().is_some_and(|it| it.is_contradictory)) {
            Some(index) => context.raise(
                Topic::Contradiction,
                problem!(
                    UpsContradictory,
                    "{} reports mains, but also that its battery is in use; check its flags with `upsc {}`, and its driver",
                    name(index),
                    addresses[index]
                ),
            ),
            None => _ = context.clear(Topic::Contradiction),
        }
        let advice = match readings[deciding].is_ok() || ups.is_critical(now) {
            true => trigger.apply(&ups, now, rule.as_ref()).await,
            false if ups.is_unavailable() => BY_HAND.to_owned(),
            false => continue,
        };
        report(context, &name(deciding), &ups, now, &advice);
    }
}

const BY_HAND: &str = "restore power, or run `lifeboat evacuate`";

fn report(context: &Context, name: &str, ups: &Ups, now: Instant, advice: &str) {
    if ups.on_battery_for(now).is_some() {
        let is = if ups.is_unavailable() { "was last seen" } else { "is" };
        let left = ups.runtime_left(now).map(|left| format!(", {} left", seconds(left)));
        let left = left.unwrap_or_default();
        context
            .raise(Topic::Battery, problem!(OnBattery, "{name} {is} on battery{left}; {advice}"));
    } else {
        context.resolve(Topic::Battery, format!("{name} is on mains again"));
    }
    if ups.is_flapping(now) {
        let text = problem!(
            PowerFlapping,
            "{name} lost mains repeatedly within {}, and short outages start no evacuation; \
             decide whether to run `lifeboat evacuate`",
            seconds(FLAPPING_WINDOW)
        );
        context.raise(Topic::Flapping, text);
    } else {
        context.resolve(Topic::Flapping, format!("the supply of {name} has stopped flapping"));
    }
}

fn seconds(time: Duration) -> String {
    format_duration(Duration::from_secs(time.as_secs()))
}

/// Carries out the rule's decisions.
struct Trigger<'a> {
    context: &'a Context,
    memo: Memo<Option<Outage>>,
    outage: Option<Outage>,
    saved_at: Instant,
    /// The rule whose terms were last checked.
    checked: Option<PowerRule>,
    last_forecast: Duration,
}

impl memo::Content for Option<Outage> {
    const KIND: &'static str = "outage";
}

impl<'a> Trigger<'a> {
    async fn new(context: &'a Context) -> Self {
        let memo = Memo::<Option<Outage>>::new(&context.run_dir);
        let outage = memo.read(LOOK_BACK).await.flatten();
        Self {
            context,
            memo,
            outage,
            saved_at: Instant(0),
            checked: None,
            last_forecast: Duration::ZERO,
        }
    }

    /// Reports a rule that can never work when it is configured, not when the power fails.
    async fn check_terms(&mut self, rule: Option<&PowerRule>) {
        if self.checked.as_ref() == rule {
            return;
        }
        self.checked = rule.cloned();
        self.context.clear(Topic::Rule);
        let Some(rule) = rule else { return };
        let fault = match rule.to.iter().find(|site| rule.from.contains(site)) {
            Some(site) => format!("evacuates site {site} to itself"),
            None if rule.from.is_empty() || rule.to.is_empty() => "names only removed hosts".into(),
            None => return,
        };
        let text = problem!(
            ConfigInvalid,
            "the power rule of {} {fault}; correct evacuate_from or evacuate_to",
            self.context.host
        );
        self.context.raise(Topic::Rule, text);
    }

    /// Takes a fresh reading into account. Returns what the operator can expect or do.
    async fn apply(&mut self, ups: &Ups, now: Instant, rule: Option<&PowerRule>) -> String {
        if ups.on_battery_for(now).is_none() {
            self.context.clear(Topic::Refused);
            let is_over = rule.is_none_or(|rule| ups.steady_for() >= rule.after);
            if is_over && self.outage.take().is_some() {
                self.memo.write(None).await;
            }
            return String::new();
        }
        let Ok(view) = self.context.daemon.view().await else { return BY_HAND.to_owned() };
        let battery = Battery {
            used_for: ups.steady_for(),
            left: ups.runtime_left(now),
            is_critical: ups.is_critical(now),
            needed: self.forecast().await,
        };
        let is_new = self.outage.is_none();
        let outage = self.outage.get_or_insert_with(|| Outage::begin(&view, ups, now));
        if is_new || now.since(self.saved_at) > LOOK_BACK / 60 {
            self.memo.write(Some(outage.clone())).await;
            self.saved_at = now;
        }
        let decision = rule.map(|rule| outage.decide(rule, &view, battery));
        if decision != Some(Decision::Start) {
            self.context.clear(Topic::Refused);
        }
        let Some((rule, decision)) = rule.zip(decision) else { return BY_HAND.to_owned() };
        match decision {
            Decision::Wait(time) => format!(
                "unless mains returns, the evacuation to {} starts in {}",
                rule.to.join(", "),
                seconds(time + POLL_EVERY / 2)
            ),
            Decision::Running(id)
                if view.status.evacuations.iter().any(|it| it.id == id && it.state == "done") =>
            {
                format!("evacuation {id} has finished, so restore power or shut the host down")
            }
            Decision::Running(id) => format!("follow evacuation {id} with `lifeboat report`"),
            Decision::Cancelled(id) => {
                format!("evacuation {id} was cancelled, so this outage starts no other; {BY_HAND}")
            }
            Decision::Start => self.start(rule, ups).await,
        }
    }

    /// How long an evacuation of this site would take. If the daemon is too busy to say, its last answer stands.
    async fn forecast(&mut self) -> Duration {
        let request = EstimateRequest::EvacuationTimes { local: true };
        let times: Result<Vec<EvacuationTime>, _> =
            self.context.daemon.ask_within(&request, POLL_EVERY).await;
        match times {
            Ok(times) => {
                self.last_forecast =
                    Duration::from_millis(times.first().and_then(|it| it.duration_ms).unwrap_or(0))
            }
            Err(why) => retries::failed("forecast the evacuation for the power rule", why),
        }
        self.last_forecast
    }

    async fn start(&self, rule: &PowerRule, ups: &Ups) -> String {
        let terms = Terms { from: rule.from.clone(), to: rule.to.clone(), deadline_ms: None };
        match self.context.daemon.ask(&Request::Evacuate(terms)).await {
            Ok(Started { id, .. }) => {
                let text = format!(
                    "the power rule of {} started evacuation {id} after {} on battery",
                    self.context.host,
                    seconds(ups.steady_for())
                );
                self.context.event(NoticeKind::Evacuation, text);
                format!("follow evacuation {id} with `lifeboat report`")
            }
            Err(why) => {
                let text = problem!(
                    RequestRefused,
                    "the power rule of {} cannot start its evacuation and keeps trying: {why}",
                    self.context.host
                );
                self.context.raise(Topic::Refused, text);
                BY_HAND.to_owned()
            }
        }
    }
}
