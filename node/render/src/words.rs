//! Quantities as people read them, always with their unit.

use std::borrow::Borrow;
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, SystemTime};

use crate::api::{
    DoubleInfo, EvacuationInfo, GoneInfo, HostInfo, LateInfo, MovedInfo, Report, VmInfo,
    recovered::Recovered,
};
use crate::units::{ByteSize, Rate, format_duration};
use crate::{api::compat, problem, problem::Problem};

/// Bytes.
pub fn size(bytes: u64) -> String {
    ByteSize(bytes).to_string()
}

/// Bytes per second, in bits: the unit of links.
pub fn rate(bytes_per_sec: u64) -> String {
    Rate::from_bytes_per_sec(bytes_per_sec).to_string()
}

/// Bytes per second, in bits and in bytes.
pub fn rate_in_both(bytes_per_sec: u64) -> String {
    format!("{} ({}/s)", rate(bytes_per_sec), size(bytes_per_sec))
}

/// A time, with as many digits as matter.
pub fn time(milliseconds: u64) -> String {
    let rounded = |unit: u64| {
        let units = milliseconds.saturating_add(unit / 2) / unit;
        Duration::from_millis(units.saturating_mul(unit))
    };
    match milliseconds {
        0..1_000 => format!("{milliseconds}ms"),
        1_000..9_950 => {
            let tenths = (milliseconds + 50) / 100;
            format!("{}.{}s", tenths / 10, tenths % 10)
        }
        9_950..3_600_000 => format_duration(rounded(1_000)),
        3_600_000..86_400_000 => format_duration(rounded(60_000)),
        _ => format_duration(rounded(3_600_000)),
    }
}

/// A time in seconds, as the demo prints it.
pub fn seconds(milliseconds: u64) -> String {
    match milliseconds {
        0..1_000 => format!("{milliseconds}ms"),
        1_000..100_000 => format!("{:.1}s", milliseconds as f64 / 1000.0),
        _ => format!("{}min {:02}s", milliseconds / 60_000, milliseconds / 1000 % 60),
    }
}

/// Part of a whole in whole per cent.
pub fn whole_percent(part: u64, whole: u64) -> u64 {
    let percent = (u128::from(part) * 100 + u128::from(whole) / 2) / u128::from(whole.max(1));
    u64::try_from(percent).unwrap_or(u64::MAX)
}

/// A time that may not be known.
pub fn maybe_time(milliseconds: Option<u64>) -> String {
    known(milliseconds.map(time))
}

/// What may not be known.
pub fn known(value: Option<String>) -> String {
    value.unwrap_or_else(|| "unknown".to_owned())
}

/// Longest name of a VM in a table, in characters.
const LONGEST_NAME: usize = 32;

/// A VM's name as tables show it: of a long one both ends, in which such names differ.
pub fn short(name: &str) -> String {
    let length = name.chars().count();
    if length <= LONGEST_NAME {
        return name.to_owned();
    }
    let end = LONGEST_NAME / 2;
    let begin = LONGEST_NAME - end - 1;
    let first: String = name.chars().take(begin).collect();
    let last: String = name.chars().skip(length - end).collect();
    format!("{first}…{last}")
}

/// VMs of which it is not certain where they run, and of which no host that is heard says that they have to leave:
/// copies that wait at a destination.
pub fn uncertain_elsewhere(report: &Report) -> impl Iterator<Item = &VmInfo> {
    let is_heard = |vm: &VmInfo| !report.evacuation.silent.contains(&vm.host);
    let listed = move |vm: &VmInfo| {
        report.waiting.iter().any(|one| one.id == vm.id && (one.host == vm.host || is_heard(one)))
    };
    let all = report.uncertain.iter().filter(|_| report.evacuation.vms_unknown > 0);
    all.filter(move |vm| !listed(vm))
}

/// Which VM waits for whom, and what can be done.
pub fn uncertain(vm: &VmInfo) -> Problem {
    let why = match vm.reasons.as_slice() {
        [] => problem!(
            VmInDoubt,
            "both hosts are checking their copies; do not start it, and watch `lifeboat \
             status`"
        ),
        reasons => compat::problem(&reasons.join("; ")),
    };
    why.reworded(|why| format!("{} on {} is in doubt: {why}", vm.name, vm.host))
}

/// That the move of a VM may never end, why, and what to do.
pub fn endless(vm: &VmInfo) -> Problem {
    let why = compat::problem(&vm.reasons.join("; "));
    why.reworded(|why| format!("{} may never leave {}: {why}", vm.name, vm.host))
}

/// That a VM runs twice, and what to do.
pub fn runs_twice(double: &DoubleInfo) -> Problem {
    compat::problem(&lifeboat_protocol::view::runs_twice(&double.name, &double.hosts))
}

/// How many VMs were recovered, and the age of the oldest data.
pub fn recovered(all: &[Recovered]) -> String {
    match all.iter().max_by_key(|one| one.data_age_ms).and_then(Recovered::data_age) {
        Some(age) => format!("{} recovered from data up to {age} old", all.len()),
        None => format!("{} recovered from shared storage", all.len()),
    }
}

/// That a VM ended on its way, and what to do.
pub fn ended(one: &MovedInfo) -> Problem {
    compat::problem(&lifeboat_protocol::view::ended_on_its_way(&one.name, &one.from, &one.to))
}

/// VMs that have arrived and are not known to run since, by host and by what is known of them, and what to do.
pub fn fallen(one: &EvacuationInfo) -> Vec<Problem> {
    let mut alike: BTreeMap<(&str, &[String]), Vec<&str>> = BTreeMap::new();
    for fallen in &one.fallen {
        alike.entry((&fallen.now, &fallen.hosts)).or_default().push(&fallen.vm.name);
    }
    let line = |((now, hosts), names): ((&str, &[String]), Vec<&str>)| {
        let (host, names) = (hosts.join(" and "), names.join(", "));
        match now {
            "unheard" => problem!(
                NotConfirmedRunning,
                "{host} or its hypervisor does not answer, so these VMs are not \
                 confirmed running: {names}; run `lifeboat status` there, and `lifeboat \
                 recover` only if it is powered off (if a whole site is \
                 unreachable, the link is probably down and they still run)"
            ),
            "shut_off" => problem!(
                ArrivedShutOff,
                "shut off on {host}, but running before migration: {names}; run `virsh \
                 start` there unless they should stay off"
            ),
            _ => problem!(
                VmMissing,
                "arrived on {host}, but now on no reachable host: {names}; unless they \
                 were removed or `lifeboat owners` names another host, `lifeboat recover` them or boot them from their disks \
                 with `virsh start`"
            ),
        }
    };
    alike.into_iter().map(line).collect()
}

/// What is known of VMs that had to leave, were not moved, and are gone all the same, by host, and what to do.
pub fn gone<'a>(all: impl Iterator<Item = &'a GoneInfo>) -> Vec<Problem> {
    type Alike<'a> = (&'a str, &'a str, Option<&'a str>, &'a [String]);
    let mut alike: BTreeMap<Alike<'_>, Vec<&str>> = BTreeMap::new();
    for one in all {
        let kind = (&*one.how, &*one.host, one.by.as_deref(), &*one.unheard);
        alike.entry(kind).or_default().push(&one.name);
    }
    let line = |((how, host, by, unheard), names): (Alike<'_>, Vec<&str>)| {
        let names = names.join(", ");
        if how == "unlisted" {
            return problem!(
                VmMissing,
                "last seen on a host that is no longer in the configuration: {names}; they may \
                 still run there, so check that host before starting them elsewhere"
            );
        }
        if !unheard.is_empty() {
            return problem!(
                VmMissing,
                "missing from {host} and all reachable hosts: {names}; run `virsh list \
                 --all` on the unreachable {}",
                unheard.join(", ")
            );
        }
        match (how, by) {
            ("elsewhere", Some(by)) => {
                Problem::other(format!("moved to {host} by evacuation {by}: {names}"))
            }
            ("elsewhere", None) => Problem::other(format!(
                "moved to {host} or started there outside lifeboat: {names}"
            )),
            ("unheard", _) => problem!(
                HostUnreachable,
                "last reported on {host}, which is unreachable: {names}; run `lifeboat \
                 doctor` there"
            ),
            ("sought", _) => problem!(
                VmMissing,
                "no longer on {host}, being located: {names}; see `lifeboat vms`"
            ),
            ("with_host", _) => problem!(
                VmLost,
                "lost on {host} when it, its hypervisor or its daemon went down: {names}; \
                 unless they were removed, boot them from their disks with `virsh start`"
            ),
            _ => problem!(
                VmVanished,
                "stopped or removed on {host} before migration: {names}; if unintended, \
                 check the libvirt log there"
            ),
        }
    };
    alike.into_iter().map(line).collect()
}

/// Those of them that may be lost although nobody has ended them.
pub fn lost(one: &EvacuationInfo) -> Vec<Problem> {
    let is_lost =
        |one: &&GoneInfo| matches!(&*one.how, "with_host" | "unlisted") || !one.unheard.is_empty();
    gone(one.gone.iter().filter(is_lost))
}

/// Those of them that somebody has ended or removed, or that have ended by themselves.
pub fn removed(one: &EvacuationInfo) -> Vec<Problem> {
    gone(one.gone.iter().filter(|one| one.how == "ended" && one.unheard.is_empty()))
}

/// Who does not know yet what was asked for.
pub fn learn_later(hosts: &[String]) -> String {
    format!("Unreachable, and notified when they reconnect: {}", hosts.join(", "))
}

/// Why one was ended although nobody cancelled it.
pub fn barred(one: &EvacuationInfo, by: &str) -> Problem {
    problem!(
        EvacuationConflict,
        "it conflicts with the earlier evacuation {by}, which drains {}; if that one is \
         wrong, run `lifeboat cancel {by}` and evacuate again",
        one.to.join(", ")
    )
}

/// That VMs are not expected to leave in time.
pub fn not_in_time<'a>(late: impl Iterator<Item = &'a LateInfo>) -> Problem {
    let late = late.map(|one| (&one.name[..], one.by_ms, one.limit == "power"));
    compat::problem(&lifeboat_protocol::node::foresight::not_in_time(late))
}

/// When an evacuation ends at the present rate: only what can leave has a rate.
pub fn time_left(evacuation: &EvacuationInfo) -> Option<u64> {
    evacuation.remaining_ms.filter(|_| evacuation.vms_left > 0)
}

/// Part of a whole in per cent.
pub fn percent(part: u64, whole: u64) -> String {
    let permille = u128::from(part) * 1000 / u128::from(whole.max(1));
    match (permille / 10, permille % 10) {
        (whole, tenth) if whole < 10 => format!("{whole}.{tenth}%"),
        (whole, _) => format!("{whole}%"),
    }
}

/// "1 VM", "2 VMs".
pub fn vms(count: usize) -> String {
    match count {
        1 => "1 VM".to_owned(),
        count => format!("{count} VMs"),
    }
}

/// "a1", "a1 and a2", "a1, a2 and a3".
pub fn listed(names: &BTreeSet<&str>) -> String {
    match Vec::from_iter(names.iter().copied()).split_last() {
        Some((last, others @ [_, ..])) => format!("{} and {last}", others.join(", ")),
        _ => String::from_iter(names.iter().copied()),
    }
}

/// "at site b" for several hosts of one site, and otherwise "on b1" or "on b1 and c1".
pub fn place(names: &BTreeSet<&str>, hosts: &[HostInfo]) -> String {
    let site = |name: &&str| hosts.iter().find(|it| it.name == *name).map(|it| &it.site);
    match Vec::from_iter(BTreeSet::from_iter(names.iter().map(site)))[..] {
        [Some(site)] if names.len() > 1 => format!("at site {site}"),
        _ => format!("on {}", listed(names)),
    }
}

/// The hosts to be emptied that are not heard, and what is known to be left there.
pub fn not_heard_from(evacuation: &EvacuationInfo) -> Problem {
    let hosts = evacuation.silent.join(", ");
    match evacuation.vms_not_heard {
        0 => hosts_unreachable(&hosts),
        left => problem!(
            HostUnreachable,
            "unreachable, with {} remaining at the last report: {hosts}; run `lifeboat \
             doctor` there, or `lifeboat recover` if it is off",
            vms(left as usize)
        ),
    }
}

/// A moment in UTC.
pub fn moment(time: SystemTime) -> String {
    humantime::format_rfc3339_millis(time).to_string()
}

pub fn hosts_unreachable(hosts: &str) -> Problem {
    problem!(
        HostUnreachable,
        "unreachable, VMs unknown: {hosts}; run `lifeboat doctor` there, or `lifeboat recover` if it is off"
    )
}

pub fn hypervisors_down(hosts: &str) -> Problem {
    problem!(HypervisorDown, "hypervisor down, VMs unknown: {hosts}; run `lifeboat doctor` there")
}

pub fn inventory_pending(hosts: &str) -> Problem {
    problem!(VmsUnknown, "waiting for VM inventory from: {hosts}; try again in a few seconds")
}

/// One problem for each kind of source host whose VMs an evacuation cannot see.
pub fn unseen_sources(one: &EvacuationInfo) -> Vec<Problem> {
    let silent = (!one.silent.is_empty()).then(|| not_heard_from(one));
    let others =
        [about(&one.distant, inventory_pending), about(&one.hypervisor_down, hypervisors_down)];
    silent.into_iter().chain(others.into_iter().flatten()).collect()
}

/// A message about these hosts, if there are any.
pub fn about(hosts: &[impl Borrow<str>], message: fn(&str) -> Problem) -> Option<Problem> {
    (!hosts.is_empty()).then(|| message(&hosts.join(", ")))
}

/// How a host's or VM's `state` in the JSON is shown.
pub fn state_label(state: &str) -> &str {
    match state {
        "dead" => "unreachable",
        "left" => "stopped",
        "resting" => "not migrating",
        other => other,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_have_the_digits_that_matter() {
        let check = |milliseconds: u64, expect: &str| assert_eq!(time(milliseconds), expect);
        check(0, "0ms");
        check(999, "999ms");
        check(1_000, "1.0s");
        check(3_449, "3.4s");
        check(9_949, "9.9s");
        check(9_950, "10s");
        check(59_999, "1m");
        check(200_400, "3m 20s");
        check(3_599_600, "1h");
        check(5_430_000, "1h 31m");
        check(90_000_000, "1day 1h");
        time(u64::MAX);
    }

    #[test]
    fn rates_name_both_units() {
        assert_eq!(rate_in_both(50_000_000), "400 Mbit/s (47.7 MiB/s)");
        assert_eq!(percent(1, 3), "33%");
        assert_eq!(percent(1, 40), "2.5%");
        assert_eq!(percent(1, 0), "100%");
    }

    #[test]
    fn long_names_are_shortened_in_the_middle() {
        assert_eq!(short("web"), "web");
        let long = format!("{}-1", "database".repeat(20));
        assert_eq!(short(&long), "databasedatabas…tabasedatabase-1");
        assert_eq!(short(&long).chars().count(), LONGEST_NAME);
    }

    #[test]
    fn moments_are_utc() {
        let time = SystemTime::UNIX_EPOCH + Duration::from_millis(1_700_000_000_123);
        assert_eq!(moment(time), "2023-11-14T22:13:20.123Z");
    }

    #[test]
    fn seconds_have_the_digits_that_matter() {
        let check = |milliseconds: u64, expect: &str| assert_eq!(seconds(milliseconds), expect);
        check(0, "0ms");
        check(999, "999ms");
        check(1_234, "1.2s");
        check(99_999, "100.0s");
        check(125_000, "2min 05s");
    }

    #[test]
    fn parts_are_rounded() {
        assert_eq!(whole_percent(1, 3), 33);
        assert_eq!(whole_percent(2, 3), 67);
        assert_eq!(whole_percent(1, 0), 100);
        assert_eq!((vms(1), vms(2)), ("1 VM".to_owned(), "2 VMs".to_owned()));
    }
}
