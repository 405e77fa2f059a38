//! The command line.
//!
//! Each command asks a daemon one thing and prints the answer; none of them decides anything about
//! an evacuation. What was asked for goes to stdout, everything else to stderr; the exit status is
//! 0 when it was done, 1 when not all of it was, 2 when the command or the configuration was wrong.
//!
//! This crate is no public interface. Programs use `lifeboat`, which re-exports what is released.
#![allow(missing_docs)]

mod adjust;
pub mod args;
mod cancel;
mod cleanup;
mod completions;
mod connect;
mod demo;
mod display;
mod doctor;
mod evacuate;
mod events;
mod failover;
mod failure;
mod follow;
mod init;
mod man;
mod membership;
mod names;
mod operator;
mod output;
mod plan;
mod policy;
mod processes;
mod question;
mod reference;
mod replicas;
mod report;
mod restore;
mod route;
mod stale_definitions;
mod status;
mod tracker;
mod unconcluded;
mod validate;
mod vms;
mod web;

use lifeboat_api::{self as api, control, legible, problem};
use lifeboat_config::{self as config, identity, lifeline, logging, panics};
use lifeboat_daemon::{arbiter, daemon, drivers, gate, guard};
use lifeboat_render as render;
use lifeboat_units as units;

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::{ArgMatches, FromArgMatches, Subcommand};

use args::{Cli, ClientArgs, Command, Tool};
use connect::Daemon;
use failure::Failure;
use replicas::operation;

use crate::config::DEFAULT_PATH;

/// Parses this process's arguments and runs the command. Exits on a usage error, and when any task or thread panics.
pub async fn main() -> ExitCode {
    let given = args::command_for(std::env::args_os()).get_matches();
    output::with_verbosity(args::is_verbose(&given), run_as_program(given)).await
}

async fn run_as_program(given: ArgMatches) -> ExitCode {
    let _panics = panics::exit_on_panic();
    if !given.subcommand_name().is_some_and(Tool::has_subcommand) {
        let cli = Cli::from_arg_matches(&given).unwrap_or_else(|error| error.exit());
        return run_with(cli, given.subcommand().map(|(_, matches)| matches)).await;
    }
    let tool = Tool::from_arg_matches(&given).unwrap_or_else(|error| error.exit());
    let json = match &tool {
        Tool::Membership(command) => command.prints_json(),
        Tool::Standby(command) => command.prints_json(),
        Tool::Doctor(args) => args.client.json,
        Tool::Restore(args) => args.client.json,
        Tool::Adjust(args) => args.client.json,
        Tool::Policy(args) => args.client.json,
        Tool::Failover(args) => args.client().json,
        Tool::Validate
        | Tool::Arbiter(_)
        | Tool::LeaseGuard
        | Tool::Cleanup
        | Tool::Keygen { .. }
        | Tool::Reference { .. }
        | Tool::SocketBroker { .. }
        | Tool::Completions { .. } => false,
    };
    let config = given.get_one("config").map(PathBuf::as_path);
    let done = operator::with_key(&given, run_tool(tool, config)).await;
    done.map_or_else(|failure| failure.tell(json), |()| ExitCode::SUCCESS)
}

async fn run_tool(tool: Tool, config: Option<&Path>) -> Result<(), Failure> {
    match tool {
        Tool::Reference { directory } => reference::run(&directory),
        Tool::Keygen { file } => operator::keygen(&file),
        Tool::SocketBroker { uri, socket, moves, images } => {
            processes::socket_broker(&uri, &socket, moves, images)
        }
        Tool::Doctor(args) => doctor::run(args, config).await,
        Tool::Membership(command) => command.run(config).await,
        Tool::Standby(command) => command.run(config).await,
        Tool::Restore(args) => {
            async { restore::run(&Daemon::find(&args.client, config)?, &args).await }.await
        }
        Tool::Adjust(args) => {
            async { adjust::run(&Daemon::find(&args.client, config)?, &args).await }.await
        }
        Tool::Policy(args) => policy::run(args, config).await,
        Tool::Failover(args) => args.run(config).await,
        Tool::Arbiter(command) => command.run().await,
        Tool::LeaseGuard => processes::lease_guard(config.unwrap_or(Path::new(DEFAULT_PATH))).await,
        Tool::Validate => validate::run(config.unwrap_or(Path::new(DEFAULT_PATH))),
        Tool::Cleanup => cleanup::run(config.unwrap_or(Path::new(DEFAULT_PATH))).await,
        Tool::Completions { shell } => completions::run(shell),
    }
}

/// Does what the command line says.
pub async fn run(cli: Cli) -> ExitCode {
    run_with(cli, None).await
}

/// `matches`: those of the subcommand, for the flags that [`Cli`] has no field for.
async fn run_with(cli: Cli, matches: Option<&ArgMatches>) -> ExitCode {
    let json = prints_json(&cli.command);
    match dispatch(cli, matches).await {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => failure.tell(json),
    }
}

fn prints_json(command: &Command) -> bool {
    match command {
        Command::Init(args) => args.json,
        Command::Status(args) => args.client.json,
        Command::Vms(args) => args.client.json,
        Command::Plan(args) => args.client.json,
        Command::Evacuate(args) => args.client.json,
        Command::Cancel(args) => args.client.json,
        Command::Events(args) => args.client.json,
        Command::Report(args) => args.client.json,
        Command::Web(args) => args.client.json,
        _ => false,
    }
}

async fn dispatch(cli: Cli, matches: Option<&ArgMatches>) -> Result<(), Failure> {
    let config = cli.config.as_deref();
    let own = config.unwrap_or(Path::new(DEFAULT_PATH));
    let daemon = |args: &ClientArgs| Daemon::find(args, config);
    let choices = async |daemon: &Daemon, terms: &mut args::TermsArgs| {
        let mut choices = matches.map(args::select::choices).unwrap_or_default();
        route::complete(daemon, terms, &mut choices.select).await.map(|()| choices)
    };
    match cli.command {
        Command::Init(args) => init::run(&args, matches, config),
        Command::Status(args) => {
            let gate = replicas::gate::of_client(&args.client, config);
            status::run(&daemon(&args.client)?, gate, &args).await
        }
        Command::Vms(args) => vms::run(&daemon(&args.client)?, args).await,
        Command::Plan(mut args) => {
            let daemon = daemon(&args.client)?;
            let choices = choices(&daemon, &mut args.terms).await?;
            plan::run(&daemon, &args, &choices).await
        }
        Command::Evacuate(mut args) => {
            let daemon = daemon(&args.client)?;
            let choices = choices(&daemon, &mut args.terms).await?;
            evacuate::run(&daemon, &args, &choices).await
        }
        Command::Cancel(args) => cancel::run(&daemon(&args.client)?, &args).await,
        Command::Events(args) => events::run(&daemon(&args.client)?, &args).await,
        Command::Report(args) => match matches.and_then(args::html_file) {
            html if let Some(id) = args.id.as_deref().filter(|id| operation::is_id(id)) => {
                operation::report(&daemon(&args.client)?, id, &args, html.map(PathBuf::as_path))
                    .await
            }
            Some(file) => report::html(&daemon(&args.client)?, &args, file).await,
            None => report::run(&daemon(&args.client)?, &args).await,
        },
        Command::Web(args) => web::run(daemon(&args.client)?, &args).await,
        Command::Demo(options) => {
            let (web, battery) =
                (matches.and_then(args::web_address), matches.and_then(args::battery));
            let shows = |is_chosen: fn(_) -> bool| matches.is_some_and(is_chosen);
            let shows = (shows(args::shows_failover), shows(args::shows_switch_off));
            demo::run(options, web, battery, shows).await
        }
        Command::Man { directory } => man::run(&directory),
        Command::Node { json } => processes::node(own, json).await,
        Command::Carrier { stop: true } => processes::stop_carrier(own).await,
        Command::Carrier { stop: false } => processes::carrier(own).await,
        Command::EmbeddedHypervisor { file } => processes::embedded_hypervisor(file).await,
        Command::WanEmulator { file } => processes::wan_emulator(file).await,
    }
}
