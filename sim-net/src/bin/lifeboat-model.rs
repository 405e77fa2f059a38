//! Searches small worlds of the protocol whole, and prints what was searched and what holds.
//!
//! `lifeboat-model [--bounds tested|small|ci|large] [--model NAME] [--threads N] [--json]`. Exit 0 if
//! everything holds and everything is reached, 1 if not, 2 if the arguments make no sense.

#[path = "lifeboat-sim/closed_pipe.rs"]
mod closed_pipe;

use clap::{Parser, ValueEnum};
use lifeboat_sim_net::model::{Size, names, run, tested};
use std::process::ExitCode;

#[derive(Parser)]
#[command(about = "Checks small models of the protocol exhaustively, in every order of events.")]
struct Arguments {
    /// How much is searched.
    #[arg(long, value_enum, default_value_t = Bounds::Tested)]
    bounds: Bounds,
    /// One model only.
    #[arg(long)]
    model: Option<String>,
    /// Threads; with one, the steps told of a broken property are the shortest.
    #[arg(long, default_value_t = 2)]
    threads: usize,
    /// One line of JSON for each model.
    #[arg(long)]
    json: bool,
}

#[derive(Clone, Copy, ValueEnum)]
enum Bounds {
    /// Of each model what the tests search: up to a minute or two on one core.
    Tested,
    /// Up to half a minute for one model on one core; too small for some things to be reached.
    Small,
    /// Up to twenty minutes for one model on one core.
    Ci,
    /// By hand: up to hours, and tens of GiB.
    Large,
}

fn main() -> ExitCode {
    closed_pipe::end_quietly();
    let arguments = Arguments::parse();
    let size = |name| match arguments.bounds {
        Bounds::Tested => tested(name),
        Bounds::Small => Size::Small,
        Bounds::Ci => Size::Ci,
        Bounds::Large => Size::Large,
    };
    let chosen: Vec<&str> = match &arguments.model {
        Some(name) => vec![name],
        None => names().collect(),
    };
    let mut holds = true;
    for name in chosen {
        let report = match run(name, size(name), arguments.threads.max(1)) {
            Ok(report) => report,
            Err(error) => {
                eprintln!("lifeboat-model: {name}: {error}");
                return ExitCode::from(2);
            }
        };
        holds &= report.holds();
        if arguments.json {
            println!("{}", serde_json::to_string(&report).expect("a report is plain data"));
        } else {
            print!("{report}");
        }
    }
    ExitCode::from(u8::from(!holds))
}
