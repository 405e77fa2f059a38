//! `lifeboat-sim sweep`, `replay` and `shrink`.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    process::ExitCode,
    sync::atomic::{AtomicBool, AtomicU64, Ordering},
    sync::{Mutex, mpsc},
    time::{Duration, Instant},
};

use anyhow::Context as _;
use clap::Args;
use lifeboat_sim_net::r#virtual::{
    World,
    scenario::{self, Spec},
    sweep::{Failure, Outcome, draw_spec, run_spec, shrink_spec},
};
use lifeboat_units::Span;
use serde::Serialize;

use crate::terminal::printable;

/// One in so many seeds is run twice and must give the same hash.
const TWICE_EVERY: u64 = 50;

#[derive(Debug, Args)]
pub(crate) struct Options {
    /// Number of simulations.
    #[arg(long, default_value_t = 500)]
    seeds: u64,
    /// The first seed.
    #[arg(long, default_value_t = 1)]
    from: u64,
    /// Stop after this time, done or not.
    #[arg(long)]
    budget: Option<Span>,
    /// Simulations to run in parallel. Default: the number of processors.
    #[arg(long)]
    threads: Option<usize>,
    /// Continue after a failure.
    #[arg(long)]
    keep_going: bool,
    /// Has no effect.
    #[arg(long, value_parser = clap::value_parser!(u16).range(0..=256))]
    mesh: Option<u16>,
    /// Let the daemons keep permits.
    #[arg(long)]
    permits: bool,
    /// Directory for failing scenarios.
    #[arg(long, default_value = "sweep-failures")]
    save: PathBuf,
    /// Print JSON.
    #[arg(long)]
    json: bool,
}

#[derive(Debug, Args)]
pub(crate) struct ReplayOptions {
    /// A scenario file.
    #[arg(required_unless_present = "seed")]
    file: Option<PathBuf>,
    /// Replay this seed of the sweep.
    #[arg(long, conflicts_with = "file")]
    seed: Option<u64>,
    /// Trace the daemons' inputs and outputs from this virtual time on.
    #[arg(long)]
    trace_from: Option<Span>,
    /// As in `sweep`.
    #[arg(long)]
    permits: bool,
    /// As in `sweep`.
    #[arg(long, value_parser = clap::value_parser!(u16).range(0..=256))]
    mesh: Option<u16>,
}

#[derive(Debug, Args)]
pub(crate) struct ShrinkOptions {
    /// A failing scenario.
    file: PathBuf,
    /// Output file for the reduced scenario.
    #[arg(long)]
    into: PathBuf,
    /// Maximum number of runs.
    #[arg(long, default_value_t = 400)]
    runs: usize,
}

/// What a sweep has seen.
#[derive(Debug, Default, Serialize)]
struct Summary {
    seeds: u64,
    events: u64,
    virtual_hours: f64,
    seconds: f64,
    faults: BTreeMap<&'static str, u64>,
    marks: BTreeMap<&'static str, u64>,
    failures: Vec<Found>,
}

#[derive(Debug, Serialize)]
struct Found {
    seed: u64,
    check: &'static str,
    what: String,
    replay: String,
    #[serde(skip)]
    exit_code: u8,
}

impl Summary {
    fn add(&mut self, outcome: &Outcome) {
        self.seeds += 1;
        self.events += outcome.stats.events;
        self.virtual_hours += outcome.virtual_ns as f64 / 3.6e12;
        for (name, count) in &outcome.stats.faults {
            *self.faults.entry(name).or_default() += count;
        }
        for (name, count) in &outcome.stats.marks {
            *self.marks.entry(name).or_default() += count;
        }
    }

    fn print(&self) {
        let Self { seeds, events, virtual_hours, seconds, .. } = self;
        let per_minute = *seeds as f64 / seconds.max(0.001) * 60.0;
        println!(
            "{seeds} simulations, {events} events, {virtual_hours:.1} virtual hours in \
             {seconds:.0} s ({per_minute:.0} simulations a minute)"
        );
        for (title, counts) in [("faults", &self.faults), ("marks", &self.marks)] {
            println!("{title}:");
            for (name, count) in counts {
                println!("  {count:>8}  {name}");
            }
        }
        println!("{} failures", self.failures.len());
    }
}

pub(crate) fn sweep(options: &Options) -> anyhow::Result<ExitCode> {
    // A panic is reported with its seed; its own message would only interrupt the progress.
    std::panic::set_hook(Box::new(|_| {}));
    let began = Instant::now();
    let summary = Mutex::new(Summary::default());
    let next = AtomicU64::new(0);
    let stop = AtomicBool::new(false);
    let threads =
        options.threads.or_else(|| std::thread::available_parallelism().ok().map(Into::into));
    let (done, finished) = mpsc::channel();
    std::thread::scope(|scope| {
        for _ in 0..threads.unwrap_or(1).max(1) {
            let done = done.clone();
            scope.spawn(|| {
                let _done = done;
                work(options, &next, &stop, &summary);
            });
        }
        drop(done);
        while let Err(mpsc::RecvTimeoutError::Timeout) =
            finished.recv_timeout(Duration::from_millis(500)) as Result<(), _>
        {
            let over = options.budget.is_some_and(|budget| began.elapsed() > budget.0);
            stop.fetch_or(over, Ordering::Relaxed);
            let seeds = summary.lock().expect("no worker panics while it holds this").seeds;
            eprint!("\r{seeds} of {} simulations ", options.seeds);
        }
        eprint!("\r");
    });
    let mut summary = summary.into_inner().expect("no worker panics while it holds this");
    summary.seconds = began.elapsed().as_secs_f64();
    summary.failures.sort_by_key(|found| found.seed);
    if options.json {
        println!("{}", serde_json::to_string_pretty(&summary)?);
    } else {
        summary.print();
    }
    let worst = summary.failures.iter().map(|found| found.exit_code);
    // A panic before safety, and safety before liveness.
    let rank = |code: &u8| [101, 1, 2, 0].iter().position(|one| one == code);
    Ok(ExitCode::from(worst.min_by_key(rank).unwrap_or(0)))
}

fn work(options: &Options, next: &AtomicU64, stop: &AtomicBool, summary: &Mutex<Summary>) {
    while !stop.load(Ordering::Relaxed) {
        let number = next.fetch_add(1, Ordering::Relaxed);
        if number >= options.seeds {
            return;
        }
        let seed = options.from.wrapping_add(number);
        let mut world = draw_spec(seed);
        world.scenario.mesh = options.mesh.map(usize::from).or(world.scenario.mesh);
        world.permits |= options.permits;
        let outcome = run_drawn(seed, &world);
        let failure = outcome.failure.as_ref();
        if failure.is_some() && !options.keep_going {
            stop.store(true, Ordering::Relaxed);
        }
        let found = failure.map(|failure| report(options, seed, &world, failure));
        let mut summary = summary.lock().expect("no worker panics while it holds this");
        summary.add(&outcome);
        summary.failures.extend(found);
    }
}

/// Runs the scenario and the ownership walk of a seed. Some scenarios run twice, and fail if the runs differ.
pub(crate) fn run_drawn(seed: u64, world: &Spec) -> Outcome {
    let run = || run_spec(world).expect("every drawn world is a cluster");
    let mut outcome = run();
    if seed.is_multiple_of(TWICE_EVERY) && run().hash != outcome.hash {
        outcome.failure = Some(Failure::Panic("the same seed gave a different run".into()));
    }
    crate::walk::add_to(&mut outcome, seed);
    outcome
}

pub(crate) fn describe(failure: &Failure) -> String {
    match failure {
        Failure::Violation(found) => format!("at {} ms: {}", found.at_ms, found.what),
        Failure::Panic(words) => words.clone(),
    }
}

fn report(options: &Options, seed: u64, world: &Spec, failure: &Failure) -> Found {
    let file = options.save.join(format!("seed-{seed}.toml"));
    let saved = std::fs::create_dir_all(&options.save).map_err(anyhow::Error::from);
    let saved = saved.and_then(|()| save(&file, world));
    let what = describe(failure);
    let mesh = options.mesh.map_or(String::new(), |mesh| format!(" --mesh {mesh}"));
    let permits = if options.permits { " --permits" } else { "" };
    let replay = format!("lifeboat-sim replay --seed {seed}{mesh}{permits}");
    eprintln!("\rseed {seed}: {}: {what}\n  {replay}", failure.name());
    match saved {
        Ok(()) => eprintln!("  saved as {}", file.display()),
        Err(error) => eprintln!("  {} could not be written: {error:#}", file.display()),
    }
    Found { seed, check: failure.name(), what, replay, exit_code: failure.exit_code() }
}

fn save(file: &Path, world: &Spec) -> anyhow::Result<()> {
    let cannot = || format!("{} cannot be written", file.display());
    std::fs::write(file, toml::to_string(world)?).with_context(cannot)
}

pub(crate) fn replay(options: &ReplayOptions) -> anyhow::Result<ExitCode> {
    let mut spec = match (&options.file, options.seed) {
        (Some(file), _) => scenario::read_spec(file)?,
        (None, Some(seed)) => draw_spec(seed),
        (None, None) => anyhow::bail!("name a file or a seed"),
    };
    spec.scenario.mesh = options.mesh.map(usize::from).or(spec.scenario.mesh);
    spec.permits |= options.permits;
    let mut world = World::from_spec(&spec).map_err(anyhow::Error::msg)?;
    if let Some(from) = options.trace_from {
        world.trace(from.0.as_millis() as u64, |line| println!("{}", printable(&line)));
    }
    let ended = world.run();
    let report = world.report(&ended);
    println!("{}", printable(&world.describe()));
    println!("prose hash {:016x}", world.prose_hash());
    println!("{} after {:.3} virtual s, hash {}", report.ended, report.virtual_s, report.hash);
    let compared = || Some(world.check_highest_priority(&spec)?.what);
    let violation = report.violation.clone().or_else(compared);
    if let Some(what) = &violation {
        println!("{}", printable(what));
    }
    let walk_fails = options.seed.is_some_and(crate::walk::replay);
    Ok(ExitCode::from(u8::from(violation.is_some() || walk_fails)))
}

pub(crate) fn shrink(options: &ShrinkOptions) -> anyhow::Result<ExitCode> {
    std::panic::set_hook(Box::new(|_| {}));
    let spec = scenario::read_spec(&options.file)?;
    let outcome = run_spec(&spec).map_err(anyhow::Error::msg)?;
    let failure =
        outcome.failure.context("this scenario does not fail: there is nothing to shrink")?;
    // Whether it can be written shows before the work is done.
    save(&options.into, &spec)?;
    let mut smaller = shrink_spec(&spec, options.runs);
    smaller.scenario.about = format!("Shrunk from a scenario in which {} failed.", failure.name());
    save(&options.into, &smaller)?;
    let (smaller, scenario) = (smaller.scenario, spec.scenario);
    println!(
        "{}: {} of {} faults, {} of {} VMs, {} of {} hosts; written to {}",
        failure.name(),
        smaller.faults.len(),
        scenario.faults.len(),
        smaller.vms.len(),
        scenario.vms.len(),
        smaller.hosts.len(),
        scenario.hosts.len(),
        options.into.display()
    );
    Ok(ExitCode::SUCCESS)
}
