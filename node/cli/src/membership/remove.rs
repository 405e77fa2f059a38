//! `lifeboat remove`: revokes a host's key.

use std::path::Path;
use std::time::{Duration, Instant};

use clap::Args;
use serde::Serialize;

use crate::api::membership::{MembershipRequest, Removal};
use crate::args::ClientArgs;
use crate::connect::Daemon;
use crate::failure::Failure;
use crate::legible;
use crate::output::{ask, can_ask, print, print_json, remark};
use crate::replicas::overview::Overview;

pub(super) const HELP: &str = "\
Examples:
  lifeboat remove a2
  lifeboat remove a2 --yes

The key is revoked on all hosts, even where a [[node]] entry lists it. Hosts that are away learn of \
it when they return. This cannot be undone: the host can only join again with a new key. Its VMs \
keep running, and can no longer be evacuated. If the host is lost, `lifeboat recover` still works.

Exit status:
  0  the removal is stored on this host; members that have yet to confirm it are named
  1  refused because VMs are at risk, declined, or no daemon answers
  2  invalid arguments, or no such host";

/// How long the other hosts are given to confirm.
const CONFIRM_WITHIN: Duration = Duration::from_secs(5);
/// How long they are given to list their replicas.
const LIST_WITHIN: Duration = Duration::from_secs(1);
const LOOK_EVERY: Duration = Duration::from_millis(100);

#[derive(Debug, Args)]
pub(crate) struct RemoveArgs {
    /// The name of the host.
    host: String,
    /// Do not ask for confirmation.
    #[arg(long, short)]
    yes: bool,
    /// Remove it even if a migration or an evacuation needs it. VMs may be left paused.
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    pub(super) client: ClientArgs,
}

#[derive(Serialize)]
struct Removed {
    #[serde(flatten)]
    removal: Removal,
    /// The members that have yet to confirm.
    unconfirmed: Vec<String>,
    /// The VMs of the host that another could still recover.
    unrecovered_vms: Vec<String>,
}

pub(super) async fn run(args: &RemoveArgs, config: Option<&Path>) -> Result<(), Failure> {
    let (daemon, host, force) = (Daemon::find(&args.client, config)?, &args.host, args.force);
    let plan = MembershipRequest::PlanRemoval { host: host.clone(), force };
    let removal: Removal = daemon.ask(&plan).await?;
    let overview = Overview::take(&daemon, LIST_WITHIN).await;
    let unrecovered_vms = Vec::from_iter(overview.recoverable_from(host));
    let replicated = overview.replicas.iter().filter(|it| it.replica_host == *host);
    let replicated = Vec::from_iter(replicated.map(|it| &*it.name));
    if !(replicated.is_empty() || args.client.json && args.yes) {
        remark(&format!(
            "warning: {host} has the replicas of these VMs: {}; they lose their recovery points, and get new replicas \
             if another host of its site can take them",
            legible::name(&replicated.join(", "))
        ));
    }
    if !(unrecovered_vms.is_empty() || args.client.json && args.yes) {
        remark(&format!(
            "warning: these VMs of {host} have not been recovered: {}; if it is lost, `lifeboat recover --from \
             {host}` still works after the removal",
            legible::name(&unrecovered_vms.join(", "))
        ));
    }
    if !removal.already_removed {
        confirm(&removal, args.yes)?;
    }
    let request = MembershipRequest::Remove { host: host.clone(), peer: removal.peer, force };
    let removal: Removal = daemon.ask(&request).await?;

    let unconfirmed = unconfirmed(&daemon).await?;
    if args.client.json {
        return print_json(&Removed { removal, unconfirmed, unrecovered_vms });
    }
    let already = if removal.already_removed { " already" } else { "" };
    print(&format!("{host} is{already} removed, and its key is revoked."))?;
    if unconfirmed.is_empty() {
        return Ok(());
    }
    print(&format!(
        "Not confirmed yet by {}. They accept the key until they reach a member that knows; if one is up, see `lifeboat status`.",
        unconfirmed.join(", ")
    ))
}

/// The members that have not confirmed this host's changes in time.
pub(crate) async fn unconfirmed(daemon: &Daemon) -> Result<Vec<String>, Failure> {
    let deadline = Instant::now() + CONFIRM_WITHIN;
    loop {
        let names: Vec<String> = daemon.ask(&MembershipRequest::Unconfirmed).await?;
        if names.is_empty() || Instant::now() >= deadline {
            return Ok(names);
        }
        tokio::time::sleep(LOOK_EVERY).await;
    }
}

fn confirm(removal: &Removal, yes: bool) -> Result<(), Failure> {
    let Removal { host, site, vms, .. } = removal;
    if !vms.is_empty() {
        let vms = vms.join(", ");
        remark(&format!("warning: these VMs stay on {host} and can no longer be evacuated: {vms}"));
    }
    if yes {
        return Ok(());
    }
    if !can_ask() {
        return Err(Failure::Usage(format!(
            "{host} was not removed, because there is no terminal to confirm at; add --yes"
        )));
    }
    match ask(&format!("Remove {host} from site {site} and revoke its key for good?"))? {
        true => Ok(()),
        false => Err(Failure::other(format!("{host} was not removed"))),
    }
}
