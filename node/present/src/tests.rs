//! Each stage of a cluster's life, from its facts to the exact sentence.

use lifeboat_protocol::codes::Code;

use super::*;
use crate::{
    api::{
        EvacuationInfo,
        operations::{Kind, Progress, State},
        outage::Stranded,
        present::{Protection, Severity, Situation, VmState},
        replicas::{ReplicaInfo, ReplicaState},
        samples,
        steering::Returning,
        survival::{Fate, Level, Outcome, VmSurvival},
    },
    problem::Problem,
};

const VMS: usize = 20;

/// Protected and tested VMs on a1, seen from b1.
fn prepared() -> Facts {
    let names = Vec::from_iter((1..=VMS).map(|it| format!("vm {it:02}")));
    let (a1, b1) = ("a1".to_owned(), "b1".to_owned());
    let listed = |name: &String| VmInfo { id: name.clone(), ..samples::vm(name, "a1", "resting") };
    let replica = |name: &String| ReplicaInfo {
        id: name.clone(),
        name: name.clone(),
        host: a1.clone(),
        replica_host: b1.clone(),
        every_s: 300,
        age_s: Some(104),
        ..ReplicaInfo::default()
    };
    let verdict = |name: &String| VmSurvival {
        id: name.clone(),
        name: name.clone(),
        host: a1.clone(),
        site: "a".into(),
        power_failure: Fate::new(Outcome::Migrates, Some(&b1)),
        site_loss: Fate::new(Outcome::Recovers, Some(&b1)),
        last_test: None,
        unprotected: false,
        rpo_missed: false,
        test_due: false,
        failover: None,
    };
    Facts {
        status: Status { node: b1.clone(), site: "b".into(), ..samples::status() },
        peers: PeerData::default(),
        vms: names.iter().map(listed).collect(),
        reports: Vec::new(),
        whereabouts: Whereabouts::default(),
        replicas: Some(Replicas {
            replicas: names.iter().map(replica).collect(),
            ..Replicas::default()
        }),
        owners: Owners::default(),
        fences: BTreeMap::new(),
        operations: Vec::new(),
        failovers: Failovers::default(),
        survival: Some(Survival {
            vms: names.iter().map(verdict).collect(),
            ..Survival::default()
        }),
    }
}

impl Facts {
    fn replicas(&mut self) -> &mut Vec<ReplicaInfo> {
        &mut self.replicas.as_mut().unwrap().replicas
    }

    fn verdicts(&mut self) -> &mut Vec<VmSurvival> {
        &mut self.survival.as_mut().unwrap().vms
    }

    fn unprotect(&mut self, count: usize, level: Level) {
        self.replicas().drain(..count);
        let lost =
            Fate::new(Outcome::Lost, None).with(level, Some(problem!(VmUnprotected, "none")));
        self.verdicts()[..count].iter_mut().for_each(|it| it.site_loss = lost.clone());
    }

    /// With all the problems that the loss of site a raises elsewhere.
    fn lose_site(&mut self) {
        self.status.hosts[0].state = "dead".into();
        self.peers.data_age_ms.insert("a1".into(), 16_000);
        for vm in &mut self.vms {
            vm.heard = false;
            let stranded = Stranded { id: vm.id.clone(), name: vm.name.clone(), host: "a1".into() };
            self.peers.outage.stranded_vms.push(stranded);
        }
        for one in self.replicas() {
            (one.state, one.overdue) = (ReplicaState::Detached, true);
        }
        for one in self.verdicts() {
            let down = Some(problem!(HostUnreachable, "its host is unreachable"));
            one.site_loss = one.site_loss.clone().with(Level::Bad, down);
            one.power_failure = one.site_loss.clone();
        }
    }

    fn recover(&mut self) {
        self.peers.outage.stranded_vms.clear();
        for vm in self.vms.clone() {
            let (id, name) = (vm.id.clone(), vm.name.clone());
            let recovered = samples::recovered(&name, Some(150_000));
            self.peers.recoveries.push(api::recovered::Recovered { id: id.clone(), ..recovered });
            self.whereabouts.recovered.insert(id.clone());
            self.whereabouts.away.push(Returning { id, name, from: "b1".into(), to: "a1".into() });
            self.vms.push(VmInfo { host: "b1".into(), heard: true, ..vm });
        }
        for one in self.replicas() {
            (one.host, one.replica_host, one.age_s) = ("b1".into(), "a1".into(), None);
            (one.state, one.problem) =
                (ReplicaState::Waiting, Some(problem!(HostUnreachable, "a1 is off")));
        }
        for one in self.verdicts() {
            let lost = Fate::new(Outcome::Lost, None)
                .with(Level::Bad, Some(problem!(NoMemory, "no host")));
            (one.site_loss, one.power_failure) = (lost.clone(), lost);
        }
    }
}

fn problems(now: &Present) -> Vec<String> {
    now.causes.iter().map(|it| it.problem.to_string()).collect()
}

#[test]
fn a_prepared_cluster_has_no_problem_and_no_step() {
    let now = describe(&prepared());
    assert_eq!((now.situation, now.level), (Situation::Prepared, Severity::Good));
    assert_eq!(
        now.summary,
        "Every VM would survive the loss of its site, with data up to 1m 44s old."
    );
    assert!(now.causes.is_empty() && now.vms.iter().all(|it| it.next_step.is_none()), "{now:?}");
    assert_eq!(now.vms[0].commands[1].command, "lifeboat recover 'vm 01' --test");
}

#[test]
fn only_an_operator_makes_a_choice() {
    let summary = |count, level| {
        let mut facts = prepared();
        facts.unprotect(count, level);
        let now = describe(&facts);
        (now.summary.clone(), problems(&now))
    };
    let advice = "20 VMs have no replica, and would be lost with site a. \
                  Run `lifeboat config set --site a protect.to=b`. [vm-unprotected]";
    assert_eq!(
        summary(VMS, Level::Warning),
        ("20 VMs have no replica.".into(), vec![advice.into()])
    );
    assert!(summary(2, Level::Warning).1[0].contains("`lifeboat protect 'vm 01' 'vm 02' --to b`"));
    let chosen = "You have chosen to leave 20 VMs unprotected.";
    assert_eq!(summary(VMS, Level::Accepted), (chosen.into(), Vec::new()));
}

#[test]
fn what_is_not_known_is_not_counted() {
    let mut facts = prepared();
    (facts.replicas, facts.survival) = (None, None);
    let now = describe(&facts);
    assert_eq!((now.situation, now.level), (Situation::Checking, Severity::Neutral));
    assert!(now.vms.iter().all(|it| it.protection == Protection::Unknown), "{now:?}");
    assert_eq!(problems(&now), [""; 0]);

    let mut facts = prepared();
    facts.lose_site();
    (facts.replicas, facts.survival) = (None, None);
    let unknown =
        "Site a has been unreachable for 16s. Whether 20 VMs can be recovered is not known yet.";
    assert_eq!(describe(&facts).summary, unknown);
}

#[test]
fn the_loss_of_a_site_is_one_problem_with_one_command() {
    let mut facts = prepared();
    facts.lose_site();
    let now = describe(&facts);
    let summary =
        "Site a has been unreachable for 16s. 20 VMs can be recovered, with data up to 1m 44s old.";
    assert_eq!(now.summary, summary);
    let expected = "Site a has been unreachable for 16s. If it is powered off, run `lifeboat recover --from a`. [vms-stranded]";
    assert_eq!((now.situation, problems(&now)), (Situation::Outage, vec![expected.into()]));
    // A daemon that has restarted since has no list of that host's VMs.
    facts.vms.clear();
    assert_eq!(problems(&describe(&facts)), [expected]);
}

#[test]
fn a_recovery_shows_its_progress_and_then_its_result() {
    let mut facts = prepared();
    facts.lose_site();
    let step = |vm: &VmInfo| Progress {
        id: vm.id.clone(),
        name: vm.name.clone(),
        finished: false,
        text: "waits".into(),
    };
    facts.operations.push(OperationInfo {
        id: "op-1".into(),
        host: "b1".into(),
        kind: Kind::Recover,
        command: String::new(),
        state: State::Active,
        age_ms: 5,
        vms_total: VMS,
        vms_finished: 0,
        vms_failed: 0,
        stalled: None,
        needs_key: false,
        failure: None,
        progress: facts.vms.iter().map(step).collect(),
    });
    let now = describe(&facts);
    assert_eq!(now.summary, "Recovery: 0 of 20 VMs done.");
    assert!(!problems(&now).concat().contains("lifeboat recover"), "{now:?}");

    facts.operations[0].state = State::Done;
    facts.recover();
    let now = describe(&facts);
    let expected = "20 VMs were recovered at site b, from data that was up to 2m 30s old. \
                    After the return of site a, move the VMs back with `lifeboat restore --all`.";
    assert_eq!((&*now.summary, now.level, now.causes.len()), (expected, Severity::Warning, 1));
    assert!(now.vms.iter().all(|it| (&*it.host, it.state) == ("b1", VmState::Running)), "{now:?}");
    assert_eq!(now.vms.len(), VMS);

    let task = &mut facts.operations[0];
    (task.state, task.vms_finished, task.vms_failed) = (State::Failed, VMS, 1);
    assert_eq!(describe(&facts).tasks[0].vms_done, VMS - 1);
}

#[test]
fn a_guest_that_was_just_resumed_runs_although_its_hosts_list_is_older() {
    let mut facts = prepared();
    facts.vms[..2].iter_mut().for_each(|it| it.run_state = "paused".into());
    facts.whereabouts.just_resumed.insert("vm 01".into(), "a1".into());
    let states = Vec::from_iter(describe(&facts).vms.iter().take(2).map(|it| it.state));
    assert_eq!(states, [VmState::Running, VmState::Paused]);
}

#[test]
fn a_host_that_is_still_booting_is_one_problem() {
    let mut facts = prepared();
    (facts.status.node, facts.status.hosts[1].hypervisor_up) = ("a1".into(), false);
    for one in facts.replicas() {
        one.problem = Some(problem!(HostUnreachable, "b1 is unreachable"));
    }
    let down = Some(problem!(HypervisorDown, "b1: the hypervisor does not answer"));
    facts.verdicts()[0].power_failure =
        Fate::new(Outcome::Unknown, None).with(Level::Unknown, down);
    let expected =
        "the hypervisor of b1 does not answer; run `lifeboat doctor` there [hypervisor-down]";
    assert_eq!(problems(&describe(&facts)), [expected]);
}

#[test]
fn a_vm_does_not_get_the_step_of_its_namesake() {
    let mut facts = prepared();
    facts.unprotect(1, Level::Warning);
    facts.vms[..2].iter_mut().for_each(|it| it.name = "twin".into());
    let now = describe(&facts);
    let with_step = now.vms.iter().filter(|it| it.next_step.is_some()).map(|it| &*it.id);
    assert_eq!(Vec::from_iter(with_step), ["vm 01"]);
}

#[test]
fn finished_work_and_moving_vms_raise_no_problem() {
    let mut facts = prepared();
    let fallen = vec![samples::fallen("vm 01", "shut_off")];
    facts.status.evacuations.push(EvacuationInfo { fallen, ..samples::evacuation() });
    facts.peers.selections.insert(facts.status.evacuations[0].id.clone(), "--vm x".into());
    facts.fences.insert("vm 02".into(), Fence::Migrating("a1".into()));
    let codes =
        |facts: &Facts| Vec::from_iter(describe(facts).causes.iter().map(|it| it.problem.code));
    assert_eq!(codes(&facts), [Code::ArrivedShutOff]);
    facts.status.evacuations[0].state = "done".into();
    assert_eq!((codes(&facts), describe(&facts).situation), (vec![], Situation::Prepared));
}

#[test]
fn problems_grow_with_causes_and_not_with_vms() {
    let mut facts = prepared();
    for (index, one) in facts.verdicts().iter_mut().enumerate() {
        let blocked =
            Problem::named("path-outside", format_args!("disk {index} is outside; allow it"));
        one.power_failure = Fate::new(Outcome::Lost, None).with(Level::Bad, Some(blocked));
        one.site_loss =
            one.site_loss.clone().with(Level::Warning, Some(problem!(TestOverdue, "test it")));
        if index == 19 {
            one.power_failure.level = Level::Warning;
        }
    }
    facts.fences =
        facts.vms.iter().map(|it| (it.name.clone(), Fence::Held(vec!["a1".into()]))).collect();
    let now = describe(&facts);
    let [held, blocked, untested] = &problems(&now)[..] else { panic!("{:?}", now.causes) };
    assert!(
        held.starts_with("20 VMs are held on b1") && held.contains("`lifeboat unfence --all`"),
        "{held}"
    );
    assert_eq!(blocked, "vm 01, and likewise 19 more: disk 0 is outside; allow it [path-outside]");
    assert_eq!(untested, "for each of 20 VMs, test it [test-overdue]");
    assert!(now.causes.iter().all(|it| it.vms.len() == VMS));
    assert_eq!((now.situation, now.level), (Situation::AtRisk, Severity::Bad));
}

#[test]
fn a_power_failure_is_an_emergency_until_the_vms_are_expected_to_leave_in_time() {
    let mut facts = prepared();
    let power = api::outage::PowerInfo {
        on_battery: true,
        ups_unavailable: false,
        battery_ms: None,
        may_switch_off: false,
    };
    facts.peers.outage.power.insert("a1".into(), power);
    facts.status.hosts[0].runtime_left_ms = Some(300_000);
    let now = describe(&facts);
    let expected = "20 VMs run on battery, with 5m left, and no evacuation is active.";
    assert_eq!((&*now.summary, now.level), (expected, Severity::Bad));

    facts.status.evacuations.push(samples::evacuation());
    let now = describe(&facts);
    assert_eq!((now.situation, now.level), (Situation::Migrating, Severity::Warning));
    let late = api::LateInfo { id: "vm 07".into(), ..samples::late("vm 07", 9000, "power") };
    let report = api::Report { late: vec![late], ..samples::report() };
    facts.reports.push(serde_json::from_value(serde_json::json!(report)).unwrap());
    let now = describe(&facts);
    assert_eq!(
        (&*now.vms[0].name, now.vms[0].level, now.level),
        ("vm 07", Severity::Bad, Severity::Bad)
    );
    assert!(now.summary.ends_with(" At risk. 1 VM may not make it."), "{}", now.summary);
}
