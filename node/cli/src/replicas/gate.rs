//! The start gate's command: libvirt's hook.
//!
//! Invariant: the hook never calls libvirt, which waits for it. It needs the daemon only for another host's VM.

use std::{
    io::{self, IsTerminal, Read},
    path::{Path, PathBuf},
};

use clap::Args;

use super::{permit, probe};
use crate::{
    api::owners::{Fence, Permit},
    args::ClientArgs,
    config::{Config, DEFAULT_PATH},
    failure::Failure,
    gate::{Domain, Gate},
    guard, legible, problem,
    render::replicas::Trouble,
};

/// Refuse the start of a held or fenced VM. libvirt calls this as a qemu hook.
#[derive(Debug, Args)]
#[command(hide = true)]
pub(crate) struct HookArgs {
    name: String,
    operation: String,
    suboperation: String,
    extra: Vec<String>,
}

/// This host's gate. An error elsewhere in the configuration must not open it.
pub(super) fn open(config: Option<&Path>) -> Gate {
    let [state_dir, run_dir] = directories(config);
    Gate::new(&state_dir, &run_dir)
}

fn directories(config: Option<&Path>) -> [PathBuf; 2] {
    Config::salvage_directories(config.unwrap_or(Path::new(DEFAULT_PATH)))
}

/// The gate of a command's daemon. The default configuration says nothing about a daemon at another socket.
pub(crate) fn of_client(client: &ClientArgs, config: Option<&Path>) -> Option<Gate> {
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
        ("prepare", "begin") => {
            prepare(&domain, &xml, config).await?;
            check_lease(&domain, config).await
        }
        ("release", "end") => {
            let gate = open(config);
            gate.remove_bitmaps(&xml, false);
            if gate.needs_permit(&domain) {
                // Without the note, disks that a manager moves aside cannot be compared with their copies.
                let _ = gate.note_stop(&domain, &Gate::written_disks(&xml));
            }
            gate.end_start(&domain);
            if let Some(vm) = domain.id {
                let [state_dir, run_dir] = directories(config);
                guard::client::note_stop([&state_dir, &run_dir], vm).await;
            }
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
            if let Some(why) = gate.check_disks(xml) {
                gate.end_start(domain);
                return Err(refusal(domain, "start here", &why));
            }
            gate.remove_bitmaps(xml, true);
            return gate.note_start(domain).map_err(|error| {
                gate.end_start(domain);
                let why = format!("its start cannot be recorded: {error}; repair state_dir");
                refusal(domain, "start here", &why)
            });
        }
        Ok(Some(fence)) => fence_trouble(&domain.name, &fence).into(),
        Err(error) => problem!(
            VmHeld,
            "lifeboat cannot tell whether another host has taken {}: {error}; check run_dir and state_dir; {}",
            legible::name(&domain.name),
            fence_trouble(&domain.name, &Fence::Held(Vec::new())).fix
        ),
    }))
}

/// Comes last, because the lease guard arms the watchdog for a start that it allows.
async fn check_lease(domain: &Domain, config: Option<&Path>) -> Result<(), Failure> {
    let (Some(vm), [state_dir, run_dir]) = (domain.id, directories(config)) else { return Ok(()) };
    let Some(why) = guard::client::refusal([&state_dir, &run_dir], vm).await else { return Ok(()) };
    Gate::new(&state_dir, &run_dir).end_start(domain);
    Err(Failure::NotDone(
        problem!(LeaseLost, "{} must not start here: {why}", domain.name).legible(),
    ))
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
    Failure::NotDone(problem!(VmFenced, "{} must not {what}: {why}", domain.name).legible())
}

pub(crate) fn fence_trouble(vm: &str, fence: &Fence) -> Trouble {
    Trouble::of_fence(vm, fence)
}
