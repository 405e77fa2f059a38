//! `lifeboat kept`: lists and removes the earlier disks that hosts have kept.

use clap::Args;
use lifeboat_protocol::{codes::Code, shell};

use super::{fail_with, reworded};
use crate::{
    api::{
        Request, VmInfo,
        kept::{Kept, KeptInfo, KeptRequest, Removed},
        replicas::ReplicaRequest,
    },
    args::{ClientArgs, values::name},
    connect::Daemon,
    failure::Failure,
    legible,
    names::{self, Among},
    output::{confirm, print, print_json, remark},
    problem::Problem,
    render::{
        replicas::instant,
        table::{row, table, text},
        words::{short, size},
    },
};

const HELP: &str = "\
Examples:
  lifeboat kept
  lifeboat kept --remove
  lifeboat kept --remove 'web*' --yes

When a VM returns to a host that it was recovered from, its former disks there are kept as NAME.lifeboat-kept-TIME. \
They have the writes that never reached the replica. `lifeboat export --kept` copies one.

A file is never removed while a VM, a replica or another image needs it, while a process has it open, on a network file \
system, or unless its VM has all of its disks on a host that answers. If only its path shows which VM it belongs to, \
it is removed only when you name that VM.

Exit status:
  0  the list was printed; with --remove, every selected file is removed
  1  a file stays, with --remove a host did not answer, the prompt was declined, or no daemon answers
  2  invalid arguments or configuration, or no terminal to confirm on and no --yes; nothing was changed";

/// List or remove the earlier disks that a recovery has left.
#[derive(Debug, Args)]
#[command(after_long_help = HELP)]
pub(crate) struct KeptArgs {
    /// Only those of these VMs, by name, UUID or a pattern such as 'web*'.
    #[arg(value_name = "VM", value_parser = name)]
    vms: Vec<String>,
    /// Delete them for good, on all hosts.
    #[arg(long)]
    remove: bool,
    /// Do not ask for confirmation.
    #[arg(long, short, requires = "remove")]
    yes: bool,
    #[command(flatten)]
    pub(super) client: ClientArgs,
}

pub(super) async fn run(daemon: &Daemon, mut args: KeptArgs) -> Result<(), Failure> {
    let given = args.vms.clone();
    names::select(daemon, &mut args.vms, Among::All).await?;
    let listed = daemon.call(&KeptRequest::KeptDisks {}, ReplicaRequest::WITHIN).await;
    let mut all: Kept = listed.map_err(reworded)?;
    if !args.vms.is_empty() {
        let vms: Vec<VmInfo> = daemon.ask(&Request::Vms).await?;
        let with_disks = all.disks.iter().filter_map(|it| it.id.as_ref()).map(|id| (id, id));
        let known = vms.iter().map(|it| (&it.id, &it.name)).chain(with_disks);
        let named = Vec::from_iter(given.into_iter().filter(|it| args.vms.contains(it)));
        names::refuse_unlisted(&named, known, "on any host; `lifeboat kept` lists all kept disks")?;
        all.disks.retain(|it| {
            let id = it.id.as_deref().unwrap_or_default();
            names::is_selected(&args.vms, id, it.name.as_deref().unwrap_or(id))
        });
    }
    if args.remove {
        return remove(daemon, &args, all).await;
    }
    if args.client.json {
        return print_json(&all);
    }
    all.problems.iter().for_each(|why| remark(&format!("warning: {}", why.legible())));
    if all.disks.is_empty() {
        return print("No kept disks were found.");
    }
    let mut lines = vec![render(&all.disks), String::new()];
    let (mut free, is_named) = (Vec::new(), !args.vms.is_empty());
    for disk in all.disks {
        match obstacle(&disk, is_named) {
            Some(why) => lines.push(format!("{} stays: {why}.", title(&disk))),
            None => free.push(disk),
        }
    }
    if !free.is_empty() {
        let command = remove_command(&args.vms);
        lines.push(format!("To remove {}, run `{command}`.", amount(&free)));
    }
    print(&lines.join("\n"))
}

async fn remove(daemon: &Daemon, args: &KeptArgs, all: Kept) -> Result<(), Failure> {
    let (mut failures, mut free) = (all.problems, Vec::new());
    for disk in all.disks {
        match obstacle(&disk, !args.vms.is_empty()) {
            Some(why) => {
                failures.push(Problem::other(format!("cannot remove {}: {why}", title(&disk))))
            }
            None => free.push(disk),
        }
    }
    let mut done = Removed::default();
    if !free.is_empty() {
        if !args.yes {
            remark(&render(&free));
            remark(
                "\nThese files may have writes that no other copy has. `lifeboat export --kept FILE` copies one.",
            );
            confirm(&format!("Remove {} for good?", amount(&free)))?;
        }
        // Only the files that the operator has seen.
        let request =
            KeptRequest::RemoveKeptDisks { files: free.into_iter().map(|it| it.file).collect() };
        done = daemon.call(&request, ReplicaRequest::WITHIN).await.map_err(reworded)?;
    }
    done.failures.extend(failures);
    if args.client.json {
        print_json(&done)?;
    } else if !done.removed.is_empty() {
        if args.yes {
            print(&format!("{}\n", render(&done.removed)))?;
        }
        print(&format!("Removed {}.", amount(&done.removed)))?;
    } else if done.failures.is_empty() {
        print("No kept disks were found, so nothing was removed.")?;
    }
    fail_with(&done.failures, Code::CommandFailed)
}

/// `is_named`: whether the operator has selected its VM.
fn obstacle(disk: &KeptInfo, is_named: bool) -> Option<String> {
    let vm = disk.name.clone().or(disk.id.clone()).unwrap_or_default();
    disk.obstacle.clone().or((!disk.certain && !is_named).then(|| {
        format!(
            "only its path shows that it is a disk of {vm}; if you are sure and need none of its data, run `{}`",
            remove_command(std::slice::from_ref(&vm))
        )
    }))
}

fn remove_command(vms: &[String]) -> String {
    let dashes = if vms.iter().any(|it| it.starts_with('-')) { " --" } else { "" };
    vms.iter()
        .fold(format!("lifeboat kept --remove{dashes}"), |all, vm| all + " " + &shell::word(vm))
}

fn title(disk: &KeptInfo) -> String {
    legible::name(&format!("{} on {}", disk.file.path.display(), disk.file.host))
}

fn amount(disks: &[KeptInfo]) -> String {
    let (count, bytes) = (disks.len(), disks.iter().map(|it| it.bytes).sum());
    format!("{count} kept disk{} ({})", if count == 1 { "" } else { "s" }, size(bytes))
}

fn render(disks: &[KeptInfo]) -> String {
    let mut made = table(&["vm", "host", "?time", ">size", "file"]);
    for disk in disks {
        made.add_row(row([
            disk.name.as_deref().map_or("unknown".into(), short),
            legible::name(&disk.file.host),
            instant(disk.time_ms),
            size(disk.bytes),
            legible::name(&disk.file.path.to_string_lossy()),
        ]));
    }
    text(made)
}
