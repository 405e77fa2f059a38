//! The commands of the start gate: libvirt's hook, and `lifeboat unfence`.
//!
//! Invariant: they call neither the daemon, which may not run yet, nor libvirt, which waits for its hook.

use std::{
    io::{self, IsTerminal},
    path::Path,
};

use clap::Args;
use lifeboat_protocol::{codes::Code, problem};
use serde_json::json;

use super::fail_with;
use crate::{
    api::owners::Fence,
    cli::{
        args::{ClientArgs, values::name},
        failure::Failure,
        output::{confirm, print, print_json, remark},
    },
    config::{Config, DEFAULT_PATH},
    gate::{Domain, Gate},
    legible,
    render::replicas::Trouble,
};

const UNFENCE_HELP: &str = "\
Examples:
  lifeboat unfence web
  lifeboat unfence web db --yes

After a boot, a VM that another site could have recovered is held until that site answers. A VM that was \
recovered is fenced. This lets such a VM start on this host, until the next boot. Make sure first that it runs \
nowhere else. Run it as root on the VM's host; it needs no daemon.

A running daemon then starts a held VM by itself. Otherwise use `virsh start`.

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
pub(super) fn hook(args: &HookArgs, config: Option<&Path>) -> Result<(), Failure> {
    if !io::stdin().is_terminal() {
        // The definition is not needed, so an error does not matter.
        let _ = io::copy(&mut io::stdin(), &mut io::sink());
    }
    if (&*args.operation, &*args.suboperation) != ("prepare", "begin") {
        return Ok(());
    }
    let vm = &args.name;
    Err(Failure::NotDone(match open(config).ask(&Domain::new(vm, "")) {
        Ok(None) => return Ok(()),
        Ok(Some(refusal)) => refusal_trouble(vm, refusal).to_string(),
        Err(error) => problem!(
            VmHeld,
            "lifeboat cannot tell whether another site has recovered {}: {error}; check run_dir \
             and recoverable.json in state_dir, or, if it runs nowhere else, run `{}`",
            legible::name(vm),
            unfence_command(vm)
        ),
    }))
}

pub(in crate::cli) fn refusal_trouble(vm: &str, refusal: Fence) -> Trouble {
    let (code, why, remedy) = match refusal {
        Fence::Held(_) => (
            Code::VmHeld,
            "is held, because another site may have recovered it while this host was off",
            "it starts by itself once another site answers",
        ),
        _ => (
            Code::VmFenced,
            "must not start here, because another host has recovered it",
            "use it there",
        ),
    };
    Trouble {
        code: code.name().to_owned(),
        what: format!("{} {why}", legible::name(vm)),
        fix: format!("{remedy}, or, if it runs nowhere else, run `{}`", unfence_command(vm)),
    }
}

/// A command that is safe to paste into a shell.
fn unfence_command(vm: &str) -> String {
    let (vm, dashes) = (legible::name(vm), if vm.starts_with('-') { "-- " } else { "" });
    match vm.chars().all(|sign| sign.is_alphanumeric() || "-_.".contains(sign)) {
        true => format!("lifeboat unfence {dashes}{vm}"),
        false => format!("lifeboat unfence {dashes}'{}'", vm.replace('\'', r"'\''")),
    }
}

pub(super) fn unfence(args: &UnfenceArgs, config: Option<&Path>) -> Result<(), Failure> {
    remark(
        "warning: if another host has recovered a released VM, the VM runs twice and can corrupt \
         its data",
    );
    if !args.yes {
        confirm(&format!("Let {} start on this host?", legible::name(&args.vms.join(", "))))?;
    }
    let gate = open(config);
    let (held, mut released, mut failures) = (gate.refused(), Vec::new(), Vec::new());
    for vm in &args.vms {
        match gate.release(vm) {
            Ok(true) => released.push(vm),
            Ok(false) => failures.push(format!(
                "{vm} is neither held nor fenced on this host; check its name in `virsh list --all`"
            )),
            Err(error) => failures
                .push(format!("cannot release {vm}: {error}; run this as root, and check run_dir")),
        }
    }
    if args.json {
        print_json(&json!({ "released": released, "failures": failures }))?;
    } else {
        for vm in released {
            let next = match held.contains_key(vm) {
                true => "The daemon starts it; if that is not running, use `virsh start`",
                false => "Start it with `virsh start`",
            };
            print(&format!("{} is released until the next boot. {next}.", legible::name(vm)))?;
        }
    }
    fail_with(&failures, Code::CommandFailed)
}
