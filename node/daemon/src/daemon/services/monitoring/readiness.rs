//! Runs `doctor` for this host's VMs now and then, so that a scrape only reads the result.

use std::{
    collections::BTreeMap,
    sync::Arc,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use tokio::time::sleep;
use tracing::warn;

use super::super::{client::View, context::Context};
use crate::api::{Terms, checks::CheckRequest, diagnosis::Diagnosis};

/// Time for a new daemon to reach its peers. After a failed check the delay doubles from here up to the interval.
const FIRST_AFTER: Duration = Duration::from_secs(5);
/// Codes also come from other hosts, so their number needs a limit.
const MAX_CODES: usize = 64;

#[derive(Debug, Default)]
pub(in crate::daemon::services) struct Readiness {
    pub(super) unix_seconds: u64,
    pub(super) ready: bool,
    /// `None` if the check could not be made.
    pub(super) vms_not_ready: Option<usize>,
    /// Number of findings by code.
    pub(super) blockers: BTreeMap<String, usize>,
}

pub(in crate::daemon::services) async fn run(context: Arc<Context>) {
    let stopped = || {
        context.readiness.send_replace(None);
    };
    let service = |interval| repeat(&context, interval);
    context.while_configured(|settings| settings.readiness_interval, service, stopped).await;
}

async fn repeat(context: &Context, interval: Duration) {
    let mut delay = FIRST_AFTER;
    loop {
        delay = delay.min(interval);
        sleep(delay).await;
        // An evacuation needs the hosts and the link for itself.
        if !context.daemon.view().await.is_ok_and(|view| is_quiet(&view)) {
            delay *= 2;
            continue;
        }
        let found = check(context).await;
        let was_ready = context.readiness.borrow().as_ref().is_some_and(|last| last.ready);
        delay = match (found.ready, was_ready) {
            (true, _) => interval,
            (false, true) => FIRST_AFTER,
            (false, false) => delay * 2,
        };
        context.readiness.send_replace(Some(found));
    }
}

fn is_quiet(view: &View) -> bool {
    view.status.evacuations.iter().all(|one| one.state != "active")
}

async fn check(context: &Context) -> Readiness {
    let to = context.settings.borrow().rule.as_ref().map(|rule| rule.to.clone());
    let terms =
        Terms { from: vec![context.host.clone()], to: to.unwrap_or_default(), deadline_ms: None };
    let (request, limit) = (CheckRequest::Doctor(terms), CheckRequest::WITHIN * 2);
    let found = match context.daemon.ask_within(&request, limit).await {
        Ok(diagnosis) => summarise(&diagnosis),
        Err(why) => {
            warn!("cannot check readiness: {why}; run `lifeboat doctor`");
            Readiness::default()
        }
    };
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    Readiness { unix_seconds: now.as_secs(), ..found }
}

fn summarise(diagnosis: &Diagnosis) -> Readiness {
    let of_hosts = diagnosis.hosts.iter().flat_map(|host| &host.findings);
    let findings = of_hosts.chain(diagnosis.vms.iter().flat_map(|vm| &vm.findings));
    let mut blockers = BTreeMap::new();
    for finding in findings.filter(|finding| finding.blocks) {
        *blockers.entry(finding.code.clone()).or_default() += 1;
    }
    Readiness {
        ready: diagnosis.ready,
        vms_not_ready: Some(diagnosis.vms.iter().filter(|vm| !vm.ready).count()),
        blockers: blockers.into_iter().take(MAX_CODES).collect(),
        ..Readiness::default()
    }
}
