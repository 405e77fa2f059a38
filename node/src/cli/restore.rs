//! `lifeboat restore`: reopens an evacuation's sources and returns its VMs.

use clap::Args;
use lifeboat_protocol::problem;
use serde_json::json;

use super::{
    args::ClientArgs,
    connect::Daemon,
    failure::Failure,
    follow::{self, Interrupt},
    output::{confirm, print, print_json_line},
};
use crate::{
    api::steering::{Restore, SteeringRequest},
    render::{
        table::{row, table, text},
        words::{short, vms},
    },
};

const HELP: &str = "\
Examples:
  lifeboat restore --dry-run
  lifeboat restore 68f3a2c1 --yes

Cancels the evacuation, so that its sources accept VMs again, and migrates back exactly the VMs that it moved, \
or that were recovered instead. \
Each goes to its original host, or else to another host of that site. The restore is a partial evacuation with an \
ID of its own, for `status`, `report` and `cancel`.

Exit status:
  0  every VM is back; or --dry-run, --detach or Ctrl-C was used
  1  the evacuation is still migrating, VMs are blocked or missing, or the prompt was declined
  2  invalid arguments or configuration, or no terminal and no --yes; nothing was changed";

/// Reopen an evacuation's sources and move its VMs back.
#[derive(Debug, Args)]
#[command(after_long_help = HELP)]
pub(super) struct RestoreArgs {
    /// Evacuation id from `lifeboat status --all` [default: the newest that has moved a VM].
    id: Option<String>,
    /// Only show what would be done.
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
    let json = args.client.json;
    let plan: Restore =
        daemon.ask(&SteeringRequest::Restore { id: args.id.clone(), dry_run: true }).await?;
    match json {
        true => print_json_line(&json!({ "plan": plan }))?,
        false => print(&render(&plan))?,
    }
    if args.dry_run {
        return Ok(());
    }
    if !plan.vms.is_empty() || !plan.cancels.is_empty() {
        if !args.yes {
            confirm("\nRestore?")?;
        }
        start(daemon, args, &plan.of).await?;
    }
    match plan.missing.as_slice() {
        [] => Ok(()),
        missing => Err(Failure::NotDone(problem!(
            VmMissing,
            "not restored, since no host lists them: {}; see `lifeboat report {}`",
            missing.join(", "),
            plan.of
        ))),
    }
}

async fn start(daemon: &Daemon, args: &RestoreArgs, of: &str) -> Result<(), Failure> {
    let interrupt = Interrupt::catch()?;
    let request = SteeringRequest::Restore { id: Some(of.to_owned()), dry_run: false };
    let started: Restore = daemon.ask(&request).await?;
    match (args.client.json, &started.id) {
        (true, _) => print_json_line(&json!({ "started": started }))?,
        (false, Some(id)) => print(&format!("\nRestore {id} started."))?,
        (false, None) => print("\nThe sources accept VMs again.")?,
    }
    match started.id.filter(|_| !args.detach) {
        Some(id) => follow::to_the_end(daemon, &id, args.client.json, interrupt).await,
        None => Ok(()),
    }
}

fn render(plan: &Restore) -> String {
    let mut lines = Vec::new();
    if !plan.vms.is_empty() {
        let mut made = table(&["vm", "now on", "original host"]);
        for vm in &plan.vms {
            made.add_row(row([short(&vm.name), vm.from.clone(), vm.to.clone()]));
        }
        lines.push(format!("{}\n", text(made)));
    }
    lines.push(match plan.vms.len() {
        0 => format!("No VM of evacuation {} has to return.", plan.of),
        count => format!("{} of evacuation {} will return.", vms(count), plan.of),
    });
    if !plan.cancels.is_empty() {
        lines.push(format!("To reopen the sources, this cancels {}.", plan.cancels.join(" and ")));
    }
    if !plan.missing.is_empty() {
        lines.push(format!("No host lists: {}.", plan.missing.join(", ")));
    }
    lines.join("\n")
}
