//! `lifeboat-sim`: simulated worlds on the command line.

mod bench;
mod calibrate;
mod closed_pipe;
mod document;
mod experiment;
mod planted;
mod run;
mod sweep;
mod warm;

use std::process::ExitCode;

use clap::{Parser, Subcommand};

/// A simulated world is made of small messages: the system's allocator takes a sixth of the time.
#[global_allocator]
static ALLOCATOR: warm::Warm = warm::Warm;

/// Drives the real protocol through simulated worlds in virtual time.
#[derive(Debug, Parser)]
#[command(version)]
struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Run one scenario and print how it went, per VM and in total, beside what physics allows.
    Run(run::Options),
    /// Compare the link model with published goodput, cell by cell.
    Calibrate(calibrate::Options),
    /// Measure what size costs: worlds a minute, one large world, and what the protocol costs each
    /// node of ever larger clusters.
    Bench(bench::Options),
    /// Print the scenario file of a large world.
    World(bench::WorldOptions),
    /// Run many worlds, each drawn from its seed, and check every claim after every event.
    ///
    /// Exit: 0 nothing found, 1 a safety check objected, 2 a liveness check, 101 a panic.
    Sweep(sweep::Options),
    /// Run a saved or drawn world again, and show how it stood when a check objected.
    Replay(sweep::ReplayOptions),
    /// Leave out of a failing world whatever its failure does not need.
    Shrink(sweep::ShrinkOptions),
    /// Plant bugs, one after the other, and see which check finds each.
    ///
    /// Exit: 0 each is found and each check finds one, 1 otherwise.
    Planted(planted::Options),
    /// Run an experiment under the protocol and its rivals, and write its table, data and drawing.
    ///
    /// Exit: 0 every goal is met, 1 otherwise.
    Experiment(experiment::Arguments),
}

/// Exit status of a command that cannot be meant and of a file that cannot be read, as in `sysexits.h`: 1 and 2 say
/// what a check found.
const CANNOT_RUN: u8 = 64;

fn main() -> ExitCode {
    closed_pipe::end_quietly();
    let arguments = match Arguments::try_parse() {
        Ok(arguments) => arguments,
        Err(error) => {
            let status = if error.use_stderr() { CANNOT_RUN } else { 0 };
            // Where nobody can be told, nobody is.
            let _ = error.print();
            return ExitCode::from(status);
        }
    };
    let done = match arguments.command {
        Command::Run(options) => run::run(&options),
        Command::Calibrate(options) => calibrate::calibrate(&options),
        Command::Bench(options) => bench::bench(&options),
        Command::World(options) => bench::world(&options),
        Command::Sweep(options) => sweep::sweep(&options),
        Command::Replay(options) => sweep::replay(&options),
        Command::Shrink(options) => sweep::shrink(&options),
        Command::Planted(options) => planted::planted(&options),
        Command::Experiment(arguments) => experiment::experiment(&arguments),
    };
    done.unwrap_or_else(|error| {
        eprintln!("lifeboat-sim: {error:#}");
        ExitCode::from(CANNOT_RUN)
    })
}
