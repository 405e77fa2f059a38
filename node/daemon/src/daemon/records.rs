//! Looks for unreadable files in `state_dir` and `run_dir`, and for a disk that takes no writes, for `status`, `doctor` and the log.
//!
//! The same scan lets the hypervisor driver take up a repaired record, so that no restart is needed.

use std::{sync::Arc, time::Duration};

use lifeboat_hypervisor::{Hypervisor, preflight::Finding};
use lifeboat_store::Error;
use tokio::{
    sync::watch,
    task::spawn_blocking,
    time::{Instant, timeout},
};
use tracing::warn;

use super::{checks, membership, services};
use crate::{
    config::{
        Config,
        address::Resolved,
        members::{Stored, store},
    },
    definitions::kept,
    drivers::{background::Background, writable},
    gate::Gate,
    legible,
    recovery::operations::store::Store,
    replication::{interrupted, notes},
};

/// Within these limits, a scan is followed by a pause of so many times its duration.
const PAUSE_FACTOR: u32 = 100;
const SHORTEST_PAUSE: Duration = Duration::from_secs(3);
const LONGEST_PAUSE: Duration = Duration::from_secs(60);

/// The findings of the latest scan. Scans end with the last receiver.
pub(super) type Unreadable = watch::Receiver<Vec<Finding>>;

pub(super) fn watch(
    config: Arc<Config>,
    hypervisor: Arc<dyn Hypervisor>,
    background: &mut Background,
) -> Unreadable {
    let (sender, receiver) = watch::channel(Vec::new());
    background.spawn("scan of records", async move {
        loop {
            let (began, config, hypervisor) =
                (Instant::now(), Arc::clone(&config), Arc::clone(&hypervisor));
            let Ok(found) = spawn_blocking(move || scan(&config, &*hypervisor)).await else {
                return;
            };
            let known = sender.send_replace(found.clone());
            found.iter().filter(|it| !known.contains(it)).for_each(|it| warn!("{it}"));
            let pause = (began.elapsed() * PAUSE_FACTOR).clamp(SHORTEST_PAUSE, LONGEST_PAUSE);
            if timeout(pause, sender.closed()).await.is_ok() {
                return;
            }
        }
    });
    receiver
}

fn scan(config: &Config, hypervisor: &dyn Hypervisor) -> Vec<Finding> {
    let state_dir = &config.state_dir;
    let mut findings = hypervisor.preflight().map(|it| it.check_records()).unwrap_or_default();
    findings.extend(kept::unreadable(&state_dir.join("kept")));
    findings.extend(writable::check(config));
    // These block no migration.
    let others = [
        (
            store::check::<Stored>(state_dir),
            "then restart the daemon, which fetches the members from the other hosts",
        ),
        (
            Gate::check(state_dir),
            "until then every VM is held after a boot; restart the daemon to write it again",
        ),
        (
            store::check::<crate::config::shared::Log>(state_dir),
            "then restart the daemon, which fetches the shared settings",
        ),
        interrupted::check(state_dir),
        (store::check::<Resolved>(state_dir), "DNS is then needed at the next start"),
        (membership::check_invitations(state_dir), "this host's join tokens are then void"),
        (checks::check_links(state_dir), "the links' capacities are then learned again"),
    ];
    let operations = Store::new(state_dir).unreadable().into_iter().map(|error| {
        (Err(error), "the task is then not continued; check its VMs, and repeat its command")
    });
    let memos = services::check_memos(&config.run_dir);
    for (result, loss) in
        others.into_iter().chain(memos).chain(notes::check(state_dir)).chain(operations)
    {
        findings.extend(result.err().map(|error| {
            let problem = format!("the daemon cannot use or update {error}");
            Finding::warning(Error::CODE, problem, error.remedy(loss))
        }));
    }
    findings.iter_mut().for_each(|it| it.problem = legible::text(&it.problem));
    findings
}
