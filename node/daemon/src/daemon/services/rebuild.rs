//! Gives this host's VMs new replicas at the same site, when the hosts of theirs have been removed from the cluster.

use std::{sync::Arc, time::Duration};

use anyhow::ensure;
use tokio::time::sleep;

use super::context::{Context, Topic};
use crate::api::replicas::{Changed, Chosen, Protect};
use crate::problem;

const EVERY: Duration = Duration::from_secs(10);
const RETRY_AFTER: Duration = Duration::from_secs(50);
const ANSWER_WITHIN: Duration = Duration::from_secs(300);

pub(super) async fn run(context: Arc<Context>) {
    loop {
        sleep(EVERY).await;
        let Err(why) = rebuild(&context).await else {
            context.clear(Topic::Rebuild);
            continue;
        };
        let text = problem!(
            ProtectFailed,
            "a replica on a removed host cannot be rebuilt ({why}); fix that, or name another host with `lifeboat protect --to`"
        );
        context.raise(Topic::Rebuild, text);
        sleep(RETRY_AFTER).await;
    }
}

async fn rebuild(context: &Context) -> anyhow::Result<()> {
    let Some(driver) = context.hypervisor.as_ref().and_then(|it| it.standby()) else {
        return Ok(());
    };
    let mut protected = driver.protected();
    protected.retain(|it| !it.is_missing && !driver.is_migrating(it.vm));
    if protected.is_empty() {
        return Ok(());
    }
    // A daemon that does not answer has more urgent problems to report.
    let Ok(view) = context.daemon.view().await else { return Ok(()) };
    let mut failures = Vec::new();
    for (vm, terms) in protected.into_iter().filter_map(|it| Some((it.vm, it.terms?))) {
        let is_removed = view.status.hosts.iter().all(|it| it.name != terms.host);
        if is_removed && view.reachable().any(|it| it.site == terms.site && it.hypervisor_up) {
            let chosen = Chosen { vms: vec![vm.to_string()], ..Chosen::default() };
            let request =
                Protect { chosen, to: Some(terms.site), ..Protect::default() }.into_request();
            let changed: Changed = context.daemon.ask_within(&request, ANSWER_WITHIN).await?;
            failures.extend(changed.failures);
        }
    }
    let texts = failures.iter().map(|it| &*it.text);
    ensure!(failures.is_empty(), Vec::from_iter(texts).join("; "));
    Ok(())
}
