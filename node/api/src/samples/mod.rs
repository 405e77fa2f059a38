//! Answers of a daemon for the tests of what is printed.

pub mod demo;

use crate::{
    Arrived, EvacuationInfo, FallenInfo, GoneInfo, HostInfo, LateInfo, LinkInfo, Measures,
    MovedInfo, PlannedVmInfo, Report, Status, VmInfo, recovered::Recovered,
};

pub fn host(name: &str, site: &str) -> HostInfo {
    HostInfo {
        name: name.to_owned(),
        site: site.to_owned(),
        state: "alive".to_owned(),
        steward: false,
        vms_told: true,
        memory_total_bytes: 64 << 30,
        memory_free_bytes: 32 << 30,
        cpu_free_permille: 900,
        runtime_left_ms: None,
        nic_sent_bytes_per_sec: 0,
        nic_received_bytes_per_sec: 0,
        hypervisor_up: true,
        takes_arrivals: true,
        lacks: None,
        vms_left: 0,
        vms_stuck: 0,
        round_trip_us: Some(20_500),
    }
}

pub fn status() -> Status {
    Status {
        node: "a1".to_owned(),
        site: "a".to_owned(),
        hypervisor_down: None,
        journal_failed: None,
        carrier_up: true,
        carrier_failed: None,
        carrier_differs: None,
        uncertain: Vec::new(),
        endless: Vec::new(),
        doubles: Vec::new(),
        hosts: vec![host("a1", "a"), host("b1", "b")],
        links: vec![link("a>b")],
        evacuations: Vec::new(),
    }
}

pub fn link(name: &str) -> LinkInfo {
    LinkInfo {
        name: name.to_owned(),
        capacity_bytes_per_sec: 50_000_000,
        capacity_assumed: false,
        usable_bytes_per_sec: 47_500_000,
        arrived_bytes_per_sec: 40_000_000,
        senders: Vec::new(),
        issuers: Vec::new(),
        contested_slices: 0,
        round_trip_us: 20_500,
    }
}

pub fn evacuation() -> EvacuationInfo {
    EvacuationInfo {
        id: "68f3a2c100000007".to_owned(),
        initiator: "a1".to_owned(),
        from: vec!["a".to_owned()],
        to: vec!["b".to_owned()],
        state: "active".to_owned(),
        merged_into: None,
        barred_by: None,
        age_ms: 10_000,
        counted_from_ms: 0,
        deadline_ms: None,
        deadline_left_ms: None,
        sources: vec!["a1".to_owned(), "a2".to_owned()],
        vms_left: 0,
        vms_stuck: 0,
        vms_unknown: 0,
        vms_not_heard: 0,
        vms_arrived: 0,
        ended: Vec::new(),
        fallen: Vec::new(),
        gone: Vec::new(),
        bytes_left: 0,
        silent: Vec::new(),
        distant: Vec::new(),
        hypervisor_down: Vec::new(),
        remaining_ms: None,
    }
}

pub fn vm(name: &str, host: &str, state: &str) -> VmInfo {
    VmInfo {
        id: format!("id of {name}"),
        name: name.to_owned(),
        host: host.to_owned(),
        heard: true,
        run_state: "running".to_owned(),
        state: state.to_owned(),
        priority: 50,
        group: None,
        memory_bytes: 1 << 30,
        remaining_bytes: 1 << 30,
        endless: false,
        reasons: Vec::new(),
    }
}

pub fn late(name: &str, by_ms: u64, limit: &str) -> LateInfo {
    LateInfo {
        id: format!("id of {name}"),
        name: name.to_owned(),
        host: "a1".to_owned(),
        by_ms,
        limit: limit.to_owned(),
    }
}

pub fn planned(name: &str) -> PlannedVmInfo {
    PlannedVmInfo {
        name: name.to_owned(),
        id: format!("id of {name}"),
        priority: 50,
        group: None,
        memory_bytes: 1 << 30,
        from: "a1".to_owned(),
        to: Some("b1".to_owned()),
        start_ms: 0,
        finish_ms: 5_000,
        errs_ms: Some(800),
        downtime_ms: 80,
        longest_downtime_ms: 300,
        late: false,
        limit: None,
        reasons: Vec::new(),
    }
}

pub fn arrived(name: &str) -> Arrived {
    Arrived {
        id: format!("id of {name}"),
        name: name.to_owned(),
        from: "a1".to_owned(),
        to: "b1".to_owned(),
        start_ms: 1_000,
        end_ms: 26_000,
        ran: true,
        downtime_ms: Some(80),
        bytes_needed: 1 << 30,
        bytes_sent: Some((1 << 30) + (100 << 20)),
        bytes_saved: 0,
        attempts: 1,
        dirty_bytes_per_sec: 0,
    }
}

pub fn moved(name: &str) -> MovedInfo {
    MovedInfo {
        id: format!("id of {name}"),
        name: name.to_owned(),
        from: "a1".to_owned(),
        to: "b1".to_owned(),
    }
}

pub fn fallen(name: &str, now: &str) -> FallenInfo {
    FallenInfo { vm: moved(name), hosts: vec!["b1".to_owned()], now: now.to_owned() }
}

pub fn gone(name: &str, how: &str) -> GoneInfo {
    GoneInfo {
        id: format!("id of {name}"),
        name: name.to_owned(),
        host: "a2".to_owned(),
        how: how.to_owned(),
        by: None,
        unheard: Vec::new(),
    }
}

pub fn measures() -> Measures {
    Measures {
        total_ms: 26_000,
        mean_individual_ms: 25_000,
        mean_completion_ms: 26_000,
        max_downtime_ms: Some(80),
        mean_downtime_ms: Some(80),
        pauses_not_known: 0,
        bytes_needed: 1 << 30,
        bytes_sent: Some((1 << 30) + (100 << 20)),
        bytes_saved: 0,
        vms_not_counted: 0,
        capacity_bytes_per_sec: 50_000_000,
        capacity_from: "estimate".to_owned(),
        link_use_permille: Some(912),
        bound_total_ms: 21_500,
        bound_individual_ms: 21_500,
        score: 1.186,
    }
}

pub fn report() -> Report {
    Report {
        evacuation: evacuation(),
        links: vec![link("a>b")],
        arrived: Vec::new(),
        waiting: Vec::new(),
        uncertain: Vec::new(),
        doubles: Vec::new(),
        late: Vec::new(),
        goes_on: Vec::new(),
        moved_by: Vec::new(),
        measures: None,
    }
}

/// A problem without its prose: the sample VMs, hosts and numbers it names, then its code. Other text is kept.
pub fn gist(message: &(impl ToString + ?Sized)) -> String {
    let problem = crate::compat::problem(&message.to_string());
    let (text, Some(code)) = (&problem.text, problem.code_name()) else { return problem.text };
    let is_fact = |word: &&str| ["db", "web"].contains(word) || word.contains(char::is_numeric);
    let facts: Vec<&str> = text.split(|c: char| !c.is_alphanumeric()).filter(is_fact).collect();
    format!("{} [{code}]", facts.join(" "))
}

/// The [`gist`] of each line.
pub fn gists(text: &str) -> String {
    text.split('\n').map(gist).collect::<Vec<_>>().join("\n")
}

pub fn recovered(name: &str, data_age_ms: Option<u64>) -> Recovered {
    let VmInfo { id, name, host: from, .. } = vm(name, "a1", "moving");
    Recovered { id, name, from, to: "b1".to_owned(), epoch: 2, data_age_ms }
}
