//! Protects each VM of this host once, as `[protect]` says. A later `lifeboat unprotect` therefore stands.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::PathBuf,
    sync::Arc,
    time::Duration,
};

use anyhow::ensure;
use lifeboat_hypervisor::{VmId, replicas::Terms};
use serde::{Deserialize, Serialize};
use tokio::{
    task::spawn_blocking,
    time::{Instant, sleep},
};

use super::context::{Context, Topic};
use crate::{
    api::{
        Request, VmInfo, compat,
        replicas::{Changed, Chosen, DEFAULT_EVERY_S, Keep, Protect, ReplicaRequest},
    },
    config::services::AutoProtect,
    drivers::hypervisor::convert,
    problem,
    replication::notes,
};

const EVERY: Duration = Duration::from_secs(10);
const RETRY_AFTER: Duration = Duration::from_secs(60);
const ANSWER_WITHIN: Duration = Duration::from_secs(300);

/// The VMs that have been protected or unprotected on this host.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
struct Seen {
    vms: BTreeSet<VmId>,
    /// The rule's interval and counts when it was last applied. VMs that still have those follow a change.
    #[serde(default)]
    schedule: Option<(u64, [u8; 3])>,
    /// The weekly and monthly counts of that rule.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    long_term: Option<[u8; 2]>,
}

/// When and why each VM could not be protected.
type Failures = BTreeMap<VmId, (Instant, String)>;

impl lifeboat_store::Format for Seen {
    const KIND: &'static str = "auto-protected";
    const VERSION: u32 = 1;
}

pub(super) async fn run(context: Arc<Context>, state_dir: PathBuf) {
    let (context, file) = (&*context, &state_dir.join("auto-protected.json"));
    let service = |rule: AutoProtect| async move {
        let mut failures = Failures::new();
        loop {
            sleep(EVERY).await;
            let Err(why) = protect_new(context, &rule, file.clone(), &mut failures).await else {
                context.clear(Topic::Protect);
                continue;
            };
            context.raise(
                Topic::Protect,
                problem!(
                    ProtectFailed,
                    "automatic protection has failed ({why}); fix that, or pin the VM"
                ),
            );
        }
    };
    context
        .while_configured(|it| it.protect.clone(), service, || _ = context.clear(Topic::Protect))
        .await;
}

async fn protect_new(
    context: &Context,
    rule: &AutoProtect,
    file: PathBuf,
    failures: &mut Failures,
) -> anyhow::Result<()> {
    let Some((hypervisor, driver)) =
        context.hypervisor.as_ref().and_then(|it| Some((it, it.standby()?)))
    else {
        anyhow::bail!("replicas need the libvirt hypervisor");
    };
    let stored = file.clone();
    let before: Seen =
        spawn_blocking(move || lifeboat_store::read(&stored)).await??.unwrap_or_default();
    let mut seen = before.clone();
    seen.vms.extend(driver.protected().iter().map(|it| it.vm));
    let state_dir = file.with_file_name("");
    seen.vms.extend(spawn_blocking(move || notes::unprotected(&state_dir)).await??);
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
    let every_s = rule.every.map_or(DEFAULT_EVERY_S, |it| it.as_secs());
    let counts @ [recent, hourly, daily, weekly, monthly] =
        rule.keep.map(Option::unwrap_or_default);
    let schedule = ((every_s, [recent, hourly, daily]), [weekly, monthly]);
    let follows = |Terms { every_s, retention: kept, together, .. }: &Terms| {
        let own = ((*every_s, [kept.recent, kept.hourly, kept.daily]), [kept.weekly, kept.monthly]);
        let old = before.schedule.map(|it| (it, before.long_term.unwrap_or_default()));
        together.is_empty() && own != schedule && old == Some(own)
    };
    let following = driver
        .protected()
        .into_iter()
        .filter(|it| !it.is_missing && it.terms.as_ref().is_some_and(follows));
    // A protected VM keeps its replica's host.
    let mut due = BTreeMap::from_iter(following.map(|it| (it.vm, None)));
    if due.is_empty() {
        (seen.schedule, seen.long_term) =
            (Some(schedule.0), Some(schedule.1).filter(|it| *it != [0; 2]));
    }
    due.extend(new.iter().map(|vm| (vm.id, Some(rule.to.clone()))));
    failures.retain(|vm, (at, _)| due.contains_key(vm) && at.elapsed() < RETRY_AFTER);
    due.retain(|vm, _| !failures.contains_key(vm));
    for (vm, to) in due {
        let [recent, hourly, daily, weekly, monthly] = counts.map(Some);
        let request = ReplicaRequest::ProtectTerms(Protect {
            chosen: Chosen { vms: vec![vm.to_string()], ..Chosen::default() },
            to,
            every_s: Some(every_s),
            keep: Keep { recent, hourly, daily, weekly, monthly, space_bytes: None },
            ..Protect::default()
        });
        let changed = context.daemon.ask_within(&request, ANSWER_WITHIN).await;
        match changed.map_or_else(
            |error| Some(compat::problem(&error.to_string())),
            |mut it: Changed| it.failures.pop(),
        ) {
            None => _ = seen.vms.insert(vm),
            Some(why) => _ = failures.insert(vm, (Instant::now(), why.text)),
        }
    }
    if seen != before {
        spawn_blocking(move || lifeboat_store::write(&file, &seen, lifeboat_store::PUBLIC))
            .await??;
    }
    ensure!(
        failures.is_empty(),
        Vec::from_iter(failures.values().map(|(_, why)| why.as_str())).join("; ")
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_format_opens_whole() {
        lifeboat_store::testing::check_kind::<Seen>();
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, r#"{"format":"auto-protected","version":1,"schedule":[300,[0,24,0]],"vms":["01010101-0101-0101-0101-010101010101"]}"#).unwrap();
        assert_eq!(
            lifeboat_store::read::<Seen>(file.path()).unwrap().unwrap().vms,
            [VmId([1; 16])].into()
        );
    }
}
