//! `owners`, `unfence` and `resolve`.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use lifeboat_protocol::{
    Node, VmId,
    ownership::{self, Cause, Fence, OwnerView, StartKind},
};
use lifeboat_recovery::Fences;
use tokio::task::spawn_blocking;

use super::Recovery;
use crate::{
    api::{
        answer::Refusal,
        compat,
        owners::{
            Fenced, Owner, OwnerInfo, Owners, Permit, Release, Resolved, Resolving, Unfenced,
            Unfencing,
        },
    },
    drivers::{
        hypervisor::convert,
        requests::{Client, RequestError},
        standby::{
            ANSWER_WITHIN, Request, WORK_WITHIN, ask,
            snapshot::{self, Snapshot},
        },
    },
    legible, problem,
};

/// How long the other instances may take to stop and be undefined.
const RETIRED_WITHIN: Duration = Duration::from_secs(60);

pub(crate) async fn list(recovery: &Recovery) -> Owners {
    let read = |node: &Node, now| {
        (
            node.owners_view(),
            node.vms_view(now),
            node.has_permits(),
            snapshot::older(node),
            node.directory().name(node.id()),
        )
    };
    let (mut views, listed, has_permits, older_hosts, me) = recovery.local.decider.read(read).await;
    let here = BTreeSet::from_iter(listed.iter().filter(|it| it.host == me).map(|it| it.vm.vm.id));
    let own = views.iter().filter(|it| it.owners.iter().any(|(host, _)| *host == me));
    let own = own.map(|it| (it.vm, it.name.clone())).collect();
    // Every member has a fence for each VM that has a record, although only a few could start it.
    let mut fenced = fences_or_holds(recovery, own).await;
    let has_left =
        |fence: &Fence| has_permits && matches!(fence, Fence::Away(_) | Fence::Displaced);
    fenced.retain(|vm, (_, fence)| !has_left(fence) || here.contains(vm));

    let mut unrecorded = BTreeMap::<_, OwnerInfo>::new();
    let recorded = BTreeSet::from_iter(views.iter().map(|view| view.vm));
    for it in listed.iter().filter(|it| has_permits && !recorded.contains(&it.vm.vm.id)) {
        let info = unrecorded.entry(it.vm.vm.id).or_default();
        (info.id, info.name) = (it.vm.vm.id.to_string(), it.vm.vm.name.clone());
        info.owners.push(Owner { host: it.host.clone(), cause: Cause::Found });
    }
    views.retain(|view| {
        !view.owners.is_empty()
            || !view.displaced.is_empty()
            || view.epoch > 0 && !view.standbys.is_empty()
    });
    let mut vms: Vec<OwnerInfo> =
        views.into_iter().map(Into::into).chain(unrecorded.into_values()).collect();
    vms.sort_by(|one, other| one.name.cmp(&other.name));
    Owners {
        vms,
        fenced: fenced.into_values().map(|(name, fence)| Fenced { name, fence }).collect(),
        older_hosts: older_hosts.into_iter().collect(),
        has_permits,
    }
}

/// The fences that the gate has, or what the hook makes of these VMs while the protocol has yet to decide.
async fn fences_or_holds(recovery: &Recovery, vms: Vec<(VmId, String)>) -> Fences {
    if let Some(fences) = recovery.local.decider.fences().await {
        return fences;
    }
    let gate = recovery.gate.clone();
    let fence =
        move |(vm, name): (VmId, String)| gate.fence_of(vm, &name).map(|it| (vm, (name, it)));
    // A panic ends the daemon.
    spawn_blocking(move || vms.into_iter().filter_map(fence).collect()).await.unwrap_or_default()
}

pub(crate) async fn permit(
    recovery: &Recovery,
    vm: &str,
    incoming: bool,
    definition: &str,
) -> Permit {
    let Ok(vm) = vm.parse() else {
        return Permit::Refused(format!("{} is no UUID", legible::name(vm)));
    };
    let kind = if incoming { StartKind::Incoming } else { StartKind::Cold };
    match recovery.permit(convert::vm_id(vm), kind, definition).await {
        Ok(()) => Permit::Granted,
        Err(ownership::Refusal::Fenced) => Permit::Fenced,
        Err(ownership::Refusal::Silent(hosts)) => Permit::Refused(format!(
            "no answer from {}, where it may run; restore the link, or make sure that it does not and run \
             `lifeboat recover` or `lifeboat unfence`",
            hosts.join(", ")
        )),
        Err(ownership::Refusal::Elsewhere(host)) => {
            Permit::Refused(format!("{host} has it running; use it there, or shut it down first"))
        }
        Err(why) => Permit::Refused(why.to_string()),
    }
}

pub(crate) async fn unfence(recovery: &Recovery, vms: Vec<String>, not_held: bool) -> Unfenced {
    let (mut released, mut failures) = (Vec::new(), Vec::new());
    for vm in vms {
        let request =
            lifeboat_recovery::Request::Unfence { name: vm.clone(), is_not_held: not_held };
        match recovery.local.decider.ask_recovery(request).await {
            Ok(()) => released.push(vm),
            Err(why) => {
                failures.push(why.problem().about(format_args!("cannot release {vm}")).legible())
            }
        }
    }
    Unfenced { released, failures }
}

/// `vms`: `None` for all that are held.
pub(crate) async fn check_unfence(
    recovery: &Recovery,
    seen: &Snapshot,
    vms: Option<Vec<String>>,
) -> Result<Unfencing, Refusal> {
    let checked = recovery.check_unfence(vms).await;
    let checked =
        checked.map_err(|why| Refusal::NotNow(why.problem().about("cannot release any VM")))?;
    let mut vms = Vec::new();
    for (name, result) in checked {
        let refusal = result
            .as_ref()
            .err()
            .map(|why| compat::problem(why).about(format_args!("cannot release {name}")).legible());
        let found = result.unwrap_or_default();
        vms.push(Release {
            name,
            refusal,
            not_held_by: found.not_held_by,
            newer_on: found.newer_on,
        });
    }
    Ok(Unfencing { vms, silent: seen.silent().cloned().collect() })
}

/// The VM that `word` names, if `keep` is one of its owners.
async fn contested(recovery: &Recovery, word: &str, keep: &str) -> Result<OwnerView, Refusal> {
    let wrong = |why: String| Err(Refusal::wrong(legible::name(&why)));
    let mut views = recovery.local.decider.read(|node, _| node.owners_view()).await;
    views.retain(|view| snapshot::is_named(word, view.vm, &view.name) && !view.owners.is_empty());
    let view = match &views[..] {
        [view] => view,
        [] => {
            return wrong(format!(
                "no VM {word} has a recorded owner, so there is nothing to resolve; check its name in `lifeboat owners`"
            ));
        }
        _ => {
            return wrong(format!(
                "several VMs are named {word}; give the UUID, from `lifeboat owners --json`"
            ));
        }
    };
    let name = legible::name(&view.name);
    if view.owners.iter().all(|(host, _)| host != keep) {
        return wrong(format!(
            "{keep} is not known to own {name}; name a host from `lifeboat owners`, where a conflict shows once the \
             link is back"
        ));
    }
    Ok(view.clone())
}

fn not_kept(view: &OwnerView, keep: &str, why: &str) -> Refusal {
    let name = legible::name(&view.name);
    Refusal::NotNow(problem!(VmConflict, "cannot keep {name} on {keep}: {why}"))
}

pub(crate) async fn check_resolve(
    recovery: &Recovery,
    client: &Client,
    seen: &Snapshot,
    word: &str,
    keep: &str,
) -> Result<Resolving, Refusal> {
    let view = contested(recovery, word, keep).await?;
    if matches!(view.owners[..], [(_, cause)] if cause != Cause::Chosen) {
        return Err(not_kept(&view, keep, &ownership::Refusal::NoConflict.to_string()));
    }
    let request = Request::MayRecover { vm: convert::hypervisor_id(view.vm) };
    match ask::<()>(client, keep, request, ANSWER_WITHIN).await {
        Ok(()) | Err(RequestError::Unsupported(_)) => {}
        Err(why) => return Err(not_kept(&view, keep, &why.problem().text)),
    }
    let others = others(&view, keep);
    Ok(Resolving { silent: seen.silent().filter(|it| others.contains(it)).cloned().collect() })
}

pub(crate) async fn resolve(
    recovery: &Recovery,
    client: &Client,
    word: &str,
    keep: String,
) -> Result<Resolved, Refusal> {
    let view = &contested(recovery, word, &keep).await?;
    let (vm, name) = (view.vm, legible::name(&view.name));
    let kept = ask::<()>(client, &keep, Request::KeepInstance { vm }, WORK_WITHIN).await;
    kept.map_err(|why| not_kept(view, &keep, &why.problem().text))?;
    let kept_on = keep.clone();
    let pending =
        move |node: &Node| node.owner_view(vm).map(|view| others(&view, &keep)).unwrap_or_default();
    let left = pending.clone();
    recovery.local.decider.until(RETIRED_WITHIN, move |node, _| left(node).is_empty()).await;
    let pending_on = recovery.local.decider.read(move |node, _| pending(node)).await;
    let retired_on =
        others(view, &kept_on).into_iter().filter(|host| !pending_on.contains(host)).collect();
    Ok(Resolved { name, kept_on, retired_on, pending_on })
}

/// The hosts beside `keep` that have an instance.
fn others(view: &OwnerView, keep: &str) -> Vec<String> {
    let hosts = view.owners.iter().map(|(host, _)| host).chain(&view.displaced);
    hosts.filter(|host| *host != keep).cloned().collect()
}
