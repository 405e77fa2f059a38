//! What runs beside the event loop: power monitoring, the hooks and the metrics endpoint.
//!
//! Each service is a task that asks the daemon through its control socket, like any other client. A service that is
//! not configured only waits for a reload.

mod client;
mod context;
mod crashes;
mod hook;
mod memo;
mod monitoring;
mod observer;
mod power;
mod present;
mod protect;
mod rebuild;
mod routes;
mod survival;

use std::{path::Path, sync::Arc, time::Duration};

use lifeboat_hypervisor::{Hypervisor, preflight::Finding};
use lifeboat_protocol::{Instant, battery::Battery, output::Notice, restart, time::milliseconds};
use tokio::{
    sync::{mpsc, watch},
    task::spawn_blocking,
};

use super::reply::{Reply, later};
use crate::{
    api::{present::PresentRequest, survival::SurvivalRequest},
    config::{Config, services::ServiceSettings},
    drivers::{
        background::Background,
        clock,
        host::{power::Power, ups::Ups},
    },
    problem,
    problem::Problem,
};
use context::{Context, Topic};
use memo::Memo;

const SHUTDOWN_WAIT: Duration = Duration::from_secs(60);

pub(super) struct Services {
    context: Arc<Context>,
    reloads: watch::Sender<Arc<Config>>,
    notices: mpsc::UnboundedReceiver<Notice>,
    power: Power,
    switch: power::switch_off::Switch,
}

impl Services {
    pub(super) fn start(
        config: &Arc<Config>,
        hypervisor: Option<Arc<dyn Hypervisor>>,
        tasks: &mut Background,
    ) -> anyhow::Result<Self> {
        let (publish, settings) = watch::channel(config.service_settings()?);
        let (context, notices) = Context::new(config, hypervisor, settings);
        let (reloads, configs) = watch::channel(Arc::clone(config));
        let (queue, queued) = hook::Queue::new(Arc::clone(&context));
        tasks.spawn("service settings", reload(Arc::clone(&context), configs, publish));
        tasks.spawn("power", power::run(Arc::clone(&context)));
        tasks.spawn(
            "automatic protection",
            protect::run(Arc::clone(&context), config.state_dir.clone()),
        );
        tasks.spawn("replica rebuilds", rebuild::run(Arc::clone(&context)));
        tasks.spawn("route hook", routes::run(Arc::clone(&context)));
        tasks.spawn("event hook", hook::run(Arc::clone(&context), queued));
        tasks.spawn("event observer", observer::run(Arc::clone(&context), queue));
        tasks.spawn("metrics", monitoring::serve(Arc::clone(&context)));
        tasks.spawn("readiness", monitoring::readiness::run(Arc::clone(&context)));
        tasks.spawn("crash reports", crashes::run(Arc::clone(&context)));
        Ok(Self {
            context,
            reloads,
            notices,
            power: Power::default(),
            switch: power::switch_off::Switch::new(config),
        })
    }

    /// Applies a reloaded configuration. A service whose settings are the same is not disturbed.
    pub(super) fn reconfigure(&mut self, config: &Arc<Config>) {
        self.reloads.send_replace(Arc::clone(config));
    }

    /// Answers whether the VMs would survive.
    pub(super) fn answer_survival(&self, request: SurvivalRequest) -> Reply {
        later(survival::answer(Arc::clone(&self.context), request))
    }

    /// Describes the present.
    pub(super) fn answer_present(&self, request: PresentRequest) -> Reply {
        let config = self.reloads.borrow();
        let gate = crate::gate::Gate::new(&config.state_dir, &config.run_dir);
        later(present::answer(Arc::clone(&self.context), gate, request))
    }

    /// How long this host can still run. `configured_ms`: `host.runtime`.
    pub(super) fn runtime_left_ms(
        &mut self,
        now: Instant,
        drained_for: Option<Duration>,
        configured_ms: Option<u64>,
    ) -> Option<u64> {
        let ups = self.context.ups.borrow().clone().unwrap_or_default();
        let configured = configured_ms.map(Duration::from_millis);
        runtime_left(&ups, &mut self.power, now, drained_for, configured).map(milliseconds)
    }

    /// What to tell the other hosts, who were last told `before`. `configured`: `host.runtime`.
    pub(super) fn power(
        &self,
        before: restart::Power,
        configured: Option<Duration>,
    ) -> restart::Power {
        let mut power = restart::Power::default();
        let Some(ups) = self.context.ups.borrow().clone() else { return power };
        (power.has_ups, power.on_battery) = (true, ups.on_battery_for(clock::now()).is_some());
        (power.is_unavailable, power.consent) =
            (self.context.has(Topic::Ups), self.context.settings.borrow().restart);
        let battery =
            ups.current().filter(|it| !it.on_battery).and_then(|it| it.until_low.or(configured));
        // Each new figure is gossiped to all hosts.
        power.battery_ms = battery
            .map(milliseconds)
            .map(|now| before.battery_ms.filter(|it| it.abs_diff(now) <= now / 10).unwrap_or(now));
        power
    }

    /// This host's battery, once its UPS has answered.
    pub(super) fn battery(&self) -> Option<Battery> {
        let ups = self.context.ups.borrow();
        let mut battery = Battery::named(ups.as_ref()?.battery_name()?);
        battery.load_permille = ups.as_ref()?.current().and_then(|it| it.load_permille);
        battery.may_switch_off = self.context.settings.borrow().switch_off;
        Some(battery)
    }

    /// Switches this host off if its file allows that, and the time has come.
    pub(super) fn review_switch_off(&mut self, now: Instant, node: &lifeboat_protocol::Node) {
        self.switch.review(&self.context, now, node);
    }

    /// Whether `upsmon` would shut this host down now.
    pub(super) fn is_power_critical(&self) -> bool {
        self.context.ups.borrow().as_ref().is_some_and(|ups| ups.is_critical(clock::now()))
    }

    pub(super) fn shutdown_wait(&self) -> Duration {
        self.context.settings.borrow().shutdown_wait.unwrap_or(SHUTDOWN_WAIT)
    }

    /// Current problems, for `lifeboat doctor`.
    pub(super) fn findings(&self) -> watch::Receiver<Vec<Finding>> {
        self.context.findings.subscribe()
    }

    /// The next entry for the event log. Cancel safe.
    pub(super) async fn next_notice(&mut self) -> Option<Notice> {
        self.notices.recv().await
    }

    /// Current problems, for `lifeboat status`.
    pub(super) fn problems(&self) -> Vec<Problem> {
        self.context.problems()
    }
}

/// Whether each service's file is readable, and what follows from giving it up.
pub(super) fn check_memos(
    run_dir: &Path,
) -> [(Result<(), lifeboat_store::Error>, &'static str); 2] {
    let hook = Memo::<hook::lifecycle::Phases>::new(run_dir);
    let outage = Memo::<Option<power::rule::Outage>>::new(run_dir);
    [
        (hook.check(), "the hook may then miss the end of an evacuation"),
        (outage.check(), "a power outage then counts as new after a restart"),
    ]
}

/// The UPS's own figure where there is one, otherwise a count-down of the configured runtime.
fn runtime_left(
    ups: &Ups,
    power: &mut Power,
    now: Instant,
    drained_for: Option<Duration>,
    configured: Option<Duration>,
) -> Option<Duration> {
    let on_mains = ups.current().is_some_and(|reading| !reading.on_battery);
    let draining_for = ups.on_battery_for(now).or(drained_for).filter(|_| !on_mains);
    let estimate = configured.map(|full| power.left(now, draining_for, full));
    ups.runtime_left(now).or(estimate).filter(|_| !on_mains)
}

fn report_skipped(context: &Context, settings: &ServiceSettings) {
    let Some((key, why)) = settings.skipped.first_key_value() else {
        context.clear(Topic::Shared);
        return;
    };
    let text = problem!(
        ConfigInvalid,
        "the shared setting {key} is not applied: {why}; correct it or the file, and see `lifeboat config show`"
    );
    context.raise(Topic::Shared, text);
}

/// Reads the settings again for each new configuration, off the event loop.
async fn reload(
    context: Arc<Context>,
    mut configs: watch::Receiver<Arc<Config>>,
    publish: watch::Sender<ServiceSettings>,
) {
    report_skipped(&context, &publish.borrow());
    while configs.changed().await.is_ok() {
        let config = Arc::clone(&configs.borrow_and_update());
        let Ok(read) = spawn_blocking(move || config.service_settings()).await else { return };
        match read {
            Ok(settings) => {
                context.clear(Topic::Reload);
                report_skipped(&context, &settings);
                publish.send_replace(settings);
            }
            Err(why) => context.raise(
                Topic::Reload,
                problem!(
                    ConfigInvalid,
                    "[power], [hook], [routes] and [monitoring] keep their old settings: {why}"
                ),
            ),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::drivers::host::ups::{Reading, tests::polled};

    #[test]
    fn the_runtime_comes_from_the_best_source() {
        let seconds = Duration::from_secs;
        let check = |(ups, now): (Ups, Instant), configured: Option<u64>| {
            let (power, drained_for) = (&mut Power::default(), Some(seconds(20)));
            runtime_left(&ups, power, now, drained_for, configured.map(seconds))
                .map(|left| left.as_secs())
        };
        assert_eq!(check(polled(""), Some(100)), Some(80), "no UPS");
        assert_eq!(check(polled("MM-"), Some(100)), None, "on mains");
        assert_eq!(check(polled("MBB"), Some(100)), Some(600));
        assert_eq!(check(polled("MB-----"), Some(100)), Some(595), "counts down");
        assert_eq!(check(polled("MM---"), Some(100)), Some(80), "nothing is known");
        assert_eq!(check(polled("MM---"), None), None);
        let (mut ups, now) = polled("M");
        ups.record(now, Reading { on_battery: true, ..Reading::default() });
        assert_eq!(check((ups, now + seconds(30)), Some(100)), Some(70), "from the loss of mains");
    }

    #[tokio::test]
    async fn a_reload_starts_and_stops_each_service() {
        let directory = tempfile::tempdir_in("/tmp").unwrap();
        let (file, peer) = (directory.path().join("c.toml"), libp2p::PeerId::random());
        let write = |sections: &str| {
            let text = format!(
                "name = 'a1'\nrun_dir = '{}'\n{sections}\n[[node]]\nname = 'a1'\nsite = 'a'\n\
                 peer = '{peer}'\naddress = '127.0.0.1:1'",
                directory.path().display()
            );
            std::fs::write(&file, text).unwrap();
        };
        write("");
        let config = Arc::new(Config::load(&file).unwrap());
        let mut background = Background::default();
        let mut services = Services::start(&config, None, &mut background).unwrap();
        let mut reload = async |sections: &str, expect: &[&str]| {
            write(sections);
            services.reconfigure(&config);
            let began = std::time::Instant::now();
            loop {
                let problems = services.problems();
                let codes = problems.iter().map(|it| it.code_name().unwrap());
                if codes.eq(expect.iter().copied()) {
                    break;
                }
                assert!(began.elapsed().as_secs() < 60, "{problems:?}");
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        };
        // It stands for a port that is taken, and for a server that is not upsd.
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let taken = listener.local_addr().unwrap();
        tokio::spawn(async move { while listener.accept().await.is_ok() {} });
        let faulty = format!(
            "[power]\nups = 'u@{taken}'\nevacuate_after = '2m'\nevacuate_to = 'a'\n\
             [hook]\ncommand = '/nonexistent'\n[monitoring]\nlisten = '{taken}'"
        );
        let all = ["ups-unavailable", "config-invalid", "hook-failed", "monitoring-failed"];
        reload(&faulty, &all).await;
        reload("[hook]\ncommand = 1", &[&all[..], &["config-invalid"]].concat()).await;
        reload("", &[]).await;
    }
}
