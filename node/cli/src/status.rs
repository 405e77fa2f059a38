//! `lifeboat status`: the daemon's description of the present, the hosts, and on request links and evacuations.

pub(super) mod differences;
mod operations;
mod replicas;

use std::fmt::Write as _;
use std::time::Duration;

use comfy_table::Cell;
use lifeboat_present::cluster::{self, SHOWN_FOR_MS, is_of_now};

use super::args::StatusArgs;
use super::connect::Daemon;
use super::failure::Failure;
use super::output::{is_verbose, print, print_json};
use crate::api::peer_data::{FullStatus, PeerData, Reachability};
use crate::api::present::Present;
use crate::api::steering::mark_partial;
use crate::api::{EvacuationInfo, HostInfo, LinkInfo, Request, Status};
use crate::gate::Gate;
use crate::problem::Problem;
use crate::render::present;
use crate::render::problems::{with_keys, with_problems};
use crate::render::table::{Mood, Sheet, cell, row, table, text};
use crate::render::words::{
    maybe_time, percent, rate, rate_in_both, size, state_label, time, time_left,
};
use crate::replicas::overview::described;
use replicas::Standby;

/// How long a person waits for the checks of the VMs, in place of reading that they are under way.
const CHECKS_AWAITED: Duration = Duration::from_secs(4);

/// Asks and prints.
pub(super) async fn run(
    daemon: &Daemon,
    gate: Option<Gate>,
    args: &StatusArgs,
) -> Result<(), Failure> {
    let mut full: FullStatus = daemon.ask(&Request::Status).await?;
    if args.client.json {
        let (standby, FullStatus { status, peers }) = (Standby::take(daemon, gate).await, &full);
        let problems = all_problems(status, peers, &standby);
        let answer = mark_partial(with_problems(&full, &problems), &peers.selections);
        return print_json(&with_keys(answer, &standby));
    }
    // A daemon of an earlier release has no description.
    let Ok(described) = described(daemon, CHECKS_AWAITED, false).await else {
        return print(&render(
            &full.status,
            &full.peers,
            &Standby::take(daemon, gate).await,
            args.all,
        ));
    };
    // The hosts must not be older than the description.
    full = daemon.ask(&Request::Status).await?;
    let mut out = overview(&described.present, &full, args.all);
    if is_verbose() {
        let standby = Standby::take(daemon, gate).await;
        out += &format!("\n{}", details(&full.status, &full.peers, &standby, args.all));
    }
    print(&out)
}

fn overview(now: &Present, FullStatus { status, peers }: &FullStatus, all: bool) -> String {
    let is_recent = |task: &&_| present::is_recent(task, SHOWN_FOR_MS);
    let tasks = Vec::from_iter(now.tasks.iter().filter(|it| all || is_recent(it)));
    let parts = [
        now.summary.clone(),
        present::problems("PROBLEMS", &now.causes, all || is_verbose()),
        present::vms(&now.vms, all),
        section_of_hosts(status, peers, is_verbose()),
        present::tasks(&tasks, &peers.selections),
    ];
    let parts = parts.iter().map(|it| it.trim_end()).filter(|it| !it.is_empty());
    Vec::from_iter(parts).join("\n\n")
}

/// Everything, for a daemon without a description. Evacuations that ended long ago need `all`.
fn render(status: &Status, peers: &PeerData, standby: &Standby, all: bool) -> String {
    let mut out = String::new();
    let problems = all_problems(status, peers, standby);
    if !problems.is_empty() {
        out.push_str("PROBLEMS\n");
        for problem in problems {
            let _ = writeln!(out, "! {problem}");
        }
        out.push('\n');
    }
    out + &section_of_hosts(status, peers, true) + &details(status, peers, standby, all)
}

fn section_of_hosts(status: &Status, peers: &PeerData, in_full: bool) -> String {
    let table =
        if in_full { hosts(&status.hosts, peers) } else { brief_hosts(&status.hosts, peers) };
    let mut out = format!("HOSTS, seen from {} (site {})\n{table}\n", status.node, status.site);
    let allowed = peers.outage.power.iter().filter(|(_, it)| it.may_switch_off);
    let allowed = Vec::from_iter(allowed.map(|(host, _)| host.as_str()));
    if !allowed.is_empty() {
        let _ = writeln!(out, "Switch off on battery once they are empty: {}", allowed.join(", "));
    }
    if !peers.outage.powered_off.is_empty() {
        let hosts = peers.outage.powered_off.join(", ");
        let _ = writeln!(out, "Powered off in order, and to be switched on again: {hosts}");
    }
    out
}

fn details(status: &Status, peers: &PeerData, standby: &Standby, all: bool) -> String {
    let mut out = String::new();
    if !status.links.is_empty() {
        let _ = write!(out, "\nLINKS\n{}\n", links(&status.links));
    }
    out.extend(standby.survival.iter().map(|it| crate::render::survival::section(it, false)));
    out.extend(standby.failover.iter().map(|it| crate::render::failover::section(it, false)));
    out.push_str(&standby.section());
    out.push_str(&operations::section(&standby.operations, all));
    out.push_str(&evacuations(&status.evacuations, peers, all));
    out
}

fn evacuations(evacuations: &[EvacuationInfo], peers: &PeerData, all: bool) -> String {
    let shown: Vec<&EvacuationInfo> =
        evacuations.iter().filter(|one| all || is_of_now(one, peers)).collect();
    let selection = |one: &&EvacuationInfo| {
        Some(format!("\n{} covers: {}", one.id, peers.selections.get(&one.id)?))
    };
    let partial: String = shown.iter().filter_map(selection).collect();
    let older = match evacuations.len() - shown.len() {
        0 => String::new(),
        1 => "\n1 ended evacuation is older than an hour: `lifeboat status --all` shows it."
            .to_owned(),
        n => {
            format!(
                "\n{n} ended evacuations are older than an hour: `lifeboat status --all` \
                 shows them."
            )
        }
    };
    match (evacuations, shown.as_slice()) {
        ([], _) => "\nNo evacuation has been started.".to_owned(),
        (_, []) => format!("\nNo evacuation is active.{older}"),
        (_, shown) => format!("\nEVACUATIONS\n{}{partial}{older}", table_of_evacuations(shown)),
    }
}

/// The problems that need no knowledge of replicas and owners.
pub(super) fn problems(status: &Status, peers: &PeerData) -> Vec<Problem> {
    all_problems(status, peers, &Standby::default())
}

/// Everything that a person should look at, with a problem for each host and each VM.
fn all_problems(status: &Status, peers: &PeerData, standby: &Standby) -> Vec<Problem> {
    let mut problems = cluster::in_detail(status, peers, |host| standby.remedy(host));
    let more = standby.problems.iter().filter(|it| !problems.contains(it));
    problems.extend(Vec::from_iter(more.cloned()));
    problems
}

fn brief_hosts(hosts: &[HostInfo], peers: &PeerData) -> String {
    let mut made = table(&["host", "site", "state", ">free memory", ">battery"]);
    for host in hosts {
        let (state, mood) = state_with_version(host, peers);
        let known = |text: String| Cell::new(if host.is_heard() { text } else { "-".to_owned() });
        made.add_row(vec![
            Cell::new(&host.name),
            Cell::new(&host.site),
            cell(state, mood),
            known(size(host.memory_free_bytes)),
            known(runtime(host, peers)),
        ]);
    }
    text(made)
}

fn state_with_version(host: &HostInfo, peers: &PeerData) -> (String, Mood) {
    match peers.incompatible_wire_versions.contains_key(&host.name) {
        true => ("incompatible".to_owned(), Mood::Bad),
        false => state_of(host),
    }
}

fn hosts(hosts: &[HostInfo], peers: &PeerData) -> String {
    text(sheet_of_hosts(hosts, peers))
}

fn sheet_of_hosts(hosts: &[HostInfo], peers: &PeerData) -> Sheet {
    let mut made = table(&[
        "host",
        "site",
        "state",
        ">free",
        "?>total",
        "?>cpu idle",
        "?>tx",
        "?>rx",
        ">runtime",
        ">remaining",
        ">blocked",
        "?>rtt",
        ">age",
    ]);
    for host in hosts {
        let (state, mood) = state_with_version(host, peers);
        let known = |text: String| if host.is_heard() { text } else { "-".to_owned() };
        let idle = percent(u64::from(host.cpu_free_permille), 1000);
        let stuck = if host.vms_stuck == 0 { Mood::Plain } else { Mood::Warning };
        made.add_row(vec![
            Cell::new(&host.name),
            Cell::new(&host.site),
            cell(state, mood),
            Cell::new(known(size(host.memory_free_bytes))),
            Cell::new(known(size(host.memory_total_bytes))),
            Cell::new(known(idle)),
            Cell::new(known(rate(host.nic_sent_bytes_per_sec))),
            Cell::new(known(rate(host.nic_received_bytes_per_sec))),
            Cell::new(known(runtime(host, peers))),
            Cell::new(known(host.vms_left.to_string())),
            cell(known(host.vms_stuck.to_string()), stuck),
            Cell::new(host.round_trip_us.map_or_else(|| "-".to_owned(), round_trip)),
            Cell::new(maybe_time(peers.data_age_ms.get(&host.name).copied())),
        ]);
    }
    made
}

fn runtime(host: &HostInfo, peers: &PeerData) -> String {
    match peers.outage.power.get(&host.name).filter(|it| !it.on_battery && !it.ups_unavailable) {
        Some(power) => {
            power.battery_ms.map_or("mains".to_owned(), |ms| format!("mains + {}", time(ms)))
        }
        None => maybe_time(host.runtime_left_ms),
    }
}

fn state_of(host: &HostInfo) -> (String, Mood) {
    let mood = match host.state.as_str() {
        "alive" => Mood::Plain,
        "suspected" | "unseen" | "left" => Mood::Warning,
        _ => Mood::Bad,
    };
    if !host.is_heard() {
        return (state_label(&host.state).to_owned(), mood);
    }
    match (host.hypervisor_up, host.takes_arrivals) {
        (false, _) => (format!("{}, no hypervisor", host.state), Mood::Bad),
        (true, false) => match &host.lacks {
            Some(what) => (format!("{}, no {what}", host.state), Mood::Bad),
            None => (format!("{}, drained", host.state), mood),
        },
        (true, true) => (host.state.clone(), mood),
    }
}

fn round_trip(microseconds: u64) -> String {
    match microseconds {
        0..1_000 => format!("{microseconds}us"),
        _ => format!("{}.{}ms", microseconds / 1_000, microseconds % 1_000 / 100),
    }
}

/// The links, with who may use them.
pub(super) fn links(links: &[LinkInfo]) -> String {
    let share = |tokens: u16| percent(tokens.into(), 1000);
    let mut made =
        table(&["link", ">capacity", ">traffic", ">use", "?>rtt", "~shares", "?allocated by"]);
    for link in links {
        let senders =
            link.senders.iter().filter(|one| one.tokens > 0 || one.sent_bytes_per_sec > 0);
        let senders = senders.map(|one| {
            let sent = rate(one.sent_bytes_per_sec);
            format!("{} {}: {sent}, {}", one.host, share(one.tokens), held_back(&one.held_back))
        });
        let issuers = link.issuers.iter().map(|one| format!("{} {}", one.host, share(one.tokens)));
        made.add_row(row([
            link.name.clone(),
            match link.capacity_assumed {
                true => format!("{} assumed", rate(link.capacity_bytes_per_sec)),
                false => rate_in_both(link.capacity_bytes_per_sec),
            },
            rate(link.arrived_bytes_per_sec),
            percent(link.arrived_bytes_per_sec, link.capacity_bytes_per_sec),
            round_trip(link.round_trip_us),
            or_dash(senders.collect()),
            or_dash(issuers.collect()),
        ]));
    }
    text(made)
}

fn held_back(by: &str) -> &str {
    match by {
        "tokens" => "limited by its share",
        "link" => "limited by the link",
        "source" => "limited by the host",
        other => other,
    }
}

fn or_dash(lines: Vec<String>) -> String {
    if lines.is_empty() { "-".to_owned() } else { lines.join("\n") }
}

fn table_of_evacuations(evacuations: &[&EvacuationInfo]) -> String {
    text(sheet_of_evacuations(evacuations))
}

fn sheet_of_evacuations(evacuations: &[&EvacuationInfo]) -> Sheet {
    let mut made = table(&[
        "id",
        "from",
        "to",
        "state",
        "?>started",
        ">arrived",
        ">remaining",
        ">blocked",
        "?>to send",
        ">ends in",
        "?>deadline in",
    ]);
    for one in evacuations {
        let state = match &one.merged_into {
            Some(id) if one.state == "active" => format!("active, merged into {id}"),
            _ => one.state.clone(),
        };
        let if_active = |text: String| match one.state.as_str() {
            "active" => text,
            _ => "-".to_owned(),
        };
        let deadline = match one.deadline_left_ms {
            Some(0) => "past".to_owned(),
            Some(left) => time(left),
            None => "none".to_owned(),
        };
        made.add_row(row([
            one.id.clone(),
            one.from.join(", "),
            one.to.join(", "),
            state,
            format!("{} ago", time(one.age_ms)),
            one.vms_arrived.to_string(),
            if_active((one.vms_left + one.vms_not_heard).to_string()),
            if_active(one.vms_stuck.to_string()),
            if_active(size(one.bytes_left)),
            if_active(maybe_time(time_left(one))),
            if_active(deadline),
        ]));
    }
    made
}

#[cfg(test)]
mod tests {
    use lifeboat_protocol::codes::Code;

    use super::*;
    use crate::api::samples::{self, evacuation, host, link, status, vm};
    use crate::api::{DoubleInfo, IssuerInfo, SenderInfo, VmInfo};
    use crate::render::table::text_within;

    fn render(status: &Status, peers: &PeerData, all: bool) -> String {
        super::render(status, peers, &Standby::default(), all)
    }

    #[test]
    fn where_all_is_well_there_are_no_problems() {
        let text = render(&status(), &PeerData::default(), false);
        assert!(text.starts_with("HOSTS, seen from a1 (site a)\nHOST"), "{text}");
        assert!(text.contains("No evacuation has been started."), "{text}");
    }

    #[test]
    fn problems_come_first_and_the_worst_of_them_first() {
        let mut status = status();
        status.hypervisor_down = Some("connection refused".to_owned());
        status.journal_failed = Some("no space left".to_owned());
        status.carrier_up = false;
        status.hosts[1].state = "dead".to_owned();
        status.evacuations = vec![EvacuationInfo {
            vms_left: 3,
            vms_stuck: 1,
            silent: vec!["a2".to_owned()],
            vms_not_heard: 2,
            vms_unknown: 1,
            remaining_ms: Some(90_000),
            deadline_ms: Some(70_000),
            ..evacuation()
        }];
        let hosts = vec!["a1".to_owned(), "b1".to_owned()];
        status.doubles = vec![DoubleInfo { name: "db".to_owned(), hosts }];
        status.uncertain = vec![VmInfo {
            reasons: vec!["a2 does not say".to_owned()],
            ..vm("web", "b1", "unknown")
        }];
        status.endless = vec![VmInfo {
            reasons: vec!["it does not converge".to_owned()],
            ..vm("hot", "a2", "moving")
        }];
        let text = render(&status, &PeerData::default(), false);
        let found: Vec<&str> = text.lines().filter(|line| line.starts_with('!')).collect();
        let expect = [
            "hypervisor of a1 does not answer: connection refused",
            "no space left",
            "carrier of a1",
            "b1 is unreachable",
            "db runs twice, on a1 and b1",
            "web on b1 is in doubt: a2 does not say",
            "hot may never leave a2: it does not converge",
            "1 VM blocked",
            "ends 30s after its deadline",
            "2 VMs remaining at the last report: a2",
        ];
        assert_eq!(found.len(), expect.len(), "{text}");
        let read = found.iter().map(|line| crate::api::compat::problem(line));
        let codes: Vec<Code> =
            read.filter(|it| it.code_name().is_some()).map(|it| it.code).collect();
        assert_eq!(
            codes,
            [
                Code::HypervisorDown,
                Code::JournalFailed,
                Code::CarrierFailed,
                Code::HostUnreachable,
                Code::VmDuplicate,
                Code::VmsBlocked,
                Code::DeadlineAtRisk,
                Code::HostUnreachable
            ]
        );
        for (found, expect) in found.iter().zip(expect) {
            assert!(found.contains(expect), "{found}: {expect}");
        }
        assert!(text.starts_with("PROBLEMS\n"), "{text}");
        let left = text.lines().last().unwrap().split_whitespace().nth(7);
        assert_eq!(left, Some("5"), "what is at a silent host has not left: {text}");
        status.carrier_failed = Some("the port 7420 is taken".to_owned());
        let text = render(&status, &PeerData::default(), false);
        assert!(text.contains("[carrier-failed]"), "{text}");
        assert!(text.contains("this host: the port 7420 is taken;"), "{text}");
    }

    #[test]
    fn what_has_to_be_started_is_a_problem_while_its_evacuation_is_of_now() {
        let mut status = status();
        let done = EvacuationInfo {
            state: "done".to_owned(),
            age_ms: 9_000_000,
            ended: vec![samples::moved("db")],
            ..evacuation()
        };
        let merged = EvacuationInfo { merged_into: Some(done.id.clone()), ..done.clone() };
        status.evacuations = vec![done, merged];
        let text = render(&status, &PeerData::default(), false);
        let expect = "PROBLEMS\ndb a1 b1 [arrived-shut-off]\n\n";
        assert!(samples::gists(&text).starts_with(expect), "{text}");
        status.evacuations[0].state = "cancelled".to_owned();
        assert!(!render(&status, &PeerData::default(), true).contains("PROBLEMS"));
    }

    #[test]
    fn a_journal_that_fails_on_another_host_is_a_problem() {
        let mut status = status();
        status.hosts[1].lacks = Some("journal".to_owned());
        status.hosts[1].takes_arrivals = false;
        let text = render(&status, &PeerData::default(), false);
        assert!(text.contains("on b1 [journal-failed]"), "{text}");
        assert!(text.contains("b1    b     alive, no journal"), "{text}");
        status.hosts[1].state = "dead".to_owned();
        assert!(
            !render(&status, &PeerData::default(), false).contains("journal"),
            "what it said last is old"
        );
    }

    #[test]
    fn what_ended_long_ago_is_only_counted() {
        let one = |id: &str, state: &str, age_ms| EvacuationInfo {
            id: id.to_owned(),
            state: state.to_owned(),
            age_ms,
            vms_left: 77,
            ..evacuation()
        };
        let many =
            [one("1", "cancelled", 9_000_000), one("2", "done", 9_000_000), one("3", "aborted", 9)];
        let text = evacuations(&many, &PeerData::default(), false);
        let ids: Vec<&str> = text.lines().filter_map(|line| line.split("  ").next()).collect();
        assert_eq!(ids[..4], ["", "EVACUATIONS", "ID", "2"], "{text}");
        assert!(text.contains("\n3 ") && !ids.contains(&"1"), "{text}");
        assert!(text.ends_with(
            "1 ended evacuation is older than an hour: `lifeboat status --all` shows it."
        ));
        assert!(!text.contains("77"), "the figures of another one: {text}");
        assert!(evacuations(&many, &PeerData::default(), true).contains("\n1   a"));
        assert!(
            evacuations(&many[..1], &PeerData::default(), false)
                .contains("No evacuation is active.")
        );
    }

    #[test]
    fn tables_fit_a_terminal_of_80_columns() {
        let mut gone = host("a1", "a");
        gone.takes_arrivals = false;
        gone.runtime_left_ms = Some(1_200_000);
        let made = sheet_of_hosts(&[gone, host("b1", "b")], &PeerData::default());
        let text = text_within(made, Some(80));
        assert!(text.lines().all(|line| line.starts_with('(') || line.len() <= 80), "{text}");
        assert!(text.contains("alive, drained") && text.contains("20m"), "{text}");
        let one = EvacuationInfo { deadline_left_ms: Some(600_000), ..evacuation() };
        let text = text_within(sheet_of_evacuations(&[&one]), Some(80));
        assert!(text.lines().all(|line| line.starts_with('(') || line.len() <= 80), "{text}");
        assert!(text.contains("68f3a2c100000007  a"), "{text}");
    }

    #[test]
    fn links_show_who_holds_what() {
        let text = links(&[LinkInfo {
            senders: vec![
                SenderInfo {
                    host: "a1".to_owned(),
                    tokens: 600,
                    sent_bytes_per_sec: 25_000_000,
                    held_back: "tokens".to_owned(),
                },
                SenderInfo {
                    host: "a2".to_owned(),
                    tokens: 0,
                    sent_bytes_per_sec: 0,
                    held_back: "idle".to_owned(),
                },
            ],
            issuers: vec![IssuerInfo { host: "b1".to_owned(), tokens: 1000 }],
            ..link("a>b")
        }]);
        assert!(text.contains("400 Mbit/s (47.7 MiB/s)"), "{text}");
        assert!(text.contains("a1 60%: 200 Mbit/s, limited by its share"), "{text}");
        assert!(!text.contains("a2"), "{text}");
        assert!(text.contains("b1 100%"), "{text}");
    }

    #[test]
    fn what_is_assumed_of_a_link_is_not_told_as_measured() {
        let text = links(&[LinkInfo { capacity_assumed: true, ..link("a>b") }]);
        assert!(text.contains("400 Mbit/s assumed"), "{text}");
    }

    #[test]
    fn a_peer_with_another_wire_version_is_not_called_unreachable() {
        let mut status = status();
        status.hosts[1].state = "dead".to_owned();
        let peers = PeerData {
            data_age_ms: [("b1".to_owned(), 120_000)].into(),
            incompatible_wire_versions: [("b1".to_owned(), 13)].into(),
            ..PeerData::default()
        };
        let [problem] = &problems(&status, &peers)[..] else { panic!("one problem is expected") };
        assert!(
            problem.text.starts_with("b1 ") && problem.code == Code::VersionIncompatible,
            "{problem}"
        );
        assert!(problem.text.ends_with("upgrade it"), "{problem}");
        let text = hosts(&status.hosts, &peers);
        assert!(text.contains("incompatible") && text.trim_end().ends_with("2m"), "{text}");

        // A third host passes its status on.
        status.hosts[1].state = "alive".to_owned();
        assert_eq!(problems(&status, &peers), std::slice::from_ref(problem));
    }

    #[test]
    fn what_is_not_heard_is_not_made_up() {
        let mut silent = host("b1", "b");
        silent.state = "unseen".to_owned();
        silent.hypervisor_up = false;
        let text = hosts(&[silent], &PeerData::default());
        assert!(text.contains("unseen") && !text.contains("hypervisor"), "{text}");
        assert!(!text.contains("GiB"), "{text}");
    }
}
