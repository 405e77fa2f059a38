//! Has the boots of one recovery or test wait for each other, and reports when their services answered.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use futures::future::join_all;
use lifeboat_hypervisor::{VmId, guests::Service};
use lifeboat_protocol::{boot_order, time::milliseconds};
use tokio::{
    sync::watch,
    time::{Instant, sleep},
};

use super::operations::unix_ms;
use crate::{
    api::points::ServiceInfo,
    drivers::{
        boots::{Boot, Readiness},
        requests::{Client, RequestError},
        standby::{ANSWER_WITHIN, Request, ask, snapshot::Snapshot},
    },
    legible, problem,
    problem::Problem,
};

pub(super) const POLL: Duration = Duration::from_millis(500);
const LISTED_WITHIN: Duration = Duration::from_secs(2);

pub(super) struct Order {
    after: BTreeMap<VmId, BTreeSet<VmId>>,
    /// The name of each VM that is done with, and whether it is ready.
    done: watch::Sender<BTreeMap<VmId, (String, bool)>>,
}

impl Order {
    /// [`Self::finish`] must be called for each VM, in a bounded time.
    pub(super) fn new(after: impl IntoIterator<Item = (VmId, BTreeSet<VmId>)>) -> Self {
        Self { after: after.into_iter().collect(), done: watch::Sender::default() }
    }

    /// Returns when the VM may boot, with warnings.
    pub(super) async fn wait(&self, vm: VmId) -> Vec<Problem> {
        let (awaited, mut done) = (boot_order::awaited(&self.after, vm), self.done.subscribe());
        let done = done
            .wait_for(|it| awaited.iter().all(|vm| it.contains_key(vm)))
            .await
            .expect("the sender lives");
        let unready = awaited.iter().map(|vm| &done[vm]).filter(|(_, is_ready)| !is_ready);
        let cycle = boot_order::needs(&self.after, vm).contains(&vm).then(|| Problem::other("its boot order has a cycle, which is ignored; correct it with `lifeboat policy --after`"));
        unready
            .map(|(name, _)| {
                problem!(ServiceNotReady, "it boots although {name} is not ready; check both")
            })
            .chain(cycle)
            .collect()
    }

    pub(super) fn finish(&self, vm: VmId, name: &str, is_ready: bool) {
        self.done.send_modify(|done| _ = done.insert(vm, (name.to_owned(), is_ready)));
    }
}

async fn of_host(client: &Client, host: &str, within: Duration) -> Option<Vec<ServiceInfo>> {
    let boots: BTreeMap<VmId, Boot> = ask(client, host, Request::Boots, within).await.ok()?;
    let info = |(vm, Boot { name, check, at_ms, result }): (VmId, Boot)| ServiceInfo {
        id: vm.to_string(),
        name: legible::name(&name),
        host: host.into(),
        check: check.to_string(),
        booted_at_ms: at_ms,
        answered_after_ms: result.clone().and_then(Result::ok),
        failure: result.and_then(Result::err).map(|why| legible::name(&why)),
    };
    Some(boots.into_iter().map(info).collect())
}

pub(crate) async fn services(client: &Client, seen: &Snapshot) -> Vec<ServiceInfo> {
    join_all(seen.reachable().map(|host| of_host(client, &host.name, LISTED_WITHIN)))
        .await
        .into_iter()
        .flatten()
        .flatten()
        .collect()
}

/// Waits for the result of a booted guest's check. `None` if it has none.
pub(super) async fn await_boot(
    client: &Client,
    host: &str,
    vm: VmId,
    name: &str,
    service: &Service,
) -> Option<ServiceInfo> {
    let (booted_at_ms, began) = (unix_ms(), Instant::now());
    let watched = await_service(client, host, vm, service.timeout()).await;
    let Some(check) = service.ready.filter(|_| watched.is_none()) else { return watched };
    // The host forgets a boot when its daemon restarts. The times then count from now.
    let mut seen_at = began;
    let failure = loop {
        match ask(client, host, Request::Readiness { vm }, ANSWER_WITHIN).await {
            Ok(Readiness::Ready) => break None,
            Err(RequestError::Unsupported(_)) => return None,
            Ok(Readiness::Absent) if seen_at.elapsed() >= ANSWER_WITHIN => {
                break Some(format!("it does not run on {host}"));
            }
            _ if began.elapsed() >= service.timeout() => break Some("it has not answered".into()),
            Ok(Readiness::Absent) => {}
            _ => seen_at = Instant::now(),
        }
        sleep(POLL).await;
    };
    Some(ServiceInfo {
        id: vm.to_string(),
        name: name.into(),
        host: host.into(),
        check: check.to_string(),
        booted_at_ms,
        answered_after_ms: failure.is_none().then(|| milliseconds(began.elapsed())),
        failure,
    })
}

/// Waits until a host has the result of a guest's check. `None` if it runs none.
async fn await_service(
    client: &Client,
    host: &str,
    vm: VmId,
    timeout: Duration,
) -> Option<ServiceInfo> {
    let (deadline, mut last) = (Instant::now() + timeout + 2 * ANSWER_WITHIN, None);
    while Instant::now() < deadline {
        let Some(all) = of_host(client, host, ANSWER_WITHIN).await else {
            // Its daemon may be restarting.
            last.as_ref()?;
            sleep(POLL).await;
            continue;
        };
        let now = all.into_iter().find(|it| it.id == vm.to_string())?;
        if now.answered_after_ms.is_some() || now.failure.is_some() {
            return Some(now);
        }
        last = Some(now);
        sleep(POLL).await;
    }
    last.map(|it| ServiceInfo {
        failure: Some(format!("{host} has stopped reporting on it")),
        ..it
    })
}
