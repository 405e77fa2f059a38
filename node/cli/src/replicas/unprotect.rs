//! `lifeboat unprotect`: ends replication and deletes the replicas.

use clap::Args;
use lifeboat_protocol::{codes::Code, shell};

use super::{ChosenArgs, fail_with, request};
use crate::{
    api::{
        Request, Status, VmInfo,
        replicas::{Changed, Chosen, ReplicaInfo, ReplicaRequest, ReplicaState, Replicas},
    },
    args::ClientArgs,
    connect::Daemon,
    failure::Failure,
    legible,
    output::{confirm, print, print_json, remark},
    render::replicas::title,
};

const HELP: &str = "\
Examples:
  lifeboat unprotect web db
  lifeboat unprotect --group shop
  lifeboat unprotect --from a1 --yes

The VMs and their own disks stay as they are, and `lifeboat doctor` accepts that they have no replica. It asks for confirmation only if a replica may be a last copy: \
no reachable host protects its VM, the VM has lost a disk, or it has earlier recovery points.

Exit status:
  0  the replicas are deleted
  1  a replica was not deleted, the prompt was declined, or no daemon answers
  2  invalid arguments or configuration, or no terminal to confirm on and no --yes; nothing was changed";

/// Stop replicating VMs, and delete their replicas.
#[derive(Debug, Args)]
#[command(after_long_help = HELP)]
pub(crate) struct UnprotectArgs {
    #[command(flatten)]
    pub(super) chosen: ChosenArgs,
    /// Delete last copies without asking.
    #[arg(long, short)]
    yes: bool,
    #[command(flatten)]
    pub(super) client: ClientArgs,
}

pub(super) async fn run(daemon: &Daemon, args: &UnprotectArgs) -> Result<(), Failure> {
    let chosen = args.chosen.chosen();
    if !args.yes {
        let detached = detached(daemon, &chosen).await?;
        for one in &detached {
            let why = match one.state {
                _ if one.source_missing => "has lost its VM or a disk",
                ReplicaState::Detached => "is detached",
                _ => "has earlier recovery points",
            };
            remark(&format!("warning: the {} {why}, and may be the last copy", title(one)));
        }
        if !detached.is_empty() {
            confirm("Delete anyway?")?;
        }
    }
    let changed: Changed = request(daemon, &ReplicaRequest::Unprotect(chosen)).await?;
    if args.client.json {
        print_json(&changed)?;
    } else if changed.replicas.is_empty() && changed.failures.is_empty() {
        print(
            "The chosen VMs now count as unprotected on purpose. They had no replicas, so nothing was deleted.",
        )?;
    } else {
        for one in &changed.replicas {
            let points =
                one.points.filter(|it| *it > 1).map(|it| format!(" It had {it} recovery points."));
            print(&format!("Deleted the {}.{}", title(one), points.unwrap_or_default()))?;
        }
    }
    let opted_in = crate::failover::take(daemon, false).await.map(|it| it.vms);
    let opted_in = crate::connect::optional("which of these VMs can no longer fail over", opted_in);
    for vm in opted_in.iter().filter(|vm| changed.replicas.iter().any(|it| it.id == vm.id)) {
        let name = legible::name(&vm.name);
        remark(&format!(
            "warning: {name} cannot fail over without a replica; protect it again, or run `lifeboat failover disable {}`",
            shell::last_argument(&name)
        ));
    }
    fail_with(&changed.failures, Code::ProtectFailed)
}

fn has_earlier_points(ReplicaInfo { points, keep, .. }: &ReplicaInfo) -> bool {
    // Another host may have them.
    *points > Some(1) || keep.counts().next().is_some()
}

/// The possible last copies that may be chosen. One whose group or site is no longer known counts as chosen.
async fn detached(daemon: &Daemon, chosen: &Chosen) -> Result<Vec<ReplicaInfo>, Failure> {
    let Replicas { mut replicas, .. } =
        request(daemon, &ReplicaRequest::Replicas { local: false }).await?;
    replicas.retain(|one| {
        one.state == ReplicaState::Detached || one.source_missing || has_earlier_points(one)
    });
    if replicas.is_empty() {
        return Ok(replicas);
    }
    let hosts = daemon.ask::<Status>(&Request::Status).await?.hosts;
    let vms: Vec<VmInfo> = daemon.ask(&Request::Vms).await?;
    let uuid = |text: &str| text.replace('-', "").to_lowercase();
    replicas.retain(|one| {
        let site = hosts.iter().find(|host| host.name == one.host).map(|host| &host.site);
        let group = vms.iter().find(|vm| vm.id == one.id).map(|vm| vm.group.as_ref());
        let by_name = |vm: &String| {
            legible::name(vm) == legible::name(&one.name) || uuid(vm) == uuid(&one.id)
        };
        let by_group = |name: &String| group.is_none_or(|it| it == Some(&legible::name(name)));
        let by_place = |name: &String| *name == one.host || site.is_none_or(|site| site == name);
        chosen.vms.iter().any(by_name)
            || chosen.groups.iter().any(by_group)
            || chosen.from.iter().any(by_place)
    });
    Ok(replicas)
}
