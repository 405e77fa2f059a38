//! The commands for standby replicas, recovery and the start gate.

mod drill;
mod export;
pub(super) mod gate;
mod host_shutdown;
mod kept;
mod list;
pub(super) mod operation;
pub(super) mod origins;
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
    names::{self, Among},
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
    Kept(kept::KeptArgs),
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
            Self::Kept(args) => args.client.json,
            Self::Owners(args) => args.client.json,
            Self::Resolve(args) => args.client.json,
            Self::Unfence(args) => args.json,
            Self::LibvirtHook(_) | Self::HostShutdown(_) => false,
        }
    }

    /// Replaces names and patterns by what the daemon takes. `unfence` and `kept` do that themselves.
    async fn select(&mut self, config: Option<&Path>) -> Result<(), Failure> {
        let daemon = |client: &ClientArgs| Daemon::find(client, config);
        let protected = Among::Protected(&[]);
        let (vms, client, among) = match self {
            Self::Protect(args) => (&mut args.chosen.vms, &args.client, Among::Listed),
            Self::Unprotect(args) => (&mut args.chosen.vms, &args.client, Among::All),
            Self::Replicas(args) => (&mut args.vms, &args.client, protected),
            Self::Points(args) => (&mut args.vms, &args.client, protected),
            Self::Owners(args) => (&mut args.vms, &args.client, Among::All),
            Self::Recover(args) => {
                let among = match args.test || args.from.is_empty() {
                    true => Among::Protected(&args.from),
                    false => Among::At(&args.from),
                };
                (&mut args.vms, &args.client, among)
            }
            Self::Export(export::ExportArgs { vm: Some(vm), client, .. }) => {
                return names::select_one(&daemon(client)?, vm, protected).await;
            }
            Self::Resolve(args) => {
                let among = Among::At(std::slice::from_ref(&args.keep));
                return names::select_one(&daemon(&args.client)?, &mut args.vm, among).await;
            }
            _ => return Ok(()),
        };
        names::select(&daemon(client)?, vms, among).await
    }

    pub(super) async fn run(mut self, config: Option<&Path>) -> Result<(), Failure> {
        let daemon = |client: &ClientArgs| Daemon::find(client, config);
        self.select(config).await?;
        match self {
            Self::Protect(args) => protect::run(&daemon(&args.client)?, &args).await,
            Self::Unprotect(args) => unprotect::run(&daemon(&args.client)?, &args).await,
            Self::Replicas(args) => list::run(&daemon(&args.client)?, &args).await,
            Self::Recover(args) => recover::run(&daemon(&args.client)?, &args).await,
            Self::Points(args) => points::run(&daemon(&args.client)?, &args).await,
            Self::Export(args) => export::run(&args, config).await,
            Self::Kept(args) => kept::run(&daemon(&args.client)?, args).await,
            Self::Owners(args) => owners::list(&daemon(&args.client)?, &args).await,
            Self::Resolve(args) => owners::resolve(&daemon(&args.client)?, &args).await,
            Self::Unfence(args) => unfence::run(args, config).await,
            Self::LibvirtHook(args) => gate::hook(&args, config).await,
            Self::HostShutdown(_) => host_shutdown::run(config).await,
        }
    }
}

// A flag takes one word, so that VM names can follow it.
#[derive(Debug, Args)]
#[group(required = true, multiple = true)]
pub(super) struct ChosenArgs {
    /// VMs, by name, UUID or a pattern such as 'web*'.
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
