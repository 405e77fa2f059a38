//! `lifeboat points`: the recovery points of all hosts.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use clap::Args;

use serde::de::DeserializeOwned;

use super::reworded;
use crate::{
    api::{
        points::{PointRequest, Points, ServiceInfo},
        replicas::ReplicaRequest,
        savings::FullReport,
    },
    args::{ClientArgs, values::name},
    connect::Daemon,
    failure::Failure,
    output::{print, print_json, remark},
    problem,
    problem::Problem,
    render::{
        replicas::{instant, span},
        table::{row, table, text},
        words::{short, size},
    },
    units::parse_duration,
};

const HELP: &str = "\
Examples:
  lifeboat points db
  lifeboat recover --test db --at 2026-03-01T09:14:07.120Z

The `--keep-` options of `lifeboat protect` say which points are kept. \
TIME is in UTC, and is what --at takes. A VM's points are in the order in which they were taken, \
even if a clock was wrong.

Exit status:
  0  the list was printed
  1  no daemon answers, or a host cannot list its points
  2  invalid arguments or configuration, or a VM without recovery points";

const CLOCKS_AGREE_WITHIN_MS: u64 = 60_000;

/// List the recovery points.
#[derive(Debug, Args)]
#[command(after_long_help = HELP)]
pub(crate) struct PointsArgs {
    /// Only these VMs, by name, UUID or a pattern such as 'web*'.
    #[arg(value_name = "VM", value_parser = name)]
    pub(super) vms: Vec<String>,
    #[command(flatten)]
    pub(super) client: ClientArgs,
}

pub(super) async fn request<T: DeserializeOwned>(
    daemon: &Daemon,
    request: &PointRequest,
) -> Result<T, Failure> {
    daemon.call(request, ReplicaRequest::WITHIN).await.map_err(reworded)
}

fn unix_ms(time: SystemTime) -> u64 {
    time.duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as u64
}

/// The value of `--at`, in Unix milliseconds.
pub(super) fn parse_at(text: &str) -> Result<u64, String> {
    let (text, now) = (text.trim(), SystemTime::now());
    let age =
        Some(text.trim_end_matches("ago").trim()).filter(|it| it.ends_with(char::is_alphabetic));
    let exact = parse_time(text);
    match exact.map(|it| it.0).or_else(|| now.checked_sub(parse_duration(age?).ok()?)) {
        None => Err("give a time in UTC such as '2026-03-01 09:14' or 2026-03-01T09:14:07Z, a time with an offset such as 2026-03-01T10:14+01:00, or an age such as 90m".into()),
        // `lifeboat points` shows fractions, and its points may be dated in the future.
        Some(time) if time > now + Duration::from_secs(300) && !text.contains('.') => Err("that is in the future; times are in UTC".into()),
        Some(time) => {
            // It may be meant as local time, which would choose another point.
            if exact.is_some_and(|(_, has_zone)| !has_zone) {
                remark(&format!("The time {text} is taken as UTC. For local time, add its offset, such as +01:00."));
            }
            // A whole second includes its fractions.
            Ok(unix_ms(time) + if exact.is_some() && !text.contains('.') { 999 } else { 0 })
        }
    }
}

/// A time of RFC 3339 whose seconds and zone may be left out, and whether it has a zone.
fn parse_time(text: &str) -> Option<(SystemTime, bool)> {
    let (date, rest) = text.split_once(['T', ' '])?;
    let end = rest.find(|sign: char| !sign.is_ascii_digit() && !":.".contains(sign));
    let (clock, zone) = rest.split_at(end.unwrap_or(rest.len()));
    let seconds = if clock.len() == "00:00".len() { ":00" } else { "" };
    let offset = Some(zone.trim()).filter(|it| !["", "UTC"].contains(it)).unwrap_or("Z");
    Some((parse_with_zone(&format!("{date}T{clock}{seconds}{offset}"))?, !zone.is_empty()))
}

/// A time of RFC 3339, in UTC or with an offset.
fn parse_with_zone(text: &str) -> Option<SystemTime> {
    if text.ends_with('Z') {
        return humantime::parse_rfc3339(text).ok();
    }
    let (local, zone) = text.split_at_checked(text.len().checked_sub("+00:00".len())?)?;
    let local = humantime::parse_rfc3339(&format!("{local}Z")).ok()?;
    let (sign, offset) = zone.split_at_checked(1)?;
    let offset = humantime::parse_rfc3339(&format!("1970-01-01T{offset}:00Z")).ok()?;
    let offset = offset.duration_since(SystemTime::UNIX_EPOCH).ok()?;
    match sign {
        "+" => local.checked_sub(offset),
        "-" => local.checked_add(offset),
        _ => None,
    }
}

pub(super) fn incomplete(unreachable: &[String]) -> Option<Problem> {
    let hosts = unreachable.join(", ");
    (!hosts.is_empty()).then(|| {
        problem!(
            HostUnreachable,
            "any recovery points on {hosts} are left out; run `lifeboat doctor` there"
        )
    })
}

/// The readiness checks of the VMs that an evacuation has booted, as far as their hosts still know them.
pub(crate) async fn services(daemon: &Daemon, full: &FullReport) -> Vec<ServiceInfo> {
    let restarted = full
        .report
        .arrived
        .iter()
        .filter(|vm| full.restarted.contains_key(&vm.id))
        .map(|vm| (&vm.id, &vm.to));
    let booted = Vec::from_iter(restarted.chain(full.recovered.iter().map(|vm| (&vm.id, &vm.to))));
    if booted.is_empty() {
        return Vec::new();
    }
    let mut all: Vec<ServiceInfo> = crate::connect::optional(
        "whether the booted VMs are ready",
        daemon.ask(&PointRequest::Services {}).await,
    );
    all.retain(|it| booted.contains(&(&it.id, &it.host)));
    all.sort_by_key(|it| it.booted_at_ms);
    all
}

pub(super) async fn run(daemon: &Daemon, args: &PointsArgs) -> Result<(), Failure> {
    let all: Points = request(daemon, &PointRequest::Points { vms: args.vms.clone() }).await?;
    let now_ms = unix_ms(SystemTime::now());
    let is_future = |time_ms: u64| time_ms > now_ms + CLOCKS_AGREE_WITHIN_MS;
    if args.client.json {
        let mut value = serde_json::json!(all);
        for (index, one) in all.points.iter().enumerate() {
            value["points"][index]["time"] = instant(one.time_ms).into();
            value["points"][index]["in_future"] = is_future(one.time_ms).into();
        }
        return print_json(&value);
    }
    if all.points.iter().any(|it| is_future(it.time_ms)) {
        remark(
            "warning: some points are dated in the future, so a clock is or was wrong; choose points by their order [point-in-future]",
        );
    }
    incomplete(&all.unreachable).inspect(|text| remark(&format!("warning: {text}")));
    let mut made = table(&["vm", "host", "time", ">age", ">space", "consistency"]);
    for one in &all.points {
        let consistency = match (one.together, one.quiesced) {
            (true, _) => "group",
            (_, true) => "file systems",
            _ => "crash",
        };
        let age = match is_future(one.time_ms) {
            true => "future".into(),
            false => span(now_ms.saturating_sub(one.time_ms) / 1000),
        };
        made.add_row(row([
            short(&one.name),
            one.host.clone(),
            instant(one.time_ms),
            age,
            size(one.bytes),
            match one.blank_disks.len() {
                0 => consistency.into(),
                1 => format!("{consistency}; 1 blank disk"),
                count => format!("{consistency}; {count} blank disks"),
            },
        ]));
    }
    print(&if all.points.is_empty() {
        "No recovery points; see `lifeboat replicas`.".into()
    } else {
        text(made)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_needs_its_date_and_an_age_its_unit() {
        assert_eq!(parse_at(&instant(1_700_000_000_123)), Ok(1_700_000_000_123));
        assert_eq!(parse_at("2023-11-14 22:13:20Z"), Ok(1_700_000_000_999));
        for local in ["2023-11-14T23:13:20+01:00", "2023-11-14T18:43:20-03:30"] {
            assert_eq!(parse_at(local), Ok(1_700_000_000_999), "{local}");
        }
        assert!(parse_at("2023-11-14T23:13:20+25:00").is_err());
        assert_eq!(parse_at("2100-01-01T00:00:00.001Z"), Ok(4_102_444_800_001));
        assert!(parse_at("2h ago").unwrap() < parse_at("90m").unwrap());
        for minute in ["2023-11-14 22:13", "2023-11-14T23:13+01:00", "2023-11-14 22:13:00 UTC"] {
            assert_eq!(parse_at(minute), Ok(1_699_999_980_999), "{minute}");
        }
        for text in [
            "22:13",
            "2023-11-14 22",
            "2023-11-14 22:13 CET",
            "2023-11-14 25:00",
            "3",
            "",
            "yesterday",
            "9999-01-01T00:00:00Z",
        ] {
            assert!(parse_at(text).is_err(), "{text}");
        }
    }
}
