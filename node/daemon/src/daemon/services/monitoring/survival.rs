//! The metrics of the verdict on whether VMs would survive.

use std::{sync::Arc, time::Duration};

use super::{
    super::{
        context::Context,
        survival::{self, Question},
    },
    exposition::Page,
};
use crate::api::{
    failover::State,
    points::TestOutcome,
    survival::{Level, SiteFate, SiteSurvival, Survival, VmSurvival},
};

/// Well within Prometheus's default of 10 s for a scrape.
const WAIT: Duration = Duration::from_secs(3);

/// Counts a site's VMs: name, help and condition.
type Count = (&'static str, &'static str, fn(&VmSurvival) -> bool);

/// Only the first reachable host of each site has one, so that a scrape of all hosts does not check the cluster many times.
pub(super) async fn take(context: &Arc<Context>) -> Option<Survival> {
    let view = context.daemon.view().await.ok()?;
    view.reachable().find(|it| it.site == view.status.site).filter(|it| it.name == context.host)?;
    let verdict = survival::verdict(context, Question { wait: WAIT, is_fresh: false });
    tokio::time::timeout(2 * WAIT, verdict).await.ok()?.ok()
}

pub(super) fn render(page: &mut Page, Survival { sites, vms, .. }: &Survival) {
    let count = |site: &str, counts: &dyn Fn(&VmSurvival) -> bool| {
        vms.iter().filter(|it| it.site == site && counts(it)).count() as f64
    };
    let levels = sites.iter().flat_map(|SiteSurvival { site, .. }| {
        Level::ALL.into_iter().flat_map(move |level| {
            let power = count(site, &|it| it.power_failure.level == level);
            let loss = count(site, &|it| it.site_loss.level == level);
            [("power_failure", power), ("site_loss", loss)]
                .map(|(disaster, vms)| ([&**site, disaster, level.name()], vms))
        })
    });
    page.gauges_by("survival_vms", "VMs by their verdict", ["site", "disaster", "level"], levels);

    let figures = |figure: fn(&SiteFate) -> Option<f64>| {
        sites.iter().flat_map(move |it| {
            let fates = [("power_failure", &it.power_failure), ("site_loss", &it.site_loss)];
            fates
                .into_iter()
                .filter_map(move |(disaster, fate)| Some(([&*it.site, disaster], figure(fate)?)))
        })
    };
    let (help, values) =
        ("The most data that a VM would lose", figures(|it| Some(it.data_loss_s? as f64)));
    page.gauges_by("survival_data_loss_seconds", help, ["site", "disaster"], values);
    let values = figures(|it| Some(it.time_to_service_ms? as f64 / 1000.0));
    let help = "The longest that a VM would be down";
    page.gauges_by("survival_time_to_service_seconds", help, ["site", "disaster"], values);

    let states = sites.iter().flat_map(|SiteSurvival { site, .. }| {
        State::ALL
            .map(|state| ([&**site, state.name()], count(site, &|it| it.failover == Some(state))))
    });
    let help = "VMs by the state of their unattended failover";
    page.gauges_by("survival_failover_vms", help, ["site", "state"], states);

    let counts: [Count; 4] = [
        ("unprotected", "VMs that lack a replica", |it| it.unprotected),
        ("rpo_missed", "VMs whose recovery point is overdue", |it| it.rpo_missed),
        ("test_due", "VMs without a recent test recovery that has passed", |it| it.test_due),
        ("test_failed", "VMs whose last test recovery has failed", |it| {
            it.last_test.as_ref().is_some_and(|it| it.outcome == TestOutcome::Failed)
        }),
    ];
    for (name, help, counts) in counts {
        let values = sites.iter().map(|it| (&*it.site, count(&it.site, &counts)));
        page.gauges(&format!("survival_{name}_vms"), help, "site", values);
    }
}
