//! `lifeboat restore`: reopens an evacuation's sources and returns its VMs.

use clap::Args;
use lifeboat_present::cluster::few_of_each;

use serde_json::json;

use super::{
    args::ClientArgs,
    connect::Daemon,
    failure::Failure,
    follow::{self, Interrupt},
    output::{confirm, print, print_json_line},
};
use crate::api::compat;
use crate::{
    api::compat::is_unknown_op,
    api::steering::{Restore, SteeringRequest, WayBack},
    problem,
    render::{
        problems::with_keys,
        table::{row, table, text},
        words::{short, vms},
    },
};

const HELP: &str = "\
Examples:
  lifeboat restore --dry-run
  lifeboat restore --all
  lifeboat restore 68f3a2c1 --yes

Cancels the evacuation, so that its sources accept VMs again, and migrates back exactly the VMs that it moved, \
or that were recovered instead. Without an ID, all other recovered VMs return too. \
The command names the VMs that stay away, and --all returns every VM that is away from home. \
Each goes to its original host, or else to another host of that site; one that had a manager or volumes there goes only to its original host. A VM waits for a host that has switched itself off. The restore is a partial evacuation with an \
ID of its own, for `status`, `report` and `cancel`.

Exit status:
  0  every VM is back; or --dry-run, --detach or Ctrl-C was used
  1  the evacuation is still migrating, VMs are blocked, missing or still defined where they left,
     or the prompt was declined
  2  invalid arguments or configuration, or no terminal and no --yes; nothing was changed";

/// Reopen an evacuation's sources and move its VMs back.
#[derive(Debug, Args)]
#[command(after_long_help = HELP)]
pub(super) struct RestoreArgs {
    /// Evacuation id from `lifeboat status --all` [default: the newest that has moved a VM].
    id: Option<String>,
    /// Return every VM that is away from home, whichever evacuation or recovery has moved it.
    #[arg(long, conflicts_with = "id")]
    all: bool,
    /// Only show what would be done, and check the way back.
    #[arg(long, conflicts_with_all = ["yes", "detach"])]
    dry_run: bool,
    /// Start without asking.
    #[arg(long, short)]
    yes: bool,
    /// Start and do not follow.
    #[arg(long)]
    detach: bool,
    #[command(flatten)]
    pub(super) client: ClientArgs,
}

pub(super) async fn run(daemon: &Daemon, args: &RestoreArgs) -> Result<(), Failure> {
    let plan = request(daemon, args, args.id.clone(), true).await?;
    let checked = match daemon.check(&SteeringRequest::WayBack { vms: plan.vms.clone() }).await {
        Ok(checked) => checked,
        // An earlier daemon cannot check.
        Err(Failure::Refused(why)) if is_unknown_op(&why) => WayBack::default(),
        Err(why) => {
            let text = problem!(
                VmUnchecked,
                "it was not checked whether the VMs can return, and which volumes they overwrite: {}",
                why.problem().text
            );
            WayBack { obstacles: vec![text.into()], ..WayBack::default() }
        }
    };
    match args.client.json {
        true => print_json_line(&json!({ "plan": with_keys(json!(plan), &checked) }))?,
        false => print(&render(&plan, &checked))?,
    }
    if args.dry_run {
        return Ok(());
    }
    if !plan.vms.is_empty() || !plan.cancels.is_empty() {
        if !args.yes {
            confirm("\nRestore?")?;
        }
        start(daemon, args, plan.of.clone()).await?;
        if let Some(line) = staying(&plan).filter(|_| !args.client.json) {
            print(&line)?;
        }
    }
    match plan.missing.as_slice() {
        [] => Ok(()),
        missing => Err(Failure::NotDone(problem!(
            VmMissing,
            "not restored, since no host lists them: {}; see `lifeboat report {}`",
            missing.join(", "),
            plan.of.unwrap_or_default()
        ))),
    }
}

async fn request(
    daemon: &Daemon,
    args: &RestoreArgs,
    id: Option<String>,
    dry_run: bool,
) -> Result<Restore, Failure> {
    if args.all {
        return match daemon.ask(&SteeringRequest::RestoreAway { dry_run }).await {
            Err(Failure::Refused(why)) if is_unknown_op(&why) => Err(Failure::other(
                "the daemon is of an earlier release, which has no --all; restart it, or restore each evacuation by its ID",
            )),
            answer => answer,
        };
    }
    if args.id.is_none() {
        match daemon.ask(&SteeringRequest::RestoreAll { id: id.clone(), dry_run }).await {
            Err(Failure::Refused(why)) if is_unknown_op(&why) => {}
            answer => return answer,
        }
    }
    daemon.ask(&SteeringRequest::Restore { id, dry_run }).await
}

async fn start(daemon: &Daemon, args: &RestoreArgs, of: Option<String>) -> Result<(), Failure> {
    let mut interrupt = Some(Interrupt::catch()?);
    let started = request(daemon, args, of, false).await?;
    let ids = Vec::from_iter(started.id.iter().chain(&started.more_ids).map(String::as_str));
    match (args.client.json, &ids[..]) {
        (true, _) => print_json_line(&json!({ "started": started }))?,
        (false, []) => print("\nThe sources accept VMs again.")?,
        (false, ids) => print(&format!("\nRestore {} started.", ids.join(" and ")))?,
    }
    if args.detach {
        return Ok(());
    }
    let mut results = Vec::new();
    for id in ids {
        results.push(
            follow::to_the_end(
                daemon,
                id,
                args.client.json,
                interrupt.take().map_or_else(Interrupt::catch, Ok)?,
            )
            .await,
        );
    }
    results.into_iter().try_for_each(|end| end.map(drop))
}

fn staying(plan: &Restore) -> Option<String> {
    let names = plan.staying.iter().map(|vm| format!("{} (on {})", vm.name, vm.from));
    let names = names.reduce(|all, one| all + ", " + &one)?;
    Some(format!("These VMs stay away: {names}. To return them, run `lifeboat restore --all`."))
}

fn render(plan: &Restore, checked: &WayBack) -> String {
    let mut lines = Vec::new();
    if !plan.vms.is_empty() {
        let mut made = table(&["vm", "now on", "original host"]);
        for vm in &plan.vms {
            made.add_row(row([short(&vm.name), vm.from.clone(), vm.to.clone()]));
        }
        lines.push(format!("{}\n", text(made)));
    }
    let obstacles = checked.obstacles.iter().map(|it| compat::problem(it)).collect();
    let obstacles = few_of_each(obstacles, "lifeboat restore --dry-run --json");
    lines.extend(obstacles.iter().map(|it| format!("! {it}\n")));
    lines.extend(checked.overwritten.iter().map(|it| format!("warning: {it}\n")));
    let of = plan
        .of
        .as_ref()
        .filter(|_| !plan.has_others)
        .map(|id| format!(" of evacuation {id}"))
        .unwrap_or_default();
    lines.push(match plan.vms.len() {
        0 => format!("No VM{of} has to return."),
        count if checked.obstacles.is_empty() => format!("{}{of} will return.", vms(count)),
        count => format!("{}{of} should return, but see the problems above. If an original host cannot take a VM, another host of its site does, unless the VM had a manager or volumes there.", vms(count)),
    });
    lines.extend(staying(plan));
    if !checked.switched_off.is_empty() {
        let hosts = checked.switched_off.join(", ");
        lines.push(format!("Switch these hosts on, since their VMs wait for them: {hosts}."));
    }
    if !checked.restarted.is_empty() {
        lines.push(format!("Restarted, as their policies say: {}.", checked.restarted.join(", ")));
    }
    if !plan.cancels.is_empty() {
        lines.push(format!("To reopen the sources, this cancels {}.", plan.cancels.join(" and ")));
    }
    if !plan.missing.is_empty() {
        lines.push(format!("No host lists: {}.", plan.missing.join(", ")));
    }
    lines.join("\n")
}
