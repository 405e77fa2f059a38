//! `lifeboat owners` and `lifeboat resolve`.

use clap::Args;
use comfy_table::Cell;

use super::{gate::fence_trouble, is_unknown_op, reworded};
use crate::{
    api::owners::{Fence, OwnerInfo, OwnerRequest, Owners, Resolved, Resolving},
    args::{ClientArgs, values::name},
    connect::Daemon,
    failure::Failure,
    legible, names,
    output::{can_ask, no_terminal, print, print_json},
    problem,
    problem::Problem,
    question::Question,
    render::{
        replicas::Trouble,
        table::{Mood, cell, table, text},
        words::short,
    },
};

const OWNERS_HELP: &str = "\
Examples:
  lifeboat owners
  lifeboat owners --json

Shows what this host knows, without asking others. EPOCH rises with each change of owner. STANDBYS could recover \
the VM. DISPLACED hosts have an outdated copy, which they undefine when they return.

Exit status:
  0  the list was printed
  1  no daemon answers
  2  invalid arguments or configuration";

const RESOLVE_HELP: &str = "\
Examples:
  lifeboat resolve --keep b1 db
  lifeboat resolve --keep a1 db --yes

A VM has two owners if it was recovered while its host had power, or unfenced after a recovery. This powers off and \
undefines every instance but the chosen one. Their memory is lost, and their disks are kept. Replication then \
resumes from the chosen instance. Run it on any host.

Exit status:
  0  only the chosen instance is left
  1  a host has yet to stop its instance, the choice was refused or not confirmed, or no daemon answers
  2  invalid arguments or configuration, or no terminal and no --yes; nothing was changed";

/// List which host owns each VM.
#[derive(Debug, Args)]
#[command(after_long_help = OWNERS_HELP)]
pub(crate) struct OwnersArgs {
    /// Only these VMs, by name, UUID or a pattern such as 'web*'.
    #[arg(value_name = "VM", value_parser = name)]
    pub(super) vms: Vec<String>,
    #[command(flatten)]
    pub(super) client: ClientArgs,
}

/// Keep one instance of a VM that has several owners.
#[derive(Debug, Args)]
#[command(after_long_help = RESOLVE_HELP)]
pub(crate) struct ResolveArgs {
    /// The VM, by name, UUID or a pattern that matches one.
    #[arg(value_parser = name)]
    pub(super) vm: String,
    /// The host whose instance stays.
    #[arg(long, value_name = "HOST", value_parser = name)]
    pub(super) keep: String,
    /// Do not ask for confirmation.
    #[arg(long, short)]
    yes: bool,
    #[command(flatten)]
    pub(super) client: ClientArgs,
}

pub(super) async fn list(daemon: &Daemon, args: &OwnersArgs) -> Result<(), Failure> {
    let mut all: Owners = daemon.ask(&OwnerRequest::Owners {}).await.map_err(reworded)?;
    if !args.vms.is_empty() {
        let listed = all.vms.iter().map(|it| (&it.id, &it.name));
        names::refuse_unlisted(
            &args.vms,
            listed,
            "with a recorded owner; `lifeboat owners` lists them",
        )?;
        all.vms.retain(|it| names::is_selected(&args.vms, &it.id, &it.name));
        all.fenced.retain(|fenced| all.vms.iter().any(|it| it.name == fenced.name));
    }
    all.vms.sort_by(|one, other| one.name.cmp(&other.name));
    if args.client.json {
        return print_json(&all);
    }
    let mut lines = vec![render(&all.vms)];
    lines.extend(conflicts(&all).map(|trouble| format!("! {}", Problem::from(trouble))));
    if !all.older_hosts.is_empty() {
        let older = hosts(&all.older_hosts);
        lines.push(format!("The list may be incomplete: an earlier release runs on {older}."));
    }
    print(&lines.join("\n"))
}

fn render(vms: &[OwnerInfo]) -> String {
    if vms.is_empty() {
        return "No VM has a recorded owner.".to_owned();
    }
    let mut made = table(&["vm", "owner", ">epoch", "standbys", "displaced"]);
    for vm in vms {
        made.add_row(vec![
            Cell::new(short(&legible::name(&vm.name))),
            cell(hosts(&vm.hosts()), if vm.conflict { Mood::Bad } else { Mood::Plain }),
            Cell::new(vm.epoch),
            Cell::new(hosts(&vm.standbys)),
            Cell::new(hosts(&vm.displaced)),
        ]);
    }
    text(made)
}

pub(crate) fn hosts(names: &[String]) -> String {
    if names.is_empty() { "-".to_owned() } else { legible::name(&names.join(", ")) }
}

pub(crate) fn conflicts(all: &Owners) -> impl Iterator<Item = Trouble> {
    let vms = all.vms.iter().filter(|vm| vm.conflict);
    vms.map(|vm| fence_trouble(&vm.name, &Fence::Conflict(vm.hosts())))
}

/// Names the instances that would be stopped.
fn question(all: &Owners, vm: &str, keep: &str) -> Result<String, Failure> {
    let named = all.vms.iter().filter(|it| it.name == vm || it.id.eq_ignore_ascii_case(vm));
    let (kept, others): (Vec<_>, Vec<_>) =
        named.flat_map(OwnerInfo::hosts).partition(|host| host == keep);
    if kept.is_empty() {
        return Err(Failure::Usage(legible::name(&format!(
            "{keep} is not known to own a VM {vm}; see `lifeboat owners`, where a conflict shows once the link is back"
        ))));
    }
    let others = if others.is_empty() { "any other host".to_owned() } else { others.join(", ") };
    Ok(legible::name(&format!(
        "Keep {vm} on {keep}, and power it off and undefine it on {others}? Its disks there are kept."
    )))
}

pub(super) async fn resolve(daemon: &Daemon, args: &ResolveArgs) -> Result<(), Failure> {
    let (vm, keep) = (args.vm.clone(), args.keep.clone());
    if !args.yes {
        let all: Owners = daemon.ask(&OwnerRequest::Owners {}).await.map_err(reworded)?;
        let request = question(&all, &vm, &keep)?;
        can_ask().then_some(()).ok_or_else(no_terminal)?;
        let check = OwnerRequest::CheckResolve { vm: vm.clone(), keep: keep.clone() };
        let Resolving { silent } = match daemon.ask(&check).await {
            Err(Failure::Refused(why)) if is_unknown_op(&why) => Resolving::default(),
            checked => checked.map_err(reworded)?,
        };
        let later =
            (!silent.is_empty()).then(|| format!("{vm} may run on there until the link is back."));
        Question { silent, facts: Vec::from_iter(later), claims: Vec::new() }.ask(&request)?;
    }
    let request = OwnerRequest::Resolve { vm, keep };
    let done: Resolved = daemon.call(&request, OwnerRequest::WITHIN).await.map_err(reworded)?;
    let vm = legible::name(&done.name);
    if args.client.json {
        print_json(&done)?;
    } else {
        let kept = legible::name(&done.kept_on);
        print(&format!("{vm} stays on {kept}."))?;
        if !done.retired_on.is_empty() {
            let retired = hosts(&done.retired_on);
            print(&format!(
                "It is powered off and undefined on {retired}. Its disks there are kept."
            ))?;
        }
        print(&format!("If it is shut off on {kept}, start it there with `virsh start`."))?;
    }
    match done.pending_on.as_slice() {
        [] => Ok(()),
        pending => Err(Failure::NotDone(problem!(
            VmConflict,
            "{vm} may still run on {}; the choice is stored, and applies once the daemon there learns of it; check \
             with `lifeboat owners`",
            hosts(pending)
        ))),
    }
}
