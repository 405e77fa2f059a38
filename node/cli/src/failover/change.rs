//! Changes the shared settings of failover, and waits until the hosts follow them.

use std::{collections::BTreeSet, time::Duration};

use lifeboat_protocol::{codes::Code, leases::OptIn};
use tokio::time::{Instant, sleep};

use super::{Enable, take};
use crate::{
    api::{
        Request, VmInfo,
        failover::{Failovers, State},
        membership::MembershipRequest,
        owners::{OwnerRequest, Owners},
        replicas::{ReplicaRequest, Replicas},
        settings::Settings,
    },
    config::failover::{PAUSED, VMS, opt_in_text},
    connect::Daemon,
    failure::Failure,
    legible,
    names::{self, Among},
    output::{confirm, remark},
    problem,
    problem::Problem,
};

const POLL: Duration = Duration::from_millis(400);
/// The most settings of one change.
const AT_ONCE: usize = 500;

/// The state after a change that is stored, and whether that is in force.
type Changed = Result<(Failovers, Result<(), Failure>), Failure>;

/// The VMs that words name, as pairs of UUID and name.
fn chosen(
    words: &[String],
    known: &BTreeSet<(&str, &str)>,
    what: &str,
) -> Result<Vec<(String, String)>, Failure> {
    let find = |word: &String| {
        let found = Vec::from_iter(
            known.iter().filter(|(id, name)| name == word || id.eq_ignore_ascii_case(word)),
        );
        Err(Failure::Usage(legible::name(&match found[..] {
            [(id, name)] => return Ok(((*id).to_owned(), legible::name(name))),
            [] => format!("there is no VM {word}{what}"),
            _ => format!("several VMs are named {word}; give the UUID"),
        })))
    };
    words.iter().map(find).collect()
}

async fn set(daemon: &Daemon, values: Vec<(String, Option<String>)>) -> Result<(), Failure> {
    for part in values.chunks(AT_ONCE) {
        let values = part.iter().cloned().collect();
        daemon
            .ask::<Settings>(&MembershipRequest::ChangeSettings { values, dry_run: false })
            .await?;
    }
    Ok(())
}

/// Waits until `pending` names nothing that has yet to happen.
async fn settle(daemon: &Daemon, pending: impl Fn(&Failovers) -> Option<Problem>) -> Changed {
    let began = Instant::now();
    loop {
        let state = take(daemon, true).await?;
        let why = pending(&state);
        // A host asks a recovering host at least every two leases.
        if why.is_none() || began.elapsed().as_secs() > 2 * state.lease_s + 10 {
            let stored = |why: Problem| {
                why.reworded(|it| format!("the change is stored, but {it}")).legible()
            };
            return Ok((state, why.map_or(Ok(()), |why| Err(Failure::NotDone(stored(why))))));
        }
        sleep(POLL).await;
    }
}

/// The failover of such a VM is armed only once it runs, so no command waits for that.
fn is_shut_off(listed: &[VmInfo], id: &str) -> bool {
    let mut copies = listed.iter().filter(|it| it.id == id).peekable();
    copies.peek().is_some() && copies.all(|it| it.run_state == "shut_off")
}

fn unarmed(state: &Failovers, is_meant: impl Fn(&str) -> bool) -> Option<Problem> {
    let vm = state.vms.iter().find(|it| is_meant(&it.id) && it.state.needs_attention())?;
    vm.problem.as_ref().map(|it| it.reworded(|why| format!("for {}, {why}", vm.name)))
}

fn leased(state: &Failovers, is_meant: impl Fn(&str) -> bool) -> Option<Problem> {
    let bound = state.hosts.iter().filter(|it| it.leased_vms.iter().any(|vm| is_meant(vm)));
    let host = bound.map(|it| &it.name).next()?;
    Some(problem!(
        ArbiterUnreachable,
        "{host} still needs its lease; it must reach the arbiter or the recovering host once"
    ))
}

fn warn_of_unreachable(
    (state, result): (Failovers, Result<(), Failure>),
) -> (Failovers, Result<(), Failure>) {
    if !state.unreachable.is_empty() {
        let hosts = state.unreachable.join(", ");
        remark(&format!(
            "warning: no answer from {hosts}; the change applies there once it has arrived"
        ));
    }
    (state, result)
}

pub(super) async fn enable(daemon: &Daemon, mut args: Enable) -> Changed {
    names::select(daemon, &mut args.vms, Among::Listed).await?;
    let listed: Vec<VmInfo> = daemon.ask(&Request::Vms).await?;
    let known = listed.iter().map(|it| (&*it.id, &*it.name)).collect();
    let vms = chosen(&args.vms, &known, "; `lifeboat vms` lists them")?;
    let state = take(daemon, true).await?;
    let refused = |why: Problem| {
        Failure::NotDone(why.reworded(|it| format!("nothing was changed: {it}")).legible())
    };
    check(daemon, &state, &vms, &args).await?.map_or(Ok(()), |why| Err(refused(why)))?;
    let names = Vec::from_iter(vms.iter().map(|(_, name)| name.as_str())).join(", ");
    if !args.report_only {
        let limit = humantime::format_duration(args.max_data_loss);
        remark(&format!(
            "Without asking anybody, Lifeboat will recover {names}, and lose up to {limit} of data."
        ));
        if !args.fence_only {
            remark(&format!(
                "A site that loses all of its links will stop these VMs after {} s. If a host cannot stop them, its \
                 watchdog resets it, with all of its other VMs.",
                state.lease_s
            ));
        }
        if state.hosts.iter().any(|it| !it.fences.is_empty()) {
            remark("A host that stays unreachable will be powered off, with all of its other VMs.");
        }
        if !args.yes {
            confirm("Enable failover?")?;
        }
    }
    let (max_data_loss, uses_leases, reports_only) =
        (args.max_data_loss, !args.fence_only, args.report_only);
    let value = opt_in_text(&OptIn { max_data_loss, uses_leases, reports_only });
    set(daemon, vms.iter().map(|(id, _)| (format!("{VMS}.{id}"), Some(value.clone()))).collect())
        .await?;
    let is_meant = |id: &str| vms.iter().any(|(it, _)| it == id);
    settle(daemon, |state| {
        let applied = state.vms.iter().filter(|it| {
            is_meant(&it.id)
                && (it.fence_only, it.report_only) == (args.fence_only, args.report_only)
        });
        let is_applied =
            BTreeSet::from_iter(applied.map(|it| &it.id)).len() == BTreeSet::from_iter(&vms).len();
        let overridden =
            || problem!(ConfigDiffers, "this host does not apply it; see `lifeboat config show`");
        let released = || leased(state, |id| is_meant(id) && (args.fence_only || args.report_only));
        let unarmed = || unarmed(state, |id| is_meant(id) && !is_shut_off(&listed, id));
        (!is_applied).then(overridden).or_else(unarmed).or_else(released)
    })
    .await
}

/// Why the VMs cannot opt in.
async fn check(
    daemon: &Daemon,
    state: &Failovers,
    vms: &[(String, String)],
    args: &Enable,
) -> Result<Option<Problem>, Failure> {
    let owners: Owners = daemon.ask(&OwnerRequest::Owners {}).await?;
    let replicas: Replicas = daemon.ask(&ReplicaRequest::Replicas { local: false }).await?;
    if let Some(host) = owners.older_hosts.first().or(state.unreachable.first()) {
        return Ok(Some(problem!(
            HostUnreachable,
            "{host} does not answer, or has a release before 0.3.0; start, upgrade or remove it"
        )));
    }
    if state.arbiter.is_none() && !args.fence_only {
        return Ok(Some(problem!(
            FailoverUnarmed,
            "the cluster has no arbiter; add one with `lifeboat arbiter join`, or give --fence-only"
        )));
    }
    for (id, name) in vms {
        let record =
            owners.vms.iter().find(|it| it.id == *id && !it.standbys.is_empty() && !it.conflict);
        let Some(owner) = record.and_then(|it| it.owners.first()).map(|it| &it.host) else {
            return Ok(Some(problem!(
                VmUnprotected,
                "no other host could recover {name}; run `lifeboat protect` for it"
            )));
        };
        let every_s = replicas.replicas.iter().find(|it| it.id == *id).map(|it| it.every_s);
        if let Some(every_s) = every_s.filter(|it| *it >= args.max_data_loss.as_secs()) {
            return Ok(Some(problem!(
                FailoverUnarmed,
                "{name} is replicated every {every_s} s, so its data would often be older than the limit; raise \
                 --max-data-loss, or run `lifeboat protect --every` with a shorter time"
            )));
        }
        let site = state.hosts.iter().find(|it| it.name == *owner).map(|it| &it.site);
        let mut near = state.hosts.iter().filter(|it| Some(&it.site) == site);
        if args.fence_only && !near.any(|it| it.fences.contains(owner)) {
            return Ok(Some(problem!(
                FenceFailed,
                "no other host of its site has a working fence agent for {owner}; add a [[fence]] entry, and run `lifeboat doctor`"
            )));
        }
        let lacking = state
            .hosts
            .iter()
            .find(|it| it.watchdog.is_none() && !args.fence_only && !args.report_only);
        if let Some(host) = lacking {
            let known =
                host.problems.iter().find(|it| it.code == Code::WatchdogUnavailable).cloned();
            let unknown = || {
                problem!(
                    WatchdogUnavailable,
                    "{} has not tested its watchdog yet; try again",
                    host.name
                )
            };
            return Ok(Some(known.unwrap_or_else(unknown)));
        }
    }
    Ok(None)
}

pub(super) async fn disable(daemon: &Daemon, mut words: Vec<String>) -> Changed {
    let state = take(daemon, false).await?;
    let opted_in = Vec::from_iter(state.vms.iter().map(|it| it.id.clone()));
    let among = Among::These(&opted_in, "VM that has opted in; `lifeboat failover` lists those");
    names::select(daemon, &mut words, among).await?;
    let known = state.vms.iter().map(|it| (&*it.id, &*it.name)).collect();
    let vms = chosen(&words, &known, " that has opted in; `lifeboat failover` lists those")?;
    set(daemon, vms.iter().map(|(id, _)| (format!("{VMS}.{id}"), None)).collect()).await?;
    let is_meant = |id: &str| vms.iter().any(|(it, _)| it == id);
    let pending = |state: &Failovers| {
        let stays = state.vms.iter().find(|it| is_meant(&it.id));
        let stays = stays.map(|it| {
            problem!(ConfigDiffers, "this host's file still opts {} in; edit it", it.name)
        });
        stays.or_else(|| leased(state, is_meant))
    };
    settle(daemon, pending).await.map(warn_of_unreachable)
}

fn is_overridden(state: &Failovers, paused: bool) -> Option<Problem> {
    (state.paused != paused)
        .then(|| problem!(ConfigDiffers, "this host's file sets {PAUSED}; edit it"))
}

pub(super) async fn pause(daemon: &Daemon) -> Changed {
    set(daemon, vec![(PAUSED.into(), Some("yes".into()))]).await?;
    let silent = crate::membership::unconfirmed(daemon).await?;
    let pending =
        |state: &Failovers| is_overridden(state, true).or_else(|| leased(state, |_| true));
    let (mut state, result) = settle(daemon, pending).await?;
    state.unreachable =
        BTreeSet::from_iter(state.unreachable.into_iter().chain(silent)).into_iter().collect();
    Ok(warn_of_unreachable((state, result)))
}

pub(super) async fn resume(daemon: &Daemon) -> Changed {
    set(daemon, vec![(PAUSED.into(), Some("no".into()))]).await?;
    let listed: Vec<VmInfo> = daemon.ask(&Request::Vms).await?;
    settle(daemon, |state| {
        let is_behind = state.vms.iter().any(|it| it.state == State::Paused);
        let behind = is_behind.then(|| {
            problem!(ConfigDiffers, "a host has it paused; see `lifeboat config show` there")
        });
        is_overridden(state, false)
            .or(behind)
            .or_else(|| unarmed(state, |id| !is_shut_off(&listed, id)))
    })
    .await
}
