//! The problems of hosts, links and evacuations.

use std::collections::BTreeSet;

use lifeboat_protocol::{codes::Code, wire};

use crate::{
    api::{
        EvacuationInfo, HostInfo, Status,
        peer_data::{PeerData, Reachability},
    },
    problem,
    problem::Problem,
    render::{
        differences,
        words::{
            about, ended, endless, fallen, hypervisors_down, inventory_pending, lost,
            not_heard_from, runs_twice, state_label, time, time_left, uncertain, vms,
        },
    },
};

/// Evacuations and operations that have ended are shown for so long after their start: an hour.
pub const SHOWN_FOR_MS: u64 = 3_600_000;

/// Most VMs in doubt, and most whose migrations may never end, that have a problem of their own.
const UNCERTAIN_SHOWN: usize = 8;
/// Most problems of one code that the description has.
const ALIKE_SHOWN: usize = 4;

/// Whether an evacuation is recent or active, or still drains hosts.
pub fn is_of_now(one: &EvacuationInfo, peers: &PeerData) -> bool {
    let drains = one.state == "done" && !peers.selections.contains_key(&one.id);
    one.state == "active" || drains || one.age_ms <= SHOWN_FOR_MS
}

/// One problem for each host and each VM, as the JSON of `status` has them. `remedy`: what to do about a host that does
/// not answer.
pub fn in_detail(
    status: &Status,
    peers: &PeerData,
    remedy: impl Fn(&HostInfo) -> String,
) -> Vec<Problem> {
    let mut problems = peers.outage.problems(status);
    problems.extend(of_hosts(status, peers));
    let silent = status.hosts.iter().filter(|host| {
        !matches!(&*host.state, "alive" | "left")
            && host.name != status.node
            && !peers.incompatible_wire_versions.contains_key(&host.name)
            && !peers.outage.switched_off.contains(&host.name)
    });
    problems.extend(silent.map(|host| match &*host.state {
        "unseen" => {
            problem!(HostUnreachable, "{} has not been seen yet; {}", host.name, remedy(host))
        }
        state => {
            problem!(HostUnreachable, "{} is {}; {}", host.name, state_label(state), remedy(host))
        }
    }));
    problems.extend(status.doubles.iter().map(runs_twice));
    problems.extend(status.uncertain.iter().take(UNCERTAIN_SHOWN).map(uncertain));
    problems.extend(status.endless.iter().take(UNCERTAIN_SHOWN).map(endless));
    let named = status.doubles.len() + status.uncertain.len().min(UNCERTAIN_SHOWN);
    problems.extend(of_evacuations(status, peers, named));
    let waiting =
        status.evacuations.iter().filter(|it| it.state == "active" && !it.silent.is_empty());
    problems
        .extend(waiting.map(|it| not_heard_from(it).about(format_args!("evacuation {}", it.id))));
    distinct(problems)
}

/// Those that name no unreachable host and no single VM.
pub(crate) fn beside_outages(status: &Status, peers: &PeerData) -> Vec<Problem> {
    let mut problems = peers.outage.problems(status);
    // This host's own message about its battery stands for its site.
    let is_near =
        |host: &String| status.hosts.iter().any(|it| it.name == *host && it.site == status.site);
    let is_told = peers.daemon_problems.iter().any(|it| it.code == Code::OnBattery)
        && peers.outage.power.iter().all(|(host, it)| !it.on_battery || is_near(host));
    problems.retain(|it| it.code != Code::VmsStranded && !(is_told && it.code == Code::OnBattery));
    problems.extend(of_hosts(status, peers));
    let named = status.doubles.len() + status.uncertain.len();
    problems.extend(of_evacuations(status, peers, named));
    problems.retain(|it| it.code != Code::VmConflict || peers.conflicts.is_empty());
    few_of_each(distinct(problems), "lifeboat status --json")
}

/// Keeps the first problems of each code, and counts the others. `command` lists them all.
pub fn few_of_each(problems: Vec<Problem>, command: &str) -> Vec<Problem> {
    let mut kept: Vec<Problem> = Vec::new();
    for problem in &problems {
        let is_alike = |it: &&Problem| it.code_name() == problem.code_name();
        let (earlier, all) =
            (kept.iter().filter(is_alike).count(), problems.iter().filter(is_alike).count());
        if earlier + 1 == ALIKE_SHOWN && all > ALIKE_SHOWN {
            let more = all - ALIKE_SHOWN;
            kept.push(
                problem
                    .reworded(|text| format!("{text} (`{command}` lists {more} more like this)")),
            );
        } else if earlier < ALIKE_SHOWN {
            kept.push(problem.clone());
        }
    }
    kept
}

/// Evacuations that have moved VMs for each other report the same problems.
fn distinct(mut problems: Vec<Problem>) -> Vec<Problem> {
    let mut told = BTreeSet::new();
    problems.retain(|problem| told.insert(problem.clone()));
    problems
}

fn of_hosts(status: &Status, peers: &PeerData) -> Vec<Problem> {
    let (own, mut problems) = (&status.node, Vec::new());
    if let Some(why) = &status.hypervisor_down {
        problems.push(problem!(
            HypervisorDown,
            "the hypervisor of {own} does not answer: {why}; run `lifeboat doctor`"
        ));
    }
    if let Some(why) = &status.journal_failed {
        problems.push(problem!(
            JournalFailed,
            "the journal of {own} cannot be written, so no migration can start: {why}; \
             check the disk of state_dir"
        ));
    }
    if !status.carrier_up {
        let what = "no VM can migrate from or to this host";
        problems.push(match &status.carrier_failed {
            Some(why) => problem!(
                CarrierFailed,
                "the carrier of {own} cannot be started, so {what}: {why}; see `journalctl \
                 -u lifeboat`"
            ),
            None => problem!(
                CarrierFailed,
                "the carrier of {own} does not answer, so {what}; see `journalctl -u \
                 lifeboat`"
            ),
        });
    }
    if let Some(why) = &status.carrier_differs {
        problems.push(problem!(
            CarrierOutdated,
            "the carrier of {own} has an outdated configuration and is replaced once idle: \
             {why}; to interrupt its migrations and replace it now, stop the daemon, run \
             `lifeboat carrier --stop` and start the daemon"
        ));
    }
    problems.extend(peers.daemon_problems.iter().cloned());
    problems.extend(differences::problems(&peers.differences));
    problems.extend(peers.refused_keys.iter().cloned());
    for host in status.hosts.iter().filter(|host| host.name != *own) {
        if let Some(version) = peers.incompatible_wire_versions.get(&host.name) {
            let remedy = match *version < wire::NEWEST {
                true => "upgrade it",
                false => "upgrade this host",
            };
            problems.push(problem!(
                VersionIncompatible,
                "{} uses wire version {version} and {own} version {}, so they cannot \
                     communicate; {remedy}",
                host.name,
                wire::NEWEST
            ));
        }
        if host.is_heard() && !host.hypervisor_up {
            problems.push(problem!(
                HypervisorDown,
                "the hypervisor of {} does not answer; run `lifeboat doctor` there",
                host.name
            ));
        }
        if let Some(what) = host.lacks.as_ref().filter(|_| host.is_heard()) {
            let code = if what == "journal" { Code::JournalFailed } else { Code::CarrierFailed };
            problems.push(Problem::new(
                code,
                format!(
                    "the {what} of {0} does not work, so no migration can start there; run \
                 `lifeboat status` on {0}",
                    host.name
                ),
            ));
        }
    }
    for link in status.links.iter().filter(|link| link.contested_slices > 0) {
        problems.push(problem!(
            SiteSplit,
            "two hosts allocate the same {} slices of link {}: the destination site is \
             partitioned; run `lifeboat status` on its hosts",
            link.contested_slices,
            link.name
        ));
    }
    problems
}

/// `named`: how many VMs in doubt have a problem of their own.
fn of_evacuations(status: &Status, peers: &PeerData, named: usize) -> Vec<Problem> {
    let mut problems = Vec::new();
    let movers =
        status.evacuations.iter().filter(|one| one.merged_into.is_none() && is_of_now(one, peers));
    for one in movers {
        problems.extend(one.ended.iter().map(ended));
        // What happens to a VM after the end is no fault of the evacuation.
        if one.state == "active" {
            problems.extend(fallen(one));
        }
        problems.extend(lost(one));
    }
    problems.extend(status.evacuations.iter().flat_map(|one| troubles(one, named)));
    problems
}

/// `shown`: how many VMs are named already that are nowhere for certain.
fn troubles(one: &EvacuationInfo, shown: usize) -> Vec<Problem> {
    let mut problems = Vec::new();
    if one.state != "active" {
        return problems;
    }
    let id = &one.id;
    if one.vms_unknown as usize > shown {
        problems.push(problem!(
            VmInDoubt,
            "evacuation {id}: {} in doubt; see `lifeboat vms --state unknown`",
            vms(one.vms_unknown as usize)
        ));
    }
    if one.vms_stuck > 0 {
        problems.push(problem!(
            VmsBlocked,
            "task {id}: {} blocked; see `lifeboat report {id}`",
            vms(one.vms_stuck as usize)
        ));
    }
    let unseen =
        [about(&one.distant, inventory_pending), about(&one.hypervisor_down, hypervisors_down)];
    problems.extend(unseen.iter().flatten().map(|it| it.about(format_args!("evacuation {id}"))));
    if let (Some(left), Some(deadline)) = (time_left(one), one.deadline_ms)
        && one.age_ms + left > deadline
    {
        problems.push(problem!(
            DeadlineAtRisk,
            "evacuation {id}: at the current rate it ends {} after its deadline; see \
             `lifeboat report {id}`",
            time(one.age_ms + left - deadline)
        ));
    }
    problems
}
