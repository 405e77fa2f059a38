//! `lifeboat unfence`: lets held and fenced VMs start on this host.
//!
//! Invariant: the question names only VMs that can be released, and only those are.

use std::path::Path;

use clap::Args;
use lifeboat_protocol::codes::Code;

use super::{fail_with, gate, is_unknown_op, reworded};
use crate::{
    api::owners::{Fence, OwnerRequest, Owners, Release, Unfenced, Unfencing},
    args::{ClientArgs, values::name},
    connect::Daemon,
    control::ClientError,
    failure::Failure,
    gate::Gate,
    legible, names,
    output::{can_ask, no_terminal, print, print_json, remark},
    problem::Problem,
    question::{Question, list},
};

const HELP: &str = "\
Examples:
  lifeboat unfence web
  lifeboat unfence --all
  lifeboat unfence web db --yes

After a boot, a VM is held until every host that could have taken it has answered. A VM that was taken is fenced. \
This makes this host the owner of such a VM, so that it can start. It is refused while a reachable host owns or runs \
the VM. Make sure first that no unreachable host with power runs it, holds it or is free to start it; otherwise the VM \
has two owners, and needs `lifeboat resolve`.

On a terminal, it asks once for all that you must confirm, so --not-held is needed only with --yes.

Run it on the VM's host. The daemon then repeats a start that was held. Otherwise use `virsh start`.

If no daemon answers, run it as root. It then releases the VM until the next boot, without asking any host, and \
implies --not-held. --all then covers only the VMs whose start was held since the boot.

Exit status:
  0  every VM is released; with --all, also if none is held
  1  a VM is neither held nor fenced, it cannot be released, or the prompt was declined
  2  invalid arguments, or no terminal and no --yes; nothing was changed";

const RISK: &str =
    "if another host has recovered a released VM, the VM runs twice and can corrupt its data";

/// Let a held or fenced VM start on this host.
#[derive(Debug, Args)]
#[command(after_long_help = HELP)]
pub(crate) struct UnfenceArgs {
    /// VMs, by name, UUID or a pattern such as 'web*'.
    #[arg(value_name = "VM", required_unless_present = "all", value_parser = name)]
    pub(super) vms: Vec<String>,
    /// All VMs that are held on this host. One that another host is known to have taken must be named.
    #[arg(long, conflicts_with = "vms")]
    all: bool,
    /// Confirm that nothing will start the VM on an unreachable host that does not know of this copy.
    #[arg(long)]
    not_held: bool,
    /// Do not ask for confirmation.
    #[arg(long, short)]
    yes: bool,
    /// Print JSON: the released VMs, and why others were not released.
    #[arg(long)]
    pub(super) json: bool,
}

pub(super) async fn run(mut args: UnfenceArgs, config: Option<&Path>) -> Result<(), Failure> {
    if args.yes || !can_ask() {
        remark(&format!("warning: {RISK}"));
        args.yes.then_some(()).ok_or_else(no_terminal)?;
    }
    let (gate, daemon) = (gate::open(config), deciding_daemon(config).await);
    let refused = gate.refused();
    let held = match &daemon {
        Some(daemon) if args.vms.iter().any(|it| names::is_pattern(it)) => {
            let owners: Owners = daemon.ask(&OwnerRequest::Owners {}).await?;
            owners.fenced.into_iter().map(|it| it.name).collect()
        }
        _ => Vec::from_iter(refused.keys().cloned()),
    };
    let what = "VM that is held or fenced on this host";
    names::select_names(daemon.as_ref(), &mut args.vms, &held, what).await?;
    let Unfencing { vms, silent } = check(&args, daemon.as_ref(), &gate).await?;
    let mut done = Unfenced::default();
    let (mut vms, refusals): (Vec<_>, Vec<_>) =
        vms.into_iter().partition(|it| it.refusal.is_none());
    done.failures.extend(refusals.into_iter().filter_map(|it| it.refusal));
    let unattended = stays_unrecovered(daemon.as_ref(), &vms).await;
    if args.yes {
        unattended.iter().for_each(|it| remark(&format!("warning: you confirm this: {it}")));
        vms.iter().filter_map(going_back).for_each(|it| remark(&format!("warning: {it}")));
        // Only the flag confirms that.
        vms.iter_mut().for_each(|it| it.not_held_by = None);
    } else if !vms.is_empty() {
        let request = format!("Let {} start on this host?", list(vms.iter().map(|it| &it.name)));
        let mut question =
            question(&vms, silent, &done.failures, args.not_held || daemon.is_none());
        question.claims.extend(unattended);
        question.ask(&request)?;
    }
    for not_held in [false, true] {
        let some = vms.iter().filter(|it| not_held == (args.not_held || it.not_held_by.is_some()));
        let vms = Vec::from_iter(some.map(|it| it.name.clone()));
        let Unfenced { released, failures } = match &daemon {
            _ if vms.is_empty() => continue,
            Some(daemon) => {
                let request = OwnerRequest::Unfence { vms, not_held };
                let answer = daemon.call(&request, OwnerRequest::WITHIN).await.map_err(reworded);
                match answer {
                    // What is released already has to be reported.
                    Err(why) if !done.released.is_empty() => {
                        Unfenced { released: Vec::new(), failures: vec![why.message()] }
                    }
                    answer => answer?,
                }
            }
            None => release(&gate, &vms),
        };
        done.released.extend(released);
        done.failures.extend(failures);
    }
    if args.json {
        print_json(&done)?;
    } else if done.released.is_empty() && done.failures.is_empty() {
        print(match daemon {
            Some(_) => "No VM is held on this host.",
            None => {
                "No daemon answers, and no start was held since the boot. Name the VMs to release."
            }
        })?;
    } else {
        let extent =
            if daemon.is_some() { "and owned by this host" } else { "until the next boot" };
        for vm in &done.released {
            let next = match refused.contains_key(vm) {
                true => "The daemon starts it; if that is not running, use `virsh start`",
                false => "Start it with `virsh start`",
            };
            print(&format!("{} is released {extent}. {next}.", legible::name(vm)))?;
        }
    }
    fail_with(&done.failures, Code::CommandFailed)
}

/// This host's daemon, if it answers and keeps ownership records.
async fn deciding_daemon(config: Option<&Path>) -> Option<Daemon> {
    let daemon = Daemon::find(&ClientArgs { socket: None, json: false }, config).ok()?;
    match daemon.ask::<Owners>(&OwnerRequest::Owners {}).await {
        Ok(_) | Err(Failure::Client(ClientError::Garbled(_))) => Some(daemon),
        Err(Failure::Refused(why)) if !is_unknown_op(&why) => Some(daemon),
        Err(_) => None,
    }
}

/// The VMs that are meant, each with what is known to be in its way.
async fn check(
    args: &UnfenceArgs,
    daemon: Option<&Daemon>,
    gate: &Gate,
) -> Result<Unfencing, Failure> {
    let unchecked = |name: &String| Release {
        name: name.clone(),
        newer_on: daemon.is_none().then(|| newer_on(gate, name)).flatten(),
        ..Release::default()
    };
    let vms = match daemon {
        None if args.yes && !args.all => args.vms.iter().map(unchecked).collect(),
        Some(daemon) => {
            let request = OwnerRequest::CheckUnfence { vms: args.vms.clone(), all: args.all };
            match daemon.call(&request, OwnerRequest::WITHIN).await {
                Err(Failure::Refused(why)) if is_unknown_op(&why) && !args.all => {
                    args.vms.iter().map(unchecked).collect()
                }
                checked => return checked.map_err(reworded),
            }
        }
        None if args.all => {
            let mut refused = gate.refused();
            refused.retain(|_, fence| matches!(fence, Fence::Held(_) | Fence::Removed));
            refused.keys().map(unchecked).collect()
        }
        None => {
            let checked = |vm: &String| Release {
                refusal: is_free(gate, vm).then(|| not_fenced(vm)),
                ..unchecked(vm)
            };
            args.vms.iter().map(checked).collect()
        }
    };
    Ok(Unfencing { vms, silent: Vec::new() })
}

/// Without a daemon, nothing shows that the disks of a held or fenced VM are its newest.
fn newer_on(gate: &Gate, vm: &str) -> Option<String> {
    match gate.fence_by_name(vm) {
        Ok(None) => None,
        Ok(Some(Fence::Away(host) | Fence::Elsewhere(host) | Fence::HandedOver(host))) => {
            Some(host)
        }
        _ => Some("another host".into()),
    }
}

/// Whether the gate's files show that nothing keeps the VM of this name from starting.
fn is_free(gate: &Gate, vm: &str) -> bool {
    let Ok((Some(guarded), exposed)) = gate.guarded().and_then(|it| Ok((it, gate.exposed()?)))
    else {
        return false;
    };
    let id = guarded.iter().find(|(_, it)| it.name == vm).map(|(id, _)| *id);
    let may_be_held = match id {
        Some(id) => gate.holds(id, vm),
        None => exposed.contains(vm),
    };
    !may_be_held && !gate.refused().contains_key(vm)
}

/// `not_held`: it is confirmed for all VMs.
fn question(
    vms: &[Release],
    silent: Vec<String>,
    refusals: &[Problem],
    not_held: bool,
) -> Question {
    let others = if silent.is_empty() { "any other host".to_owned() } else { list(&silent) };
    let names = list(vms.iter().map(|it| &it.name));
    let mut claims =
        vec![format!("These VMs do not run, and are not being recovered, on {others}: {names}")];
    if not_held {
        claims.push(format!("Nothing will start them on {others}, even after a boot there"));
    } else if !silent.is_empty() {
        claims.push(format!(
            "They are neither held nor free to start on {others}, unless that host is powered off"
        ));
    }
    claims.extend(vms.iter().filter(|_| !not_held).filter_map(|it| {
        let host = it.not_held_by.as_ref()?;
        Some(format!(
            "Nothing will start {} on {host}, which would not ask this host after a boot",
            it.name
        ))
    }));
    claims.extend(vms.iter().filter_map(going_back));
    let left_out = refusals.iter().map(|why| format!("Left out: {why}."));
    Question { silent, facts: left_out.chain([format!("Warning: {RISK}.")]).collect(), claims }
}

/// The claim that is needed for VMs which have opted in to failover.
async fn stays_unrecovered(daemon: Option<&Daemon>, vms: &[Release]) -> Option<String> {
    let state = crate::failover::take(daemon?, false).await;
    let may_fail_over = |name: &&String| match &state {
        Ok(state) => state.vms.iter().any(|it| !it.report_only && it.name == **name),
        Err(_) => crate::connect::is_unanswered(&state),
    };
    let names = Vec::from_iter(vms.iter().map(|it| &it.name).filter(may_fail_over));
    (!names.is_empty()).then(|| {
        format!(
            "No other host has recovered these VMs by unattended failover, and none will: {}. That holds if the \
             recovering host or the arbiter has been off since before they stopped here.",
            list(names)
        )
    })
}

fn going_back(vm: &Release) -> Option<String> {
    let (name, host) = (&vm.name, vm.newer_on.as_ref()?);
    Some(legible::name(&format!(
        "{name} starts from the disks here, although those on {host} may be newer"
    )))
}

fn not_fenced(vm: &str) -> Problem {
    Problem::other(format_args!(
        "{vm} is neither held nor fenced on this host; check its name in `virsh list --all`"
    ))
}

fn release(gate: &Gate, vms: &[String]) -> Unfenced {
    let (mut released, mut failures) = (Vec::new(), Vec::new());
    for vm in vms {
        match gate.release(vm) {
            Ok(true) => released.push(vm.clone()),
            Ok(false) => failures.push(not_fenced(vm)),
            Err(error) => failures.push(Problem::other(format!(
                "cannot release {vm}: {error}; run this as root, and check run_dir"
            ))),
        }
    }
    Unfenced { released, failures }
}
