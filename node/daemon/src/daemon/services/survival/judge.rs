//! Turns plans, replicas and tests into one verdict for each VM. Pure.
//!
//! Invariant: what has not been checked is never good.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    hash::{DefaultHasher, Hash, Hasher},
    time::Duration,
};

use lifeboat_protocol::{codes::Code, shell};

use crate::{
    api::{
        HostInfo, VmInfo,
        failover::{FailoverVm, State},
        peer_data::Reachability,
        points::{LastTest, TestOutcome},
        replicas::{
            Recoveries, RecoveryInfo, RecoveryOutcome, ReplicaInfo, ReplicaState, Replicas,
        },
        survival::{
            Escape, Escapes, Fate, Level, Outcome, SiteFate, SiteSurvival, Survival, VmSurvival,
        },
    },
    problem,
    problem::Problem,
    units::format_duration,
};

/// A monthly test stays within this.
const TEST_LASTS_S: u64 = 35 * 86_400;
/// The warnings of a recovery after which the VM would lack something.
const LOSSES: [&str; 5] =
    ["state-lost", "disk-missing", "media-missing", "definition-outdated", "disks-differ-in-age"];

/// What is known without a check.
pub(in crate::daemon::services) struct Cluster {
    pub(in crate::daemon::services) hosts: Vec<HostInfo>,
    pub(in crate::daemon::services) vms: Vec<VmInfo>,
    pub(in crate::daemon::services) replicas: Replicas,
    pub(in crate::daemon::services) failovers: Vec<FailoverVm>,
}

/// The plans for one site, or why there is none.
pub(super) struct Checked {
    pub(super) escapes: Result<Escapes, Problem>,
    pub(super) recoveries: Result<Recoveries, Problem>,
}

/// All that is known of one VM.
#[derive(Clone)]
struct Facts<'a> {
    name: &'a str,
    host: &'a str,
    is_reachable: bool,
    /// `None` for a pinned VM.
    escape: Result<Option<&'a Escape>, Problem>,
    is_link_assumed: bool,
    recovery: Result<&'a RecoveryInfo, Problem>,
    /// The time since that was planned.
    checked_s: u64,
    replica: Option<&'a ReplicaInfo>,
    /// Whether the operator has pinned or unprotected it.
    is_left_out: bool,
    /// Whether other VMs of its site have replicas, or are to get them.
    is_site_protecting: bool,
    failover: Option<&'a FailoverVm>,
}

impl Cluster {
    fn host(&self, name: &str) -> Option<&HostInfo> {
        self.hosts.iter().find(|it| it.name == name)
    }

    /// The sites that have VMs, or may have.
    pub(super) fn sites(&self) -> BTreeSet<String> {
        let replicas = self.replicas.replicas.iter().map(|it| &it.host);
        let used = BTreeSet::from_iter(self.vms.iter().map(|it| &it.host).chain(replicas));
        let hosts = self.hosts.iter().filter(|it| used.contains(&it.name) || !it.is_heard());
        hosts.map(|it| it.site.clone()).collect()
    }

    /// Changes whenever earlier checks no longer count.
    pub(super) fn outline(&self) -> u64 {
        let mut hasher = DefaultHasher::new();
        for it in &self.hosts {
            (&it.name, it.is_heard(), it.hypervisor_up, it.takes_arrivals).hash(&mut hasher);
        }
        for it in &self.vms {
            (&it.id, &it.host, &it.run_state, it.memory_bytes).hash(&mut hasher);
        }
        for it in &self.replicas.replicas {
            (&it.id, &it.replica_host, it.age_s.is_some(), it.problem.is_some()).hash(&mut hasher);
        }
        hasher.finish()
    }

    /// The checks are `age_s` old.
    pub(super) fn judge(&self, checks: &BTreeMap<String, Checked>, age_s: u64) -> Survival {
        let escapes = checks.values().flat_map(|it| &it.escapes).flat_map(|it| &it.vms);
        let escapes = BTreeMap::from_iter(escapes.map(|it| (&it.id, it)));
        let planned = checks.values().flat_map(|it| &it.recoveries).flat_map(|it| &it.vms);
        let planned = planned.filter(|it| it.outcome != RecoveryOutcome::Elsewhere);
        let planned = BTreeMap::from_iter(planned.map(|it| (&it.id, it)));
        let mut replicas = Vec::from_iter(&self.replicas.replicas);
        replicas.sort_by_key(|it| (it.state != ReplicaState::Detached, it.age_s.map(Reverse)));
        let protecting = replicas.iter().map(|it| &it.host).chain(&self.replicas.protecting);
        let protecting =
            BTreeSet::from_iter(protecting.filter_map(|it| Some(&self.host(it)?.site)));
        let replicas = BTreeMap::from_iter(replicas.into_iter().map(|it| (&it.id, it)));
        let failovers = BTreeMap::from_iter(self.failovers.iter().map(|it| (&it.id, it)));

        // A later entry wins. A daemon that has restarted knows a lost host's VMs only from the plan.
        let mut listed = Vec::from_iter(self.vms.iter().filter(|it| it.state != "arriving"));
        let is_source = |vm: &VmInfo| planned.get(&vm.id).is_some_and(|it| it.from == vm.host);
        listed.sort_by_key(|it| (it.heard && it.run_state == "running", is_source(it), it.heard));
        let places = planned.values().map(|it| (&it.id, (&it.name, &it.from)));
        let places = places.chain(listed.into_iter().map(|it| (&it.id, (&it.name, &it.host))));

        let mut vms = Vec::new();
        for (id, (name, host)) in BTreeMap::from_iter(places) {
            let Some(view @ HostInfo { site, .. }) = self.host(host) else { continue };
            let checked = checks.get(site).ok_or("the checks are still under way");
            let checked = || checked.map_err(Problem::other);
            let (new, own) = (
                "it was not part of the last checks",
                checked().and_then(|it| it.escapes.as_ref().map_err(Clone::clone)),
            );
            let is_pinned = own.as_ref().is_ok_and(|it| it.pinned.contains(id));
            let escape = escapes.get(id).copied().map(Some).or(is_pinned.then_some(None));
            let recoveries = checked().and_then(|it| it.recoveries.as_ref().map_err(Clone::clone));
            let facts = Facts {
                name,
                host,
                is_reachable: view.is_heard(),
                is_link_assumed: own.as_ref().is_ok_and(|it| it.is_link_assumed),
                escape: own.and_then(|_| escape.ok_or(Problem::other(new))),
                recovery: recoveries
                    .and_then(|_| planned.get(id).copied().ok_or(Problem::other(new))),
                checked_s: age_s,
                replica: replicas.get(id).copied(),
                is_left_out: is_pinned || self.replicas.unprotected.contains(id),
                is_site_protecting: protecting.contains(site),
                failover: failovers.get(id).copied(),
            };
            vms.push(facts.judge(id, site));
        }
        let judged = BTreeSet::from_iter(vms.iter().map(|it| it.id.clone()));
        let left = replicas.values().filter(|it| {
            self.host(&it.host).is_none() && it.age_s.is_some() && !judged.contains(&it.id)
        });
        vms.extend(left.map(|it| of_removed_host(it)));
        add_waits(&mut vms, &planned);
        vms.sort_by_cached_key(|it| (Reverse(it.worse().level), it.site.clone(), it.name.clone()));
        let sites = BTreeSet::from_iter(vms.iter().map(|it| &it.site));
        let sites = sites.into_iter().map(|site| {
            let own = || vms.iter().filter(|it| it.site == *site);
            let power_failure = summarise(own().map(|it| &it.power_failure));
            let site_loss = summarise(own().map(|it| &it.site_loss));
            SiteSurvival { site: site.clone(), vms: own().count(), power_failure, site_loss }
        });
        let pending = checks.is_empty() && !vms.is_empty();
        Survival { evacuating: false, pending, sites: sites.collect(), vms }
    }
}

/// A VM of which only a replica is left. Its host stands for its site, which is no longer known.
fn of_removed_host(replica: &ReplicaInfo) -> VmSurvival {
    let ReplicaInfo { id, name, host, last_test, .. } = replica.clone();
    let problem = problem!(
        HostRemoved,
        "its host was removed, and it has not been recovered; run `lifeboat recover --from {host}`, or give it up with `lifeboat unprotect {}`",
        shell::last_argument(&name)
    );
    let fate = Fate::new(Outcome::Unknown, None).with(Level::Bad, Some(problem));
    VmSurvival {
        id,
        name,
        site: host.clone(),
        host,
        unprotected: false,
        rpo_missed: replica.overdue,
        test_due: false,
        failover: None,
        last_test,
        power_failure: fate.clone(),
        site_loss: fate,
    }
}

fn time(ms: u64) -> String {
    format_duration(Duration::from_secs(ms.div_ceil(1000)))
}

/// Why a replica's rounds are not in order.
fn problem_of(replica: &ReplicaInfo) -> Option<Problem> {
    let age = replica.age_s.filter(|_| replica.overdue).map(|it| time(it.saturating_mul(1000)));
    let late = age.map(|age| {
        problem!(ReplicaOverdue, "its recovery point is {age} old; `lifeboat replicas` shows why")
    });
    late.or(replica.problem.clone())
}

fn summarise<'a>(all: impl Iterator<Item = &'a Fate> + Clone) -> SiteFate {
    let surviving = all.clone().filter(|it| it.to.is_some());
    let worst = |figure: fn(&Fate) -> Option<u64>| {
        surviving.clone().map(figure).collect::<Option<Vec<_>>>()?.into_iter().max()
    };
    SiteFate {
        unknown_vms: all.clone().filter(|it| it.outcome == Outcome::Unknown).count(),
        level: all.map(|it| it.level).max().unwrap_or(Level::Unknown),
        surviving_vms: surviving.clone().count(),
        data_loss_s: worst(|it| it.data_loss_s),
        time_to_service_ms: worst(|it| it.time_to_service_ms),
    }
}

/// A VM boots only when those that it needs are ready.
fn add_waits(vms: &mut [VmSurvival], planned: &BTreeMap<&String, &RecoveryInfo>) {
    let own =
        BTreeMap::from_iter(vms.iter().map(|it| (it.id.clone(), it.site_loss.time_to_service_ms)));
    let mut total = own.clone();
    // The rules of policies allow no circle, and each pass settles one more step.
    for _ in 0..vms.len().min(32) {
        for (id, info) in planned.iter().filter(|(_, it)| !it.after.is_empty()) {
            let needed = info.after.iter().filter(|it| planned.get(it).is_some_and(|it| it.starts));
            let waits =
                needed.map(|it| total.get(it).copied().flatten()).collect::<Option<Vec<_>>>();
            let wait = waits.map(|all| all.into_iter().max().unwrap_or(0));
            total.insert(
                (*id).clone(),
                own.get(*id).copied().flatten().zip(wait).map(|(a, b)| a + b),
            );
        }
    }
    for vm in vms {
        for fate in [&mut vm.power_failure, &mut vm.site_loss] {
            if fate.outcome == Outcome::Recovers {
                fate.time_to_service_ms = total[&vm.id];
            }
        }
    }
}

fn unknown_fate(Problem { text: why, .. }: &Problem) -> Fate {
    let problem = problem!(VmUnchecked, "it has no verdict ({why}); run `lifeboat doctor`");
    Fate::new(Outcome::Unknown, None).with(Level::Unknown, Some(problem))
}

impl Facts<'_> {
    fn judge(&self, id: &str, site: &str) -> VmSurvival {
        let (name, host) = (self.name, self.host);
        let down = (!self.is_reachable).then(|| {
            problem!(
                HostUnreachable,
                "its host is unreachable; if {host} is off, run `lifeboat recover --from {host}`"
            )
        });
        let waits = self.failover.filter(|it| it.state.needs_attention() && !it.report_only);
        let site_loss =
            self.site_loss().with(Level::Warning, waits.and_then(|it| it.problem.clone()));
        let is_down = down.is_some() && site_loss.level != Level::Accepted;
        let site_loss = if is_down { site_loss.with(Level::Bad, down.clone()) } else { site_loss };
        let power_failure = match down {
            Some(_) => site_loss.clone().with(Level::Bad, down),
            None => self.power_failure(site, &site_loss),
        };
        VmSurvival {
            id: id.into(),
            name: name.into(),
            host: host.into(),
            site: site.into(),
            unprotected: self.replica.is_none()
                && !self.is_left_out
                && self.is_site_protecting
                && site_loss.outcome == Outcome::Lost,
            rpo_missed: self.replica.is_some_and(|it| it.overdue),
            test_due: self.recovery.as_ref().is_ok_and(|it| self.test_problem(it).is_some()),
            last_test: self.last_test().cloned(),
            failover: self
                .failover
                .map(|it| if it.report_only { State::Reporting } else { it.state }),
            power_failure,
            site_loss,
        }
    }

    fn last_test(&self) -> Option<&LastTest> {
        self.replica?.last_test.as_ref()
    }

    fn at_risk(&self) -> Option<Problem> {
        self.escape.clone().ok()??.at_risk.clone()
    }

    fn power_failure(&self, site: &str, site_loss: &Fate) -> Fate {
        let escape = match &self.escape {
            Ok(Some(escape)) => escape,
            Ok(None) => {
                let pinned = problem!(
                    VmUnprotected,
                    "its policy pins it to its host; change that with `lifeboat policy`"
                );
                return Fate {
                    level: site_loss.level.max(Level::Accepted),
                    problem: Some(pinned),
                    ..site_loss.clone()
                };
            }
            Err(why) => return unknown_fate(why),
        };
        let (needed, battery) = (time(escape.finish_ms), escape.battery_ms);
        let late = battery.filter(|it| escape.finish_ms > *it).map(time).map(|battery| {
            problem!(BatteryShort, "it would leave after {needed}, but the battery lasts {battery}; allow restarts, or add bandwidth or batteries")
        });
        if let Some(why) = escape.blocker.clone().or(late) {
            let level = if site_loss.to.is_some() {
                site_loss.level.max(Level::Warning)
            } else {
                Level::Bad
            };
            return Fate { level, problem: Some(why), ..site_loss.clone() };
        } else if let Some(why) = &escape.unchecked {
            return unknown_fate(why);
        }
        let outcome = if escape.is_restart { Outcome::Restarts } else { Outcome::Migrates };
        let (data_loss_s, time_to_service_ms) = (Some(0), Some(escape.downtime_ms));
        let no_battery = battery.is_none().then(|| {
            problem!(
                RuntimeUnknown,
                "the battery's runtime at site {site} is unknown; set power.ups there, or state the runtime, such as with `lifeboat config set --site {} host.runtime=15m`",
                shell::word(site)
            )
        });
        let assumed = self.is_link_assumed.then(|| {
            problem!(
                LinkUnmeasured,
                "the link's capacity is only assumed; run `lifeboat doctor --measure` at its site"
            )
        });
        Fate { data_loss_s, time_to_service_ms, ..Fate::new(outcome, escape.to.as_ref()) }
            .with(Level::Unknown, self.at_risk().or(no_battery).or(assumed))
    }

    fn site_loss(&self) -> Fate {
        let (lost, argument) = (Fate::new(Outcome::Lost, None), shell::last_argument(self.name));
        let unprotected = problem!(
            VmUnprotected,
            "it has no replica; run `lifeboat protect --to SITE {argument}`, or accept that with `lifeboat unprotect {argument}`"
        );
        let plan = match (&self.recovery, self.replica) {
            (Ok(plan), _) if plan.outcome == RecoveryOutcome::Planned => plan,
            (Err(_), None) if self.is_left_out => {
                return Fate::new(Outcome::Unknown, None).with(Level::Accepted, Some(unprotected));
            }
            (Err(why), _) => return unknown_fate(why),
            (Ok(_), None) if self.is_left_out => {
                return lost.with(Level::Accepted, Some(unprotected));
            }
            (Ok(_), None) => return lost.with(Level::Warning, Some(unprotected)),
            (Ok(_), Some(it)) if it.age_s.is_none() && it.problem.is_none() => {
                let text = problem!(
                    VmUnprotected,
                    "its first copy is not complete; follow that with `lifeboat replicas`"
                );
                return lost.with(Level::Warning, Some(text));
            }
            (Ok(plan), Some(replica)) => {
                let cause = replica.problem.clone().filter(|_| replica.age_s.is_none());
                let blocked =
                    problem!(RecoveryFailed, "it is blocked; see `lifeboat recover --dry-run`");
                let first = plan.reasons.first().map(|first| match plan.reasons.len() {
                    2.. => first.reworded(|text| {
                        format!("{text}; `lifeboat recover --dry-run` shows the other reasons")
                    }),
                    _ => first.clone(),
                });
                return lost.with(Level::Bad, cause.or(first).or(Some(blocked)));
            }
        };
        let holder = plan.copied_from.as_ref().or(plan.to.as_ref());
        let replica = self.replica.filter(|it| holder == Some(&it.replica_host));
        let copied = plan.copied_from.as_ref().zip(plan.to.as_ref()).map(|(holder, to)| {
            problem!(
                ReplicaCopied,
                "{holder} lacks the memory or the space for it, so a recovery would first copy its replica to {to}; move that now with `lifeboat protect --to {to} {}`",
 shell::last_argument(self.name)
            )
        });
        let planned_age_s = plan.data_age_s.map(|it| it + self.checked_s);
        let data_loss_s = planned_age_s.map(|age| replica.and_then(|it| it.age_s).unwrap_or(age));
        let passed = self.last_test().filter(|it| it.outcome == TestOutcome::Passed);
        let time_to_service_ms =
            if plan.starts { passed.and_then(|it| it.boot_ms) } else { Some(0) };
        let time_to_service_ms = time_to_service_ms.filter(|_| copied.is_none());
        let is_loss = |it: &&Problem| it.code_name().is_some_and(|code| LOSSES.contains(&code));
        let is_unwritable = |it: &&Problem| it.code == Code::StorageUnwritable;
        let untried = plan
            .warnings
            .iter()
            .find(|it| matches!(it.code_name(), Some("boot-untried" | "boot-failed")));
        let is_orphan =
            data_loss_s.is_some() && replica.is_none_or(|it| it.state == ReplicaState::Detached);
        let orphan = is_orphan.then(|| {
            problem!(
                ReplicaOverdue,
                "its replica is no longer kept current; see `lifeboat replicas`"
            )
        });
        // Only a destination's check shows whether shared disks would outlive the site.
        let unchecked = match &self.escape {
            Ok(escape) => escape.and_then(|it| it.unchecked.as_ref()),
            Err(why) => Some(why),
        };
        let unchecked =
            unchecked.filter(|_| data_loss_s.is_none()).and_then(|it| unknown_fate(it).problem);
        let (test_level, test) = self.test_problem(plan).unzip();
        Fate {
            data_loss_s: data_loss_s.or(Some(0)),
            time_to_service_ms,
            ..Fate::new(Outcome::Recovers, plan.to.as_ref())
        }
        .with(Level::Warning, replica.and_then(problem_of).or(orphan))
        .with(Level::Bad, plan.warnings.iter().find(is_unwritable).cloned())
        .with(Level::Warning, copied)
        .with(Level::Warning, plan.warnings.iter().find(is_loss).cloned())
        .with(test_level.unwrap_or(Level::Good), test)
        .with(Level::Unknown, self.at_risk().or(unchecked).or(untried.cloned()))
    }

    /// Only a VM that would boot from a replica can be tested.
    fn test_problem(&self, plan: &RecoveryInfo) -> Option<(Level, Problem)> {
        plan.data_age_s.filter(|_| plan.starts)?;
        let step = "run `lifeboat recover --test`";
        Some(match self.last_test() {
            None => {
                (Level::Warning, problem!(TestOverdue, "its recovery has not been tested; {step}"))
            }
            Some(test) if test.outcome == TestOutcome::Failed => (Level::Bad, {
                let (what, fix) = test.failure();
                problem!(TestFailed, "{what}; {fix}")
            }),
            Some(test) if test.outcome != TestOutcome::Passed => (
                Level::Warning,
                problem!(
                    TestUnverified,
                    "its last test had no evidence that its system started; set a check with `lifeboat policy --ready`, and {step}"
                ),
            ),
            Some(test) if test.age_s > TEST_LASTS_S => (
                Level::Warning,
                problem!(
                    TestOverdue,
                    "its last test was {} ago; {step}",
                    time(test.age_s.saturating_mul(1000))
                ),
            ),
            Some(_) => return None,
        })
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::{super::super::client::tests::view, *};

    /// One protected and tested VM on a1, with plans that work.
    struct Site {
        cluster: Cluster,
        escapes: Escapes,
        plans: Vec<RecoveryInfo>,
    }

    impl Site {
        fn new(names: &[&str]) -> Self {
            let (hosts, replicas) = (view(&[]).status.hosts, Replicas::default());
            let cluster = Cluster { hosts, vms: Vec::new(), replicas, failovers: Vec::new() };
            let mut site = Self { cluster, escapes: Escapes::default(), plans: Vec::new() };
            for &id in names {
                let vm = json!({
                    "id": id, "name": id, "host": "a1", "heard": true, "run_state": "running", "state": "resting",
                    "priority": 50, "memory_bytes": 1, "remaining_bytes": 1, "reasons": [], "from": "a1", "to": "b1",
                    "data_age_s": 9, "quiesced": false, "starts": true, "outcome": "planned", "warnings": [],
                });
                site.cluster.vms.push(serde_json::from_value(vm.clone()).unwrap());
                site.plans.push(serde_json::from_value(vm).unwrap());
                let test = LastTest {
                    outcome: TestOutcome::Passed,
                    boot_ms: Some(7000),
                    ..LastTest::default()
                };
                let (host, replica_host, last_test) = ("a1".into(), "b1".into(), Some(test));
                let replica = ReplicaInfo {
                    id: id.into(),
                    host,
                    replica_host,
                    age_s: Some(12),
                    last_test,
                    ..Default::default()
                };
                site.cluster.replicas.replicas.push(replica);
                let (to, battery_ms) = (Some("b1".into()), Some(600_000));
                site.escapes.vms.push(Escape {
                    id: id.into(),
                    to,
                    battery_ms,
                    finish_ms: 60_000,
                    ..Escape::default()
                });
            }
            site
        }

        fn replica(&mut self) -> &mut ReplicaInfo {
            &mut self.cluster.replicas.replicas[0]
        }

        fn test(&mut self) -> &mut LastTest {
            self.replica().last_test.as_mut().unwrap()
        }

        fn block(&mut self) {
            (self.plans[0].outcome, self.plans[0].to) = (RecoveryOutcome::Blocked, None);
            self.plans[0].reasons = vec![problem!(NoMemory, "it is full; stop a VM")];
        }

        fn unprotect(&mut self) {
            self.block();
            self.cluster.replicas.replicas.remove(0);
        }

        fn judge(self) -> Survival {
            let recoveries = Ok(Recoveries { vms: self.plans, ..Recoveries::default() });
            let checks = [("a".to_owned(), Checked { escapes: Ok(self.escapes), recoveries })];
            self.cluster.judge(&checks.into(), 0)
        }
    }

    #[test]
    fn each_defect_has_its_level_and_its_code() {
        type Defect = fn(&mut Site);
        let defects: [(Defect, &str); 25] = [
            (|_| {}, "good -, good -"),
            (|it| it.replica().last_test = None, "good -, warning test-overdue"),
            (|it| it.test().age_s = 40 * 86_400, "good -, warning test-overdue"),
            (|it| it.test().outcome = TestOutcome::Unverified, "good -, warning test-unverified"),
            (|it| it.test().outcome = TestOutcome::Failed, "good -, bad test-failed"),
            (|it| it.replica().overdue = true, "good -, warning replica-overdue"),
            (|it| it.replica().state = ReplicaState::Detached, "good -, warning replica-overdue"),
            (
                |it| it.plans[0].warnings.push(Problem::named("state-lost", "a; b")),
                "good -, warning state-lost",
            ),
            (
                |it| it.plans[0].warnings.push(Problem::named("boot-untried", "a; b")),
                "good -, unknown boot-untried",
            ),
            (
                |it| {
                    (it.plans[0].copied_from, it.plans[0].to) =
                        (Some("b1".into()), Some("b2".into()))
                },
                "good -, warning replica-copied",
            ),
            (
                |it| {
                    it.block();
                    it.cluster.replicas =
                        Replicas { protecting: vec!["a1".into()], ..Replicas::default() };
                },
                "good -, warning vm-unprotected",
            ),
            (
                |it| it.plans[0].warnings.push(Problem::named("storage-unwritable", "a; b")),
                "good -, bad storage-unwritable",
            ),
            (
                |it| {
                    (_, _) = (it.plans.remove(0), it.cluster.vms.remove(0));
                    it.replica().host = "gone".into();
                },
                "bad host-removed, bad host-removed",
            ),
            (Site::block, "good -, bad no-memory"),
            (|it| (_, it.replica().age_s) = (it.block(), None), "good -, warning vm-unprotected"),
            (Site::unprotect, "good -, warning vm-unprotected"),
            (
                |it| (_, it.cluster.replicas.unprotected) = (it.unprotect(), vec!["db".into()]),
                "good -, accepted vm-unprotected",
            ),
            (
                |it| {
                    (_, _, it.cluster.replicas.replicas) =
                        (it.block(), it.plans[1].outcome = RecoveryOutcome::Blocked, vec![])
                },
                "good -, warning vm-unprotected",
            ),
            (|it| drop(it.plans.remove(0)), "good -, unknown vm-unchecked"),
            (|it| it.escapes.vms[0].battery_ms = None, "unknown runtime-unknown, good -"),
            (|it| it.escapes.is_link_assumed = true, "unknown link-unmeasured, good -"),
            (|it| it.escapes.vms[0].battery_ms = Some(1), "warning battery-short, good -"),
            (
                |it| (_, it.escapes.vms[0].battery_ms) = (it.unprotect(), Some(1)),
                "bad battery-short, warning vm-unprotected",
            ),
            (
                |it| it.escapes.vms[0].at_risk = Some(Problem::named("x", "a; b")),
                "unknown x, unknown x",
            ),
            (
                |it| it.cluster.hosts[0].state = "dead".into(),
                "bad host-unreachable, bad host-unreachable",
            ),
        ];
        for (defect, expected) in defects {
            let mut site = Site::new(&["db", "web"]);
            defect(&mut site);
            let survival = site.judge();
            let vm = survival.vms.iter().find(|it| it.id == "db").unwrap();
            let brief = |it: &Fate| {
                let code = it.problem.as_ref().and_then(Problem::code_name).unwrap_or("-");
                format!("{} {code}", it.level.name())
            };
            assert_eq!([&vm.power_failure, &vm.site_loss].map(brief).join(", "), expected);
            let own = survival.sites.iter().find(|it| it.site == vm.site).unwrap();
            assert_eq!(own.site_loss.level, vm.site_loss.level, "{expected}");
        }
    }

    #[test]
    fn nothing_is_good_without_checks() {
        let [vm] = Site::new(&["db"]).cluster.judge(&BTreeMap::new(), 0).vms.try_into().unwrap();
        assert_eq!([vm.power_failure.level, vm.site_loss.level], [Level::Unknown; 2]);
    }

    #[test]
    fn a_vm_is_in_service_only_after_those_that_it_needs() {
        let mut site = Site::new(&["app", "db", "web"]);
        (site.plans[0].after, site.plans[2].after) = (vec!["db".into()], vec!["app".into()]);
        let SiteFate { data_loss_s, time_to_service_ms, .. } =
            site.judge().sites.remove(0).site_loss;
        assert_eq!((data_loss_s, time_to_service_ms), (Some(12), Some(21_000)));
    }

    #[test]
    fn a_failover_that_would_not_act_is_a_warning_unless_it_only_reports() {
        for (state, report_only, level) in [
            ("armed", false, Level::Good),
            ("unarmed", false, Level::Warning),
            ("unarmed", true, Level::Good),
        ] {
            let mut site = Site::new(&["db", "web"]);
            let failover = json!({
                "id": "db", "name": "db", "max_data_loss_s": 60, "fence_only": false, "report_only": report_only,
                "state": state, "problem": problem!(FailoverUnarmed, "it is not armed"),
            });
            site.cluster.failovers.push(serde_json::from_value(failover).unwrap());
            let vms = site.judge().vms;
            let found = Vec::from_iter(
                vms.iter().map(|it| (it.failover.map(|it| it.name()), it.site_loss.level)),
            );
            assert_eq!(
                found,
                [(Some(if report_only { "reporting" } else { state }), level), (None, Level::Good)]
            );
        }
    }
}
