//! Finds recovery points on all hosts. Those of a VM that has moved are on several.

use std::{
    collections::{BTreeMap, VecDeque},
    time::Duration,
};

use lifeboat_hypervisor::{VmId, points::PointInfo};
use serde::de::DeserializeOwned;

use super::list::{self, Reports};
use crate::{
    api::{
        answer::Refusal,
        points::{Exported, Point, Points},
    },
    drivers::{
        hypervisor::convert,
        requests::Client,
        standby::{
            self, ANSWER_WITHIN, PointRequest as Request, WORK_WITHIN,
            snapshot::{self, Snapshot},
        },
    },
    legible,
};

/// For a request that may copy whole disks. It ends sooner if the host falls silent.
pub(crate) const COPIED_WITHIN: Duration = Duration::from_secs(86_400);

pub(crate) const REMOVED: &str =
    "the chosen recovery point has been removed meanwhile; see `lifeboat points`";

pub(crate) async fn ask<T: DeserializeOwned>(
    client: &Client,
    host: &str,
    request: Request,
) -> Result<T, String> {
    let within = if matches!(request, Request::Export { .. } | Request::StartTest { .. }) {
        COPIED_WITHIN
    } else {
        WORK_WITHIN
    };
    let answer =
        standby::ask(client, host, standby::Request::Points(Box::new(request)), within).await;
    answer.map_err(|why| why.problem().text.clone())
}

/// The reports of all hosts, and the names of those without one.
pub(crate) async fn survey(client: &Client, seen: &Snapshot) -> (Reports, Vec<String>) {
    let reports = list::reports(client, seen.reachable().map(|it| &*it.name), ANSWER_WITHIN).await;
    let silent = seen
        .hosts
        .iter()
        .map(|it| it.name.clone())
        .filter(|it| !reports.contains_key(it))
        .collect();
    (reports, silent)
}

/// The named VMs that are protected or have points, or all of those, each with its name.
pub(crate) fn named(
    seen: &Snapshot,
    reports: &Reports,
    words: &[String],
) -> Result<BTreeMap<VmId, String>, Refusal> {
    let held =
        reports.values().flat_map(|it| it.holdings()).map(|it| (it.vm, legible::name(&it.name)));
    let listed =
        list::join(reports).into_iter().filter_map(|it| Some((it.id.parse().ok()?, it.name)));
    let mut all = BTreeMap::from_iter(held.chain(listed));
    // A VM may have been renamed since its last round.
    for vm in seen.vms.iter().filter(|it| it.heard).map(|it| &it.vm.vm) {
        all.entry(convert::hypervisor_id(vm.id)).and_modify(|name| *name = legible::name(&vm.name));
    }
    for word in words {
        let found = Vec::from_iter(
            all.iter().filter(|(vm, name)| snapshot::is_named(word, vm, name)).map(|(vm, _)| *vm),
        );
        let why = match found.len() {
            1 => continue,
            0 => {
                format!("no reachable host has a recovery point of {word}; see `lifeboat replicas`")
            }
            _ => seen.ambiguity(word, found),
        };
        return Err(Refusal::wrong(legible::name(&why)));
    }
    all.retain(|vm, name| {
        words.is_empty() || words.iter().any(|word| snapshot::is_named(word, vm, name))
    });
    Ok(all)
}

/// In the order in which they were taken.
async fn of_vm<'a>(
    client: &Client,
    reports: &'a Reports,
    vm: VmId,
) -> Result<Vec<(&'a str, PointInfo)>, String> {
    let mut all = Vec::new();
    for (host, report) in reports {
        if report.holding(vm).is_some() || report.replicas.iter().any(|it| it.vm == vm) {
            let points: VecDeque<PointInfo> = ask(client, host, Request::List { vm }).await?;
            all.push((&**host, points));
        }
    }
    Ok(merge(all, |it| (it.sequence, it.time_ms)))
}

/// Keeps each host's order. Between hosts, the times decide only if a point has no sequence number.
fn merge<T>(
    mut lists: Vec<(&str, VecDeque<T>)>,
    key: impl Fn(&T) -> (Option<u64>, u64),
) -> Vec<(&str, T)> {
    let order = |one: &T, other: &T| match (key(one), key(other)) {
        (one @ (Some(_), _), other @ (Some(_), _)) => one.cmp(&other),
        ((_, one), (_, other)) => one.cmp(&other),
    };
    let next = || {
        lists.retain(|(_, points)| !points.is_empty());
        let (host, points) = lists.iter_mut().min_by(|one, other| order(&one.1[0], &other.1[0]))?;
        Some((*host, points.pop_front()?))
    };
    std::iter::from_fn(next).collect()
}

/// The host and the time of the point with the highest time that is no later than `at_ms`. Without that, of the
/// replica's own.
pub(crate) async fn locate<'a>(
    client: &Client,
    reports: &'a Reports,
    vm: VmId,
    at_ms: Option<u64>,
) -> Result<(&'a str, u64), String> {
    let all = of_vm(client, reports, vm).await?;
    let is_sound = |host: &str| {
        reports[host]
            .replicas
            .iter()
            .any(|it| it.vm == vm && it.age_ms.is_some() && it.damage.is_none())
    };
    let found = match at_ms {
        Some(at) => all.iter().filter(|(_, it)| it.time_ms <= at).max_by_key(|(_, it)| it.time_ms),
        None => all.iter().rfind(|(host, _)| is_sound(host)),
    };
    match (found, at_ms) {
        (Some((host, point)), _) => Ok((host, point.time_ms)),
        (None, _) if all.is_empty() => Err("no reachable host has a recovery point of it; see `lifeboat replicas`".into()),
        (None, Some(_)) => Err(
            "no reachable host has a recovery point of it that is so old; see `lifeboat points`"
                .into(),
        ),
        (None, None) => Err(
            "no reachable host has a complete, undamaged replica of it; for an earlier point, use --at with a time from `lifeboat points`"
                .into(),
        ),
    }
}

pub(crate) async fn list(
    client: &Client,
    seen: &Snapshot,
    words: &[String],
) -> Result<Points, Refusal> {
    let ((reports, unreachable), mut points) = (survey(client, seen).await, Vec::new());
    for (vm, name) in named(seen, &reports, words)? {
        for (host, PointInfo { time_ms, quiesced, together, bytes, blank_disks, .. }) in
            of_vm(client, &reports, vm).await.map_err(Refusal::not_now)?
        {
            points.push(Point {
                id: vm.to_string(),
                name: name.clone(),
                host: host.into(),
                time_ms,
                quiesced,
                together,
                bytes,
                blank_disks,
            });
        }
    }
    points.sort_by(|one, other| one.name.cmp(&other.name));
    Ok(Points { points, unreachable })
}

pub(crate) async fn export(
    client: &Client,
    seen: &Snapshot,
    word: String,
    at_ms: Option<u64>,
    local: bool,
) -> Result<Exported, Refusal> {
    let (reports, _) = survey(client, seen).await;
    let (vm, name) = named(seen, &reports, &[word])?.pop_first().expect("a word names one VM");
    let refused = |why: String| Refusal::not_now(format!("cannot export {name}: {why}"));
    let (host, time_ms) = locate(client, &reports, vm, at_ms).await.map_err(refused)?;
    if local && host != seen.me {
        return Err(refused(format!(
            "that point is on {host}; run this command there, or leave out --output"
        )));
    }
    let all: Vec<PointInfo> = ask(client, host, Request::List { vm }).await.map_err(refused)?;
    let chosen = all.into_iter().rfind(|it| at_ms.is_none() || it.time_ms == time_ms);
    let blank_disks = chosen.map(|it| it.blank_disks).unwrap_or_default();
    let files: Vec<_> = ask(client, host, Request::Export { vm, at_ms: at_ms.unwrap_or(u64::MAX) })
        .await
        .map_err(refused)?;
    if files.is_empty() {
        return Err(refused(format!(
            "its replica has no disk of its own; copy its disks from their shared storage, or those of a template from their usual paths on {host}"
        )));
    }
    Ok(Exported { host: Some(host.into()), time_ms: Some(time_ms), files, blank_disks })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn points_are_in_sequence_whatever_their_times() {
        let times = |a: &[(Option<u64>, u64)], b: &[(Option<u64>, u64)]| {
            let lists = vec![("a", a.to_vec().into()), ("b", b.to_vec().into())];
            Vec::from_iter(merge(lists, |it| *it).into_iter().map(|(_, it)| it.1))
        };
        assert_eq!(times(&[(Some(1), 90), (Some(3), 30)], &[(Some(2), 20)]), [90, 20, 30]);
        assert_eq!(
            times(&[(None, 10), (None, 90), (Some(1), 30)], &[(None, 20)]),
            [10, 20, 90, 30]
        );
    }
}
