//! `lifeboat failover`: which VMs are recovered with nobody present.

pub(crate) mod arbiter;
mod change;

use std::{path::Path, time::Duration};

use clap::{Args, Subcommand};

use crate::{
    api::failover::{FailoverRequest, Failovers},
    args::{ClientArgs, values::name},
    connect::Daemon,
    failure::Failure,
    output::{print, print_json},
    render::failover::section,
    units::parse_duration,
};

const HELP: &str = "\
Examples:
  lifeboat failover                                  is each VM armed?
  lifeboat failover enable db --max-data-loss 1m
  lifeboat failover pause

A VM that has opted in is recovered without an operator once its host is proved to be off. The proof comes from an \
arbiter (see `lifeboat arbiter`), or from a fence agent in a [[fence]] entry. With an arbiter, a site that loses all \
of its links stops those VMs.

Exit status:
  0  it is shown, or the change is in force
  1  refused, the change is stored but not in force yet, or no daemon answers
  2  invalid arguments";

pub(crate) const PATIENCE: Duration = Duration::from_secs(100);

/// Recover chosen VMs without an operator when their host or site is lost.
#[derive(Debug, Args)]
#[command(after_long_help = HELP, args_conflicts_with_subcommands = true)]
pub(crate) struct FailoverArgs {
    #[command(subcommand)]
    action: Option<Action>,
    #[command(flatten)]
    client: ClientArgs,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// Show whether each VM is armed. This is the default.
    Status(ClientArgs),
    /// Opt VMs in, or change their choices, and wait until they are armed.
    Enable(Enable),
    /// Opt VMs out, and wait until no host needs a lease for them.
    Disable {
        /// VMs, by name, UUID or a pattern such as 'web*'.
        #[arg(value_name = "VM", required = true, value_parser = name)]
        vms: Vec<String>,
        #[command(flatten)]
        client: ClientArgs,
    },
    /// Switch failover off for maintenance, and wait until no host needs a lease.
    Pause(ClientArgs),
    /// Switch it on again, and wait until the VMs are armed.
    Resume(ClientArgs),
}

#[derive(Debug, Args)]
struct Enable {
    /// VMs, by name, UUID or a pattern such as 'web*'.
    #[arg(value_name = "VM", required = true, value_parser = name)]
    vms: Vec<String>,
    /// If a VM's data is older than this at the loss, wait for an operator instead.
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    max_data_loss: Duration,
    /// Use only fence agents. That needs no arbiter or watchdog, and does not cover a lost site.
    #[arg(long)]
    fence_only: bool,
    /// Stop, fence and recover nothing, and only log what would have been done.
    #[arg(long)]
    report_only: bool,
    /// Do not ask.
    #[arg(long, short)]
    yes: bool,
    #[command(flatten)]
    client: ClientArgs,
}

impl FailoverArgs {
    pub(crate) fn client(&self) -> &ClientArgs {
        match &self.action {
            None => &self.client,
            Some(Action::Enable(Enable { client, .. }) | Action::Disable { client, .. }) => client,
            Some(Action::Status(client) | Action::Pause(client) | Action::Resume(client)) => client,
        }
    }

    pub(crate) async fn run(self, config: Option<&Path>) -> Result<(), Failure> {
        let (daemon, json) = (&Daemon::find(self.client(), config)?, self.client().json);
        let (state, result) = match self.action {
            None | Some(Action::Status(_)) => (take(daemon, true).await?, Ok(())),
            Some(Action::Enable(args)) => change::enable(daemon, args).await?,
            Some(Action::Disable { vms, .. }) => change::disable(daemon, vms).await?,
            Some(Action::Pause(_)) => change::pause(daemon).await?,
            Some(Action::Resume(_)) => change::resume(daemon).await?,
        };
        match json {
            true => print_json(&state),
            false => print(section(&state, true).trim()),
        }
        .and(result)
    }
}

pub(crate) async fn take(daemon: &Daemon, always: bool) -> Result<Failovers, Failure> {
    daemon
        .call(&FailoverRequest::Failover { tests_agents: false, always }, PATIENCE)
        .await
        .map_err(crate::replicas::reworded)
}
