//! The start gate's command: libvirt's hook.
//!
//! Invariant: the hook needs neither the daemon, which may not run yet, nor libvirt, which waits for it.

use std::{
    io::{self, IsTerminal, Read},
    path::Path,
};

use clap::Args;
use lifeboat_protocol::problem;

use super::probe;
use crate::{
    api::owners::Fence,
    cli::{args::ClientArgs, failure::Failure},
    config::{Config, DEFAULT_PATH},
    gate::{Domain, Gate},
    legible,
    render::replicas::Trouble,
};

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
pub(super) fn open(config: Option<&Path>) -> Gate {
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
            open(config).remove_bitmaps(&xml, false);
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
        return Ok(());
    }
    let fence =
        if probe::ends_hold(&gate, domain, file).await { Ok(None) } else { gate.ask(domain) };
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

pub(in crate::cli) fn fence_trouble(vm: &str, fence: &Fence) -> Trouble {
    let (what, fix) = fence.explain(&legible::name(vm));
    Trouble {
        code: fence.code().name().to_owned(),
        what: legible::name(&what),
        fix: legible::name(&fix),
    }
}
