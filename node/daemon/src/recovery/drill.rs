//! `recover --test`: has the replicas' hosts boot copies in the policies' order, checks them, and removes them.
//!
//! A host removes a copy by itself if this one stops renewing it. After a restart, a VM with a result is not tested
//! again. Its copy boots again only if an untested VM needs it, and it is gone.

use std::{
    collections::{BTreeMap, BTreeSet},
    convert::Infallible,
    sync::Arc,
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
    boot_order::{Order, POLL},
    operations::{
        Operation, Operations,
        record::{self, Inputs, Stage, Trial, Work},
    },
};
use crate::{
    api::{
        answer::Refusal,
        operations::Results,
        points::{LastTest, Test, TestInfo, TestOutcome, Tests},
    },
    drivers::{
        decider::Decider,
        hypervisor::convert,
        requests::Client,
        standby::{
            self, ANSWER_WITHIN, PointRequest as Request,
            snapshot::{self, Snapshot},
        },
    },
    legible, problem,
    problem::Problem,
    replication::{
        list::{self, Reports},
        points::{self, ask},
    },
};

const RENEW_EVERY: Duration = Duration::from_secs(5);
/// For the replicas' hosts to boot, after a power cut that has interrupted the test.
const HOSTS_WITHIN: Duration = Duration::from_secs(600);
const CANCELLED: &str = "the task was cancelled";

struct Drill<'a> {
    operation: &'a Arc<Operation>,
    client: &'a Client,
    seen: &'a Snapshot,
    request: &'a Test,
    reports: &'a Reports,
    run: u64,
    /// As an earlier daemon has left them.
    before: &'a BTreeMap<VmId, Trial>,
}

struct Planned<'a> {
    host: &'a str,
    point_ms: u64,
    kept: Option<Definition>,
    plan: TestPlan,
}

/// Each VM's name, with its copy or why it has none.
type Copies<'a> = BTreeMap<VmId, (String, Result<Option<Planned<'a>>, String>)>;

/// Stores the test as an operation. Without a launch, waits for its results.
pub(crate) async fn answer(
    operations: &Operations,
    client: &Arc<Client>,
    seen: &Snapshot,
    mut request: Test,
) -> Result<Tests, Refusal> {
    let launch = request.launch.take();
    if let Some(id) = launch.as_ref().and_then(|it| operations.of_command(&it.command)) {
        return Ok(Tests { operation: Some(id), ..Tests::default() });
    }
    let (reports, unreachable) = points::survey(client, seen).await;
    let run = getrandom::u64().map_err(Refusal::not_now)?;
    let vms = chosen(seen, &reports, &request)?;
    let vms = vms.into_iter().map(|(vm, name)| (vm, Trial::new(vm, &name))).collect();
    let work = Work::Test(record::Drill { request, run, unreachable, vms });
    let command = launch.as_ref().map_or("recover --test", |it| &it.command).to_owned();
    let operation = operations.begin(client, command, work, Inputs::default(), None).await?;
    if launch.is_some() {
        return Ok(Tests { operation: Some(operation.id()), ..Tests::default() });
    }
    let report = operation.outcome(&seen.me).await;
    match (report.info.stalled, report.result) {
        (None, Results::Test(tests)) => Ok(tests),
        (why, _) => {
            Err(why.map_or_else(|| Refusal::not_now("the test has no result"), Refusal::NotNow))
        }
    }
}

fn chosen(
    seen: &Snapshot,
    reports: &Reports,
    request: &Test,
) -> Result<BTreeMap<VmId, String>, Refusal> {
    let mut vms = points::named(seen, reports, &request.vms)?;
    let (from, to) = (
        seen.named(&request.from).map_err(Refusal::wrong)?,
        seen.named(&request.to).map_err(Refusal::wrong)?,
    );
    let fits = |hosts: &BTreeSet<&str>, host: &str| hosts.is_empty() || hosts.contains(host);
    let mut replicas = list::join(reports);
    // `recover` leaves out a VM that has been deleted, too.
    let exists = |id: &str| seen.vms.iter().any(|it| it.vm.vm.id.to_string() == id);
    replicas.retain(|it| {
        fits(&from, &it.host)
            && fits(&to, &it.replica_host)
            && (!it.source_missing || exists(&it.id))
    });
    vms.retain(|vm, _| {
        !request.vms.is_empty() || replicas.iter().any(|it| it.id == vm.to_string())
    });
    Ok(vms)
}

/// Carries out a stored test.
pub(super) async fn run(operation: &Arc<Operation>, client: &Client, decider: &Decider) {
    let record::Drill { request, run, vms: before, .. } =
        operation.read(Clone::clone).drill().clone();
    await_hosts(operation, decider, &before).await;
    let seen = decider.read(|node, _| Snapshot::of(node, true, Vec::new())).await;
    let (reports, _) = points::survey(client, &seen).await;
    let drill = Drill {
        operation,
        client,
        seen: &seen,
        request: &request,
        reports: &reports,
        run,
        before: &before,
    };
    let open = before.iter().filter(|(_, it)| !it.is_finished);
    let copies = drill.plan_all(open.map(|(vm, it)| (*vm, it.info.name.clone())).collect());
    let copies = operation.unless_cancelled(copies).await.unwrap_or_default();
    let planned =
        || copies.iter().filter_map(|(vm, (_, it))| Some((*vm, it.as_ref().ok()?.as_ref()?)));
    operation
        .change(|record| {
            for (vm, (name, planned)) in &copies {
                let trial = record.drill().vms.entry(*vm).or_insert_with(|| Trial::new(*vm, name));
                if let Ok(Some(it)) = planned {
                    trial.point = Some((it.host.to_owned(), it.point_ms));
                }
            }
        })
        .await;
    let order = Order::new(planned().map(|(vm, it)| (vm, it.plan.service.after.clone())));
    let hosts = BTreeSet::from_iter(planned().map(|(_, it)| it.host));
    tokio::select! {
        _ = join_all(copies.keys().map(|vm| drill.one(*vm, &copies, &order))) => {}
        never = drill.renew(&hosts) => match never {},
    };
    drill.conclude().await;
}

/// Waits for the hosts on which an interrupted test had found its points.
async fn await_hosts(operation: &Operation, decider: &Decider, trials: &BTreeMap<VmId, Trial>) {
    let open = trials.values().filter(|it| !it.is_finished);
    let needed = BTreeSet::from_iter(open.filter_map(|it| Some(&it.point.as_ref()?.0)));
    let began = Instant::now();
    while began.elapsed() < HOSTS_WITHIN && !operation.is_cancelled() {
        let hosts = decider.read(|node, now| node.nodes_view(now)).await;
        let Some(host) = hosts
            .iter()
            .filter(|it| needed.contains(&it.name))
            .find(|it| !snapshot::is_reachable(it) || !it.host.is_some_and(|it| it.hypervisor_up))
        else {
            break;
        };
        let why = format!("{} or its hypervisor does not answer", host.name);
        operation.wait(None, Problem::new(Code::HostUnreachable, why)).await;
    }
    operation.end_step(None);
}

pub(crate) async fn end(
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
                Refusal::not_now(format!("cannot remove the copy of {name} on {host}: {why}"))
            })?;
            removed.push(name.clone());
        }
    }
    match silent.join(", ").as_str() {
        "" => Ok(removed),
        hosts => Err(Refusal::NotNow(crate::problem!(
            HostUnreachable,
            "the copies on reachable hosts are removed, but not any on {hosts}; repeat this later, unless those are off"
        ))),
    }
}

impl<'a> Drill<'a> {
    async fn change(&self, vm: VmId, change: impl Fn(&mut Trial)) {
        self.operation
            .change(|record| record.drill().vms.get_mut(&vm).into_iter().for_each(&change))
            .await;
    }

    /// Removes the copies that are not kept, and fails the VMs that a cancellation has left untested.
    async fn conclude(&self) {
        let keeps = self.request.keep && !self.operation.is_cancelled();
        let mut trials = self.operation.read(Clone::clone).drill().vms.clone();
        for (vm, Trial { info, is_finished, .. }) in &mut trials {
            if !std::mem::replace(is_finished, true) {
                info.reasons = vec![Problem::new(Code::TestFailed, CANCELLED)];
            }
            let Some(host) = &info.host else { continue };
            if keeps {
                // A power cut ends a kept copy too.
                if self.operation.is_resumed() && !self.has_copy(*vm, host).await {
                    info.kept = None;
                }
                continue;
            }
            match self.remove_copy(*vm, host).await {
                Ok(()) => info.kept = None,
                Err(why) if self.request.keep => info.warnings.push(format!(
                    "its copy was not removed ({why}); run `lifeboat recover --test --clean`"
                )),
                Err(why) => info
                    .warnings
                    .push(format!("its copy was not removed ({why}); {host} does that by itself")),
            }
        }
        self.operation.change(|record| record.drill().vms.clone_from(&trials)).await;
    }

    async fn has_copy(&self, vm: VmId, host: &str) -> bool {
        ask::<TestState>(self.client, host, Request::CheckTest { vm, knows_unverified: true })
            .await
            .is_ok()
    }

    async fn remove_copy(&self, vm: VmId, host: &str) -> Result<(), String> {
        ask(self.client, host, Request::EndTest { vm, run: Some(self.run) }).await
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
                // The copy of an interrupted test has its memory already.
                let has_copy = self.before.get(&vm).is_some_and(|it| it.stage >= Stage::Booting)
                    && self.reports[*host].holding(vm).is_some_and(|it| it.copy_bytes.is_some());
                match *booked + if has_copy { 0 } else { plan.memory_bytes } {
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
        let earlier = self.before.get(&vm).and_then(|it| Some(it.point.as_ref()?.1));
        let pinned = self.request.at_ms.and(earlier);
        let (host, point_ms) =
            points::locate(self.client, self.reports, vm, pinned.or(self.request.at_ms)).await?;
        if pinned.is_some_and(|it| it != point_ms) {
            return Err(points::REMOVED.into());
        }
        let kept = self.definition(vm).await;
        let plan: Option<TestPlan> = ask(
            self.client,
            host,
            Request::PlanTest { vm, kept: kept.clone(), at_ms: self.at_ms(point_ms) },
        )
        .await?;
        match plan.as_ref().and_then(|it| it.blockers.first()) {
            Some(why) => Err(format!("a real recovery on {host} would be blocked: {why}")),
            None => Ok(plan.map(|plan| Planned { host, point_ms, kept, plan })),
        }
    }

    fn at_ms(&self, point_ms: u64) -> u64 {
        self.request.at_ms.map_or(u64::MAX, |_| point_ms)
    }

    /// For its latest policy. Without it, the copy has that of its point.
    async fn definition(&self, vm: VmId) -> Option<Definition> {
        let (host, _) = self
            .reports
            .iter()
            .find(|(_, it)| it.protected.iter().any(|it| it.protected.vm == vm))?;
        standby::ask(self.client, host, standby::Request::Describe { vm }, ANSWER_WITHIN)
            .await
            .ok()?
    }

    async fn renew(&self, hosts: &BTreeSet<&str>) -> Infallible {
        loop {
            join_all(
                hosts
                    .iter()
                    .map(|host| ask::<()>(self.client, host, Request::RenewTest { run: self.run })),
            )
            .await;
            sleep(RENEW_EVERY).await;
        }
    }

    async fn one(&self, vm: VmId, copies: &Copies<'_>, order: &Order) {
        let (name, planned) = &copies[&vm];
        let Some(earlier) = self.before.get(&vm).filter(|it| it.is_finished) else {
            let mut info = self.test(vm, copies, order).await;
            self.remember(vm, &mut info).await;
            self.change(vm, |trial| (trial.info, trial.is_finished) = (info.clone(), true)).await;
            return order.finish(vm, name, info.outcome.has_booted());
        };
        // It has its result, and is here only because another VM needs it.
        let is_ready = match planned {
            Ok(Some(planned)) if earlier.info.outcome.has_booted() => {
                order.wait(vm).await;
                (self.has_copy(vm, planned.host).await || self.start(vm, planned).await.is_ok())
                    && self.check(vm, planned, &mut TestInfo::default()).await.is_ok()
            }
            _ => false,
        };
        order.finish(vm, name, is_ready);
    }

    /// Has the replica's host keep the outcome, if that says anything about a recovery from the latest point.
    async fn remember(&self, vm: VmId, info: &mut TestInfo) {
        let counts = info.data_age_s.is_some()
            && self.request.at_ms.is_none()
            && !self.operation.is_cancelled();
        let Some(host) = info.host.as_ref().filter(|_| counts) else { return };
        let reason = info.reasons.first().filter(|_| info.outcome == TestOutcome::Failed);
        let reason = reason.map(|it| it.text.clone());
        let test = LastTest { outcome: info.outcome, age_s: 0, boot_ms: info.boot_ms, reason };
        let request = standby::Request::NoteTest { vm, test };
        if let Err(why) = standby::ask::<()>(self.client, host, request, ANSWER_WITHIN).await {
            info.warnings.push(format!("{host} has not stored the result: {why}"));
        }
    }

    async fn test(&self, vm: VmId, copies: &Copies<'_>, order: &Order) -> TestInfo {
        let (name, planned) = &copies[&vm];
        let mut info = Trial::new(vm, name).info;
        // An interrupted attempt may have left a copy there.
        info.host = self.before.get(&vm).and_then(|it| it.info.host.clone());
        let shared =
            "it is a template, or all its disks are on shared storage, which a copy must not use";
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
                info.warnings.extend(order.wait(vm).await.into_iter().map(String::from));
                self.boot(vm, planned, &mut info).await
            }
            Ok(None) if !self.request.vms.contains(name) => {
                return TestInfo {
                    outcome: TestOutcome::Skipped,
                    reasons: vec![Problem::other(shared)],
                    ..info
                };
            }
            Ok(None) => Err(shared.into()),
            Err(why) => Err(why.clone()),
        };
        match result {
            Ok(TestOutcome::Unverified) => {
                let why = problem!(
                    TestUnverified,
                    "its copy has written to a disk, but nothing shows that its system has started; install a guest agent, or set a check with `lifeboat policy --ready`"
                );
                TestInfo { outcome: TestOutcome::Unverified, reasons: vec![why], ..info }
            }
            Ok(outcome) => TestInfo { outcome, ..info },
            Err(why) => TestInfo {
                reasons: vec![Problem::new(Code::TestFailed, legible::name(&why))],
                ..info
            },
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
        planned: &Planned<'_>,
        info: &mut TestInfo,
    ) -> Result<TestOutcome, String> {
        if self.operation.is_cancelled() {
            return Err(CANCELLED.into());
        }
        let Planned { host, plan, .. } = planned;
        (info.host, info.data_age_s) = (Some((*host).to_owned()), Some(plan.data_age_ms / 1000));
        info.check = plan.service.ready.map(|it| it.to_string());
        self.change(vm, |it| (it.info, it.stage) = (info.clone(), it.stage.max(Stage::Booting)))
            .await;
        if let Err(why) = self.start(vm, planned).await {
            // A failed start leaves nothing, so this copy is another test's. The replica has not been tried, then.
            if self.has_copy(vm, host).await {
                info.data_age_s = None;
            }
            return Err(why);
        }
        info.started_after_ms = Some(self.operation.age_ms());
        info.kept = self.request.keep.then(|| legible::name(&plan.copy));
        let booted = self.change(vm, |it| it.stage = Stage::Booted);
        let outcome = tokio::join!(self.check(vm, planned, info), booted).0;
        if let Ok(screen) = ask(self.client, host, Request::TestConsole { vm }).await
            && let Err(why) = self.operation.put_screen(vm, screen).await
        {
            info.warnings.push(format!("its screenshot was not stored: {why}"));
        }
        outcome
    }

    async fn start(&self, vm: VmId, planned: &Planned<'_>) -> Result<(), String> {
        // What an interrupted attempt has left may be stopped, or about to be removed.
        if let Some(host) = self.before.get(&vm).and_then(|it| it.info.host.as_ref()) {
            self.remove_copy(vm, host).await?;
        }
        let (run, keep, kept) = (self.run, self.request.keep, planned.kept.clone());
        let at_ms = self.at_ms(planned.point_ms);
        ask(self.client, planned.host, Request::StartTest { run, vm, kept, at_ms, keep }).await
    }

    async fn check(
        &self,
        vm: VmId,
        Planned { host, plan, .. }: &Planned<'_>,
        info: &mut TestInfo,
    ) -> Result<TestOutcome, String> {
        let started = Instant::now();
        loop {
            match ask(self.client, host, Request::CheckTest { vm, knows_unverified: true })
                .await
                .inspect_err(|_| info.kept = None)?
            {
                TestState::Passed(check) => {
                    (info.check, info.boot_ms) =
                        (Some(legible::name(&check)), Some(milliseconds(started.elapsed())));
                    return Ok(TestOutcome::Passed);
                }
                TestState::Unverified => return Ok(TestOutcome::Unverified),
                TestState::NotYet(why) if started.elapsed() >= plan.service.timeout() => {
                    let copy =
                        if self.request.keep { "its kept copy" } else { "the copy with --keep" };
                    return Err(format!(
                        "not ready after {} s ({why}); look at {copy}",
                        started.elapsed().as_secs()
                    ));
                }
                _ => self.operation.unless_cancelled(sleep(POLL)).await.ok_or(CANCELLED)?,
            }
        }
    }
}
