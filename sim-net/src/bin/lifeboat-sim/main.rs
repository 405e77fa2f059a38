//! `lifeboat-sim`: simulated worlds on the command line.

mod bench;
mod calibrate;
mod closed_pipe;
mod document;
mod experiment;
mod planted;
mod run;
mod seed_list;
mod sweep;
mod terminal;
mod verify;
mod walk;
mod walks;
mod warm;

use std::process::ExitCode;

use clap::{Parser, Subcommand};

/// A simulated world is made of small messages: the system's allocator takes a sixth of the time.
#[global_allocator]
static ALLOCATOR: warm::Warm = warm::Warm;

/// Simulates clusters that run the real protocol in virtual time.
#[derive(Debug, Parser)]
#[command(version)]
struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Run one scenario and print per-VM and total results beside their lower bounds.
    Run(run::Options),
    /// Compare the link model with published goodput, cell by cell.
    Calibrate(calibrate::Options),
    /// Measure simulator throughput, one large scenario, and the protocol's cost per
    /// node as clusters grow.
    Bench(bench::Options),
    /// Print a large scenario file.
    World(bench::WorldOptions),
    /// Run many seeded simulations and check every invariant after every event.
    ///
    /// Exit: 0 no violation, 1 a safety violation, 2 a liveness violation, 101 a panic.
    Sweep(sweep::Options),
    /// Run random faults and commands against the ownership rules, and check each step against their specification.
    ///
    /// Exit: 0 no failure, 1 a safety failure or a panic, 2 a VM did not run again after all faults had ended.
    Walks(walks::Options),
    /// Run every seed of a list, and compare the results with its known failures.
    ///
    /// Exit: 0 every seed ran and ended as listed, 1 otherwise.
    Verify(verify::Options),
    /// Replay a saved scenario or a seed, and show the state at the first violation.
    Replay(sweep::ReplayOptions),
    /// Reduce a failing scenario to a smaller one that still fails.
    Shrink(sweep::ShrinkOptions),
    /// Run mutation tests: enable each deliberate bug and report which check detects it.
    ///
    /// Exit: 0 every mutation is detected and every check detects one, 1 otherwise.
    Planted(planted::Options),
    /// Compare the protocol with baseline policies, and write tables, data and plots.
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
        Command::Walks(options) => walks::walks(&options),
        Command::Verify(options) => verify::verify(&options),
        Command::Replay(options) => sweep::replay(&options),
        Command::Shrink(options) => sweep::shrink(&options),
        Command::Planted(options) => planted::planted(&options),
        Command::Experiment(arguments) => experiment::experiment(&arguments),
    };
    done.unwrap_or_else(|error| {
        eprintln!("lifeboat-sim: {}", terminal::printable(&format!("{error:#}")));
        ExitCode::from(CANNOT_RUN)
    })
}
