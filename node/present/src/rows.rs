//! Joins the lists of VMs, replicas, owners and verdicts into one row for each VM.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
};

use crate::{
    Facts,
    api::{
        VmInfo,
        failover::{FailoverVm, State},
        operations::Kind,
        present::{Protection, Severity, Vm, VmState},
        replicas::{ReplicaInfo, ReplicaState},
        survival::{Level, Outcome, VmSurvival},
    },
    commands,
};

/// A VM's row, and what it was made from. Its level and its next step are set with the causes.
pub(crate) struct Row<'a> {
    pub(crate) vm: Vm,
    pub(crate) replica: Option<&'a ReplicaInfo>,
    pub(crate) verdict: Option<&'a VmSurvival>,
    pub(crate) failover: Option<&'a FailoverVm>,
}

pub(crate) fn collect(facts: &Facts) -> Vec<Row<'_>> {
    let mut replicas = Vec::from_iter(facts.replicas.iter().flat_map(|it| &it.replicas));
    replicas.sort_by_key(|it| (it.state != ReplicaState::Detached, it.age_s.map(Reverse)));
    let replicas = BTreeMap::from_iter(replicas.into_iter().map(|it| (&it.id, it)));
    let verdicts = facts.survival.iter().flat_map(|it| &it.vms);
    let verdicts = BTreeMap::from_iter(verdicts.map(|it| (&it.id, it)));
    let failovers = BTreeMap::from_iter(facts.failovers.vms.iter().map(|it| (&it.id, it)));
    let homes = BTreeMap::from_iter(facts.whereabouts.away.iter().map(|it| (&it.id, &it.to)));
    let (places, special) = (places(facts, &replicas), special_states(facts));
    let mut namesakes = BTreeMap::<&str, usize>::new();
    places.values().for_each(|it| *namesakes.entry(it.name).or_default() += 1);

    let row = |(id, Place { name, host, listed }): (&String, &Place<'_>)| {
        let (replica, verdict) = (replicas.get(id).copied(), verdicts.get(id).copied());
        let failover = failovers.get(id).copied();
        let state = match state(*listed) {
            VmState::Paused
                if facts.whereabouts.just_resumed.get(id).is_some_and(|it| it == host) =>
            {
                VmState::Running
            }
            state => state,
        };
        let mut vm = Vm {
            id: id.clone(),
            name: (*name).into(),
            host: (*host).into(),
            site: facts.host(host).map(|it| it.site.clone()),
            state: special.get(id).copied().unwrap_or(state),
            level: Severity::Neutral,
            home: homes.get(id).filter(|it| **it != host).map(|it| (*it).clone()),
            protection: protection(facts, id, replica, verdict),
            replica_host: replica.map(|it| it.replica_host.clone()),
            data_age_s: replica.and_then(|it| it.age_s),
            every_s: replica.map(|it| it.every_s),
            target_s: replica.map(|it| ReplicaInfo::overdue_after_s(it.every_s)),
            // Only the VM's own host knows its settings.
            keep: replica.filter(|it| it.state != ReplicaState::Detached).map(|it| it.keep),
            points: replica.and_then(|it| it.points),
            last_test: replica.and_then(|it| it.last_test.clone()),
            failover: failover.map(|it| if it.report_only { State::Reporting } else { it.state }),
            next_step: None,
            commands: Vec::new(),
        };
        vm.commands = commands::suggest(facts, &vm, namesakes[name] == 1);
        Row { vm, replica, verdict, failover }
    };
    places.iter().map(|(id, place)| row((id, place))).collect()
}

struct Place<'a> {
    name: &'a str,
    host: &'a str,
    listed: Option<&'a VmInfo>,
}

/// A daemon that has restarted knows the VMs of an unreachable host only from replicas and ownership records.
fn places<'a>(
    facts: &'a Facts,
    replicas: &BTreeMap<&'a String, &'a ReplicaInfo>,
) -> BTreeMap<&'a String, Place<'a>> {
    let owners = facts.owners.vms.iter().filter_map(|it| match &it.owners[..] {
        [owner] => Some((&it.id, (&it.name, &owner.host))),
        _ => None,
    });
    let owners = BTreeMap::from_iter(owners);
    let unlisted = |(id, (name, host)): (_, (&'a String, &'a String))| {
        (id, Place { name, host, listed: None })
    };
    let replicated = replicas.values().map(|it| (&it.id, (&it.name, &it.host)));
    let owned = owners.iter().map(|(id, it)| (*id, *it));
    let stranded = facts.peers.outage.stranded_vms.iter().map(|it| (&it.id, (&it.name, &it.host)));
    let remembered = replicated.chain(owned.filter(|(_, it)| facts.host(it.1).is_some()));
    let remembered = remembered.chain(stranded).filter(|(_, (_, host))| !facts.is_heard(host));

    // A later entry wins.
    let mut listed = Vec::from_iter(&facts.vms);
    let is_owner = |vm: &VmInfo| owners.get(&vm.id).map(|it| *it.1 == vm.host);
    listed.sort_by_key(|it| {
        let is_active = it.heard && it.run_state != "shut_off";
        (it.state != "arriving" && is_active, is_active, is_owner(it), it.heard)
    });
    // A definition that its owner has left behind does not say where the VM is.
    listed.retain(|it| {
        it.run_state != "shut_off"
            || owners.get(&it.id).is_none_or(|own| *own.1 == it.host || facts.is_heard(own.1))
    });
    let listed = listed
        .into_iter()
        .map(|it| (&it.id, Place { name: &it.name, host: &it.host, listed: Some(it) }));
    remembered.map(unlisted).chain(listed).collect()
}

/// The states that no single host's list shows. A later entry wins.
fn special_states(facts: &Facts) -> BTreeMap<&String, VmState> {
    let recoveries =
        facts.operations.iter().filter(|it| it.kind != Kind::Test && !it.state.has_ended());
    let recovering = recoveries.flat_map(|it| &it.progress).filter(|it| !it.finished);
    let in_doubt = facts.status.uncertain.iter().filter(|it| it.heard);
    let doubles = BTreeSet::from_iter(facts.status.doubles.iter().map(|it| &it.name));
    let doubles = facts.vms.iter().filter(|it| doubles.contains(&it.name)).map(|it| &it.id);
    let conflicts = facts.owners.vms.iter().filter(|it| it.conflict).map(|it| &it.id);
    (in_doubt.map(|it| (&it.id, VmState::InDoubt)))
        .chain(recovering.map(|it| (&it.id, VmState::Recovering)))
        .chain(doubles.chain(conflicts).map(|id| (id, VmState::Conflict)))
        .collect()
}

fn state(listed: Option<&VmInfo>) -> VmState {
    let Some(vm) = listed.filter(|it| it.heard) else { return VmState::Unreachable };
    match (&*vm.state, &*vm.run_state) {
        ("moving" | "switching" | "committing" | "arriving", _) => VmState::Migrating,
        (_, "running") => VmState::Running,
        (_, "paused") => VmState::Paused,
        (_, "shut_off") => VmState::ShutOff,
        _ => VmState::InDoubt,
    }
}

fn protection(
    facts: &Facts,
    id: &String,
    replica: Option<&ReplicaInfo>,
    verdict: Option<&VmSurvival>,
) -> Protection {
    let is_declined = facts.replicas.as_ref().is_some_and(|it| it.unprotected.contains(id));
    match (replica, verdict.map(|it| (it.site_loss.outcome, it.site_loss.level))) {
        (Some(it), _) if it.age_s.is_some() => Protection::Replica,
        // An unreachable host may have a recovery point.
        (Some(it), _) if !facts.is_heard(&it.replica_host) => Protection::Unknown,
        (Some(_), _) => Protection::FirstCopy,
        (None, Some((Outcome::Recovers, _))) => Protection::SharedStorage,
        (None, Some((_, Level::Accepted))) => Protection::Declined,
        (None, Some((Outcome::Lost, _))) => Protection::None,
        (None, _) if is_declined => Protection::Declined,
        (None, _) => Protection::Unknown,
    }
}
