//! The commands for standby replicas, recovery and the start gate.

mod drill;
mod export;
pub(super) mod gate;
mod host_shutdown;
mod list;
pub(super) mod operation;
pub(super) mod overview;
pub(super) mod owners;
mod permit;
pub(super) mod points;
mod probe;
mod protect;
mod recover;
mod unfence;
mod unprotect;
mod wait;

use std::path::Path;

use clap::{Args, Subcommand};
use lifeboat_protocol::codes::Code;
use serde::de::DeserializeOwned;

use super::{
    args::{ClientArgs, values::name},
    connect::Daemon,
    failure::Failure,
};
use crate::{
    api::compat::is_unknown_op,
    api::replicas::{Chosen, ReplicaRequest},
    legible,
    problem::Problem,
};

#[derive(Debug, Subcommand)]
pub(super) enum StandbyCommand {
    Protect(protect::ProtectArgs),
    Unprotect(unprotect::UnprotectArgs),
    Replicas(list::ReplicasArgs),
    Points(points::PointsArgs),
    Recover(recover::RecoverArgs),
    Export(export::ExportArgs),
    Owners(owners::OwnersArgs),
    Resolve(owners::ResolveArgs),
    Unfence(unfence::UnfenceArgs),
    LibvirtHook(gate::HookArgs),
    HostShutdown(host_shutdown::HostShutdownArgs),
}

impl StandbyCommand {
    pub(super) fn prints_json(&self) -> bool {
        match self {
            Self::Protect(args) => args.client.json,
            Self::Unprotect(args) => args.client.json,
            Self::Replicas(args) => args.client.json,
            Self::Recover(args) => args.client.json,
            Self::Points(args) => args.client.json,
            Self::Export(args) => args.client.json,
            Self::Owners(args) => args.client.json,
            Self::Resolve(args) => args.client.json,
            Self::Unfence(args) => args.json,
            Self::LibvirtHook(_) | Self::HostShutdown(_) => false,
        }
    }

    /// The VMs that it names, and the daemon that knows them.
    fn vms(&mut self) -> Option<(&mut [String], ClientArgs)> {
        Some(match self {
            Self::Protect(args) => (&mut args.chosen.vms, args.client.clone()),
            Self::Unprotect(args) => (&mut args.chosen.vms, args.client.clone()),
            Self::Recover(args) => (&mut args.vms, args.client.clone()),
            Self::Points(args) => (&mut args.vms, args.client.clone()),
            Self::Export(args) => (args.vm.as_mut_slice(), args.client.clone()),
            Self::Resolve(args) => (std::slice::from_mut(&mut args.vm), args.client.clone()),
            Self::Unfence(args) => (&mut args.vms, ClientArgs { socket: None, json: false }),
            Self::Replicas(_) | Self::Owners(_) | Self::LibvirtHook(_) | Self::HostShutdown(_) => {
                return None;
            }
        })
    }

    pub(super) async fn run(mut self, config: Option<&Path>) -> Result<(), Failure> {
        let daemon = |client: &ClientArgs| Daemon::find(client, config);
        if let Some((vms, client)) = self.vms().filter(|(vms, _)| !vms.is_empty())
            && let Ok(daemon) = daemon(&client)
        {
            super::names::resolve(&daemon, vms).await?;
        }
        match self {
            Self::Protect(args) => protect::run(&daemon(&args.client)?, &args).await,
            Self::Unprotect(args) => unprotect::run(&daemon(&args.client)?, &args).await,
            Self::Replicas(args) => list::run(&daemon(&args.client)?, &args).await,
            Self::Recover(args) => recover::run(&daemon(&args.client)?, &args).await,
            Self::Points(args) => points::run(&daemon(&args.client)?, &args).await,
            Self::Export(args) => export::run(&args, config).await,
            Self::Owners(args) => owners::list(&daemon(&args.client)?, &args).await,
            Self::Resolve(args) => owners::resolve(&daemon(&args.client)?, &args).await,
            Self::Unfence(args) => unfence::run(&args, config).await,
            Self::LibvirtHook(args) => gate::hook(&args, config).await,
            Self::HostShutdown(_) => host_shutdown::run(config).await,
        }
    }
}

// A flag takes one word, so that VM names can follow it.
#[derive(Debug, Args)]
#[group(required = true, multiple = true)]
pub(super) struct ChosenArgs {
    /// VMs, by name or UUID.
    #[arg(value_name = "VM", value_parser = name)]
    vms: Vec<String>,
    /// Also the VMs of this group. May be repeated.
    #[arg(long, value_delimiter = ',', value_parser = name)]
    group: Vec<String>,
    /// Also the VMs of this site or host. May be repeated.
    #[arg(long, value_name = "SITE|HOST", value_delimiter = ',', value_parser = name)]
    from: Vec<String>,
}

impl ChosenArgs {
    fn chosen(&self) -> Chosen {
        Chosen { vms: self.vms.clone(), groups: self.group.clone(), from: self.from.clone() }
    }
}

async fn request<T: DeserializeOwned>(
    daemon: &Daemon,
    request: &ReplicaRequest,
) -> Result<T, Failure> {
    let answer = match request {
        ReplicaRequest::Replicas { .. } => daemon.ask(request).await,
        _ => daemon.call(request, ReplicaRequest::WITHIN).await,
    };
    answer.map_err(reworded)
}

/// Makes the daemon's refusal fit to print.
pub(crate) fn reworded(failure: Failure) -> Failure {
    match failure {
        Failure::Refused(why) if is_unknown_op(&why) => {
            let why = "the running daemon is too old for this command; restart it to upgrade it";
            Failure::Refused(Problem::other(why))
        }
        Failure::Refused(why) => Failure::Refused(why.reworded(legible::text)),
        Failure::Wrong(why) => Failure::Wrong(why.reworded(legible::text)),
        other => other,
    }
}

/// Fails with a line for each problem, if there is any. `code` is for those that have none.
fn fail_with(problems: &[Problem], code: Code) -> Result<(), Failure> {
    let lines = Vec::from_iter(problems.iter().map(|it| it.legible().or(code)));
    Problem::join(&lines, "\nerror: ").map(Failure::NotDone).map_or(Ok(()), Err)
}
