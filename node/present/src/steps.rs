//! What each VM needs, apart from what an outage explains.

use lifeboat_protocol::codes::Code;

use crate::{
    Facts,
    api::{
        failover::State,
        peer_data::Reachability,
        present::{Protection, Severity, VmState},
        survival::{Fate, Level, Outcome},
    },
    problem::Problem,
    render::replicas::Trouble,
    rows::Row,
};

/// A VM's own problems. That it has no replica is left to the caller, which knows the other VMs of its site.
pub(crate) fn of(facts: &Facts, row: &Row<'_>) -> Vec<(Severity, Problem)> {
    let Row { vm, replica, verdict, failover } = row;
    let mut found = Vec::new();
    let is_host_lost = !facts.is_heard(&vm.host) && facts.host(&vm.host).is_some();
    let failover = failover.filter(|it| it.state.needs_attention() && !it.report_only);
    if let Some((state, why)) = failover.and_then(|it| Some((it.state, it.problem.clone()?))) {
        found.push((if state == State::Blocked { Severity::Bad } else { Severity::Warning }, why));
    }
    if vm.state == VmState::Recovering {
        return found;
    }
    if is_host_lost {
        // Why a VM with a replica cannot be recovered is a problem of its own.
        let blocked = verdict
            .map(|it| &it.site_loss)
            .filter(|it| it.outcome == Outcome::Lost && vm.protection == Protection::Replica);
        found.extend(blocked.and_then(of_fate));
        return found;
    }
    let is_replica_cut_off = vm.replica_host.as_ref().is_some_and(|it| {
        facts.host(it).is_some_and(|host| !host.is_heard() || !host.hypervisor_up)
            && !facts.peers.outage.switched_off.contains(it)
    });
    // Another host's hypervisor is a problem of that host, and a check may be older than its return.
    let is_own = |problem: &Problem| {
        problem.code != Code::HypervisorDown
            || facts.host(&vm.host).is_some_and(|it| !it.hypervisor_up)
    };
    if let Some(one) = replica.filter(|_| !is_replica_cut_off) {
        found.extend(
            Trouble::of(one).map(Problem::from).filter(is_own).map(|it| (Severity::Warning, it)),
        );
    }
    let Some(verdict) = verdict else { return found };
    let others = facts.beyond(vm.site.as_deref());
    let is_alone = others.clone().count() > 0 && others.clone().all(|it| !it.is_heard());
    // An operator has drained those hosts, and the summary says so.
    let has_no_way_out = others.clone().count() > 0
        && others.clone().all(|it| !it.is_heard() || facts.is_drained(it));
    let fates = [
        (&verdict.site_loss, is_replica_cut_off || is_alone),
        (&verdict.power_failure, has_no_way_out),
    ];
    let fates = fates.into_iter().filter(|it| !it.1).filter_map(|it| of_fate(it.0));
    for (level, problem) in fates.filter(|it| is_own(&it.1)) {
        let is_pending = problem.code == Code::VmUnchecked && facts.is_checking()
            || problem.code == Code::TestOverdue && facts.is_testing();
        let lacks_replica = problem.code == Code::VmUnprotected;
        match found.iter_mut().find(|it| it.1.code_name() == problem.code_name()) {
            Some(known) => known.0 = known.0.max(level),
            None if is_pending || lacks_replica => {}
            None if problem.code == Code::TestOverdue
                && vm.home.is_some()
                && vm.last_test.is_none() =>
            {
                let text = "it has not been tested since it left home; run `lifeboat recover --test` if it is to stay";
                found.push((level, Problem::new(problem.code, text)));
            }
            None => found.push((level, problem)),
        }
    }
    found
}

/// Whether it lacks a replica that nobody has declined, and a site could hold one now.
pub(crate) fn needs_replica(facts: &Facts, Row { vm, .. }: &Row<'_>) -> bool {
    vm.protection == Protection::None
        && facts.is_heard(&vm.host)
        && facts.beyond(vm.site.as_deref()).any(|it| it.is_heard() && !facts.is_drained(it))
}

fn of_fate(fate: &Fate) -> Option<(Severity, Problem)> {
    let level = match fate.level {
        Level::Good | Level::Accepted => return None,
        Level::Warning | Level::Unknown => Severity::Warning,
        Level::Bad => Severity::Bad,
    };
    Some((level, fate.problem.clone()?))
}

/// Whether a VM that is away should rather return than have this solved.
pub(crate) fn can_wait(problem: &Problem) -> bool {
    matches!(problem.code, Code::TestOverdue | Code::RuntimeUnknown | Code::LinkUnmeasured)
        || problem.code_name() == Some(BOOT_UNTRIED)
}

/// The driver's code for a replica whose host has yet to try its definition. That passes by itself.
const BOOT_UNTRIED: &str = "boot-untried";

/// The step for a problem in a few words.
pub(crate) fn action(problem: &Problem) -> String {
    match problem.code {
        Code::VmUnprotected => "protect it".into(),
        Code::TestOverdue => "test its recovery".into(),
        Code::TestUnverified => "set a readiness check".into(),
        Code::TestFailed => "look at its failed test".into(),
        Code::RuntimeUnknown => "set the battery's runtime".into(),
        Code::LinkUnmeasured => "measure the link".into(),
        Code::VmConflict | Code::VmDuplicate => "choose one instance".into(),
        _ if problem.code_name() == Some(BOOT_UNTRIED) => "wait for its checks".into(),
        _ => problem.code_name().map_or("see the problems".into(), |code| format!("see {code}")),
    }
}

impl Facts {
    pub(crate) fn is_checking(&self) -> bool {
        self.survival.as_ref().is_none_or(|it| it.pending)
    }

    pub(crate) fn is_testing(&self) -> bool {
        self.operations
            .iter()
            .any(|it| it.kind == crate::api::operations::Kind::Test && !it.state.has_ended())
    }

    pub(crate) fn is_drained(&self, host: &crate::HostInfo) -> bool {
        self.status.evacuations.iter().any(|it| {
            matches!(&*it.state, "active" | "done")
                && !self.peers.selections.contains_key(&it.id)
                && it.sources.contains(&host.name)
        })
    }
}
