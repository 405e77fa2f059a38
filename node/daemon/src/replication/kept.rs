//! `lifeboat kept`: joins the kept disks of all hosts, and decides which may be removed.
//!
//! Invariant: a file is removed only while the one owner of its VM answers, and has all of that VM's disks.

use std::collections::BTreeMap;

use futures::future::join_all;
use lifeboat_hypervisor::{
    VmId,
    kept::{KeptDisk, KeptDisks},
};
use lifeboat_protocol::message::VmState;

use crate::{
    api::kept::{Kept, KeptFile, KeptInfo, Removed},
    drivers::{
        hypervisor::convert,
        requests::Client,
        standby::{
            Request, WORK_WITHIN, ask,
            snapshot::{self, Snapshot},
        },
    },
    legible, problem,
    problem::Problem,
};

/// By host.
type Listings = BTreeMap<String, KeptDisks>;

async fn survey(client: &Client, seen: &Snapshot) -> (Listings, Vec<Problem>) {
    let answers = seen.hosts.iter().map(|view| async move {
        let host = &view.name;
        let answer = match snapshot::is_reachable(view) {
            true => ask(client, host, Request::KeptDisks, WORK_WITHIN)
                .await
                .map_err(|it| it.problem().clone()),
            false => {
                Err(problem!(HostUnreachable, "it does not answer; try again when it is back"))
            }
        };
        (host, answer)
    });
    let (mut listings, mut problems) = (Listings::new(), Vec::new());
    for (host, answer) in join_all(answers).await {
        match answer {
            Ok(listing) => _ = listings.insert(host.clone(), listing),
            Err(why) => {
                problems.push(why.about(format_args!("any kept disks on {host} are left out")))
            }
        }
    }
    (listings, problems)
}

/// Why a kept disk may be the only copy of its VM.
fn doubt(seen: &Snapshot, listings: &Listings, vm: Option<VmId>) -> Option<String> {
    let Some(vm) = vm else {
        return Some("its VM is unknown, so it may be the only copy".into());
    };
    let listed = Vec::from_iter(seen.vms.iter().filter(|it| it.vm.vm.id == convert::vm_id(vm)));
    let owners = seen.owners.get(&vm);
    let is_owner = |host: &String| {
        owners.is_none_or(|it| it.owners.is_empty() || it.owners.iter().any(|it| it.0 == *host))
    };
    let hosts = listed.iter().map(|it| &it.host).filter(|host| is_owner(host));
    let answers = Vec::from_iter(hosts.filter_map(|host| listings.get(host)));
    let why = if owners.is_some_and(|it| it.is_in_conflict) {
        "its VM has several owners; run `lifeboat resolve` first"
    } else if answers.is_empty() {
        "no host that answers has its VM, so it may be the only copy"
    } else if listed.iter().any(|it| it.heard && it.vm.state != VmState::Resting) {
        "its VM is being migrated; try again afterwards"
    } else if !answers.iter().all(|it| it.complete_vms.contains(&vm)) {
        "its VM has lost a disk, so it may be the only copy"
    } else {
        return None;
    };
    Some(why.into())
}

fn describe(seen: &Snapshot, listings: &Listings, host: &str, disk: &KeptDisk) -> KeptInfo {
    let is_its_vm = |id| disk.vm.is_some_and(|vm| convert::vm_id(vm) == id);
    let listed = seen.vms.iter().map(|it| &it.vm.vm).find(|it| is_its_vm(it.id));
    let obstacle = disk.obstacle.as_deref().map(legible::name);
    KeptInfo {
        file: KeptFile { host: host.into(), path: disk.path.clone() },
        id: disk.vm.map(|vm| vm.to_string()),
        name: listed.map(|it| legible::name(&it.name)),
        certain: disk.is_certain,
        bytes: disk.bytes,
        time_ms: disk.time_s.saturating_mul(1000),
        obstacle: obstacle.or_else(|| doubt(seen, listings, disk.vm)),
    }
}

fn disks(listings: &Listings) -> impl Iterator<Item = (&String, &KeptDisk)> {
    listings.iter().flat_map(|(host, it)| it.files.iter().map(move |disk| (host, disk)))
}

pub(crate) async fn list(client: &Client, seen: &Snapshot) -> Kept {
    let (listings, problems) = survey(client, seen).await;
    let disks = disks(&listings).map(|(host, disk)| describe(seen, &listings, host, disk));
    Kept { disks: disks.collect(), problems }
}

pub(crate) async fn remove(client: &Client, seen: &Snapshot, files: Vec<KeptFile>) -> Removed {
    let ((listings, _), mut done, mut left) =
        (survey(client, seen).await, Removed::default(), Vec::new());
    for file in files {
        match disks(&listings).find(|(host, it)| **host == file.host && it.path == file.path) {
            Some(found) => left.push(found),
            None => done.failures.push(stays(&file, Problem::other("its host does not list it"))),
        }
    }
    while !left.is_empty() {
        // A host refuses to remove a backing file before the images on it.
        let is_free = |(host, disk): &(&String, &KeptDisk)| {
            !left.iter().any(|(on, other)| on == host && disk.overlays.contains(&other.path))
        };
        let (host, disk) = left.remove(left.iter().position(is_free).unwrap_or(0));
        let info = describe(seen, &listings, host, disk);
        let removed = match (&info.obstacle, disk.vm) {
            (None, Some(vm)) => {
                let request = Request::RemoveKeptDisk { vm, file: disk.path.clone() };
                ask::<()>(client, host, request, WORK_WITHIN)
                    .await
                    .map_err(|it| it.problem().clone())
            }
            (why, _) => Err(Problem::other(why.clone().unwrap_or_default())),
        };
        match removed {
            Ok(()) => done.removed.push(info),
            Err(why) => done.failures.push(stays(&info.file, why)),
        }
    }
    done
}

fn stays(KeptFile { host, path }: &KeptFile, why: Problem) -> Problem {
    why.about(format_args!("cannot remove {} on {host}", path.display())).legible()
}
