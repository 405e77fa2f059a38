//! The commands of the start gate: libvirt's hook, and `lifeboat unfence`.
//!
//! Invariant: the hook never calls libvirt, which waits for it. It needs the daemon only for another host's VM.

use std::{
    io::{self, IsTerminal, Read},
    path::Path,
};

use clap::Args;
use lifeboat_protocol::{codes::Code, problem};

use super::{fail_with, is_unknown_op, permit, probe, reworded};
use crate::{
    api::owners::{Fence, OwnerRequest, Owners, Permit, Unfenced},
    cli::{
        args::{ClientArgs, values::name},
        connect::Daemon,
        failure::Failure,
        output::{confirm, print, print_json, remark},
    },
    config::{Config, DEFAULT_PATH},
    control::ClientError,
    gate::{Domain, Gate},
    legible,
    render::replicas::Trouble,
};

const UNFENCE_HELP: &str = "\
Examples:
  lifeboat unfence web
  lifeboat unfence web db --yes

After a boot, a VM is held until every host that could have taken it has answered. A VM that was taken is fenced. \
This makes this host the owner of such a VM, so that it can start. It is refused while a reachable host owns or runs \
the VM. Make sure first that no unreachable host does; otherwise the VM has two owners, and needs `lifeboat resolve`.

Run it on the VM's host. The daemon then repeats a start that was held. Otherwise use `virsh start`.

If no daemon answers, run it as root. It then releases the VM until the next boot, without asking any host, and \
implies --not-held.

Exit status:
  0  every VM is released
  1  a VM is neither held nor fenced, it cannot be released, or the prompt was declined
  2  invalid arguments, or no terminal and no --yes; nothing was changed";

/// Let a held or fenced VM start on this host.
#[derive(Debug, Args)]
#[command(after_long_help = UNFENCE_HELP)]
pub(in crate::cli) struct UnfenceArgs {
    /// VMs, by name.
    #[arg(value_name = "VM", required = true, value_parser = name)]
    vms: Vec<String>,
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

/// Refuse the start of a held or fenced VM. libvirt calls this as a qemu hook.
#[derive(Debug, Args)]
#[command(hide = true)]
pub(in crate::cli) struct HookArgs {
    name: String,
    operation: String,
    suboperation: String,
    extra: Vec<String>,
}

/// This host's gate. An error elsewhere in the configuration must not open it.
fn open(config: Option<&Path>) -> Gate {
    let [state_dir, run_dir] =
        Config::salvage_directories(config.unwrap_or(Path::new(DEFAULT_PATH)));
    Gate::new(&state_dir, &run_dir)
}

/// The gate of a command's daemon. The default configuration says nothing about a daemon at another socket.
pub(in crate::cli) fn of_client(client: &ClientArgs, config: Option<&Path>) -> Option<Gate> {
    (config.is_some() || client.socket.is_none()).then(|| open(config))
}

/// Prints nothing to stdout, which libvirt may take for the VM's definition.
pub(super) async fn hook(args: &HookArgs, config: Option<&Path>) -> Result<(), Failure> {
    let mut xml = Vec::new();
    if !io::stdin().is_terminal() {
        // Without the definition, the name identifies the VM.
        let _ = io::stdin().read_to_end(&mut xml);
    }
    let xml = String::from_utf8_lossy(&xml);
    let domain = Domain::new(&args.name, &xml);
    match (&*args.operation, &*args.suboperation) {
        ("prepare", "begin") => prepare(&domain, &xml, config).await,
        ("release", "end") => {
            let gate = open(config);
            gate.remove_bitmaps(&xml, false);
            if gate.needs_permit(&domain) {
                // Without the note, fewer copies of its disks count as current.
                let _ = gate.note_stop(&domain, &Gate::written_paths(&xml));
            }
            gate.end_start(&domain);
            Ok(())
        }
        ("migrate", "begin") => {
            // Only a fenced VM needs the exemption, so a failure must not stop the others.
            let _ = open(config).expect_incoming(&domain);
            Ok(())
        }
        _ => Ok(()),
    }
}

async fn prepare(domain: &Domain, xml: &str, config: Option<&Path>) -> Result<(), Failure> {
    let (gate, file) = (open(config), config.unwrap_or(Path::new(DEFAULT_PATH)));
    if gate.take_incoming(domain) {
        return if gate.needs_permit(domain) { admit(domain, config).await } else { Ok(()) };
    }
    let mut fence = pass(&gate, domain, file).await;
    if let Ok(Some(Fence::Away(_) | Fence::Displaced | Fence::Migrating(_))) = fence {
        match permit::ask(domain, xml, false, config).await {
            Some(Permit::Granted) => fence = pass(&gate, domain, file).await,
            Some(Permit::Refused(why)) => return Err(refusal(domain, "start here", &why)),
            Some(Permit::Fenced) | None => {}
        }
    }
    Err(Failure::NotDone(match fence {
        Ok(None) => {
            gate.remove_bitmaps(xml, true);
            return Ok(());
        }
        Ok(Some(fence)) => fence_trouble(&domain.name, &fence).to_string(),
        Err(error) => problem!(
            VmHeld,
            "lifeboat cannot tell whether another host has taken {}: {error}; check run_dir and state_dir; {}",
            legible::name(&domain.name),
            fence_trouble(&domain.name, &Fence::Held(Vec::new())).fix
        ),
    }))
}

/// Why the VM must not start. Otherwise the daemon sees the start from now on.
async fn pass(gate: &Gate, domain: &Domain, config: &Path) -> io::Result<Option<Fence>> {
    gate.begin_start(domain)
        .or_else(|error| if gate.needs_permit(domain) { Err(error) } else { Ok(()) })?;
    let fence =
        if probe::ends_hold(gate, domain, config).await { Ok(None) } else { gate.ask(domain) };
    if !matches!(fence, Ok(None)) {
        gate.end_start(domain);
    }
    fence
}

/// Lets a guest in that libvirt migrates here.
async fn admit(domain: &Domain, config: Option<&Path>) -> Result<(), Failure> {
    let why = match permit::ask(domain, "", true, config).await {
        Some(Permit::Granted) => return Ok(()),
        Some(Permit::Refused(why)) => why,
        Some(Permit::Fenced) => "its owner is not known; see `lifeboat owners`".into(),
        None => {
            "the lifeboat daemon of this host does not answer; start it, and migrate again".into()
        }
    };
    Err(refusal(domain, "migrate here", &why))
}

fn refusal(domain: &Domain, what: &str, why: &str) -> Failure {
    Failure::NotDone(legible::name(&problem!(VmFenced, "{} must not {what}: {why}", domain.name)))
}

pub(in crate::cli) fn fence_trouble(vm: &str, fence: &Fence) -> Trouble {
    let (what, fix) = fence.explain(&legible::name(vm));
    Trouble {
        code: fence.code().name().to_owned(),
        what: legible::name(&what),
        fix: legible::name(&fix),
    }
}

pub(super) async fn unfence(args: &UnfenceArgs, config: Option<&Path>) -> Result<(), Failure> {
    remark(
        "warning: if another host has recovered a released VM, the VM runs twice and can corrupt \
         its data",
    );
    if !args.yes {
        confirm(&format!("Let {} start on this host?", legible::name(&args.vms.join(", "))))?;
    }
    let gate = open(config);
    let refused = gate.refused();
    let (done, extent) = match deciding_daemon(config).await {
        Some(daemon) => {
            let request = OwnerRequest::Unfence { vms: args.vms.clone(), not_held: args.not_held };
            let done = daemon.call(&request, OwnerRequest::WITHIN).await.map_err(reworded)?;
            (done, "and owned by this host")
        }
        None => (release(&gate, &args.vms), "until the next boot"),
    };
    if args.json {
        print_json(&done)?;
    } else {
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
        Err(Failure::Client(ClientError::Refused(why))) if !is_unknown_op(&why) => Some(daemon),
        Err(_) => None,
    }
}

fn release(gate: &Gate, vms: &[String]) -> Unfenced {
    let (mut released, mut failures) = (Vec::new(), Vec::new());
    for vm in vms {
        match gate.release(vm) {
            Ok(true) => released.push(vm.clone()),
            Ok(false) => failures.push(format!(
                "{vm} is neither held nor fenced on this host; check its name in `virsh list --all`"
            )),
            Err(error) => failures
                .push(format!("cannot release {vm}: {error}; run this as root, and check run_dir")),
        }
    }
    Unfenced { released, failures }
}
