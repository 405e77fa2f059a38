//! `lifeboat-sim verify`: the sweep that CI runs. It has fixed seeds and no time budget.

use std::{
    fs,
    num::NonZeroUsize,
    path::PathBuf,
    process::ExitCode,
    sync::{Mutex, mpsc},
    thread,
};

use anyhow::Context as _;
use clap::Args;
use lifeboat_sim_net::r#virtual::sweep::{Failure, draw_spec};

use crate::{
    seed_list::SeedList,
    sweep::{describe, run_drawn},
};

#[derive(Debug, Args)]
pub(crate) struct Options {
    /// The list of seeds, such as tests/seeds.toml.
    file: PathBuf,
    /// Run only the known failures.
    #[arg(long)]
    known: bool,
    /// Simulations to run in parallel. Default: the number of processors.
    #[arg(long)]
    threads: Option<NonZeroUsize>,
}

pub(crate) fn verify(options: &Options) -> anyhow::Result<ExitCode> {
    let file = options.file.display();
    let text = fs::read_to_string(&options.file).with_context(|| format!("cannot read {file}"))?;
    let list = SeedList::parse(&text).with_context(|| format!("{file} is invalid"))?;
    let wanted = if options.known { list.known_count() } else { list.seeds().count() };
    let threads = options.threads.or(thread::available_parallelism().ok()).map_or(1, Into::into);

    let flag = if list.permits { " --permits" } else { "" };
    let (mut ran, mut unexpected) = (0, 0);
    run_all(list.seeds().take(wanted), list.permits, threads.min(wanted), |seed, failure| {
        ran += 1;
        if let Err(mismatch) = list.compare(seed, failure.as_ref()) {
            unexpected += 1;
            println!("FAILED: seed {seed} {mismatch}\n  lifeboat-sim replay --seed {seed}{flag}");
        } else if failure.is_some() {
            println!("seed {seed} fails as listed");
        }
        if let Some(failure) = failure {
            println!("  {}: {}", failure.name(), describe(&failure));
        }
    });
    println!("{ran} of {wanted} seeds ran; {unexpected} differ from {file}");
    Ok(ExitCode::from(u8::from(ran != wanted || unexpected > 0)))
}

fn run_all(
    seeds: impl Iterator<Item = u64> + Send,
    permits: bool,
    threads: usize,
    mut finished: impl FnMut(u64, Option<Failure>),
) {
    let seeds = Mutex::new(seeds);
    let next = &|| seeds.lock().expect("no worker panics while it holds this").next();
    let (sender, results) = mpsc::channel();
    thread::scope(|scope| {
        for sender in vec![sender; threads] {
            scope.spawn(move || {
                while let Some(seed) = next() {
                    let mut spec = draw_spec(seed);
                    spec.permits = permits;
                    let failure = run_drawn(seed, &spec).failure;
                    sender.send((seed, failure)).expect("the receiver outlives the workers");
                }
            });
        }
        for (seed, failure) in results {
            finished(seed, failure);
        }
    });
}
