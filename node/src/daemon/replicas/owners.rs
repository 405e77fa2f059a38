//! `owners`, `unfence` and `resolve`.

use std::time::Duration;

use lifeboat_protocol::{
    Node,
    ownership::{self, Cause, OwnerView},
    problem,
};

use super::{
    Refusal,
    snapshot::{self, Snapshot},
};
use crate::{
    api::owners::{Fenced, Owners, Release, Resolved, Resolving, Unfenced, Unfencing},
    drivers::{
        hypervisor::convert,
        replicas::{ANSWER_WITHIN, Request, Service, WORK_WITHIN, ask},
        requests::{Client, RequestError},
    },
    legible,
};

/// How long the other instances may take to stop and be undefined.
const RETIRED_WITHIN: Duration = Duration::from_secs(60);

pub(super) async fn list(service: &Service) -> Owners {
    let (mut views, older_hosts) =
        service.decider().with(|node, _| (node.owners_view(), snapshot::older(node))).await;
    views.retain(|view| {
        !view.owners.is_empty()
            || !view.displaced.is_empty()
            || view.epoch > 0 && !view.standbys.is_empty()
    });
    views.sort_by(|one, other| one.name.cmp(&other.name));
    let fenced = service.gatekeeper().fences().await.into_values();
    Owners {
        vms: views.into_iter().map(Into::into).collect(),
        fenced: fenced.map(|(name, fence)| Fenced { name, fence }).collect(),
        older_hosts: older_hosts.into_iter().collect(),
    }
}

pub(super) async fn unfence(service: &Service, vms: Vec<String>, not_held: bool) -> Unfenced {
    let (mut released, mut failures) = (Vec::new(), Vec::new());
    for vm in vms {
        match service.unfence(&vm, not_held).await {
            Ok(()) => released.push(vm),
            Err(why) => failures.push(legible::name(&format!("cannot release {vm}: {why}"))),
        }
    }
    Unfenced { released, failures }
}

/// `vms`: `None` for all that are held.
pub(super) async fn check_unfence(
    service: &Service,
    seen: &Snapshot,
    vms: Option<Vec<String>>,
) -> Result<Unfencing, Refusal> {
    let checked = service.check_unfence(vms).await;
    let checked =
        checked.map_err(|why| Refusal::NotNow(format!("cannot release any VM: {why}")))?;
    let release = |(name, result): (String, Result<Option<String>, String>)| Release {
        refusal: result
            .as_ref()
            .err()
            .map(|why| legible::name(&format!("cannot release {name}: {why}"))),
        not_held_by: result.ok().flatten(),
        name,
    };
    Ok(Unfencing {
        vms: checked.into_iter().map(release).collect(),
        silent: seen.silent().cloned().collect(),
    })
}

/// The VM that `word` names, if `keep` is one of its owners.
async fn contested(service: &Service, word: &str, keep: &str) -> Result<OwnerView, Refusal> {
    let wrong = |why: String| Err(Refusal::Wrong(legible::name(&why)));
    let mut views = service.decider().with(|node, _| node.owners_view()).await;
    views.retain(|view| snapshot::is_named(word, view.vm, &view.name) && !view.owners.is_empty());
    let view = match &views[..] {
        [view] => view,
        [] => return wrong(format!("there is no VM {word}; `lifeboat owners` lists them")),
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

pub(super) async fn check_resolve(
    service: &Service,
    client: &Client,
    seen: &Snapshot,
    word: &str,
    keep: &str,
) -> Result<Resolving, Refusal> {
    let view = contested(service, word, keep).await?;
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

pub(super) async fn resolve(
    service: &Service,
    client: &Client,
    word: &str,
    keep: String,
) -> Result<Resolved, Refusal> {
    let view = &contested(service, word, &keep).await?;
    let (vm, name) = (view.vm, legible::name(&view.name));
    let kept = ask::<()>(client, &keep, Request::KeepInstance { vm }, WORK_WITHIN).await;
    kept.map_err(|why| not_kept(view, &keep, &why.problem().text))?;
    let kept_on = keep.clone();
    let pending =
        move |node: &Node| node.owner_view(vm).map(|view| others(&view, &keep)).unwrap_or_default();
    let left = pending.clone();
    service.decider().until(RETIRED_WITHIN, move |node, _| left(node).is_empty()).await;
    let pending_on = service.decider().with(move |node, _| pending(node)).await;
    let retired_on =
        others(view, &kept_on).into_iter().filter(|host| !pending_on.contains(host)).collect();
    Ok(Resolved { name, kept_on, retired_on, pending_on })
}

/// The hosts beside `keep` that have an instance.
fn others(view: &OwnerView, keep: &str) -> Vec<String> {
    let hosts = view.owners.iter().map(|(host, _)| host).chain(&view.displaced);
    hosts.filter(|host| *host != keep).cloned().collect()
}
