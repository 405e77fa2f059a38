//! `recover --test`: has the replicas' hosts boot copies in the policies' order, checks them, and removes them.
//!
//! A host removes a copy by itself if this one stops renewing it.

use std::{
    collections::{BTreeMap, BTreeSet},
    convert::Infallible,
    time::Duration,
};

use futures::future::join_all;
use lifeboat_hypervisor::{
    VmId,
    points::{TestPlan, TestState},
    replicas::Definition,
};
use lifeboat_protocol::{codes::Code, time::milliseconds};
use tokio::time::{Instant, sleep};

use super::{
    Refusal,
    boot_order::{Order, POLL},
    list::{self, Reports},
    points::{self, ask},
    snapshot::Snapshot,
};
use crate::{
    api::points::{Test, TestInfo, TestOutcome, Tests},
    drivers::{
        hypervisor::convert,
        replicas::{self, ANSWER_WITHIN, points::Request},
        requests::Client,
    },
    legible,
};

const RENEW_EVERY: Duration = Duration::from_secs(5);

struct Drill<'a> {
    client: &'a Client,
    seen: &'a Snapshot,
    request: &'a Test,
    reports: &'a Reports,
    run: u64,
    began: Instant,
}

struct Planned<'a> {
    host: &'a str,
    kept: Option<Definition>,
    plan: TestPlan,
}

/// Each VM's name, with its copy or why it has none.
type Copies<'a> = BTreeMap<VmId, (String, Result<Option<Planned<'a>>, String>)>;

pub(super) async fn run(
    client: &Client,
    seen: &Snapshot,
    request: &Test,
) -> Result<Tests, Refusal> {
    let (began, (reports, unreachable)) = (Instant::now(), points::survey(client, seen).await);
    let run = getrandom::u64().map_err(|why| Refusal::NotNow(why.to_string()))?;
    let drill = Drill { client, seen, request, reports: &reports, run, began };
    let copies = drill.plan_all(drill.chosen()?).await;
    let planned =
        || copies.iter().filter_map(|(vm, (_, it))| Some((*vm, it.as_ref().ok()?.as_ref()?)));
    let order = Order::new(planned().map(|(vm, it)| (vm, it.plan.service.after.clone())));
    let hosts = BTreeSet::from_iter(planned().map(|(_, it)| it.host));
    let mut vms = tokio::select! {
        vms = join_all(copies.keys().map(|vm| drill.one(*vm, &copies, &order))) => vms,
        never = drill.renew(&hosts) => match never {},
    };
    for (vm, info) in copies.keys().zip(&mut vms).filter(|_| !request.keep) {
        let Some(host) = &info.host else { continue };
        if let Err(why) =
            ask::<()>(client, host, Request::EndTest { vm: *vm, run: Some(run) }).await
        {
            info.warnings
                .push(format!("its copy was not removed ({why}); {host} does that by itself"));
        }
    }
    vms.sort_by_key(|it| (it.started_after_ms, it.name.clone()));
    Ok(Tests { vms, unreachable })
}

pub(super) async fn end(
    client: &Client,
    seen: &Snapshot,
    words: &[String],
) -> Result<Vec<String>, Refusal> {
    let ((reports, silent), mut removed) = (points::survey(client, seen).await, Vec::new());
    for (vm, name) in points::named(seen, &reports, words)? {
        for (host, _) in reports
            .iter()
            .filter(|(_, it)| it.holding(vm).is_some_and(|it| it.copy_bytes.is_some()))
        {
            let ended = ask::<()>(client, host, Request::EndTest { vm, run: None }).await;
            ended.map_err(|why| {
                Refusal::NotNow(format!("cannot remove the copy of {name} on {host}: {why}"))
            })?;
            removed.push(name.clone());
        }
    }
    match silent.join(", ").as_str() {
        "" => Ok(removed),
        hosts => Err(Refusal::NotNow(lifeboat_protocol::problem!(
            HostUnreachable,
            "the copies on reachable hosts are removed, but not any on {hosts}; repeat this later, unless those are off"
        ))),
    }
}

impl<'a> Drill<'a> {
    fn chosen(&self) -> Result<BTreeMap<VmId, String>, Refusal> {
        let mut vms = points::named(self.seen, self.reports, &self.request.vms)?;
        let (from, to) = (self.seen.named(&self.request.from)?, self.seen.named(&self.request.to)?);
        let fits = |hosts: &BTreeSet<&str>, host: &str| hosts.is_empty() || hosts.contains(host);
        let mut replicas = list::join(self.reports);
        replicas.retain(|it| fits(&from, &it.host) && fits(&to, &it.replica_host));
        vms.retain(|vm, _| {
            !self.request.vms.is_empty() || replicas.iter().any(|it| it.id == vm.to_string())
        });
        Ok(vms)
    }

    /// Adds the protected VMs that these need.
    async fn plan_all(&self, mut open: BTreeMap<VmId, String>) -> Copies<'a> {
        let protected = points::named(self.seen, self.reports, &[]).unwrap_or_default();
        let (mut copies, mut booked) = (Copies::new(), BTreeMap::<&str, u64>::new());
        while let Some((vm, name)) = open.pop_first() {
            let mut planned = self.plan(vm).await;
            if let Ok(Some(Planned { host, plan, .. })) = &planned {
                let needed =
                    plan.service.after.iter().filter(|it| **it != vm && !copies.contains_key(it));
                open.extend(needed.filter_map(|it| Some((*it, protected.get(it)?.clone()))));
                let (booked, free) = (
                    booked.entry(host).or_default(),
                    self.seen.host(host).and_then(|it| it.host).map_or(0, |it| it.memory_free),
                );
                match *booked + plan.memory_bytes {
                    all if all <= free => *booked = all,
                    _ => {
                        planned = Err(format!(
                            "{host} has not enough free memory; test fewer VMs at a time"
                        ))
                    }
                }
            }
            copies.insert(vm, (name, planned));
        }
        copies
    }

    async fn plan(&self, vm: VmId) -> Result<Option<Planned<'a>>, String> {
        let (host, _) = points::locate(self.client, self.reports, vm, self.request.at_ms).await?;
        let kept = self.definition(vm).await;
        let plan: Option<TestPlan> = ask(
            self.client,
            host,
            Request::PlanTest { vm, kept: kept.clone(), at_ms: self.at_ms() },
        )
        .await?;
        match plan.as_ref().and_then(|it| it.blockers.first()) {
            Some(why) => Err(format!("a real recovery on {host} would be blocked: {why}")),
            None => Ok(plan.map(|plan| Planned { host, kept, plan })),
        }
    }

    fn at_ms(&self) -> u64 {
        self.request.at_ms.unwrap_or(u64::MAX)
    }

    /// For its latest policy. Without it, the copy has that of its point.
    async fn definition(&self, vm: VmId) -> Option<Definition> {
        let (host, _) = self
            .reports
            .iter()
            .find(|(_, it)| it.protected.iter().any(|it| it.protected.vm == vm))?;
        replicas::ask(self.client, host, replicas::Request::Describe { vm }, ANSWER_WITHIN)
            .await
            .ok()?
    }

    async fn renew(&self, hosts: &BTreeSet<&str>) -> Infallible {
        loop {
            sleep(RENEW_EVERY).await;
            join_all(
                hosts
                    .iter()
                    .map(|host| ask::<()>(self.client, host, Request::RenewTest { run: self.run })),
            )
            .await;
        }
    }

    async fn one(&self, vm: VmId, copies: &Copies<'_>, order: &Order) -> TestInfo {
        let (name, planned) = &copies[&vm];
        let mut info = TestInfo { id: vm.to_string(), name: name.clone(), ..TestInfo::default() };
        let shared = "all its disks are on shared storage, which a copy must not use";
        let result = match planned {
            Ok(Some(planned)) => {
                info.warnings = planned.plan.warnings.iter().map(|it| legible::name(it)).collect();
                info.warnings.extend(
                    planned
                        .plan
                        .service
                        .after
                        .iter()
                        .filter_map(|it| self.apart(*it, planned.host, copies)),
                );
                info.warnings.extend(order.wait(vm).await);
                self.boot(vm, planned, &mut info).await
            }
            Ok(None) if !self.request.vms.contains(name) => {
                return TestInfo {
                    outcome: TestOutcome::Skipped,
                    reasons: vec![shared.into()],
                    ..info
                };
            }
            Ok(None) => Err(shared.into()),
            Err(why) => Err(why.clone()),
        };
        order.finish(vm, name, result.is_ok());
        match result {
            Ok(()) => TestInfo { outcome: TestOutcome::Passed, ..info },
            Err(why) => {
                TestInfo { reasons: vec![Code::TestFailed.tag(legible::name(&why))], ..info }
            }
        }
    }

    /// A warning unless a copy on `host` can reach that of a VM that it needs.
    fn apart(&self, needed: VmId, host: &str, copies: &Copies<'_>) -> Option<String> {
        let listed = self.seen.vms.iter().find(|it| it.vm.vm.id == convert::vm_id(needed));
        match copies.get(&needed) {
            Some((_, Ok(Some(other)))) if other.host == host => None,
            Some((name, Ok(Some(other)))) => Some(format!(
                "it cannot reach the copy of {name}, which is on {}; keep both replicas on one host, with `protect --to`",
                other.host
            )),
            _ => Some(format!(
                "it boots without {}, which has no copy",
                listed.map_or(needed.to_string(), |it| it.vm.vm.name.clone())
            )),
        }
    }

    async fn boot(
        &self,
        vm: VmId,
        Planned { host, kept, plan }: &Planned<'_>,
        info: &mut TestInfo,
    ) -> Result<(), String> {
        (info.host, info.data_age_s) = (Some((*host).to_owned()), Some(plan.data_age_ms / 1000));
        info.check = plan.service.ready.map(|it| it.to_string());
        let (run, keep, copy) = (self.run, self.request.keep, legible::name(&plan.copy));
        ask::<()>(
            self.client,
            host,
            Request::StartTest { run, vm, kept: kept.clone(), at_ms: self.at_ms(), keep },
        )
        .await?;
        let started = Instant::now();
        (info.started_after_ms, info.kept) =
            (Some(milliseconds(started - self.began)), keep.then_some(copy));
        loop {
            match ask(self.client, host, Request::CheckTest { vm })
                .await
                .inspect_err(|_| info.kept = None)?
            {
                TestState::Passed(check) => {
                    (info.check, info.boot_ms) =
                        (Some(legible::name(&check)), Some(milliseconds(started.elapsed())));
                    return Ok(());
                }
                TestState::NotYet(why) if started.elapsed() >= plan.service.timeout() => {
                    return Err(format!(
                        "not ready after {} s ({why}); look at the copy with --keep",
                        started.elapsed().as_secs()
                    ));
                }
                _ => sleep(POLL).await,
            }
        }
    }
}
