//! Applies `[protect]` to the VMs of this host.
//!
//! Each VM is protected only once, so a later `lifeboat unprotect` stands. Each protected VM follows the values that the
//! operator has not given for it.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use anyhow::ensure;
use lifeboat_hypervisor::{
    Hypervisor, VmId,
    inheritance::{Key, Rule},
    replicas::Standby,
};
use serde::{Deserialize, Serialize};
use tokio::{
    task::spawn_blocking,
    time::{Instant, sleep},
};

use super::context::{Context, Topic};
use crate::{
    api::{
        Request, VmInfo, compat,
        replicas::{Changed, Chosen, Protect},
    },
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
    /// Only release 0.3.0 uses these two, as the values of the rule that it has last applied.
    #[serde(default)]
    schedule: Option<(u64, [u8; 3])>,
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
    let service = |rule: Rule| async move {
        let mut failures = Failures::new();
        loop {
            sleep(EVERY).await;
            let Err(why) = apply(context, &rule, file, &mut failures).await else {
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
        .while_configured(
            |it| Some(it.protect.clone()),
            service,
            || _ = context.clear(Topic::Protect),
        )
        .await;
}

/// The VMs whose values differ from the rule's. For the others, it only notes where their values come from.
async fn behind(driver: &dyn Standby, rule: &Rule) -> anyhow::Result<Vec<VmId>> {
    let mut behind = Vec::new();
    for one in driver.protected() {
        let is_here = !one.is_missing && !driver.is_migrating(one.vm);
        let Some(before) = one.terms.filter(|_| is_here) else { continue };
        let mut after = before.clone();
        after.follow(rule);
        if Key::ALL.iter().any(|key| before.value(*key) != after.value(*key)) {
            behind.push(one.vm);
        } else if Key::ALL.iter().any(|key| before.source(*key) != after.source(*key)) {
            driver.note_sources(one.vm, before, after).await?;
        }
    }
    Ok(behind)
}

/// The VMs that have never been protected or unprotected on this host. Notes those that have.
async fn new_vms(
    context: &Context,
    hypervisor: &dyn Hypervisor,
    driver: &dyn Standby,
    file: &Path,
) -> anyhow::Result<Vec<VmId>> {
    let (file, protected) = (file.to_owned(), driver.protected());
    let seen = spawn_blocking(move || {
        let before: Seen = lifeboat_store::read(&file)?.unwrap_or_default();
        let mut seen = before.clone();
        seen.vms.extend(protected.iter().map(|it| it.vm));
        seen.vms.extend(notes::unprotected(&file.with_file_name(""))?);
        if seen != before {
            lifeboat_store::write(&file, &seen, lifeboat_store::PUBLIC)?;
        }
        anyhow::Ok(seen)
    });
    let seen = seen.await??;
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
    Ok(new.iter().map(|vm| vm.id).collect())
}

async fn apply(
    context: &Context,
    rule: &Rule,
    file: &Path,
    failures: &mut Failures,
) -> anyhow::Result<()> {
    let Some((hypervisor, driver)) =
        context.hypervisor.as_deref().and_then(|it| Some((it, it.standby()?)))
    else {
        ensure!(rule.to.is_none(), "replicas need the libvirt hypervisor");
        return Ok(());
    };
    // A protected VM keeps its replica's host.
    let mut due = BTreeMap::from_iter(behind(driver, rule).await?.into_iter().map(|vm| (vm, None)));
    if rule.to.is_some() {
        let new = new_vms(context, hypervisor, driver, file).await?;
        due.extend(new.into_iter().map(|vm| (vm, rule.to.clone())));
    }
    failures.retain(|vm, (at, _)| due.contains_key(vm) && at.elapsed() < RETRY_AFTER);
    due.retain(|vm, _| !failures.contains_key(vm));
    for (vm, to) in due {
        // A request without values applies the rule, and starts the round that tells the replica's host.
        let chosen = Chosen { vms: vec![vm.to_string()], ..Chosen::default() };
        let request = Protect { chosen, to, ..Protect::default() }.into_request();
        let changed = context.daemon.ask_within(&request, ANSWER_WITHIN).await;
        let failure = changed.map_or_else(
            |error| Some(compat::problem(&error.to_string())),
            |mut it: Changed| it.failures.pop(),
        );
        failures.extend(failure.map(|why| (vm, (Instant::now(), why.text))));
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
