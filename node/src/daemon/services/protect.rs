//! Protects each VM of this host once, as `[protect]` says. A later `lifeboat unprotect` therefore stands.

use std::{collections::BTreeSet, path::PathBuf, sync::Arc, time::Duration};

use anyhow::ensure;
use lifeboat_hypervisor::VmId;
use lifeboat_protocol::problem;
use serde::{Deserialize, Serialize};
use tokio::{task::spawn_blocking, time::sleep};

use super::context::{Context, Topic};
use crate::{
    api::{
        Request, VmInfo,
        replicas::{Changed, Chosen, Keep, Protect, ReplicaRequest},
    },
    config::services::AutoProtect,
    drivers::hypervisor::convert,
};

const EVERY: Duration = Duration::from_secs(10);
const RETRY_AFTER: Duration = Duration::from_secs(60);
const ANSWER_WITHIN: Duration = Duration::from_secs(300);

/// The VMs that have been protected on this host.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
struct Seen {
    vms: BTreeSet<VmId>,
}

impl lifeboat_store::Format for Seen {
    const KIND: &'static str = "auto-protected";
    const VERSION: u32 = 1;
}

pub(super) async fn run(context: Arc<Context>, state_dir: PathBuf) {
    let (context, file) = (&*context, &state_dir.join("auto-protected.json"));
    let service = |rule: AutoProtect| async move {
        loop {
            sleep(EVERY).await;
            let Err(why) = protect_new(context, &rule, file.clone()).await else {
                context.clear(Topic::Protect);
                continue;
            };
            context.raise(
                Topic::Protect,
                problem!(
                    ProtectFailed,
                    "new VMs are not protected automatically ({why}); fix that, or pin the VM"
                ),
            );
            sleep(RETRY_AFTER).await;
        }
    };
    context
        .while_configured(|it| it.protect.clone(), service, || _ = context.clear(Topic::Protect))
        .await;
}

async fn protect_new(context: &Context, rule: &AutoProtect, file: PathBuf) -> anyhow::Result<()> {
    let Some((hypervisor, driver)) =
        context.hypervisor.as_ref().and_then(|it| Some((it, it.standby()?)))
    else {
        anyhow::bail!("replicas need the libvirt hypervisor");
    };
    let stored = file.clone();
    let before: Seen =
        spawn_blocking(move || lifeboat_store::read(&stored)).await??.unwrap_or_default();
    let (mut seen, mut failures) = (before.clone(), Vec::new());
    seen.vms.extend(driver.protected().iter().map(|it| it.vm));
    let mut new = hypervisor.vms().await?;
    new.retain(|vm| {
        !seen.vms.contains(&vm.id) && !convert::vm(vm.clone(), false, false).is_pinned()
    });
    let listed: Vec<VmInfo> =
        if new.is_empty() { Vec::new() } else { context.daemon.ask(&Request::Vms).await? };
    // An arriving VM brings its own protection.
    new.retain(|vm| {
        !driver.is_migrating(vm.id)
            && listed.iter().any(|it| {
                it.id == vm.id.to_string() && it.host == context.host && it.state == "resting"
            })
    });
    for vm in new {
        let [recent, hourly, daily] = rule.keep;
        let request = ReplicaRequest::ProtectPoints(Protect {
            chosen: Chosen { vms: vec![vm.id.to_string()], ..Chosen::default() },
            to: Some(rule.to.clone()),
            every_s: rule.every.map(|it| it.as_secs()),
            keep: Keep { recent, hourly, daily, space_bytes: None },
            ..Protect::default()
        });
        let changed: Changed = context.daemon.ask_within(&request, ANSWER_WITHIN).await?;
        seen.vms.extend(changed.failures.is_empty().then_some(vm.id));
        failures.extend(changed.failures);
    }
    if seen != before {
        spawn_blocking(move || lifeboat_store::write(&file, &seen, lifeboat_store::PUBLIC))
            .await??;
    }
    ensure!(failures.is_empty(), failures.join("; "));
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_format_opens_whole() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, r#"{"format":"auto-protected","version":1,"vms":["01010101-0101-0101-0101-010101010101"]}"#).unwrap();
        assert_eq!(
            lifeboat_store::read::<Seen>(file.path()).unwrap().unwrap().vms,
            [VmId([1; 16])].into()
        );
    }
}
